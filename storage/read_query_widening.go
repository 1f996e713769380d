package storage

import (
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/widening"
	"github.com/distributed-median-tracker/dmt/window"
)

// warnOfWidening returns a warning if the plan reads much more time than was requested. Listed windows get
// none, because their caller receives a StoredWindow for each.
func (p *planner) warnOfWidening(plan *queryPlan) []string {
	if len(p.windows) > 0 || plan.span.Empty() {
		return nil
	}
	w := plan.findWidenedWindow(plan.span)
	if w.IsStep && w.IsTooWide() {
		// Steps before the first value have no result. Finding that value is too costly for every query.
		if values, err := p.findSpanOfValues(plan.rowKind); err == nil && !values.Empty() {
			since := window.Span{From: plan.grid.alignOutward(values).From, To: window.MaxTime}
			w = plan.findWidenedWindow(plan.span.Intersect(since))
		}
	}
	if !w.IsTooWide() {
		return nil
	}

	withoutBacklog := plan.grid.finestTierFinder
	withoutBacklog.coarseSpans = nil
	aligned := plan.grid.alignOutward(w.Asked)
	isRetention := aligned == w.Tiers.Kept(w.Asked, plan.grid.cutoffs)

	var cause widening.Cause
	var ofFleet window.Span
	switch {
	case isRetention && plan.rowKind == fleetRows:
		cause = widening.FleetRetention
	case isRetention:
		cause = widening.NodeRetention
		if lowResolution, err := p.findLowResolutionSpans(); err == nil { // the warning is useful without this remedy
			ofFleet = p.newRowGrid(fleetRows, lowResolution).alignOutward(w.Asked)
		}
	case aligned == withoutBacklog.alignOutward(w.Asked):
		cause = widening.Removal
	case p.partial != nil && plan.rowKind == fleetRows: // a gateway passes on both as coarse spans
		cause = widening.BacklogOrRemoval
	default:
		cause = widening.Backlog
	}
	return w.Warnings(cause, p.snapshotState.clockMs/1000, ofFleet)
}

// findWidenedWindow returns the query's window if that is too wide, or else the first such step in searched. If
// there is none, it returns a window that is not too wide.
func (p *queryPlan) findWidenedWindow(searched window.Span) widening.Window {
	q, grid := &p.query, p.grid
	retained := window.Span{From: grid.cutoffs[len(grid.cutoffs)-1], To: window.MaxTime}

	w := widening.Window{Asked: q.Span.Intersect(retained), Covered: p.span, Tiers: grid.tiers}
	if q.OmitsTime() {
		w.SecondsIn = spanset.NewMeasure(p.selectedTime).SecondsIn
	}
	if q.Span.From == window.MinTime {
		w.Asked.From = p.span.From
	}
	if w.IsTooWide() || !q.HasSteps() {
		return w
	}

	// Most steps fit the widest buckets that they read, and need no search.
	steps := q.Steps(p.splitsBucket)
	widest := grid.tiers[grid.finestTier(p.resultSpan.From)].Width
	if len(grid.coarseSpans)+len(grid.lowResolutionSpans) == 0 && !q.Rolls() && steps.Fit(widest, p.span) {
		return w
	}

	w.IsStep = true
	numSteps := 0
	steps.Windows(searched, max(q.Range, time.Second), func(s window.Span) bool {
		if q.Rolls() {
			w.Asked, w.Covered = s.Intersect(retained), p.widen(s)
		} else {
			w.Asked = steps.At(s.From).Intersect(p.span)
			w.Covered = evaluate.JoinSteps(steps, w.Asked, p.span, p.splitsBucket)
		}

		// A query of all time may have countless empty steps.
		numSteps++
		return !w.IsTooWide() && numSteps < maxExaminedWindows
	})
	return w
}
