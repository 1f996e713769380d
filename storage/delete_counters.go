package storage

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// removalPlanner works out what a delete takes away.
type removalPlanner struct {
	*flusher
	r             *removal
	m             *metric
	row           *rows.MetricRow // the metric's
	selectedNodes []uint32        // of r, ascending; none: all
	decrements    map[uint32]*counterDecrement

	// destination is the metric that it is handed over to; nil for a delete.
	destination    *metric
	destinationRow *rows.MetricRow
}

func (f *flusher) newRemovalPlanner(r *removal) (*removalPlanner, error) {
	t := &removalPlanner{flusher: f, r: r, m: f.db.metricByNumber(r.metric), decrements: make(map[uint32]*counterDecrement)}
	var err error
	if t.row, err = f.metricRow(t.m); err != nil || !r.movesRows {
		return t, err
	}
	t.destination = f.db.metricByNumber(r.targetMetric)
	t.destinationRow, err = f.metricRow(t.destination) // which stores it if it is new
	return t, err
}

// planWholeMetric forgets all that was counted for the metric.
func (t *removalPlanner) planWholeMetric() error {
	removed := &t.r.result.removed
	removed.Values, removed.Nodes = t.row.Count, int(t.row.Nodes)
	for tier := range t.tiers {
		err := t.eachAffectedRow(tier, tierSpanOf(t.r.cutoffs.node, tier), func(_ int64, _ []uint32, removedNodes []uint32) error {
			removed.Rows += uint64(len(removedNodes))
			return nil
		})
		if err != nil {
			return err
		}
	}
	t.recordAllNodes()
	t.row.Counters, t.row.Nodes, t.row.Coarsened = rows.Counters{}, 0, nil
	t.w.Series(t.frozen.endState.nodes).Drop(t.r.metric)
	return t.w.Err
}

// recordAllNodes adds every node of the metric to the result. It stops at a damaged series:
// deleting the metric is a way to get rid of it.
func (t *removalPlanner) recordAllNodes() {
	for s, err := range t.w.Series(t.frozen.endState.nodes).Of(t.r.metric) {
		if err == nil {
			t.r.result.parent.nodes.Add(s.Node)
		}
	}
}

// planPartial takes the rows of some nodes or some time from the counters.
func (t *removalPlanner) planPartial() error {
	if !t.r.allNodes() {
		var err error
		if t.selectedNodes, err = rows.AppendNumbers(nil, t.r.nodeSet, t.frozen.endState.nodes); err != nil {
			return err
		}
	}
	buckets, err := t.countBuckets() // before there are new coarsened spans
	if err != nil {
		return err
	}
	for tier := range t.tiers {
		if err := t.countValues(tier); err != nil {
			return err
		}
	}
	return t.decrementCounters(buckets)
}

// tierSpanOf returns the times that a tier is the finest for.
func tierSpanOf(kept []int64, tier int) window.Span {
	span := window.Span{From: kept[tier], To: window.MaxTime}
	if tier > 0 {
		span.To = kept[tier-1]
	}
	return span
}

// eachAffectedRow calls fn for the fleet rows of a tier in a span, and in that of the
// delete: with the nodes of the row, and those of them that go.
func (t *removalPlanner) eachAffectedRow(tier int, span window.Span, fn func(start int64, nodes, removedNodes []uint32) error) error {
	span.From, span.To = max(span.From, t.r.span.From), min(span.To, t.r.span.To)
	var removedNodes []uint32
	return t.eachFleetRow(t.m, tier, span, func(row rows.FleetRowAt, nodes []uint32) error {
		if removedNodes = appendIntersection(removedNodes[:0], nodes, t.selectedNodes, t.r.allNodes()); len(removedNodes) == 0 {
			return nil
		}
		return fn(row.Start, nodes, removedNodes)
	})
}

// appendIntersection appends the numbers that are in both ascending sets.
func appendIntersection(dst, a, b []uint32, all bool) []uint32 {
	if all {
		return append(dst, a...)
	}
	for _, n := range a {
		var ok bool
		if b, ok = seekNumber(b, n); ok {
			dst = append(dst, n)
		}
	}
	return dst
}

// countValues counts the values that go, by the node rows of a tier where that is the
// finest with any, and makes a coarsened span where the fleet's is finer.
func (t *removalPlanner) countValues(tier int) error {
	w, removed := t.tiers[tier].Width, &t.r.result.removed
	var hull window.Span
	err := t.eachAffectedRow(tier, tierSpanOf(t.r.cutoffs.node, tier), func(start int64, _, removedNodes []uint32) error {
		if hull.From == hull.To {
			hull.From = start
		}
		hull.To = start + int64(w)
		for _, n := range removedNodes {
			value, err := t.nodeRow(tier, t.m, n, start)
			if err != nil {
				return err
			}
			count, err := sketch.CompactCount(value)
			if err != nil {
				return t.rowError(tier, t.m, n, start, err)
			}
			t.decrementOf(n).count += count
			removed.Rows++
		}
		return nil
	})
	if err != nil || tier == 0 || hull.From == hull.To || hull.To <= t.r.cutoffs.fleet[tier-1] {
		return err
	}
	if !t.r.allNodes() {
		t.coarsen(t.m, t.row, rows.Coarsened{Span: hull, Tier: tier})
	}
	if t.destination != nil { // what comes is no finer
		t.coarsen(t.destination, t.destinationRow, rows.Coarsened{Span: hull, Tier: tier})
	}
	return nil
}

