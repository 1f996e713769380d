package promql

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// Labels that are not those of a metric. A metric's own label of one of these names is shown
// with exported_ in front, as Prometheus does it.
const (
	NameLabel  = "__name__"
	NodeLabel  = "node"      // who measured
	LeLabel    = "le"        // of classic histograms: values up to there
	boundLabel = "dmt_bound" // asks for an end of the certain interval instead of the estimate
)

// InstanceLabel is another name of the node, which dashboards for Prometheus use, where a
// metric has no such label of its own.
const InstanceLabel = "instance"

// unitLabel is the short name of window.UnitLabel.
const unitLabel = "unit"

const exported = "exported_"

func shown(own string) string {
	switch strings.ReplaceAll(own, exported, "") {
	case NodeLabel, LeLabel, boundLabel:
		return exported + own
	}
	return own
}

func own(label string) string {
	if s, ok := strings.CutPrefix(label, exported); ok && shown(s) == label {
		return s
	}
	return label
}

// ShownLabels returns the labels of a metric as PromQL has them. Resource labels lose their
// prefix, and are hidden by an ordinary label of the same name.
func ShownLabels(m window.Metric) []window.Label {
	stored := m.Labels()
	labels := make([]window.Label, 0, len(stored))
	for _, l := range stored {
		if short, ok := strings.CutPrefix(l.Name, window.ResourcePrefix); ok && labelForm.MatchString(short) {
			if slices.ContainsFunc(stored, func(other window.Label) bool { return other.Name == short }) {
				continue
			}
			l.Name = short
		}
		labels = append(labels, window.Label{Name: shown(l.Name), Value: l.Value})
	}
	return sorted(labels)
}

func sorted(labels []window.Label) []window.Label {
	slices.SortFunc(labels, func(a, b window.Label) int { return strings.Compare(a.Name, b.Name) })
	return labels
}
