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
	selector          window.Selector
	extraConditions   []LabelCondition // conditions in addition to the selector's; they require allowsExtraLabels
	quarantinePrefix  string           // rows.ShadowMark to select quarantined values, otherwise empty
	allowsExtraLabels bool             // the selector also matches metrics with further ordinary labels
	visibility        visibility

	family *metricFamily // nil for an unknown name
	// candidates lists the metrics on which the result depends, sorted by number. If
	// allowsExtraLabels is set, these are all metrics of the name, because an empty result is an
	// error only if none of them has values.
	candidates []*metric
	// usesLabelIndex is true if the candidates are matched with the label index instead of one by
	// one.
	usesLabelIndex bool
	filters        []labelFilter
}

// openSelectorView opens a snapshot for the metrics of a selector, or for their quarantined values
// if quarantined is set. It returns window.ErrUnknownMetric if the caller can see no candidate
// metric.
func (db *DB) openSelectorView(ctx context.Context, sel window.Selector, quarantined bool, extra ...LabelCondition) (*view, error) {
	_, closed := sel.Metric()
	c := &metricSelection{selector: sel, extraConditions: extra, allowsExtraLabels: !closed, visibility: visibilityOf(ctx)}
	if quarantined {
		c.quarantinePrefix = rows.ShadowMark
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
	name := c.quarantinePrefix + c.selector.Name()
	c.family = names.familiesByName[name]
	if text, closed := c.selector.Metric(); closed {
		c.candidates = names.resourceVariants(c.quarantinePrefix, text)
		return
	}
	c.candidates = names.metricsNamed(name)
	c.usesLabelIndex = c.family != nil && c.family.labelIndexes != nil
}

// checkVisible returns window.ErrUnknownMetric if no candidate is in the caller's scope.
func (v *view) checkVisible() error {
	c := v.selection
	sel, quarantined := c.selector, c.quarantinePrefix != ""
	switch {
	case slices.ContainsFunc(c.candidates, c.visibility.includes):
		return nil
	case c.allowsExtraLabels:
		return unknownMetricError(sel.Name(), quarantined)
	}
	v.db.mu.RLock()
	var named []*metric // metrics of this name that have had values
	for _, m := range v.catalogue.metricsNamed(sel.Name()) {
		if !m.valueSpan.Empty() {
			named = append(named, m)
		}
	}
	v.db.mu.RUnlock()
	if !quarantined && sel.String() == sel.Name() && slices.ContainsFunc(named, c.visibility.includes) {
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

// conditions returns the label conditions of the selector together with c.extraConditions.
func (c *metricSelection) conditions() []LabelCondition {
	all := slices.Clone(c.extraConditions)
	for _, condition := range c.selector.Conditions() {
		all = append(all, condition)
	}
	return all
}

// matches evaluates the conditions for one metric.
func (c *metricSelection) matches(m *metric) bool {
	return c.selector.Match(m.nameWithLabels()) && (len(c.extraConditions) == 0 || meetsAllConditions(m.nameWithLabels(), c.extraConditions))
}

// dependsOnMetric reports whether the result depends on a metric.
func (c *metricSelection) dependsOnMetric(number uint32) bool {
	_, ok := slices.BinarySearchFunc(c.candidates, number, func(m *metric, n uint32) int { return cmp.Compare(m.number, n) })
	return ok
}

// matchingMetrics returns the metrics that the selector matches and that the caller may see, sorted
// by number. The caller owns the slice.
func (v *view) matchingMetrics() []*metric {
	c := v.selection
	var found []*metric
	if c.usesLabelIndex {
		v.db.mu.RLock()
		positions := matchingPositions(c.filters, len(c.candidates))
		v.db.mu.RUnlock()
		for p := range positions {
			found = append(found, c.candidates[p])
		}
	} else {
		found = slices.DeleteFunc(slices.Clone(c.candidates), func(m *metric) bool { return c.allowsExtraLabels && !c.matches(m) })
	}
	if c.visibility.dependsOnlyOnName { // checkVisible has already accepted the name
		return found
	}
	return slices.DeleteFunc(found, func(m *metric) bool { return !c.visibility.includes(m) })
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

// unionOfCoarsenedSpans returns the spans in which a delete or quarantine has reduced the
// resolution of any selected metric.
func (s *queryExecution) unionOfCoarsenedSpans() (spans []rows.Coarsened, err error) {
	c := s.selection
	s.db.mu.RLock()
	metrics := slices.Clip(c.family.coarsenedMetrics)
	s.db.mu.RUnlock()
	for _, m := range metrics {
		if err := s.countRowAgainstLimit(); err != nil {
			return nil, err
		}
		if !c.matches(m) || !c.visibility.includes(m) {
			continue
		}
		t, err := s.view.newQueryTarget(m)
		if err != nil {
			return nil, err
		}
		if t.hasValues() {
			spans = unionCoarsenedSpans(spans, t.row.Coarsened)
		}
	}
	return spans, nil
}

// checkMetricKnown returns window.ErrUnknownMetric when no candidate has a value, at any time.
func (s *queryExecution) checkMetricKnown() error {
	c := s.selection
	// try the newest metrics first: they are the least likely to be deleted
	for _, m := range slices.Backward(c.candidates) {
		if err := s.countRowAgainstLimit(); err != nil {
			return err
		}
		if !c.visibility.includes(m) {
			continue
		}
		if t, err := s.view.newQueryTarget(m); err != nil || t.hasValues() {
			return err
		}
	}
	if s.countQuarantines(allTime) > 0 {
		return fmt.Errorf("%q: all of its values are quarantined: %w", c.selector, window.ErrUnknownMetric)
	}
	return unknownMetricError(c.selector.String(), s.query.Quarantined)
}

// retainedSpan returns the span for which some tier retains fleet rows, or node rows if fleet is
// false.
func (s *state) retainedSpan(fleet bool) window.Span {
	return window.Span{From: s.oldestRetainedTime(fleet), To: window.MaxTime}
}

// oldestRetainedTime returns the time before which all fleet rows have expired, or all node rows if
// fleet is false.
func (s *state) oldestRetainedTime(fleet bool) int64 {
	cutoffs := s.cutoffs.forRows(fleet)
	if len(cutoffs) == 0 {
		return window.MinTime
	}
	return cutoffs[len(cutoffs)-1]
}
