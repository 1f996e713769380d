package storage

import (
	"cmp"
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// metricVisibility restricts which metrics a query or listing may return.
type metricVisibility struct {
	isVisible               func(window.Metric) bool // nil allows all metrics
	dependsOnlyOnMetricName bool                     // isVisible depends only on the metric name, not on labels
}

type metricVisibilityContextKey struct{}

// Visible returns a context that hides the metrics for which match returns false. Queries, listings
// and errors behave as if those metrics did not exist.
func Visible(ctx context.Context, match func(window.Metric) bool) context.Context {
	return context.WithValue(ctx, metricVisibilityContextKey{}, metricVisibility{isVisible: match})
}

// VisibleNames returns a context that hides the metrics whose name match rejects. Queries are
// faster than with Visible, because they need not look at each label set.
func VisibleNames(ctx context.Context, match func(name string) bool) context.Context {
	return context.WithValue(ctx, metricVisibilityContextKey{}, metricVisibility{isVisible: func(m window.Metric) bool { return match(m.Name()) }, dependsOnlyOnMetricName: true})
}

func metricVisibilityOf(ctx context.Context) metricVisibility {
	if s, ok := ctx.Value(metricVisibilityContextKey{}).(metricVisibility); ok {
		return s
	}
	return metricVisibility{dependsOnlyOnMetricName: true}
}

// includes reports whether the caller may see a metric. Quarantined values are visible if their
// original metric is.
func (s metricVisibility) includes(m *metric) bool {
	return s.isVisible == nil || s.isVisible(m.nameWithLabels())
}

// LabelCondition is a condition on one label. window.Condition implements it, and
// documents the methods.
type LabelCondition interface {
	Label() string
	Equals() (value string, ok bool)
	Match(value string) bool
}

// meetsAllConditions reports whether a metric meets all conditions.
func meetsAllConditions(m window.Metric, conditions []LabelCondition) bool {
	labels := selectableLabels(m)
	return !slices.ContainsFunc(conditions, func(c LabelCondition) bool { return !c.Match(valueOrEmpty(labels, c.Label())) })
}

// labelFilter is a condition of a selector, evaluated for each value of its label.
type labelFilter struct {
	LabelCondition
	index *index.Postings // nil if no metric has the label
	// matchesAbsent is true if a metric without the label meets the condition.
	matchesAbsent bool

	// exceptionValueIndexes lists the label values that give the opposite result to matchesAbsent.
	// Its elements are ascending indexes into index.Values().
	exceptionValueIndexes []int
}

// bitmap returns a bit for each metric of the name, which is set if the metric meets the condition. Only
// the words from first on are valid. The catalogue is locked.
func (f *labelFilter) bitmap(first, words int) []uint64 {
	bitmap := make([]uint64, words)
	for _, value := range f.exceptionValueIndexes {
		for _, p := range slices.Backward(f.index.Positions(value)) {
			if word := int(p / 64); word < first {
				break
			} else if word < words {
				bitmap[word] |= 1 << (p % 64)
			}
		}
	}
	if f.matchesAbsent {
		for i := range bitmap {
			bitmap[i] = ^bitmap[i]
		}
	}
	return bitmap
}

// buildLabelFilters evaluates a selector's label conditions against the label index of a family. It
// omits conditions that every metric meets, such as the "All" of a dashboard variable. The filters
// are valid for the metrics that the family had when the call began.
func (c *catalogue) buildLabelFilters(ctx context.Context, f *metricFamily, conditions []LabelCondition) ([]labelFilter, error) {
	var filters []labelFilter
	for _, condition := range conditions {
		filter := labelFilter{LabelCondition: condition, matchesAbsent: condition.Match("")}
		var values []string // label values to match after unlocking, because a regular expression may be slow
		var distinct int
		var onAll bool
		c.mu.RLock()
		if filter.index = f.labelIndexes[condition.Label()]; filter.index != nil {
			distinct, onAll = len(filter.index.Values()), filter.index.MetricCount() == len(f.metrics)
			if value, ok := condition.Equals(); !ok || value == "" {
				values = filter.index.Values()
			} else if n, ok := filter.index.Find(value); ok {
				filter.exceptionValueIndexes = []int{n}
			}
		}
		c.mu.RUnlock()
		for n, value := range values {
			if n%contextCheckInterval == 0 && ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if condition.Match(value) != filter.matchesAbsent {
				filter.exceptionValueIndexes = append(filter.exceptionValueIndexes, n)
			}
		}
		metByAll := len(filter.exceptionValueIndexes) == 0
		if !filter.matchesAbsent {
			metByAll = onAll && len(filter.exceptionValueIndexes) == distinct
		}
		if !metByAll {
			filters = append(filters, filter)
		}
	}
	return filters, nil
}

// matchingMetricIndexes returns the indexes of those of the first n metrics of a name that pass all
// filters. It may omit metrics that neither had values nor were live at the accepted times.
func (c *catalogue) matchingMetricIndexes(family *metricFamily, n int, filters []labelFilter, times timeFilter) *rows.NodeSet {
	c.mu.RLock()
	defer c.mu.RUnlock()
	passed := make([]uint64, (n+63)/64)
	for i := range passed {
		if s := family.spanByMetricGroup[i]; s.Empty() || times.acceptsSpan(s) {
			passed[i] = 1<<(n-64*i) - 1
		}
	}
	for _, f := range filters {
		first := slices.IndexFunc(passed, func(word uint64) bool { return word != 0 })
		if first < 0 {
			break
		}
		for i, word := range f.bitmap(first, len(passed)) {
			passed[i] &= word
		}
	}
	indexes := new(rows.NodeSet)
	for i, word := range passed {
		indexes.AddWord(uint32(i), word)
	}
	return indexes
}

// metricsAt returns the metrics at some positions of a list.
func metricsAt(metrics []*metric, positions *rows.NodeSet) []*metric {
	found := make([]*metric, 0, positions.Count)
	for i, word := range positions.Words() {
		for bit := range rows.SetBits(word) {
			found = append(found, metrics[64*int(i)+bit])
		}
	}
	return found
}

// metricSelection is a selector resolved against the catalogue.
//
// The catalogue keeps changing while a snapshot is read, but it only grows: metrics are appended,
// and their time bounds and node sets are extended. A selection made after the snapshot was taken
// therefore includes every metric with values in it.
type metricSelection struct {
	selector window.Selector
	// label conditions besides those of the selector; allowsExtraLabels must be set if there are
	// any
	extraLabelConditions    []LabelCondition
	quarantinedMetricPrefix string // rows.ShadowMark to select quarantined values, otherwise empty
	allowsExtraLabels       bool   // the selector also matches metrics with further ordinary labels
	metricVisibility        metricVisibility

	family *metricFamily // nil for an unknown name
	// candidates lists the metrics that can affect the result, sorted by number. If
	// allowsExtraLabels is set, these are all metrics of the name. The metrics that do not match
	// still matter then: if any of them has values, the query is not an "unknown metric" error.
	candidates []*metric
	// usesLabelIndex is true if the label index finds the matching metrics, instead of a test of
	// each metric.
	usesLabelIndex bool
	filters        []labelFilter
}

// conditions returns the label conditions of the selector together with c.extraLabelConditions.
func (c *metricSelection) conditions() []LabelCondition {
	all := slices.Clone(c.extraLabelConditions)
	for _, condition := range c.selector.Conditions() {
		all = append(all, condition)
	}
	return all
}

// matches reports whether a metric meets the selector and all extra label conditions.
func (c *metricSelection) matches(m *metric) bool {
	return c.selector.Match(m.nameWithLabels()) && (len(c.extraLabelConditions) == 0 || meetsAllConditions(m.nameWithLabels(), c.extraLabelConditions))
}

// dependsOnMetric reports whether the metric with the given number can affect the query's result.
func (c *metricSelection) dependsOnMetric(number uint32) bool {
	if c == nil { // all metrics are selected
		return true
	}
	_, ok := slices.BinarySearchFunc(c.candidates, number, func(m *metric, n uint32) int { return cmp.Compare(m.number, n) })
	return ok
}

// findCandidates sets s.candidates.
func (c *catalogue) findCandidates(s *metricSelection) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	name := s.quarantinedMetricPrefix + s.selector.Name()
	s.family = c.familiesByName[name]
	if text, closed := s.selector.Metric(); closed {
		s.candidates = c.selectMetrics(s.quarantinedMetricPrefix, text)
	} else if s.family != nil {
		s.candidates, s.usesLabelIndex = slices.Clip(s.family.metrics), s.family.labelIndexes != nil
	}
}

