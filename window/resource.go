package window

import (
	"cmp"
	"slices"
	"strings"
)

// A resource label describes the origin of a metric, such as its service or its unit, and not the
// single measurement. It is stored under a name that begins with ResourcePrefix:
//
//	latency{__res_job="cart",__res_unit="s",route="/a"}
//
// A selector ignores the resource labels that it does not mention, so latency{route="/a"} selects
// this metric. A selector may name a resource label with or without the prefix. Without the prefix,
// an ordinary label of the same name takes precedence.
const (
	// ResourcePrefix begins the stored name of a resource label.
	ResourcePrefix = "__res_"

	// MaxResourceLabels bounds the resource labels of a metric. They do not count
	// towards MaxLabels.
	MaxResourceLabels = 16

	// UnitLabel is the stored name of the resource label that holds the unit.
	UnitLabel = ResourcePrefix + "unit"

	// PrometheusUnitLabel is the ordinary label in which Prometheus states a unit. UnitLabel takes precedence.
	PrometheusUnitLabel = "__unit__"
)

// IsResource reports whether l is a resource label.
func (l Label) IsResource() bool { return strings.HasPrefix(l.Name, ResourcePrefix) }

// mayHaveResourceLabels tests for resource labels without parsing m. If it returns false, m has
// none.
func (m Metric) mayHaveResourceLabels() bool { return strings.Contains(string(m), ResourcePrefix) }

// Unit returns the unit that the sender has stated, or "".
func (m Metric) Unit() string {
	if !strings.Contains(string(m), "_unit") { // both labels contain it
		return ""
	}
	labels := m.Labels()
	return cmp.Or(labelValue(labels, UnitLabel), labelValue(labels, PrometheusUnitLabel))
}

// WithoutResource returns m without its resource labels. As a selector, the result
// selects m.
func (m Metric) WithoutResource() Metric {
	if !m.mayHaveResourceLabels() {
		return m
	}
	return m.withLabels(slices.DeleteFunc(m.Labels(), Label.IsResource))
}

// Short returns m for display: resource labels lose their prefix, unless an ordinary label has the
// same name. As a selector, the result selects m.
func (m Metric) Short() Metric {
	if !m.mayHaveResourceLabels() {
		return m
	}
	labels := m.Labels()
	for i, l := range labels {
		name, ok := strings.CutPrefix(l.Name, ResourcePrefix)
		if _, taken := lookUpLabel(labels, name); ok && !taken && name != "" && nameLength(name, false) == len(name) && l.Value != "" {
			labels[i].Name = name
		}
	}
	if countResourceLabels(labels) < len(labels)-MaxLabels {
		return m // without their prefixes, the labels would exceed MaxLabels
	}
	return m.withLabels(labels)
}

// withLabels returns the metric with m's name and the given labels, whose names must be distinct.
func (m Metric) withLabels(labels []Label) Metric {
	text, err := canonicalMetric(m.Name(), labels)
	if err != nil { // this fails only if m is not canonical
		return m
	}
	return text
}

func countResourceLabels(labels []Label) (n int) {
	for _, l := range labels {
		if l.IsResource() {
			n++
		}
	}
	return n
}

// lookUpLabel returns the value of the label with exactly this stored name.
func lookUpLabel(labels []Label, name string) (string, bool) {
	for _, l := range labels {
		if l.Name == name {
			return l.Value, true
		}
	}
	return "", false
}

// resolveLabel returns the value of the ordinary label called name, or else of the resource label
// with that name.
func resolveLabel(labels []Label, name string) (string, bool) {
	if v, ok := lookUpLabel(labels, name); ok {
		return v, true
	}
	for _, l := range labels {
		if short, ok := strings.CutPrefix(l.Name, ResourcePrefix); ok && short == name {
			return l.Value, true
		}
	}
	return "", false
}

// matchExactLabels reports whether a metric's labels match a selector that names a single metric.
// The metric must have all wanted labels, and may add only resource labels. A wanted resource label
// with an empty value must be absent instead.
func matchExactLabels(want, labels []Label) bool {
	for _, l := range labels {
		if _, mentioned := lookUpLabel(want, l.Name); !mentioned && !l.IsResource() {
			return false
		}
	}
	for _, w := range want {
		if v, found := resolveLabel(labels, w.Name); v != w.Value || !found && !w.IsResource() {
			return false
		}
	}
	return true
}
