package federation

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// Grid describes the times at which a window may begin and end. Retention, deletes and coarse values
// make it differ between clusters. The zero Grid restricts nothing.
type Grid struct {
	// NodeCutoffs and FleetCutoffs are the retention cutoffs of each tier, finest first.
	NodeCutoffs, FleetCutoffs []int64
	// Wide lists spans in which windows must consist of whole buckets of a width.
	Wide []window.Run
}

// Union returns the finest grid that is nowhere finer than g or o, which must have equal tiers.
func (g Grid) Union(o Grid) Grid {
	both := Grid{NodeCutoffs: laterCutoffs(g.NodeCutoffs, o.NodeCutoffs), FleetCutoffs: laterCutoffs(g.FleetCutoffs, o.FleetCutoffs)}
	byWidth := make(map[window.Width]spanset.Set)
	for _, r := range slices.Concat(g.Wide, o.Wide) {
		byWidth[r.Width] = spanset.Add(byWidth[r.Width], r.Span)
	}
	for _, width := range slices.Sorted(maps.Keys(byWidth)) {
		for _, span := range byWidth[width] {
			both.Wide = append(both.Wide, window.Run{Width: width, Span: span})
		}
	}
	return both
}

func laterCutoffs(a, b []int64) []int64 {
	if len(a) < len(b) {
		a, b = b, a
	}
	later := slices.Clone(a)
	for i, t := range b {
		later[i] = max(later[i], t)
	}
	return later
}

// Near returns g without the wide spans that do not overlap a span.
func (g Grid) Near(span window.Span) Grid {
	g.Wide = slices.DeleteFunc(slices.Clone(g.Wide), func(r window.Run) bool { return !r.Span.Overlaps(span) })
	return g
}

// AgreesWith reports whether g and o align all windows within a span alike.
func (g Grid) AgreesWith(o Grid, within window.Span) bool {
	clamp := func(t int64) int64 { return min(max(t, within.From), within.To) }
	sameCutoff := func(a, b int64) bool { return clamp(a) == clamp(b) }
	sameRun := func(a, b window.Run) bool {
		return a.Width == b.Width && a.Span.Intersect(within) == b.Span.Intersect(within)
	}
	g, o = g.Union(Grid{}).Near(within), o.Union(Grid{}).Near(within)
	return slices.EqualFunc(g.NodeCutoffs, o.NodeCutoffs, sameCutoff) && slices.EqualFunc(g.FleetCutoffs, o.FleetCutoffs, sameCutoff) &&
		slices.EqualFunc(g.Wide, o.Wide, sameRun)
}

// maxWideSpans bounds a grid, because every bound of a window is tested against every span. It is four
// times the coarse spans that one cluster records.
const maxWideSpans = 1 << 14

// Check returns a *window.InputError unless a cluster with these tiers can read at the grid.
func (g Grid) Check(tiers window.Tiers) error {
	if len(g.Wide) > maxWideSpans {
		return &window.InputError{
			Field: "grid", Reason: window.ReasonTooMany, Message: "the clusters have too many spans of coarse values: ask for a shorter span",
		}
	}
	ok := true
	for _, cutoffs := range [][]int64{g.NodeCutoffs, g.FleetCutoffs} {
		ok = ok && len(cutoffs) == len(tiers)
		for i := 0; ok && i < len(cutoffs); i++ {
			t, next := cutoffs[i], min(i+1, len(tiers)-1)
			ok = t >= cutoffs[next] && t < window.MaxTime && (t <= window.MinTime || tiers[next].Width.Floor(t) == t)
		}
	}
	for _, r := range g.Wide {
		ok = ok && r.Width > 0 && r.Width <= max(window.Day, tiers[len(tiers)-1].Width) && !r.Span.Empty() && r.Span.Aligned(r.Width)
	}
	if !ok {
		return &window.InputError{Field: "grid", Reason: window.ReasonNotAligned, Message: "does not fit the tiers of this cluster"}
	}
	return nil
}