// totalsPlan lists totals that together contain exactly the metrics that a query selects. They all
// belong to one totalSet.
type totalsPlan struct {
	totalSet *totalSet
	totals   []plannedTotal
}

// plannedTotal is a total with the first metric that it includes, whose labels the result takes.
type plannedTotal struct {
	metric, firstMetric *metric
	labels              []window.Label
}

func (p totalsPlan) mayExceedMaxGroups(groupBy []string) bool {
	if len(p.totals) <= window.MaxGroups {
		return false
	}
	groups := make(map[string]bool)
	for _, t := range p.totals {
		groups[joinLabelValues(t.labels, groupBy)] = true
	}
	return len(groups) > window.MaxGroups
}

// usableTotals describes the sets of totals that a query can read from its view.
type usableTotals struct {
	needNodeRows bool
	storedSets   uint32 // number of sets in the file
	// oldestHead is the sequence number of the oldest head with deltas. That head lacks the deltas of totals
	// that were switched on later.
	oldestHead uint64
}

// totalsPlans returns the alternative sets of totals that could serve the query in a span,
// the smallest set first.
func (c *catalogue) totalsPlans(s *metricSelection, span window.Span, groupBy []string, usable usableTotals) (plans []totalsPlan) {
	if !s.usesLabelIndex || !s.metricVisibility.dependsOnlyOnMetricName {
		return nil
	}
	c.mu.RLock()
	defer c.mu.RUnlock()
	// A total is unusable if its metrics differ in a GroupBy label or in their unit.
	distinct := groupBy
	if len(s.family.labelIndexes[window.UnitLabel].Values()) > 1 {
		distinct = append(slices.Clip(distinct), window.UnitLabel)
	}
	bitmaps := lists.Map(s.filters, func(f labelFilter) []uint64 { return f.bitmap(0, (len(s.candidates)+63)/64) })
	for _, g := range s.family.totalSets {
		if g.isSwitchedOff || g.number >= usable.storedSets || usable.needNodeRows && !g.hasNodeRows ||
			usable.oldestHead < g.firstHeadWithDeltas {
			continue
		}
		// Only the individual metrics can show whether a query exceeds its limit on result groups.
		if p, ok := g.planQuery(s, bitmaps, distinct, span); ok && !p.mayExceedMaxGroups(groupBy) {
			plans = append(plans, p)
		}
	}
	slices.SortStableFunc(plans, func(a, b totalsPlan) int { return cmp.Compare(len(a.totals), len(b.totals)) })
	return plans
}

