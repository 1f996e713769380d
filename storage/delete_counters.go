package storage

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// subtraction works out what a delete takes away.
type subtraction struct {
	*flusher
	r      *removal
	m      *metric
	row    *rows.MetricRow // the metric's
	chosen []uint32        // of r, ascending; none: all
	losses map[uint32]*loss

	// other is the metric that it is handed over to; nil for a delete.
	other    *metric
	otherRow *rows.MetricRow
}

func (f *flusher) subtraction(r *removal) (*subtraction, error) {
	t := &subtraction{flusher: f, r: r, m: f.db.metricNumbered(r.metric), losses: make(map[uint32]*loss)}
	var err error
	if t.row, err = f.metricRow(t.m); err != nil || !r.moves {
		return t, err
	}
	t.other = f.db.metricNumbered(r.into)
	t.otherRow, err = f.metricRow(t.other) // which stores it if it is new
	return t, err
}

// wholly forgets all that was counted for the metric.
func (t *subtraction) wholly() error {
	removed := &t.r.result.removed
	removed.Values, removed.Nodes = t.row.Count, int(t.row.Nodes)
	for tier := range t.tiers {
		err := t.each(tier, tierSpanOf(t.r.kept.node, tier), func(_ int64, _ []uint32, gone []uint32) error {
			removed.Rows += uint64(len(gone))
			return nil
		})
		if err != nil {
			return err
		}
	}
	t.noteAllNodes()
	t.row.Counters, t.row.Nodes, t.row.Coarsened = rows.Counters{}, 0, nil
	t.w.Series(t.h.end.nodes).Drop(t.r.metric)
	return t.w.Err
}

// noteAllNodes adds every node of the metric to the result. It stops at a damaged series:
// deleting the metric is a way to get rid of it.
func (t *subtraction) noteAllNodes() {
	for s, err := range t.w.Series(t.h.end.nodes).Of(t.r.metric) {
		if err == nil {
			t.r.result.all.nodes.Add(s.Node)
		}
	}
}

// partly takes the rows of some nodes or some time from the counters.
func (t *subtraction) partly() error {
	if !t.r.all() {
		var err error
		if t.chosen, err = rows.AppendNumbers(nil, t.r.set, t.h.end.nodes); err != nil {
			return err
		}
	}
	buckets, err := t.buckets() // before there are new coarsened spans
	if err != nil {
		return err
	}
	for tier := range t.tiers {
		if err := t.values(tier); err != nil {
			return err
		}
	}
	return t.count(buckets)
}

// tierSpanOf returns the times that a tier is the finest for.
func tierSpanOf(kept []int64, tier int) window.Span {
	span := window.Span{From: kept[tier], To: window.MaxTime}
	if tier > 0 {
		span.To = kept[tier-1]
	}
	return span
}

// each calls fn for the fleet rows of a tier in a span, and in that of the
// delete: with the nodes of the row, and those of them that go.
func (t *subtraction) each(tier int, span window.Span, fn func(start int64, nodes, gone []uint32) error) error {
	span.From, span.To = max(span.From, t.r.span.From), min(span.To, t.r.span.To)
	var gone []uint32
	return t.fleetRows(t.m, tier, span, func(row rows.FleetRowAt, nodes []uint32) error {
		if gone = common(gone[:0], nodes, t.chosen, t.r.all()); len(gone) == 0 {
			return nil
		}
		return fn(row.Start, nodes, gone)
	})
}

// common appends the numbers that are in both ascending sets.
func common(dst, a, b []uint32, all bool) []uint32 {
	if all {
		return append(dst, a...)
	}
	for _, n := range a {
		var ok bool
		if b, ok = member(b, n); ok {
			dst = append(dst, n)
		}
	}
	return dst
}

// values counts the values that go, by the node rows of a tier where that is the
// finest with any, and makes a coarsened span where the fleet's is finer.
func (t *subtraction) values(tier int) error {
	w, removed := t.tiers[tier].Width, &t.r.result.removed
	var hull window.Span
	err := t.each(tier, tierSpanOf(t.r.kept.node, tier), func(start int64, _, gone []uint32) error {
		if hull.From == hull.To {
			hull.From = start
		}
		hull.To = start + int64(w)
		for _, n := range gone {
			value, err := t.nodeRow(tier, t.m, n, start)
			if err != nil {
				return err
			}
			count, err := sketch.CompactCount(value)
			if err != nil {
				return t.damaged(tier, t.m, n, start, err)
			}
			t.lossOf(n).count += count
			removed.Rows++
		}
		return nil
	})
	if err != nil || tier == 0 || hull.From == hull.To || hull.To <= t.r.kept.fleet[tier-1] {
		return err
	}
	if !t.r.all() {
		t.coarsen(t.m, t.row, rows.Coarsened{Span: hull, Tier: tier})
	}
	if t.other != nil { // what comes is no finer
		t.coarsen(t.other, t.otherRow, rows.Coarsened{Span: hull, Tier: tier})
	}
	return nil
}

