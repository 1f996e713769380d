package storage

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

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

// openSelectorView opens a snapshot for the metrics of a selector, or for their quarantined values
// if quarantined is set. It returns window.ErrUnknownMetric if the caller can see no candidate
// metric.
func (db *DB) openSelectorView(ctx context.Context, sel window.Selector, quarantined bool, extra ...LabelCondition) (*view, error) {
	_, closed := sel.Metric()
	c := &metricSelection{selector: sel, extraLabelConditions: extra, allowsExtraLabels: !closed, metricVisibility: metricVisibilityOf(ctx)}
	if quarantined {
		c.quarantinedMetricPrefix = rows.ShadowMark
	}
	v, err := db.openView(ctx, c)
	if err != nil {
		return nil, err
	}
	if err = v.checkVisible(); err == nil && c.usesLabelIndex {
		c.filters, err = buildLabelFilters(ctx, db, c.family, c.conditions())
	}
	if err != nil {
		v.close()
		return nil, err
	}
	return v, nil
}

// findCandidates sets c.candidates from the catalogue. DB.mu is held.
func (c *metricSelection) findCandidates(names *catalogue) {
	name := c.quarantinedMetricPrefix + c.selector.Name()
	c.family = names.familiesByName[name]
	if text, closed := c.selector.Metric(); closed {
		c.candidates = names.metricsWithAnyResourceLabels(c.quarantinedMetricPrefix, text)
		return
	}
	c.candidates = names.metricsNamed(name)
	c.usesLabelIndex = c.family != nil && c.family.labelIndexes != nil
}

// checkVisible returns window.ErrUnknownMetric if the caller may see none of the metrics that the
// selector could match.
func (v *view) checkVisible() error {
	c := v.selection
	sel, quarantined := c.selector, c.quarantinedMetricPrefix != ""
	switch {
	case slices.ContainsFunc(c.candidates, c.metricVisibility.includes):
		return nil
	case c.allowsExtraLabels:
		return unknownMetricError(sel.Name(), quarantined)
	}
	v.db.mu.RLock()
	var named []*metric // metrics with the selector's name that have had values
	for _, m := range v.catalogue.metricsNamed(sel.Name()) {
		if !m.valueSpan.Empty() {
			named = append(named, m)
		}
	}
	v.db.mu.RUnlock()
	if !quarantined && sel.String() == sel.Name() && slices.ContainsFunc(named, c.metricVisibility.includes) {
		return fmt.Errorf(`%q exists only with labels; query "%s{*}" to select all of them: %w`, sel, sel, window.ErrUnknownMetric)
	}
	return unknownMetricError(sel.String(), quarantined)
}

// unknownMetricError returns the error for a metric without values, or without quarantined values
// if quarantined is set.
func unknownMetricError(name string, quarantined bool) error {
	if quarantined {
		return fmt.Errorf("nothing of %q is quarantined: %w", name, window.ErrUnknownMetric)
	}
	return fmt.Errorf("%q: %w", name, window.ErrUnknownMetric)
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
	_, ok := slices.BinarySearchFunc(c.candidates, number, func(m *metric, n uint32) int { return cmp.Compare(m.number, n) })
	return ok
}

// matchingMetrics returns the metrics that match the selector and are visible to the caller, sorted
// by number. The caller may modify the result.
func (v *view) matchingMetrics() []*metric {
	c := v.selection
	var found []*metric
	if c.usesLabelIndex {
		v.db.mu.RLock()
		positions := matchingMetricIndexes(c.filters, len(c.candidates))
		v.db.mu.RUnlock()
		for p := range positions {
			found = append(found, c.candidates[p])
		}
	} else {
		found = slices.DeleteFunc(slices.Clone(c.candidates), func(m *metric) bool { return c.allowsExtraLabels && !c.matches(m) })
	}
	// visibility is the same for all metrics of a name, and checkVisible has checked this name
	if c.metricVisibility.dependsOnlyOnMetricName {
		return found
	}
	return slices.DeleteFunc(found, func(m *metric) bool { return !c.metricVisibility.includes(m) })
}

// matchingMetricsIn returns the matching metrics that may have values in a span. If nodes is not
// nil, it skips metrics that have none of those nodes.
func (v *view) matchingMetricsIn(span window.Span, nodes *rows.NodeSet) []*metric {
	found := v.matchingMetrics()
	v.db.mu.RLock()
	defer v.db.mu.RUnlock()
	return slices.DeleteFunc(found, func(m *metric) bool {
		return !m.valueSpan.Overlaps(span) || nodes != nil && !m.mayHaveAnyNode(nodes)
	})
}

// retainedSpan returns the span for which some tier retains fleet rows, or node rows if fleet is
// false.
func (s *state) retainedSpan(fleet bool) window.Span {
	return window.Span{From: s.oldestRetainedTime(fleet), To: window.MaxTime}
}

