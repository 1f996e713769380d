package storage

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// genCoarsenedTiers draws narrow tiers that retain node rows for a shorter time than fleet rows.
func genCoarsenedTiers(t *rapid.T) window.Tiers {
	w, node, fleet := int64(10), int64(0), int64(0)
	var tiers window.Tiers
	for i := range rapid.IntRange(2, 5).Draw(t, "tiers") {
		if i > 0 {
			w *= rapid.Int64Range(2, 6).Draw(t, "factor")
		}
		node = max(node, w) + rapid.Int64Range(0, 300).Draw(t, "node")
		fleet = max(fleet, node) + rapid.Int64Range(0, 2000).Draw(t, "fleet")
		tiers = append(tiers, window.Tier{Width: window.Width(w), KeepNode: node, KeepFleet: fleet})
	}
	return tiers
}

// forward advances the retention cutoffs, which never move back.
func (h retentionCutoffs) forward(tiers window.Tiers, now int64) retentionCutoffs {
	node, fleet := tiers.Horizons(now)
	for i := range h.nodeRows {
		node[i], fleet[i] = max(node[i], h.nodeRows[i]), max(fleet[i], h.fleetRows[i])
	}
	return retentionCutoffs{node, fleet}
}

// coarsenedCase is a file that lags the visible state, with the low-resolution spans of a few
// metrics.
type coarsenedCase struct {
	tiers     window.Tiers
	coarsened [][]rows.LowResolutionSpan // stored low-resolution spans, per metric
	file      state
	shown     state
	now       int64 // log clock of the visible state
}

// genCoarsenedCase draws deletes, each in the finest node tier at its time, and then how far the
// file and the clock have advanced.
func genCoarsenedCase(t *rapid.T) *coarsenedCase {
	c := &coarsenedCase{tiers: genCoarsenedTiers(t), coarsened: make([][]rows.LowResolutionSpan, rapid.IntRange(1, 3).Draw(t, "metrics")), now: 1_000_000}
	c.file.initTiers(len(c.tiers))
	cutoffs := c.file.cutoffs
	for range rapid.IntRange(1, 5).Draw(t, "deletes") {
		c.now += rapid.Int64Range(0, 1500).Draw(t, "later")
		cutoffs = cutoffs.forward(c.tiers, c.now)
		for i := 1; i < len(c.tiers); i++ { // mirrors remover.rollUpToCutoffs
			c.file.rolledUpUntil[i] = max(c.file.rolledUpUntil[i], cutoffs.nodeRows[i-1], cutoffs.fleetRows[i-1])
		}
		tier := rapid.IntRange(1, len(c.tiers)-1).Draw(t, "tier")
		w, at := c.tiers[tier].Width, spanWhereTierIsFinest(cutoffs.nodeRows, tier)
		at.From = max(at.From, c.now-4000)
		if at.From = w.Ceil(at.From); at.From >= at.To {
			continue
		}
		from := w.Floor(rapid.Int64Range(at.From, at.To-1).Draw(t, "from"))
		to := w.Ceil(rapid.Int64Range(from+1, at.To).Draw(t, "to"))
		if to > at.To || to <= cutoffs.fleetRows[tier-1] {
			continue
		}
		m := rapid.IntRange(0, len(c.coarsened)-1).Draw(t, "metric")
		c.coarsened[m] = addLowResolutionSpan(unexpiredLowResolutionSpans(c.coarsened[m], cutoffs.fleetRows), rows.LowResolutionSpan{Span: window.Span{From: from, To: to}, Tier: tier})
	}
	c.now += rapid.Int64Range(0, 5000).Draw(t, "flushed after")
	c.file.cutoffs = cutoffs.forward(c.tiers, c.now)
	due := c.tiers.Sealed(c.now)
	for i := 1; i < len(c.tiers); i++ {
		w := c.tiers[i].Width
		if i > 1 {
			due[i] = min(due[i], w.Floor(c.file.rolledUpUntil[i-1]))
		}
		least := c.file.rolledUpUntil[i]
		if least < due[i] {
			behind := rapid.Int64Range(0, min(5000, due[i]-least)).Draw(t, "behind")
			c.file.rolledUpUntil[i] = max(least, w.Floor(due[i]-behind))
		}
	}
	c.now += rapid.Int64Range(0, 5000).Draw(t, "shown after")
	c.shown.cutoffs = c.file.cutoffs.forward(c.tiers, c.now)
	return c
}

// check verifies that a cover tiles the span using only rows that the file has for a metric with
// these low-resolution spans.
func (c *coarsenedCase) check(t *rapid.T, description string, span window.Span, runs []window.Run, coarsened []rows.LowResolutionSpan) {
	dropped, at := c.file.rowDropCutoffs(fleetRows), span.From
	for _, r := range runs {
		tier := slices.IndexFunc(c.tiers, func(o window.Tier) bool { return o.Width == r.Width })
		if r.Span.From != at || r.Width.Floor(at) != at || r.Width.Floor(r.Span.To) != r.Span.To || r.Span.From >= r.Span.To {
			t.Fatalf("%s: the cover %v of %v does not tile it", description, runs, span)
		}
		at = r.Span.To
		if r.Span.From < dropped[tier] || tier > 0 && r.Span.To > c.file.rolledUpUntil[tier] {
			t.Fatalf("%s: the cover %v of %v takes rows that are dropped before %v or not there after %v", description, runs, span, dropped, c.file.rolledUpUntil)
		}
		for _, h := range coarsened {
			if in := h.Span.Intersect(r.Span); !in.Empty() && tier < h.Tier {
				t.Fatalf("%s: the cover %v of %v takes rows of tier %d, the coarsened span %v has none", description, runs, span, tier, h)
			}
		}
	}
	if at != span.To {
		t.Fatalf("%s: the cover %v of %v omits the time after %d", description, runs, span, at)
	}
}

// For any deletes and any lag of the file, the cover of a span, and the cover that Walk uses,
// consist of existing rows without gaps.
func TestCoarsened_CoversUseOnlyExistingRows(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := genCoarsenedCase(t)
		v := &view{cluster: Cluster{Tiers: c.tiers}, fileState: c.file, snapshotState: &c.shown}
		var all lowResolutionUnion
		for _, h := range slices.Concat(c.coarsened...) {
			all.add(h)
		}
		grid, from := v.newRowGrid(fleetRows, all.spans()), c.now-rapid.Int64Range(0, 12_000).Draw(t, "from")
		span := grid.alignOutward(window.Span{From: from, To: from + rapid.Int64Range(1, 12_000).Draw(t, "length")})
		step := rapid.SampledFrom([]window.Width{0, 10, 70, 600}).Draw(t, "step")
		if !span.Empty() {
			cover := grid.appendCover(nil, span, func(w window.Width) bool { return step%w != 0 })
			c.check(t, "together", span, cover, slices.Concat(c.coarsened...))
		}
		for _, list := range c.coarsened {
			at := c.shown.cutoffs.fleetRows[len(c.tiers)-1]
			for run, cover := range v.newRowGrid(fleetRows, list).logicalRuns(allTime) {
				if run.Span.From != at {
					t.Fatalf("regions leave out %d to %d", at, run.Span.From)
				}
				at = run.Span.To
				c.check(t, "walk", run.Span, cover, list)
			}
			if at != window.MaxTime {
				t.Fatalf("regions end at %d", at)
			}
		}
	})
}
