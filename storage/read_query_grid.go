package storage

import (
	"iter"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// rowGrid chooses the buckets in which a view's fleet rows, or its node rows, are read.
type rowGrid struct {
	finestTierFinder
	// For each tier, the file has the rows from droppedUntil to rolledUpUntil.
	droppedUntil, rolledUpUntil []int64
}

// newRowGrid returns the grid of the view's selection. Only fleet rows have low-resolution spans.
func (v *view) newRowGrid(kind rowKind, lowResolution []rows.LowResolutionSpan) *rowGrid {
	finder := finestTierFinder{tiers: v.cluster.Tiers, cutoffs: v.snapshotState.cutoffs.forRowKind(kind), lowResolutionSpans: lowResolution}
	if v.selection != nil {
		finder.coarseSpans = v.snapshotState.coarseSpans.forName(v.selection.selector.Name())
	}
	return &rowGrid{finestTierFinder: finder, droppedUntil: v.fileState.rowDropCutoffs(kind), rolledUpUntil: v.fileState.rolledUpUntil}
}

// cover returns the fewest stored buckets that make up each of the ascending, aligned spans.
func (g *rowGrid) cover(spans ...window.Span) (runs []window.Run) {
	for _, span := range spans {
		runs = g.appendCover(runs, span, nil)
	}
	return runs
}

// appendCover appends the cover of a span to runs, whose buckets must all be earlier. If tooWide is not
// nil, it avoids the tiers that are too wide, except where all finer tiers have expired.
func (g *rowGrid) appendCover(runs []window.Run, span window.Span, tooWide func(window.Width) bool) []window.Run {
	for _, c := range g.splitByFinestTier(span) {
		rolledUp := g.rolledUpUntil
		for i := c.finestTier + 1; i < len(rolledUp) && tooWide != nil; i++ {
			if tooWide(g.tiers[i].Width) {
				rolledUp = slices.Clone(rolledUp)
				rolledUp[i] = min(rolledUp[i], g.cutoffs[i-1])
			}
		}
		for _, r := range g.tiers.CoverKept(c.span, rolledUp, c.effectiveCutoffs(g.droppedUntil)) {
			if n := len(runs); n > 0 && runs[n-1].Width == r.Width && runs[n-1].Span.To == r.Span.From {
				runs[n-1].Span.To = r.Span.To
			} else {
				runs = append(runs, r)
			}
		}
	}
	return runs
}

// logicalRuns divides the retained part of a span into runs of the finest retained buckets, oldest
// first. It yields each with the stored buckets that make it up, which may be finer.
func (g *rowGrid) logicalRuns(span window.Span) iter.Seq2[window.Run, []window.Run] {
	return func(yield func(window.Run, []window.Run) bool) {
		for _, r := range g.tierSpans() {
			run := window.Run{Width: g.tiers[r.tier].Width, Span: r.span.Intersect(span)}
			rolledUp := g.rolledUpUntil[:min(r.tier+1, len(g.rolledUpUntil))]
			if !run.Span.Empty() && !yield(run, g.tiers.CoverKept(run.Span, rolledUp, r.effectiveCutoffs(g.droppedUntil))) {
				return
			}
		}
	}
}
