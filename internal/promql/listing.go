package promql

import (
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/window"
)

// Selector selects series for the lists of labels, values and series.
type Selector struct{ matchers []*labels.Matcher }

// ParseSelector reads a selector such as {__name__=~"lat.*",node="web-1"}.
func ParseSelector(s string) (Selector, error) {
	if err := checkSize(s); err != nil {
		return Selector{}, err
	}
	matchers, err := language.ParseMetricSelector(s)
	if err != nil || len(matchers) == 0 {
		return Selector{}, invalid("%.200q is no selector of series; write latency_us{route=\"/cart\"}", s)
	}
	return Selector{matchers}, nil
}

// Name returns the metric name that s requires, or "".
func (s Selector) Name() string { return exactName(s.matchers) }

// WithName returns s with the further condition that the name is this one.
func (s Selector) WithName(name string) Selector {
	return Selector{append(slices.Clip(s.matchers), &labels.Matcher{Type: labels.MatchEqual, Name: NameLabel, Value: name})}
}

// WithoutName returns s without its conditions on the name.
func (s Selector) WithoutName() Selector {
	return Selector{slices.DeleteFunc(slices.Clone(s.matchers), func(m *labels.Matcher) bool { return m.Name == NameLabel })}
}

// OfBuckets reports whether a selector names the buckets of a classic histogram. Nothing else
// has the label le.
func (s Selector) OfBuckets() bool { return strings.HasSuffix(s.Name(), "_bucket") }

// AnyName reports whether s has no condition on the name.
func (s Selector) AnyName() bool {
	return !slices.ContainsFunc(s.matchers, func(m *labels.Matcher) bool { return m.Name == NameLabel })
}

// StoredNames returns the only stored names that s may select, or nil if it may select any.
func (s Selector) StoredNames() []string {
	if name := s.Name(); name != "" {
		return storedNames(name)
	}
	return nil
}

func (s Selector) matchesName(name string) bool {
	return !slices.ContainsFunc(s.matchers, func(m *labels.Matcher) bool { return m.Name == NameLabel && !m.Matches(name) })
}

// MatchNames returns the names under which s selects a metric, out of base and the three
// names of a classic histogram.
func (s Selector) MatchNames(base string) []string {
	return slices.DeleteFunc([]string{base, base + "_bucket", base + "_count", base + "_sum"}, func(name string) bool { return !s.matchesName(name) })
}

// Branch selects the series that meet all of its conditions.
type Branch struct {
	Labels []Condition
	nodes  []*labels.Matcher
}

// Node returns the condition on the node, or nil if there is none.
func (b Branch) Node() func(id string) bool { return matchAll(b.nodes) }

// Meaning is one of the things that a label name stands for.
type Meaning struct {
	Stored string      // the name of a stored label; empty for the node
	Where  []Condition // select the metrics in which it does
}

// MeaningsOf returns the meanings of a label name. No metric has two of them.
func MeaningsOf(name string) []Meaning {
	switch other := otherMeaning(name); {
	case !labelForm.MatchString(name) || name == LeLabel || name == boundLabel || shortName(name) != name:
		return nil
	case other != name:
		return []Meaning{{name, []Condition{HasLabel(name)}}, {other, []Condition{LabelIs(name, "")}}}
	}
	return []Meaning{{Stored: name}}
}

// maxBranches bounds the branches of a selector, which double with each name that has two meanings.
const maxBranches = 64

// Branches returns the conditions of s other than those on the name. A series is selected if
// it is in one of the branches, which do not overlap.
func (s Selector) Branches() ([]Branch, error) {
	byName := make(map[string][]*labels.Matcher)
	var names []string
	for _, m := range s.matchers {
		if m.Name != NameLabel && m.Name != LeLabel && m.Name != boundLabel {
			names, byName[m.Name] = appendNew(names, m.Name), append(byName[m.Name], m)
		}
	}
	branches := []Branch{{}}
	for _, name := range names {
		matchers, meanings := byName[name], MeaningsOf(name)
		if meanings == nil && matchAll(matchers)("") {
			continue
		}
		var next []Branch
		for _, b := range branches {
			for _, meaning := range meanings {
				next = append(next, b.with(meaning, matchers))
			}
		}
		if branches = next; len(branches) > maxBranches {
			return nil, invalid("the selector has too many labels that begin with %s", exported)
		}
	}
	return branches, nil
}

func (b Branch) with(meaning Meaning, matchers []*labels.Matcher) Branch {
	b.Labels = slices.Concat(b.Labels, meaning.Where)
	if meaning.Stored == nodeID {
		b.nodes = slices.Concat(b.nodes, matchers)
		return b
	}
	for _, m := range matchers {
		b.Labels = append(b.Labels, Condition{meaning.Stored, m})
	}
	return b
}

// SeriesLabels returns the labels of a metric under all their names, and the names of its node.
// A resource label is hidden by an ordinary label of the same name.
func SeriesLabels(m window.Metric) (values map[string]string, node []string) {
	stored := m.Labels()
	has := func(name string) bool {
		return slices.ContainsFunc(stored, func(l window.Label) bool { return l.Name == name })
	}
	values = make(map[string]string, len(stored)+3)
	for _, l := range stored {
		for _, name := range ShownNames(l.Name) {
			if name == l.Name || !has(name) && (shortName(l.Name) == l.Name || !has(shortName(l.Name))) {
				values[name] = l.Value
			}
		}
	}
	for _, name := range nodeLabels {
		if values[name] == "" && (name != NodeIDLabel || len(node) == 0) {
			node = append(node, name)
		}
	}
	return values, node
}
