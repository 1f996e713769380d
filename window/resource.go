package window

import (
	"slices"
	"strings"
)

// A resource label describes the origin of a metric, such as its service or its unit,
// and not the single measurement. It is stored under a name that begins with
// ResourcePrefix:
//
//	latency{__res_job="cart",__res_unit="s",route="/a"}
//
// A selector merges over the resource labels that it does not mention, so
// latency{route="/a"} selects this metric. It may mention one with or without the prefix.
// Without the prefix, an ordinary label of the same name takes precedence.
const (
	// ResourcePrefix begins the stored name of a resource label.
	ResourcePrefix = "__res_"

	// MaxResourceLabels bounds the resource labels of a metric. They do not count
	// towards MaxLabels.
	MaxResourceLabels = 16

	// UnitLabel is the stored name of the resource label that holds the unit.
	UnitLabel = ResourcePrefix + "unit"
)

// IsResource reports whether l is a resource label.
func (l Label) IsResource() bool { return strings.HasPrefix(l.Name, ResourcePrefix) }

// mayHaveResource is false only for metrics without resource labels. It parses nothing.
func (m Metric) mayHaveResource() bool { return strings.Contains(string(m), ResourcePrefix) }

// Unit returns the unit that the sender has stated, or "".
func (m Metric) Unit() string {
	if !m.mayHaveResource() {
		return ""
	}
	return value(m.Labels(), UnitLabel)
}

// WithoutResource returns m without its resource labels. As a selector, the result
// selects m.
func (m Metric) WithoutResource() Metric {
	if !m.mayHaveResource() {
		return m
	}
	return m.withLabels(slices.DeleteFunc(m.Labels(), Label.IsResource))
}

// Short returns m as people write it: resource labels lose their prefix, unless an
// ordinary label has that name. As a selector, the result selects m.
func (m Metric) Short() Metric {
	if !m.mayHaveResource() {
		return m
	}
	labels := m.Labels()
	for i, l := range labels {
		name, ok := strings.CutPrefix(l.Name, ResourcePrefix)
		if _, taken := lookUp(labels, name); ok && !taken && name != "" && nameEnd(name, false) == len(name) && l.Value != "" {
			labels[i].Name = name
		}
	}
	if countResource(labels) < len(labels)-MaxLabels {
		return m // too many labels would look like ordinary ones
	}
	return m.withLabels(labels)
}

// withLabels returns the metric of the same name with labels whose names are distinct.
func (m Metric) withLabels(labels []Label) Metric {
	text, err := canonical(m.Name(), labels)
	if err != nil { // m is not canonical
		return m
	}
	return text
}

func countResource(labels []Label) (n int) {
	for _, l := range labels {
		if l.IsResource() {
			n++
		}
	}
	return n
}

// lookUp returns the value of the label with exactly this stored name.
func lookUp(labels []Label, name string) (string, bool) {
	for _, l := range labels {
		if l.Name == name {
			return l.Value, true
		}
	}
	return "", false
}

// resolve returns the value of the label that a selector means by name.
func resolve(labels []Label, name string) (string, bool) {
	if v, ok := lookUp(labels, name); ok {
		return v, true
	}
	for _, l := range labels {
		if short, ok := strings.CutPrefix(l.Name, ResourcePrefix); ok && short == name {
			return l.Value, true
		}
	}
	return "", false
}

// matchClosed reports whether a selector that lists all ordinary labels selects a metric
// with the given labels. A resource label with its prefix and an empty value selects the
// metrics that lack it.
func matchClosed(want, labels []Label) bool {
	for _, l := range labels {
		if _, mentioned := lookUp(want, l.Name); !mentioned && !l.IsResource() {
			return false
		}
	}
	for _, w := range want {
		if v, found := resolve(labels, w.Name); v != w.Value || !found && !w.IsResource() {
			return false
		}
	}
	return true
}