func (t *subtraction) lossOf(node uint32) *loss {
	l := t.losses[node]
	if l == nil {
		l = new(loss)
		t.losses[node] = l
	}
	return l
}

// coarsen makes a coarsened span in a metric, and notes which resolution is lost by
// it, but for that of what is quarantined.
func (t *subtraction) coarsen(m *metric, row *rows.MetricRow, h rows.Coarsened) {
	before := resolution{tiers: t.tiers, kept: t.r.kept.fleet, coarsened: row.Coarsened}
	for _, c := range before.tierSpans() {
		span := window.Span{From: max(c.span.From, h.Span.From), To: min(c.span.To, h.Span.To)}
		if m.shadow || c.tier >= h.Tier || span.From >= span.To {
			continue
		}
		lost := &t.r.result.removed.Lost
		if n := len(*lost); n > 0 && (*lost)[n-1].Span.To == span.From && (*lost)[n-1].Width == t.tiers[h.Tier].Width {
			(*lost)[n-1].Span.To = span.To
			continue
		}
		*lost = append(*lost, LostResolution{span, t.tiers[h.Tier].Width})
	}
	row.Coarsened = withCoarsened(liveCoarsened(row.Coarsened, t.r.kept.fleet), h)
	t.db.mu.Lock()
	m.noteCoarsened() // before the commit, so that every view with the span finds it
	t.db.mu.Unlock()
}

// buckets counts the base buckets that go of each series, and returns how many go
// of the metric, as far as the fleet's base rows tell.
func (t *subtraction) buckets() (whole uint64, err error) {
	for _, c := range (&resolution{tiers: t.tiers, kept: t.r.kept.fleet, coarsened: t.row.Coarsened}).cut(window.Span{From: t.r.kept.fleet[0], To: window.MaxTime}) {
		if c.low > 0 {
			continue
		}
		err := t.each(0, c.span, func(_ int64, nodes, gone []uint32) error {
			for _, n := range gone {
				t.lossOf(n).buckets++
			}
			if len(gone) == len(nodes) {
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

// count takes the losses from the counters of the series and of the metric.
func (t *subtraction) count(buckets uint64) error {
	removed := &t.r.result.removed
	nodes := make([]uint32, 0, len(t.losses))
	for n := range t.losses {
		nodes = append(nodes, n)
	}
	slices.Sort(nodes)
	left := make(map[uint32]*rows.Counters)
	for _, n := range nodes {
		l := t.losses[n]
		c, err := t.seriesCounters(n)
		if err == nil && c.Count < l.count {
			err = fmt.Errorf("%d values, %d of them are to go", c.Count, l.count)
		}
		if err != nil {
			return t.damagedSeries(n, err)
		}
		if l.count > 0 {
			removed.Nodes++
			t.r.result.all.nodes.Add(n)
		}
		removed.Values += l.count
		subtract(&c, *l)
		left[n] = &c
	}
	if err := t.ends(left); err != nil {
		return err
	}
	for _, n := range nodes {
		if err := t.putSeries(n, left[n]); err != nil {
			return err
		}
	}
	subtract(&t.row.Counters, loss{removed.Values, buckets})
	return t.metricEnds()
}

// subtract takes a loss from counters. What is not known of buckets stays counted.
func subtract(c *rows.Counters, l loss) {
	c.Count -= min(l.count, c.Count)
	c.Buckets = min(c.Buckets-min(l.buckets, c.Buckets), c.Count)
	if c.Count == 0 {
		*c = rows.Counters{}
	}
}

func (t *subtraction) damagedSeries(node uint32, err error) error {
	return damagedAt(rows.TableSeries, fmt.Sprintf("metric %q, node %d", t.m.name, node), err)
}

func (t *subtraction) seriesCounters(node uint32) (rows.Counters, error) {
	c, err := t.w.Series(t.h.end.nodes).Get(rows.SeriesKey{Metric: t.r.metric, Node: node})
	if c.Count == 0 {
		return c, cmp.Or(err, rows.ErrMissing)
	}
	return c, err
}

func (t *subtraction) putSeries(node uint32, c *rows.Counters) error {
	series, key := t.w.Series(t.h.end.nodes), rows.SeriesKey{Metric: t.r.metric, Node: node}
	if c.Count > 0 {
		series.Put(key, *c)
		return t.w.Err
	}
	t.row.Nodes--
	series.Delete(key)
	return t.w.Err
}