// planQuery returns the totals in g that match the label filters, given the bitmap of each filter. The
// distinct argument lists labels whose values the query must keep apart. planQuery returns false if a total
// mixes several values of such a label, or of a filtered label.
func (g *totalSet) planQuery(s *metricSelection, bitmaps [][]uint64, distinct []string, span window.Span) (totalsPlan, bool) {
	p := totalsPlan{totalSet: g}
	filtered := lists.Map(s.filters, labelFilter.Label)
	isSeparated := lists.Map(filtered, g.separatesLabelValues)
	mayVary := slices.DeleteFunc(slices.Concat(filtered, distinct), g.separatesLabelValues)
totals:
	for _, source := range g.firstSources {
		t, at := source.total, source.indexInFamily
		if int(at) >= len(s.candidates) {
			break // the other totals are newer than the view
		}
		for i, bitmap := range bitmaps {
			if bitmap[at/64]&(1<<(at%64)) == 0 && (isSeparated[i] || !t.varies(filtered[i])) {
				continue totals
			}
		}
		if !t.valueSpan.Overlaps(span) {
			continue
		}
		if slices.ContainsFunc(mayVary, t.varies) {
			return totalsPlan{}, false
		}
		p.totals = append(p.totals, plannedTotal{&t.metric, s.candidates[at], t.labels})
	}
	return p, true
}

// nodeExists reports whether a node exists. If the caller may see only some metrics, the node must
// have had values in one of them. Otherwise results would reveal the nodes of other metrics.
func (c *catalogue) nodeExists(visible metricVisibility, id string) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	n, ok := c.nodeNumber(id)
	if !ok || visible.isVisible == nil {
		return ok
	}
	for _, f := range c.familiesByName {
		if f.nodes.Has(n) && slices.ContainsFunc(f.metrics, func(m *metric) bool {
			return visible.includes(m) && (visible.dependsOnlyOnMetricName || m.nodesWithValues.Has(n))
		}) {
			return true
		}
	}
	return false
}

// nodesOfName returns the node sets of the visible metrics of a name, including nodes with only
// quarantined values.
func (c *catalogue) nodesOfName(visible metricVisibility, name string) (sets []index.RunSet) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, mark := range []string{"", rows.ShadowMark} {
		switch f := c.familiesByName[mark+name]; {
		case f == nil:
		case !visible.dependsOnlyOnMetricName:
			for _, m := range f.metrics {
				if visible.includes(m) {
					sets = append(sets, m.nodesWithValues.Clone())
				}
			}
		case visible.includes(f.metrics[0]):
			sets = append(sets, f.nodes.Clone())
		}
	}
	return sets
}

// nodesOfSelector returns the node sets of the metrics that a delete or quarantine applies to,
// including nodes with only quarantined values.
func (c *catalogue) nodesOfSelector(sel window.Selector, format ClusterFormat) (sets []index.RunSet) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, mark := range []string{"", rows.ShadowMark} {
		for _, m := range c.metricsAffectedByRemoval(mark, sel.String(), format) {
			sets = append(sets, m.nodesWithValues.Clone())
		}
	}
	return sets
}
