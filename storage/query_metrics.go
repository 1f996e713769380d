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

// findLowResolutionSpans returns the spans in which a delete or quarantine has reduced the
// resolution of any selected metric.
func (s *queryExecution) findLowResolutionSpans() (spans []rows.LowResolutionSpan, err error) {
	c := s.selection
	s.db.mu.RLock()
	metrics := slices.Clip(c.family.lowResolutionMetrics)
	s.db.mu.RUnlock()
	for _, m := range metrics {
		if err := s.countRowAgainstLimit(); err != nil {
			return nil, err
		}
		if !c.matches(m) || !c.metricVisibility.includes(m) {
			continue
		}
		t, err := s.view.newMetricSnapshot(m)
		if err != nil {
			return nil, err
		}
		if t.hasValues() {
			spans = unionLowResolutionSpans(spans, t.row.LowResolutionSpans)
		}
	}
	return spans, nil
}

// checkMetricKnown returns window.ErrUnknownMetric if none of the metrics that the selector could
// match has a value, at any time.
func (s *queryExecution) checkMetricKnown() error {
	c := s.selection
	// try the newest metrics first: they are the least likely to be deleted
	for _, m := range slices.Backward(c.candidates) {
		if err := s.countRowAgainstLimit(); err != nil {
			return err
		}
		if !c.metricVisibility.includes(m) {
			continue
		}
		if t, err := s.view.newMetricSnapshot(m); err != nil || t.hasValues() {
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
	cutoffs := s.cutoffs.forRowKind(fleet)
	if len(cutoffs) == 0 {
		return window.MinTime
	}
	return cutoffs[len(cutoffs)-1]
}
