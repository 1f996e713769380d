package raftfsm

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A metric that exceeds these limits on labels and length needs storage.ClusterFormat2.
const (
	format1MetricBytes = 1024
	format1Labels      = 16
)

// extendedMetric requires cluster format 2 for log entries with certain metrics: those with many
// labels, a long name or a resource label.
var extendedMetric = formatGatedEntryKind{"extended_metric", storage.ClusterFormat2}

// metricNeedsClusterFormat2 reports whether a metric is too long, has too many labels, or has a
// resource label. Members older than storage.ClusterFormat2 would reject or misread such a metric.
// The result is false for an invalid metric.
func metricNeedsClusterFormat2(text string) bool {
	m, err := window.ParseMetric(text)
	if err != nil {
		return false
	}
	labels := m.Labels()
	return len(m) > format1MetricBytes || len(labels) > format1Labels || slices.ContainsFunc(labels, window.Label.IsResource)
}

// CheckMetric returns a *FormatError if a metric may not enter the log until all members
// are upgraded, because it has more than 16 labels, more than 1,024 bytes or a resource
// label. It does not validate the metric. It works on followers too, and parses nothing
// once the upgrade is complete.
func (n *Node) CheckMetric(metric string) error {
	if n.FormatEnabled(extendedMetric.minFormat) || !metricNeedsClusterFormat2(metric) {
		return nil
	}
	return n.checkMembersSupportEntryKind(extendedMetric)
}

// checkBatchMetricFormats returns a *FormatError if a metric in the batches may not enter the log
// until all members are upgraded; see CheckMetric.
func (n *Node) checkBatchMetricFormats(batches []storage.Batch) error {
	if n.FormatEnabled(extendedMetric.minFormat) {
		return nil
	}
	for i := range batches {
		for j := range batches[i].Deltas {
			if err := n.CheckMetric(batches[i].Deltas[j].Metric); err != nil {
				return err
			}
		}
	}
	return nil
}
