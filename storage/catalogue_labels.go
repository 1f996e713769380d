package storage

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/window"
)

// minMetricsForLabelIndex is the number of metrics that a name needs to get a label index. With
// fewer metrics, matching each metric is as fast, and saves some KiB per name.
const minMetricsForLabelIndex = 8

// selectableLabels returns the labels of a metric under every name by which a selector
// can refer to them: a resource label also without its prefix, unless an ordinary label
// has that name.
func selectableLabels(m window.Metric) []window.Label { return withUnprefixedLabelNames(m.Labels()) }

// labelValue returns the value of a label, and whether it is present.
func labelValue(labels []window.Label, name string) (value string, ok bool) {
	for _, l := range labels {
		if l.Name == name {
			return l.Value, true
		}
	}
	return "", false
}

// valueOrEmpty returns the value of a label, or "" if it is absent.
func valueOrEmpty(labels []window.Label, name string) string {
	value, _ := labelValue(labels, name)
	return value
}

// withUnprefixedLabelNames appends a copy of each resource label without its prefix, unless an
// ordinary label has that name.
func withUnprefixedLabelNames(labels []window.Label) []window.Label {
	for _, l := range labels {
		short, ok := strings.CutPrefix(l.Name, window.ResourcePrefix)
		if ok && short != "" && !slices.ContainsFunc(labels, func(o window.Label) bool { return o.Name == short }) {
			labels = append(labels, window.Label{Name: short, Value: l.Value})
		}
	}
	return labels
}

// indexLabels brings the label index up to date with f.metrics.
func (f *metricFamily) indexLabels() {
	if len(f.metrics) < minMetricsForLabelIndex {
		return
	}
	next := len(f.metrics) - 1
	if f.labelIndexes == nil {
		f.labelIndexes, next = make(map[string]*index.Postings), 0
		f.metricIndexesByLabelName, f.metricIndexesByEmptyLabel = make(map[string][]uint32), make(map[string][]uint32)
	}
	for ; next < len(f.metrics); next++ {
		labels := f.metrics[next].nameWithLabels().Labels()
		for _, l := range labels {
			f.metricIndexesByLabelName[l.Name] = append(f.metricIndexesByLabelName[l.Name], uint32(next))
		}
		for _, l := range withUnprefixedLabelNames(labels) {
			if l.Value == "" {
				f.metricIndexesByEmptyLabel[l.Name] = append(f.metricIndexesByEmptyLabel[l.Name], uint32(next))
				continue
			}
			if f.labelIndexes[l.Name] == nil {
				f.labelIndexes[l.Name] = new(index.Postings)
			}
			f.labelIndexes[l.Name].Add(l.Value, uint32(next))
		}
	}
}