func (t *removalPlanner) decrementOf(node uint32) *counterDecrement {
	l := t.decrements[node]
	if l == nil {
		l = new(counterDecrement)
		t.decrements[node] = l
	}
	return l
}

// coarsen makes a coarsened span in a metric, and notes which resolution is lost by
// it, but for that of what is quarantined.
func (t *removalPlanner) coarsen(m *metric, row *rows.MetricRow, h rows.Coarsened) {
	before := tierResolver{tiers: t.tiers, cutoffs: t.r.cutoffs.fleet, coarsened: row.Coarsened}
	for _, c := range before.tierSpans() {
		span := window.Span{From: max(c.span.From, h.Span.From), To: min(c.span.To, h.Span.To)}
		if m.isShadow || c.tier >= h.Tier || span.From >= span.To {
			continue
		}
		lost := &t.r.result.removed.Lost
		if n := len(*lost); n > 0 && (*lost)[n-1].Span.To == span.From && (*lost)[n-1].Width == t.tiers[h.Tier].Width {
			(*lost)[n-1].Span.To = span.To
			continue
		}
		*lost = append(*lost, LostResolution{span, t.tiers[h.Tier].Width})
	}
	row.Coarsened = withCoarsened(liveCoarsened(row.Coarsened, t.r.cutoffs.fleet), h)
	t.db.mu.Lock()
	m.markCoarsened() // before the commit, so that every view with the span finds it
	t.db.mu.Unlock()
}

// countBuckets counts the base buckets that go of each series, and returns how many go
// of the metric, as far as the fleet's base rows tell.
func (t *removalPlanner) countBuckets() (whole uint64, err error) {
	for _, c := range (&tierResolver{tiers: t.tiers, cutoffs: t.r.cutoffs.fleet, coarsened: t.row.Coarsened}).splitAtCoarsened(window.Span{From: t.r.cutoffs.fleet[0], To: window.MaxTime}) {
		if c.finestTier > 0 {
			continue
		}
		err := t.eachAffectedRow(0, c.span, func(_ int64, nodes, removedNodes []uint32) error {
			for _, n := range removedNodes {
				t.decrementOf(n).buckets++
			}
			if len(removedNodes) == len(nodes) {
				whole++
			}
			return nil
		})
		if err != nil {
			return 0, err
		}
	}
	return whole, nil
}

// decrementCounters takes the losses from the counters of the series and of the metric.
func (t *removalPlanner) decrementCounters(buckets uint64) error {
	removed := &t.r.result.removed
	nodes := make([]uint32, 0, len(t.decrements))
	for n := range t.decrements {
		nodes = append(nodes, n)
	}
	slices.Sort(nodes)
	left := make(map[uint32]*rows.Counters)
	for _, n := range nodes {
		l := t.decrements[n]
		c, err := t.seriesCounters(n)
		if err == nil && c.Count < l.count {
			err = fmt.Errorf("%d values, %d of them are to go", c.Count, l.count)
		}
		if err != nil {
			return t.seriesError(n, err)
		}
		if l.count > 0 {
			removed.Nodes++
			t.r.result.parent.nodes.Add(n)
		}
		removed.Values += l.count
		subtract(&c, *l)
		left[n] = &c
	}
	if err := t.updateSeriesBounds(left); err != nil {
		return err
	}
	for _, n := range nodes {
		if err := t.putSeries(n, left[n]); err != nil {
			return err
		}
	}
	subtract(&t.row.Counters, counterDecrement{removed.Values, buckets})
	return t.updateMetricBounds()
}

// subtract takes a loss from counters. What is not known of buckets stays counted.
func subtract(c *rows.Counters, l counterDecrement) {
	c.Count -= min(l.count, c.Count)
	c.Buckets = min(c.Buckets-min(l.buckets, c.Buckets), c.Count)
	if c.Count == 0 {
		*c = rows.Counters{}
	}
}

func (t *removalPlanner) seriesError(node uint32, err error) error {
	return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q, node %d", t.m.name, node), err)
}

func (t *removalPlanner) seriesCounters(node uint32) (rows.Counters, error) {
	c, err := t.w.Series(t.frozen.endState.nodes).Get(rows.SeriesKey{Metric: t.r.metric, Node: node})
	if c.Count == 0 {
		return c, cmp.Or(err, rows.ErrMissing)
	}
	return c, err
}

func (t *removalPlanner) putSeries(node uint32, c *rows.Counters) error {
	series, key := t.w.Series(t.frozen.endState.nodes), rows.SeriesKey{Metric: t.r.metric, Node: node}
	if c.Count > 0 {
		series.Put(key, *c)
		return t.w.Err
	}
	t.row.Nodes--
	series.Delete(key)
	return t.w.Err
}
