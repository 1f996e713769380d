package storage

import (
	"math"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// counterDecrement is what a delete takes from the counters of a series.
type counterDecrement struct{ count, buckets uint64 }

// planRemoval takes up a delete at the place in the head where it stands: the file has
// everything from before it and nothing from behind it. What changes in counters
// and resolution is worked out at once, from rows that are there on every member,
// whatever it has flushed and rolled up when. The rows go later.
func (f *flusher) planRemoval(r *removal) error {
	if anyRemovalAffects(f.fileState.removals, func(n uint32) bool { return n == r.metric || r.movesRows && n == r.targetMetric }) {
		if err := f.executeRemovals(math.MaxInt); err != nil { // its rows must not be counted twice
			return err
		}
	}
	if err := f.rollUpToCutoffs(r.cutoffs); err != nil {
		return err
	}
	if err := f.undoPartialRollups(); err != nil {
		return err
	}
	if err := f.writeCounters(); err != nil { // with what was moved meanwhile
		return err
	}
	f.series = f.series[:0]
	f.fileState.cutoffs = r.cutoffs
	if err := f.invalidateTotals(r.metric, r); err != nil {
		return err
	}
	if r.movesRows {
		if err := f.invalidateTotals(r.targetMetric, r); err != nil {
			return err
		}
	}
	t, err := f.newRemovalPlanner(r)
	if err != nil {
		return err
	}
	if r.wholeMetric {
		err = t.planWholeMetric()
	} else {
		err = t.planPartial()
	}
	if err != nil {
		return err
	}
	r.until = window.MinTime
	for i, c := range t.row.Ends {
		if c.Some {
			r.until = max(r.until, c.Last+int64(f.tiers[i].Width))
		}
	}
	r.tier, r.cleanBefore = 0, window.MinTime
	if err := f.cleanEdgeBuckets(r, t.m); err != nil {
		return err
	}
	f.fileState.removals = append(f.fileState.removals, *r)
	f.plannedRemovals = append(f.plannedRemovals, plannedRemoval{t.m, r})
	return nil
}

// plannedRemoval is a delete that the commit makes last.
type plannedRemoval struct {
	metric *metric
	r      *removal
}

// logMessage says in the log what a delete or a quarantine has done.
func (t *plannedRemoval) logMessage() string {
	switch {
	case !t.r.movesRows:
		return "deleted"
	case t.metric.isShadow:
		return "released"
	}
	return "quarantined"
}

// reportRemovals tells of the deletes that a flush has taken up: to those who wait for
// them, and to the log, which is where an operator finds them again.
func (f *flusher) reportRemovals() {
	for _, t := range f.plannedRemovals {
		res := t.r.result
		f.db.log.Info(t.logMessage(), "metric", strings.TrimPrefix(t.metric.name, rows.ShadowMark), "index", t.r.index, "from", window.FormatTime(t.r.span.From),
			"to", window.FormatTime(t.r.span.To), "whole", t.r.wholeMetric, "nodes", res.removed.Nodes, "values", res.removed.Values,
			"rows", res.removed.Rows, "coarser_spans", len(res.removed.Lost))
		close(res.done)
	}
}

// rollUpToCutoffs rolls up what the horizons rely on. Seldom is anything left to do: they
// are hours behind what a flush rolls up.
func (f *flusher) rollUpToCutoffs(kept retentionCutoffs) error {
	need := func(tier int) int64 { return max(kept.node[tier-1], kept.fleet[tier-1]) }
	late := false
	for tier := 1; tier < len(f.tiers); tier++ {
		late = late || f.fileState.rolledUp[tier] < need(tier)
	}
	if !late {
		return nil
	}
	// Nothing is rolled up while a delete is in its rows.
	if err := f.executeRemovals(math.MaxInt); err != nil {
		return err
	}
	for tier := 1; tier < len(f.tiers); tier++ {
		// A clock that was put back may lie before a horizon.
		for f.fileState.rolledUp[tier] < need(tier) {
			if err := f.rollUpNext(tier, need(tier), math.MaxInt); err != nil {
				return err
			}
		}
	}
	return nil
}
