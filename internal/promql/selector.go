package promql

import (
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// bound selects the estimate, or an end of its certain interval.
type bound int

const (
	estimate bound = iota
	lowerBound
	upperBound
)

var boundNames = map[string]bound{"value": estimate, "lower": lowerBound, "upper": upperBound}

// pick returns the number that b selects.
func (b bound) pick(lower, value, upper float64) float64 {
	switch b {
	case lowerBound:
		return lower
	case upperBound:
		return upper
	}
	return value
}

// selection is a selector, resolved against the stored metrics.
type selection struct {
	target
	selector  *parser.VectorSelector
	written   string // the name in the expression; empty if it has none
	ambiguous bool   // its conditions on the name match a stored metric, and maybe others

	labelNames       []string // of the stored metrics, without the prefix of resource labels
	onlyResourceUnit bool     // the label unit is not an ordinary one
	conditions       []storage.LabelCondition
	nodes            []*labels.Matcher
	buckets          bucketFilter
	bound            bound
	empty            bool // a condition rules out every series
}

// known reports whether dmt has the metric.
func (s *selection) known() bool { return s.name != "" }

// has reports whether the metric has a label of its own.
func (s *selection) has(label string) bool { return slices.Contains(s.labelNames, label) }

// selectionOf resolves a selector that has a window, or 0, and is evaluated at some instants.
func (v *evaluation) selectionOf(of *parser.VectorSelector, length time.Duration, at Instants) (*selection, error) {
	if s := v.selections[of]; s != nil {
		return s, nil
	}
	s := &selection{selector: of}
	v.selections[of] = s
	if err := v.resolveName(s); err != nil || !s.known() {
		return s, err
	}
	if s.units != nil {
		s.conditions = append(s.conditions, UnitIn(s.units...))
	}
	// The margin covers windows that are widened to whole buckets.
	margin := int64(max(window.Day, v.Tiers[len(v.Tiers)-1].Width))
	span := window.Span{From: s.timeOf(at.From) - wholeSeconds(length) - margin, To: s.timeOf(at.To) + margin}
	stored, err := v.Source.LabelNames(v.ctx, storage.Filter{Names: []string{s.name}, Labels: s.conditions, Span: span})
	if err != nil {
		return nil, err
	}
	s.onlyResourceUnit = !slices.Contains(stored, unitLabel)
	for _, name := range stored {
		s.labelNames = append(s.labelNames, shortName(name))
	}
	s.labelNames = slices.Compact(slices.Sorted(slices.Values(s.labelNames)))
	v.hasOwnNode = v.hasOwnNode || s.has(NodeLabel)
	v.warnEscapedLabels(s)
	for _, m := range of.LabelMatchers {
		if err := v.addMatcher(s, m); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// timeOf returns the Unix second at which the selector is read for an instant.
func (s *selection) timeOf(instant int64) int64 {
	if s.selector.Timestamp != nil {
		instant = *s.selector.Timestamp
	}
	t := time.UnixMilli(instant).Add(-s.selector.OriginalOffset).Unix()
	return min(max(t, window.MinTime+int64(window.Day)), window.MaxTime-int64(window.Day))
}

func wholeSeconds(d time.Duration) int64 { return int64(math.Ceil(d.Seconds())) }

func (v *evaluation) addMatcher(s *selection, m *labels.Matcher) error {
	switch label := s.storedName(m.Name); {
	case m.Name == NameLabel:
	case m.Name == boundLabel:
		var ok bool
		if s.bound, ok = boundNames[m.Value]; !ok || m.Type != labels.MatchEqual {
			return invalid("%.100s: write %s=\"lower\" or \"upper\"", m, boundLabel)
		}
	case m.Name == LeLabel && s.suffix == "_bucket":
		s.buckets.add(m)
	case label == nodeID:
		if v.mentions.matched[m.Name] = true; !matchesAnyValue(m) {
			s.nodes = append(s.nodes, m)
		}
	case m.Name == LeLabel || !labelForm.MatchString(label): // no series has it
		s.empty = s.empty || !m.Matches("")
	default:
		if label != m.Name {
			v.mentions.matched[m.Name] = true
		}
		s.conditions = append(s.conditions, Condition{label, m})
	}
	return nil
}

// matchesAnyValue recognises the usual conditions that every value but the empty one meets.
func matchesAnyValue(m *labels.Matcher) bool {
	if m.Type == labels.MatchRegexp {
		return m.Value == ".*" || m.Value == ".+"
	}
	return m.Type != labels.MatchEqual && m.Value == ""
}

// exactName returns the metric name that the matchers require, or "".
func exactName(matchers []*labels.Matcher) string {
	for _, m := range matchers {
		if values := exactValues(m); m.Name == NameLabel && len(values) == 1 {
			return values[0]
		}
	}
	return ""
}

// exactValues returns the only values that m matches, or nil if they are not known.
func exactValues(m *labels.Matcher) []string {
	switch m.Type {
	case labels.MatchEqual:
		return []string{m.Value}
	case labels.MatchRegexp:
		return m.SetMatches()
	}
	return nil
}

// equalities returns the matchers that name the value of a label other than the metric name.
func (s *selection) equalities() []*labels.Matcher {
	return slices.DeleteFunc(slices.Clone(s.selector.LabelMatchers), func(m *labels.Matcher) bool {
		return m.Name == NameLabel || m.Type != labels.MatchEqual
	})
}

// filter selects the series of s in a span.
func (s *selection) filter(span window.Span) storage.Filter {
	return storage.Filter{Names: []string{s.name}, Labels: s.conditions, Node: matchAll(s.nodes), Span: span}
}

// query returns a query of the series of s, without windows.
func (s *selection) query(q window.Query) storage.WindowsQuery {
	for _, m := range s.nodes { // nodes that are named are looked up instead of searched
		ids := exactValues(m)
		if len(ids) > 0 && len(ids) <= window.MaxGlobs && !slices.ContainsFunc(ids, isNoNodeID) {
			q.Nodes, q.NodeSyntax = ids, window.LiteralNodes
		}
	}
	return storage.WindowsQuery{Name: s.name, Labels: s.conditions, Node: matchAll(s.nodes), Query: q}
}

func isNoNodeID(id string) bool { return window.CheckNode(id) != nil }

// matchAll returns the conjunction of matchers, or nil if there are none.
func matchAll(matchers []*labels.Matcher) func(string) bool {
	if len(matchers) == 0 {
		return nil
	}
	return func(value string) bool {
		return !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches(value) })
	}
}

// Condition is a condition on a stored label. It implements storage.LabelCondition.
type Condition struct {
	label   string
	matcher *labels.Matcher
}

// Label returns the name of the label.
func (c Condition) Label() string { return c.label }

// Equals returns the only value that matches, if the operator is =.
func (c Condition) Equals() (string, bool) {
	return c.matcher.Value, c.matcher.Type == labels.MatchEqual
}

// Match reports whether a value meets the condition. That of an absent label is empty.
func (c Condition) Match(value string) bool { return c.matcher.Matches(value) }

// LabelIs returns the condition that a label has a value. The empty value means its absence.
func LabelIs(label, value string) Condition {
	return Condition{label, &labels.Matcher{Type: labels.MatchEqual, Value: value}}
}

// HasLabel returns the condition that a label has any value.
func HasLabel(label string) Condition {
	return Condition{label, &labels.Matcher{Type: labels.MatchNotEqual}}
}

// UnitIn returns the condition that a metric states one of the units.
func UnitIn(units ...string) Condition {
	if len(units) == 1 {
		return LabelIs(window.UnitLabel, units[0])
	}
	patterns := make([]string, len(units))
	for i, unit := range units {
		patterns[i] = regexp.QuoteMeta(unit)
	}
	return Condition{window.UnitLabel, labels.MustNewMatcher(labels.MatchRegexp, window.UnitLabel, strings.Join(patterns, "|"))}
}
