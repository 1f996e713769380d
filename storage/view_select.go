package storage

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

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
		c.filters, err = v.catalogue.buildLabelFilters(ctx, c.family, c.conditions())
	}
	if err != nil {
		v.close()
		return nil, err
	}
	return v, nil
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
	var named []*metric // metrics with the selector's name that have had values
	for _, f := range v.catalogue.families([]string{sel.Name()}) {
		named = v.catalogue.keepMetricsIn(slices.Clone(f.metrics), allTime, nil)
	}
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

// matchingMetrics returns the metrics that match the selector and are visible to the caller, sorted
// by number. The caller may modify the result.
func (v *view) matchingMetrics() []*metric {
	c := v.selection
	var found []*metric
	if c.usesLabelIndex {
		for p := range v.catalogue.matchingMetricIndexes(c.filters, len(c.candidates)) {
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
	return v.catalogue.keepMetricsIn(v.matchingMetrics(), span, nodes)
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

// nodesActiveIn returns the nodes that may have values of any metric in a span.
func (v *view) nodesActiveIn(span window.Span) *rows.NodeSet {
	return v.catalogue.activeNodes(v.nodes.Len(), timeFilter{firstBefore: span.To, lastFrom: span.From}, v.cluster.Tiers)
}

// metricsWithSelectedNodes filters the given metrics or totals, keeping those that may have values
// from one of the nodes.
func (v *view) metricsWithSelectedNodes(targets []*metricSnapshot, nodes []uint32) (some []*metricSnapshot) {
	set := newNodeSet(nodes)
	for _, t := range targets {
		if v.catalogue.mayHaveAnyNode(t.metric, set) {
			some = append(some, t)
		}
	}
	return some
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
	if !v.catalogue.mayHaveGaps(v.selection.family, span) {
		return nil
	}
	return v.catalogue.gapReadSpans(v.matchingMetrics(), span)
}

// quarantineApplies reports whether the rule r hides values from the query. That requires a queried
// metric that r selects. The metric does not count if a later rule has released it for the
// requested nodes and time.
func (v *view) quarantineApplies(r *Ruling, later quarantineRuleList, requested *Quarantine) bool {
	texts := []window.Metric{window.Metric(r.Metric)}
	if v.cluster.Format >= ClusterFormat2 {
		for _, m := range v.catalogue.lookUpMetric(texts[0]) {
			if m.number < v.snapshotState.metricCount {
				texts = append(texts, m.nameWithLabels())
			}
		}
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

// totalsForSpan returns totals that can serve a query of fleet rows, or of node rows, in a span. It
// returns false if the individual metrics must be read.
func (v *view) totalsForSpan(span window.Span, groupBy []string, fleet bool) ([]*metricSnapshot, bool, error) {
	usable := usableTotals{needNodeRows: !fleet, storedSets: v.fileState.numTotalSets, oldestHead: math.MaxUint64}
	for _, h := range v.heads {
		if h.deltaCount > 0 {
			usable.oldestHead = min(usable.oldestHead, h.head.sequenceNumber)
		}
	}
	for _, p := range v.catalogue.totalsPlans(v.selection, span, groupBy, usable) {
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