// oldestRetainedTime returns the time before which all fleet rows have expired, or all node rows if
// fleet is false.
func (s *state) oldestRetainedTime(fleet bool) int64 {
	cutoffs := s.cutoffs.forRowKind(fleet)
	if len(cutoffs) == 0 {
		return window.MinTime
	}
	return cutoffs[len(cutoffs)-1]
}

// metricSnapshot is a metric or total that a query reads, as of the snapshot.
type metricSnapshot struct {
	metric *metric
	// metricForResultLabels supplies the labels and unit of the result. A total has no labels of
	// its own, so it uses any metric that it includes.
	metricForResultLabels *metric
	row                   rows.MetricRow // stored catalogue record
	headBuckets           []bucketView   // sorted by start
}

// newMetricSnapshot returns a metric's stored record and head buckets as of the snapshot.
func (v *view) newMetricSnapshot(m *metric) (*metricSnapshot, error) {
	row, err := v.storedMetricRow(m)
	return &metricSnapshot{m, m, row, v.headBuckets(m.number)}, err
}

// hasValues reports whether the metric has a value that was not deleted, at any time.
func (t *metricSnapshot) hasValues() bool { return t.row.Count > 0 || len(t.headBuckets) > 0 }

// endsBefore reports whether all values in the view are older than a time.
func (t *metricSnapshot) endsBefore(at int64) bool {
	return (t.row.Count == 0 || t.row.Last < at) && countBucketsBefore(t.headBuckets, at) == len(t.headBuckets)
}

// lowResolutionMetrics returns the metrics of the selected name whose resolution a delete or
// quarantine may have reduced.
func (v *view) lowResolutionMetrics() []*metric {
	v.db.mu.RLock()
	defer v.db.mu.RUnlock()
	return slices.Clip(v.selection.family.lowResolutionMetrics)
}

// nodesActiveIn returns the nodes that may have values of any metric in a span.
func (v *view) nodesActiveIn(span window.Span) *rows.NodeSet {
	// Start one widest bucket early. A quarantined row is dated at the start of its bucket, which
	// may precede the node's first value.
	widest := int64(v.cluster.Tiers[len(v.cluster.Tiers)-1].Width)
	v.db.mu.RLock()
	defer v.db.mu.RUnlock()
	return v.catalogue.nodeTimeBounds.Select(v.nodes.Len(), func(first, last int64) bool {
		return first-widest < span.To && last >= span.From
	})
}

// metricsWithSelectedNodes filters the given metrics or totals, keeping those that may have values
// from one of the nodes.
func (v *view) metricsWithSelectedNodes(targets []*metricSnapshot, nodes []uint32) (some []*metricSnapshot) {
	set := newNodeSet(nodes)
	v.db.mu.RLock()
	defer v.db.mu.RUnlock()
	for _, t := range targets {
		if t.metric.mayHaveAnyNode(set) {
			some = append(some, t)
		}
	}
	return some
}

