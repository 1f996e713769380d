package promql

import (
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Selector is a series selector for the APIs that list labels, label values and series.
type Selector struct{ matchers []*labels.Matcher }

// ParseSelector reads a selector such as {__name__=~"lat.*",node="web-1"}.
func ParseSelector(s string) (Selector, error) {
	if err := checkExpressionSize(s); err != nil {
		return Selector{}, err
	}
	matchers, err := promParser.ParseMetricSelector(s)
	if err != nil || len(matchers) == 0 {
		return Selector{}, invalidQueryError("%.200q is not a series selector; write latency_us{route=\"/cart\"}", s)
	}
	return Selector{matchers}, nil
}

// Name returns the metric name that s requires, or "".
func (s Selector) Name() string { return exactMetricName(s.matchers) }

// WithName returns s with an additional matcher that requires the given metric name.
func (s Selector) WithName(name string) Selector {
	return Selector{append(slices.Clip(s.matchers), &labels.Matcher{Type: labels.MatchEqual, Name: NameLabel, Value: name})}
}

// WithoutName returns s without its conditions on the name.
func (s Selector) WithoutName() Selector {
	return Selector{slices.DeleteFunc(slices.Clone(s.matchers), func(m *labels.Matcher) bool { return m.Name == NameLabel })}
}

// OfBuckets reports whether s selects the x_bucket series of a classic histogram. Only these series
// have an le label.
func (s Selector) OfBuckets() bool { return strings.HasSuffix(s.Name(), "_bucket") }

// AnyName reports whether s has no condition on the name.
func (s Selector) AnyName() bool {
	return !slices.ContainsFunc(s.matchers, func(m *labels.Matcher) bool { return m.Name == NameLabel })
}

// StoredNames returns the stored names under which the selected metric may exist. It returns nil
// unless s has an exact metric name.
func (s Selector) StoredNames() []string {
	if name := s.Name(); name != "" {
		return candidateStoredNames(name)
	}
	return nil
}

func (s Selector) matchesName(name string) bool {
	return !slices.ContainsFunc(s.matchers, func(m *labels.Matcher) bool { return m.Name == NameLabel && !m.Matches(name) })
}

// MatchNames returns the PromQL names of one stored metric that s matches. For a metric x, the
// candidates are x, x_bucket, x_count and x_sum.
func (s Selector) MatchNames(base string) []string {
	return slices.DeleteFunc([]string{base, base + "_bucket", base + "_count", base + "_sum"}, func(name string) bool { return !s.matchesName(name) })
}

// MayMatchRemoval is the storage.AwaitFunc of a listing for s. It reports whether s matches a stored name, with or
// without the suffix of one of its units.
func (s Selector) MayMatchRemoval(n storage.NameInRemoval) bool {
	matchesWithUnit := func(unit string) bool {
		withUnit := NameWithUnit(n.Name, unit)
		return withUnit != "" && len(s.MatchNames(withUnit)) > 0
	}
	return len(s.MatchNames(n.Name)) > 0 || slices.ContainsFunc(n.Units, matchesWithUnit)
}

// Branch is one way to translate a Selector into conditions on stored labels. A Selector has
// several branches if a label name is ambiguous: "node" can mean dmt's node or a stored label. A
// series matches a branch if it meets all the conditions.
type Branch []match.Condition

// LabelInterpretation is one possible meaning of a PromQL label name. The name refers either to a
// stored label or to dmt's node.
type LabelInterpretation struct {
	Stored string            // the name of a stored label; empty for the node
	Where  []match.Condition // conditions that select the metrics to which this interpretation applies
}

// InterpretationsOf returns the possible meanings of a PromQL label name. For example, "node" can
// mean a stored label or dmt's node. No metric has more than one of the meanings. For
// senderNodeLabel, see Evaluator.
func InterpretationsOf(name, senderNodeLabel string) []LabelInterpretation {
	storedOr := func(other string) []LabelInterpretation {
		return []LabelInterpretation{{name, []match.Condition{match.Present(name)}}, {other, []match.Condition{match.In(name, "")}}}
	}
	switch other := resolveLabelAlias(name); {
	case name == senderNodeLabel && name != "":
		return storedOr(nodePseudoLabel)
	case !labelNamePattern().MatchString(name) || name == LeLabel || name == boundLabel || trimResourcePrefix(name) != name:
		return nil
	case other != name:
		return storedOr(other)
	}
	return []LabelInterpretation{{Stored: name}}
}

// maxBranches limits the number of storage filters that one selector expands to. Each ambiguous
// label name, such as "node", doubles that number.
const maxBranches = 64

// Branches translates the label matchers of s into conditions on stored labels. It returns one
// Branch for each way to interpret the label names, and no series matches two branches. Matchers on
// the metric name are left out.
func (s Selector) Branches(senderNodeLabel string) ([]Branch, error) {
	byName := make(map[string][]*labels.Matcher)
	var names []string
	for _, m := range s.matchers {
		if m.Name != NameLabel && m.Name != LeLabel && m.Name != boundLabel {
			names, byName[m.Name] = lists.AppendMissing(names, m.Name), append(byName[m.Name], m)
		}
	}
	branches := []Branch{{}}
	for _, name := range names {
		matchers, interpretations := byName[name], InterpretationsOf(name, senderNodeLabel)
		if interpretations == nil && !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches("") }) {
			continue
		}
		var next []Branch
		for _, b := range branches {
			for _, interpretation := range interpretations {
				next = append(next, b.withLabelMatchers(interpretation, matchers))
			}
		}
		if branches = next; len(branches) > maxBranches {
			return nil, invalidQueryError("the selector has too many labels that begin with %s", exportedPrefix)
		}
	}
	return branches, nil
}

func (b Branch) withLabelMatchers(interpretation LabelInterpretation, matchers []*labels.Matcher) Branch {
	b = slices.Concat(b, interpretation.Where)
	for _, m := range matchers {
		b = append(b, conditionOf(interpretation.Stored, m))
	}
	return b
}

// SeriesLabels returns the labels of a metric as PromQL shows them, including aliases. The second
// result lists the label names that stand for dmt's node. An ordinary label hides a resource label
// with the same name.
func SeriesLabels(m window.Metric, senderNodeLabel string) (values map[string]string, node []string) {
	stored := m.Labels()
	has := func(name string) bool {
		return slices.ContainsFunc(stored, func(l window.Label) bool { return l.Name == name })
	}
	values = make(map[string]string, len(stored)+3)
	for _, l := range stored {
		for _, name := range ShownNames(l.Name) {
			if name == l.Name || !has(name) && (trimResourcePrefix(l.Name) == l.Name || !has(trimResourcePrefix(l.Name))) {
				values[name] = l.Value
			}
		}
	}
	for _, name := range nodeLabels {
		if values[name] == "" && (name != NodeIDLabel || len(node) == 0) {
			node = append(node, name)
		}
	}
	if senderNodeLabel != "" && values[senderNodeLabel] == "" {
		node = lists.AppendMissing(node, senderNodeLabel)
	}
	return values, node
}
