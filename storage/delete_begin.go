package storage

import (
	"math"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// loss is what a delete takes from the counters of a series.
type loss struct{ count, buckets uint64 }

// beginDelete takes up a delete at the place in the head where it stands: the file has
// everything from before it and nothing from behind it. What changes in counters
// and resolution is worked out at once, from rows that are there on every member,
// whatever it has flushed and rolled up when. The rows go later.
func (f *flusher) beginDelete(r *removal) error {
	if concernsAny(f.before.removals, func(n uint32) bool { return n == r.metric || r.moves && n == r.into }) {
		if err := f.carryOut(math.MaxInt); err != nil { // its rows must not be counted twice
			return err
		}
	}
	if err := f.catchUp(r.kept); err != nil {
		return err
	}
	if err := f.unrollNodes(); err != nil {
		return err
	}
	if err := f.writeCounters(); err != nil { // with what was moved meanwhile
		return err
	}
	f.series = f.series[:0]
	f.before.kept = r.kept
	if err := f.invalidateTotals(r.metric, r); err != nil {
		return err
	}
	if r.moves {
		if err := f.invalidateTotals(r.into, r); err != nil {
			return err
		}
	}
	t, err := f.subtraction(r)
	if err != nil {
		return err
	}
	if r.whole {
		err = t.wholly()
	} else {
		err = t.partly()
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
	r.tier, r.at = 0, window.MinTime
	if err := f.cleanEnds(r, t.m); err != nil {
		return err
	}
	f.before.removals = append(f.before.removals, *r)
	f.begun = append(f.begun, begunDelete{t.m, r})
	return nil
}

// begunDelete is a delete that the commit makes last.
type begunDelete struct {
	metric *metric
	r      *removal
}

// what says in the log what a delete or a quarantine has done.
func (t *begunDelete) what() string {
	switch {
	case !t.r.moves:
		return "deleted"
	case t.metric.shadow:
		return "released"
	}
	return "quarantined"
}

// report tells of the deletes that a flush has taken up: to those who wait for
// them, and to the log, which is where an operator finds them again.
func (f *flusher) report() {
	for _, t := range f.begun {
		res := t.r.result
		f.db.log.Info(t.what(), "metric", strings.TrimPrefix(t.metric.name, rows.ShadowMark), "index", t.r.index, "from", window.FormatTime(t.r.span.From),
			"to", window.FormatTime(t.r.span.To), "whole", t.r.whole, "nodes", res.removed.Nodes, "values", res.removed.Values,
			"rows", res.removed.Rows, "coarser_spans", len(res.removed.Lost))
		close(res.done)
	}
}

// catchUp rolls up what the horizons rely on. Seldom is anything left to do: they
// are hours behind what a flush rolls up.
func (f *flusher) catchUp(kept horizons) error {
	need := func(tier int) int64 { return max(kept.node[tier-1], kept.fleet[tier-1]) }
	late := false
	for tier := 1; tier < len(f.tiers); tier++ {
		late = late || f.before.rolledUp[tier] < need(tier)
	}
	if !late {
		return nil
	}
	// Nothing is rolled up while a delete is in its rows.
	if err := f.carryOut(math.MaxInt); err != nil {
		return err
	}
	for tier := 1; tier < len(f.tiers); tier++ {
		// A clock that was put back may lie before a horizon.
		for f.before.rolledUp[tier] < need(tier) {
			if err := f.rollUpNext(tier, need(tier), math.MaxInt); err != nil {
				return err
			}
		}
	}
	return nil
}