// lookUpNodes returns the sorted numbers of the given node IDs, omitting unknown ones.
func (v *view) lookUpNodes(ids []string) []uint32 {
	var numbers []uint32
	v.db.mu.RLock()
	defer v.db.mu.RUnlock()
	for _, id := range ids {
		if n, ok := v.catalogue.nodeNumber(id); ok && n < v.nodes.Len() {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return slices.Compact(numbers)
}

// lookUpSeries calls add with the stored counters of each given node that has values.
func (v *view) lookUpSeries(t *metricSnapshot, chosen []uint32, add func(uint32, rows.Counters)) error {
	for _, node := range chosen {
		c, err := v.seriesTable().Get(rows.SeriesKey{Metric: t.metric.number, Node: node})
		if err != nil {
			return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q, node %q", t.metric.name, v.nodes.ID(node)), err)
		}
		if c.Count > 0 {
			add(node, c)
		}
	}
	return nil
}

// findGapReadSpans returns the selected metrics that may have a gap in span. It maps the number of
// each to the span in which the values of those gaps are stored.
func (v *view) findGapReadSpans(span window.Span) map[uint32]window.Span {
	v.db.mu.RLock()
	some := slices.ContainsFunc(v.selection.family.gapSpans, span.Overlaps)
	v.db.mu.RUnlock()
	if !some {
		return nil
	}
	metrics, found := v.matchingMetrics(), make(map[uint32]window.Span)
	v.db.mu.RLock()
	defer v.db.mu.RUnlock()
	for _, m := range metrics {
		for _, gap := range m.gapSpans {
			if gap.Overlaps(span) {
				found[m.number] = window.Span{From: span.From, To: gap.To}
			}
		}
	}
	return found
}

// quarantineApplies reports whether the rule r hides values from the query. That requires a queried
// metric that r selects. The metric does not count if a later rule has released it for the
// requested nodes and time.
func (v *view) quarantineApplies(r *Ruling, later quarantineRuleList, requested *Quarantine) bool {
	texts := []window.Metric{window.Metric(r.Metric)}
	if v.cluster.Format >= ClusterFormat2 {
		v.db.mu.RLock()
		for _, m := range v.catalogue.metricsAndShadows(texts[0]) {
			if m.number < v.snapshotState.metricCount {
				texts = append(texts, m.nameWithLabels())
			}
		}
		v.db.mu.RUnlock()
	}
	if len(texts) > 1 {
		texts = texts[1:] // test the stored metrics; the rule's own selector is only a fallback
	}
	texts = slices.DeleteFunc(texts, func(m window.Metric) bool { return !v.selection.selector.Match(m) })
	for i := range later {
		if o := &later[i]; v.cluster.Format >= ClusterFormat2 && o.Release && o.isActive() && o.Metric != r.Metric && o.covers(requested) {
			texts = slices.DeleteFunc(texts, parseSelector(window.Metric(o.Metric)).Match)
		}
	}
	return len(texts) > 0
}

// totalsPlan lists totals that together contain exactly the metrics that a query selects. They all
// belong to one totalSet.
type totalsPlan struct {
	totalSet *totalSet
	totals   []*total
	// for each total, one of the metrics that it includes; the result takes that metric's labels
	metricsForResultLabels []*metric
}

// totalsForSpan returns totals that can serve a query of fleet rows, or of node rows, in a span. It
// returns false if the individual metrics must be read.
func (v *view) totalsForSpan(span window.Span, groupBy []string, fleet bool) ([]*metricSnapshot, bool, error) {
	for _, p := range v.candidateTotalsPlans(span, groupBy, fleet) {
		record, err := readTotalSet(v.tx, p.totalSet.number)
		if err != nil {
			return nil, false, err
		}
		if record.Retired || record.Unbuilt.Overlaps(span) {
			continue
		}
		targets := make([]*metricSnapshot, len(p.totals))
		for i, t := range p.totals {
			if targets[i], err = v.newMetricSnapshot(&t.metric); err != nil {
				return nil, false, err
			}
			targets[i].metricForResultLabels = p.metricsForResultLabels[i]
		}
		return targets, true, nil
	}
	return nil, false, nil
}

// candidateTotalsPlans returns the alternative sets of totals that could serve the query in a span,
// the smallest set first.
func (v *view) candidateTotalsPlans(span window.Span, groupBy []string, fleet bool) (plans []totalsPlan) {
	c := v.selection
	if !c.usesLabelIndex || !c.metricVisibility.dependsOnlyOnMetricName {
		return nil
	}
	v.db.mu.RLock()
	defer v.db.mu.RUnlock()
	// A total is unusable if its metrics differ in a GroupBy label or in their unit.
	distinct := groupBy
	if len(c.family.labelIndexes[window.UnitLabel].Values()) > 1 {
		distinct = append(slices.Clip(distinct), window.UnitLabel)
	}
	for _, g := range c.family.totalSets {
		if g.isSwitchedOff || g.number >= v.fileState.numTotalSets || !fleet && !g.hasNodeRows || !v.headsHaveAllDeltasOf(g) {
			continue
		}
		// Skip a plan with more than MaxGroups totals. The query may then exceed its limit on
		// result groups, and only the individual metrics can show whether it does.
		if p, ok := g.planQuery(c.filters, distinct, span); ok && len(p.totals) <= window.MaxGroups {
			plans = append(plans, p)
		}
	}
	slices.SortStableFunc(plans, func(a, b totalsPlan) int { return cmp.Compare(len(a.totals), len(b.totals)) })
	return plans
}

// headsHaveAllDeltasOf reports whether the snapshot's unflushed data is complete for the totals of
// g. It is incomplete if a non-empty head was begun before these totals were switched on. DB.mu is
// held.
func (v *view) headsHaveAllDeltasOf(g *totalSet) bool {
	return !slices.ContainsFunc(v.heads[:], func(h headView) bool { return h.deltaCount > 0 && h.head.sequenceNumber < g.firstHeadWithDeltas })
}

// planQuery returns the totals in g that match the label filters. The distinct argument lists
// labels whose values the query must keep apart. planQuery returns false if a total mixes several
// values of such a label, or of a filtered label. DB.mu is held.
func (g *totalSet) planQuery(filters []labelFilter, distinct []string, span window.Span) (totalsPlan, bool) {
	p := totalsPlan{totalSet: g}
	for _, t := range g.totals {
		rejects := func(f labelFilter) bool {
			return !t.varyingLabels[f.Label()] && !f.accepts(valueOrEmpty(t.labels, f.Label()))
		}
		if len(t.sourceMetrics) == 0 || !t.valueSpan.Overlaps(span) || slices.ContainsFunc(filters, rejects) {
			continue
		}
		if slices.ContainsFunc(filters, func(f labelFilter) bool { return t.varyingLabels[f.Label()] }) ||
			slices.ContainsFunc(distinct, func(label string) bool { return t.varyingLabels[label] }) {
			return totalsPlan{}, false
		}
		p.totals, p.metricsForResultLabels = append(p.totals, t), append(p.metricsForResultLabels, t.sourceMetrics[0])
	}
	return p, true
}
