package promql

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// Selector selects series for the lists of labels, values and series.
type Selector struct{ matchers []matcher }

// ParseSelector reads a selector such as {__name__=~"lat.*",node="web-1"}.
func ParseSelector(s string) (Selector, error) {
	e, err := parse(s)
	if err != nil {
		return Selector{}, err
	}
	sel, ok := e.(selector)
	if !ok || sel.window != 0 || sel.offset != 0 {
		return Selector{}, bad("%.200q is no selector of series; write latency_us{route=\"/cart\"}", s)
	}
	if sel.name != "" {
		return Selector{sel.matchers}.WithName(sel.name), nil
	}
	return Selector{sel.matchers}, nil
}

// WithName returns s with the further condition that the name is this one.
func (s Selector) WithName(name string) Selector {
	return Selector{append(slices.Clip(s.matchers), matcher{label: NameLabel, op: "=", value: name})}
}

// OfBuckets reports whether a selector names the buckets of a classic histogram. Nothing else
// has the label le.
func (s Selector) OfBuckets() bool {
	return slices.ContainsFunc(s.matchers, func(c matcher) bool {
		return c.label == NameLabel && c.op == "=" && strings.HasSuffix(c.value, "_bucket")
	})
}

// AnyName reports whether s has no condition on the name.
func (s Selector) AnyName() bool {
	return !slices.ContainsFunc(s.matchers, func(c matcher) bool { return c.label == NameLabel })
}

// StoredNames returns the only stored names that s may select, or nil if it may select any.
func (s Selector) StoredNames() []string {
	for _, c := range s.matchers {
		if c.label == NameLabel && c.op == "=" {
			return storedNames(c.value)
		}
	}
	return nil
}

// MatchName returns the name under which s selects a metric: base, or that with _bucket,
// _count or _sum behind it, which dashboards for classic histograms ask for.
func (s Selector) MatchName(base string) (name string, ok bool) {
	for _, suffix := range []string{"", "_bucket", "_count", "_sum"} {
		name := base + suffix
		if !slices.ContainsFunc(s.matchers, func(c matcher) bool { return c.label == NameLabel && !c.match(name) }) {
			return name, true
		}
	}
	return "", false
}

// Condition is a condition on a stored label, which is named as in a window.Selector.
type Condition struct{ matcher }

// Label returns the name of the label.
func (c Condition) Label() string { return c.label }

// Equals returns the only value that matches, if there is just one.
func (c Condition) Equals() (string, bool) { return c.value, c.op == "=" }

// Match reports whether a value meets the condition. That of an absent label is empty.
func (c Condition) Match(value string) bool { return c.match(value) }

// Branch selects the series that meet all of its conditions.
type Branch struct {
	Labels []Condition
	Node   func(id string) bool // nil for all
}

// WithoutInstance selects the metrics for which the label instance names the node, and
// WithInstance the others.
var (
	WithoutInstance = Condition{matcher{label: InstanceLabel, op: "="}}
	WithInstance    = Condition{matcher{label: InstanceLabel, op: "!="}}
)

// Branches returns the conditions of s other than those on the name. A series is selected if
// it is in one of the branches, which do not overlap. There are two if s has a condition on
// the label instance, whose meaning depends on the metric.
func (s Selector) Branches() []Branch {
	var labels []Condition
	var nodes, instances []matcher
	for _, c := range s.matchers {
		stored, ok := StoredLabel(c.label)
		switch {
		case c.label == NameLabel || c.label == LeLabel || c.label == boundLabel:
		case c.label == NodeLabel:
			nodes = append(nodes, c)
		case c.label == InstanceLabel:
			instances = append(instances, c)
		case ok:
			c.label = stored
			labels = append(labels, Condition{c})
		case !c.match(""):
			return nil
		}
	}
	if len(instances) == 0 {
		return []Branch{{labels, matchAll(nodes)}}
	}
	ofLabel := Branch{append(slices.Clone(labels), WithInstance), matchAll(nodes)}
	for _, c := range instances {
		ofLabel.Labels = append(ofLabel.Labels, Condition{c})
	}
	return []Branch{ofLabel, {append(labels, WithoutInstance), matchAll(slices.Concat(nodes, instances))}}
}

// matchAll returns the conjunction of conditions, or nil if there are none.
func matchAll(conditions []matcher) func(string) bool {
	if len(conditions) == 0 {
		return nil
	}
	return func(value string) bool {
		return !slices.ContainsFunc(conditions, func(c matcher) bool { return !c.match(value) })
	}
}

// StoredLabel returns the name by which a window.Selector refers to a label that PromQL
// shows. It returns false if no stored label is shown under that name.
func StoredLabel(label string) (string, bool) {
	stored := own(label)
	return stored, labelForm.MatchString(label) && ShownLabel(stored) == label
}

// ShownLabel returns the name that a stored label has in PromQL.
func ShownLabel(stored string) string {
	if short, ok := strings.CutPrefix(stored, window.ResourcePrefix); ok && labelForm.MatchString(short) {
		stored = short
	}
	return shown(stored)
}
