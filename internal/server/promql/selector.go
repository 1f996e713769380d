package promql

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

var boundsByName = map[string]evaluate.Bound{"value": evaluate.Estimate, "lower": evaluate.Lower, "upper": evaluate.Upper}

// resolvedSelector is a PromQL selector, resolved against the stored metrics.
type resolvedSelector struct {
	resolvedName
	selector      *parser.VectorSelector
	nameAsWritten string // the metric name as written in the expression; empty if the selector has none
	isAmbiguous   bool   // the matchers on the name may select more than one metric

	labelNames      []string // label names of the stored metrics, without the resource label prefix
	senderNodeLabel string   // see Evaluator.SenderNodeLabel
	// the metric has no ordinary label "unit", so that name means the resource label
	unitIsResourceLabel bool
	labelConditions     []storage.LabelCondition
	nodeConditions      []match.Condition
	leFilter            bucketFilter
	estimateOrBound     evaluate.Bound
	matchesNothing      bool // a matcher excludes every series

	blocks *storage.BlockCache // of the whole expression
	upstreamRelation
}

// isStored reports whether dmt stores the selected metric.
func (s *resolvedSelector) isStored() bool { return s.name != "" }

// hasLabel reports whether the stored metric has a label with this name.
func (s *resolvedSelector) hasLabel(label string) bool { return slices.Contains(s.labelNames, label) }

// resolveSelector finds the stored metric and labels that a selector refers to, and caches the
// result. The duration is the selector's range, as in x[5m], or 0 if it has none.
func (v *evaluation) resolveSelector(selector *parser.VectorSelector, length time.Duration, at Instants) (*resolvedSelector, error) {
	if s := v.resolvedBySelector[selector]; s != nil {
		return s, nil
	}
	s := &resolvedSelector{selector: selector, blocks: &v.blocks}
	v.resolvedBySelector[selector] = s
	if err := v.resolveName(s); err != nil || !s.isStored() {
		return s, err
	}
	if s.units != nil {
		s.labelConditions = append(s.labelConditions, match.In(window.UnitLabel, s.units...))
	}
	// Widen the span by the widest bucket, because query windows may be widened to whole buckets.
	margin := int64(max(window.Day, v.Tiers[len(v.Tiers)-1].Width))
	span := window.Span{From: s.applyTimeModifiers(at.From) - ceilSeconds(length) - margin, To: s.applyTimeModifiers(at.To) + margin}
	stored, err := v.Source.LabelNames(v.ctx, storage.Filter{Names: []string{s.name}, Labels: s.labelConditions, Span: span})
	if err == nil && len(stored) == 0 && v.Coverage != nil { // the upstream's history gets the labels of dmt's later data
		stored, err = v.Source.LabelNames(v.ctx, storage.Filter{Names: []string{s.name}, Labels: s.labelConditions})
	}
	if err != nil {
		return nil, err
	}
	s.unitIsResourceLabel = !slices.Contains(stored, unitLabel)
	for _, name := range stored {
		s.labelNames = append(s.labelNames, trimResourcePrefix(name))
	}
	s.labelNames = slices.Compact(slices.Sorted(slices.Values(s.labelNames)))
	v.hasLabelNamedNode = v.hasLabelNamedNode || s.hasLabel(NodeLabel)
	v.warnEscapedLabels(s)
	s.senderNodeLabel = v.SenderNodeLabel
	for _, m := range selector.LabelMatchers {
		if err := v.addMatcher(s, m); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// applyTimeModifiers shifts an evaluation time by the selector's @ and offset modifiers. The
// argument is in Unix milliseconds, and the result in Unix seconds.
func (s *resolvedSelector) applyTimeModifiers(instant int64) int64 {
	if s.selector.Timestamp != nil {
		instant = *s.selector.Timestamp
	}
	t := time.UnixMilli(instant).Add(-s.selector.OriginalOffset).Unix()
	return min(max(t, window.MinTime+int64(window.Day)), window.MaxTime-int64(window.Day))
}

func ceilSeconds(d time.Duration) int64 { return int64(math.Ceil(d.Seconds())) }

func (v *evaluation) addMatcher(s *resolvedSelector, m *labels.Matcher) error {
	switch label := s.storedName(m.Name); {
	case m.Name == NameLabel:
	case m.Name == boundLabel:
		var ok bool
		if s.estimateOrBound, ok = boundsByName[m.Value]; !ok || m.Type != labels.MatchEqual {
			return invalidQueryError("%.100s: write %s=\"lower\" or \"upper\"", m, boundLabel)
		}
	case m.Name == LeLabel && s.classicSuffix == "_bucket":
		s.leFilter.addMatcher(m)
	case label == nodePseudoLabel:
		v.labelUsage.aliasesUsedInSelectors[m.Name] = true
		if !matchesAnyValue(m) {
			s.nodeConditions = append(s.nodeConditions, conditionOf(label, m))
		}
	// No stored label can have this name, so the matcher is tested against the empty value.
	case m.Name == LeLabel || !labelNamePattern().MatchString(label):
		s.matchesNothing = s.matchesNothing || !m.Matches("")
	default:
		if label != m.Name {
			v.labelUsage.aliasesUsedInSelectors[m.Name] = true
		}
		s.labelConditions = append(s.labelConditions, conditionOf(label, m))
	}
	return nil
}

// matchesAnyValue reports whether m accepts every non-empty label value. It recognises only the
// common forms, such as =~".*" and !="".
func matchesAnyValue(m *labels.Matcher) bool {
	if m.Type == labels.MatchRegexp {
		return m.Value == ".*" || m.Value == ".+"
	}
	return m.Type != labels.MatchEqual && m.Value == ""
}

// exactMetricName returns the metric name that the matchers require, or "".
func exactMetricName(matchers []*labels.Matcher) string {
	for _, m := range matchers {
		if values := exactValues(m); m.Name == NameLabel && len(values) == 1 {
			return values[0]
		}
	}
	return ""
}

// exactValues returns the list of values that m matches, or nil if m is not equivalent to a list.
func exactValues(m *labels.Matcher) []string {
	switch m.Type {
	case labels.MatchEqual:
		return []string{m.Value}
	case labels.MatchRegexp:
		return m.SetMatches()
	}
	return nil
}

// equalityMatchers returns the selector's = matchers, except on the metric name.
func (s *resolvedSelector) equalityMatchers() []*labels.Matcher {
	return slices.DeleteFunc(slices.Clone(s.selector.LabelMatchers), func(m *labels.Matcher) bool {
		return m.Name == NameLabel || m.Type != labels.MatchEqual
	})
}

// storageFilter returns a filter for the series of s within span.
func (s *resolvedSelector) storageFilter(span window.Span) storage.Filter {
	f := storage.Filter{Names: []string{s.name}, Labels: slices.Clip(s.labelConditions), Span: span}
	for _, c := range s.nodeConditions {
		f.Labels = append(f.Labels, c)
	}
	return f
}

// conditions returns the conditions of s on labels and on the node.
func (s *resolvedSelector) conditions() []match.Condition {
	return lists.Map(s.storageFilter(window.Span{}).Labels, func(l storage.LabelCondition) match.Condition { return l.(match.Condition) })
}

// seriesKey is equal for selectors that differ only in their suffix, le, bound or order of matchers.
func (s *resolvedSelector) seriesKey() string {
	conditions := lists.Map(s.conditions(), func(c match.Condition) string {
		return fmt.Sprintf("%q %q %q %t", c.Name, c.Values, c.Pattern, c.Negated)
	})
	slices.Sort(conditions)
	return fmt.Sprint(s.name, conditions)
}

// storageQuery returns a query for the series of s. The caller sets its windows.
func (s *resolvedSelector) storageQuery(q window.Query) storage.WindowsQuery {
	for _, c := range s.nodeConditions { // look up explicitly listed nodes directly, instead of scanning all nodes
		if ids := c.Values; !c.Negated && len(ids) > 0 && len(ids) <= window.MaxGlobs && !slices.ContainsFunc(ids, isInvalidNodeID) {
			q.Nodes, q.NodeSyntax = ids, window.LiteralNodes
		}
	}
	return storage.WindowsQuery{Name: s.name, Labels: s.storageFilter(window.Span{}).Labels, Query: q, Blocks: s.blocks}
}

func isInvalidNodeID(id string) bool { return window.CheckNode(id) != nil }

// conditionOf applies a matcher to a stored label, or to nodePseudoLabel.
func conditionOf(label string, m *labels.Matcher) (c match.Condition) {
	label = cmp.Or(label, match.Node)
	if m.GetRegexString() == "" {
		c = match.In(label, withStoredForms(m.Value)...)
	} else if values := m.SetMatches(); len(values) > 0 {
		c = match.In(label, withStoredForms(values...)...)
	} else {
		positive := *m
		positive.Type = labels.MatchRegexp
		c = match.Like(label, m.Value, positive.Matches)
	}
	c.Negated = m.Type == labels.MatchNotEqual || m.Type == labels.MatchNotRegexp
	return c
}
