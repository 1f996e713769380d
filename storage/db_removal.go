package storage

import (
	"context"
	"errors"
	"fmt"

	"github.com/distributed-median-tracker/dmt/window"
)

// Removal is the outcome of a KindDelete or KindQuarantine entry.
type Removal struct {
	// Refused is true if the entry was rejected and changed nothing. Either Full is set, or the status is
	// Moved, or the entry's span splits a bucket or reaches back beyond the retention of node rows.
	Refused bool
	// Aligned is the span that the entry affected. If the entry was rejected, Aligned is the
	// smallest span that contains the requested one and would be accepted. It is empty if all node
	// rows there have expired.
	Aligned window.Span
	// Full is true if a quarantine was rejected because MaxQuarantines rules are active. Known is
	// true if the quarantine or release was redundant, because the active rules already had its
	// effect.
	Full, Known bool

	// Both are nil if the entry was refused.
	db     *DB
	counts *removalCounts
}

// errStateReplaced means that a snapshot was installed before a flush had computed the result of a
// delete or quarantine.
var errStateReplaced = errors.New("storage: a snapshot replaced the state before the operation finished")

// Wait waits for the steps of the command, flushes, and returns the amount of data that was deleted or moved.
func (r *Removal) Wait(ctx context.Context) (Removed, error) {
	c := r.counts
	if c == nil {
		return Removed{}, nil
	}

	isReplaced := false
	err := r.db.waitUntil(ctx, func(db *DB) bool {
		run := db.removalRuns[c.index]
		isReplaced = c.awaitsSteps && (run == nil || run.counts != c)
		return !c.awaitsSteps || isReplaced
	})
	if err == nil && c.unplannedSegments.Load() > 0 {
		err = r.db.Flush(ctx)
	}

	switch {
	case err != nil:
		return Removed{}, err
	case isReplaced || c.unplannedSegments.Load() > 0:
		return Removed{}, errStateReplaced
	}
	return c.removed, nil
}

// ExceedsMaxQuarantines reports whether a valid entry would be refused now with Removal.Full.
func (db *DB) ExceedsMaxQuarantines(ctx context.Context, e *Entry) (exceeds bool, err error) {
	err = db.readCatalogue(ctx, func(v *view) error {
		rules := v.snapshotState.quarantineRules
		if e.Kind != KindQuarantine || rules.countActive() < MaxQuarantines {
			return nil
		}

		uses, err := v.findLabelUses(ctx, newRemovalRun(newRemovalCommand(e), nil))
		if err != nil {
			return err
		}
		_, _, err = rules.withRule(e.Quarantine, newScopeResolver(v.cluster.Format, uses, e.IsBare), v.index+1, v.snapshotState.clockMs)
		exceeds = errors.Is(err, errTooManyRules) // its only error
		return nil
	})
	return exceeds, err
}

// FindQuarantines finds the active quarantines that may share values with a release. It returns apart those that name a
// further label. hasOthers is false if the release covers all their selectors, each read without its *.
func (db *DB) FindQuarantines(ctx context.Context, release *Quarantine) (related, further []Ruling, hasOthers bool, err error) {
	err = db.readCatalogue(ctx, func(v *view) error {
		uses, err := v.findLabelUses(ctx, newRemovalRun(removalCommand{Deletion: release.Deletion, kind: removalRelease}, nil))
		if err != nil {
			return err
		}

		s := newScopeResolver(v.cluster.Format, uses, true)
		single := withoutStar(release.Metric)
		for _, r := range v.snapshotState.quarantineRules {
			if r.Release || !s.mayIntersect(r.Metric, release.Metric) || !r.MayOverlap(release) {
				continue
			}

			isCovered := s.endsQuarantineOf(single, r.Metric)
			hasOthers = hasOthers || !isCovered
			if isCovered || s.covers(r.Metric, single) {
				related = append(related, r)
			} else {
				further = append(further, r)
			}
		}
		return nil
	})
	return related, further, hasOthers, err
}

// MatchLabelSets previews a delete, quarantine or release: it counts the label sets of the selector's name, and
// those that the selector matches. Its memory does not grow with their number.
func (db *DB) MatchLabelSets(ctx context.Context, sel window.Selector) (window.LabelSetMatch, error) {
	f := Filter{Names: []string{sel.Name()}}
	return runListing(ctx, db, f, func(l *listingEvaluator) (window.LabelSetMatch, error) { return l.matchLabelSets(sel) })
}

// Older reports whether any node selected by d has had values that reach into a span, whose node rows may
// have expired. It returns false if a retention rule has expired all such values.
func (db *DB) Older(ctx context.Context, d *Deletion, span window.Span) (bool, error) {
	nodes, err := window.CompileNodes(d.Nodes)
	if err != nil {
		return false, err
	}
	db.mu.RLock()
	ruleCutoff := db.appliedState.ruleCutoff(d.Metric)
	db.mu.RUnlock()
	if span.To <= ruleCutoff {
		return false, nil
	}

	v, err := db.openSelectorView(ctx, parseSelector(window.Metric(d.Metric)), false)
	if errors.Is(err, window.ErrUnknownMetric) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer v.close()
	return v.hadValuesIn(ctx, nodes, span)
}

// ContinueRemovals plans the steps of the deletes, quarantines and releases that were applied with
// Entry.InSteps, and passes them to commit, which must log each step and return once this DB has applied it.
// The commands take turns. ContinueRemovals returns when none is unfinished, or after an error. The leader
// calls it, and a later call continues where any earlier one has stopped.
func (db *DB) ContinueRemovals(ctx context.Context, commit func(*RemovalStep) error) error {
	plans := make(map[uint64]*stepPlan)
	for {
		db.mu.RLock()
		unfinished := db.appliedState.unfinishedRemovals
		db.mu.RUnlock()
		if len(unfinished) == 0 {
			return nil
		}

		for i := range unfinished {
			u := &unfinished[i]
			if plans[u.index] == nil {
				plans[u.index] = new(stepPlan)
				if err := db.readCatalogue(ctx, func(v *view) error { return plans[u.index].find(ctx, v, u) }); err != nil {
					return err
				}
			}

			step := plans[u.index].nextStep(u.index, MaxStepMetrics)
			if err := commit(step); err != nil {
				return err
			}
			if step.Remaining == 0 {
				delete(plans, u.index)
			}
		}

		// The next step waits for the rows of this one, so that memory holds only one step of each command.
		if len(plans) > 0 {
			if err := db.flushUntil(ctx, func() bool { return db.countPendingRemovals() == 0 }); err != nil {
				return err
			}
		}
	}
}

// Settled waits until a new delete or quarantine of the metrics that a selector matches can begin: the last
// one of their name has all its steps, and none is pending for the metrics.
func (db *DB) Settled(ctx context.Context, name window.Metric) error {
	sel := parseSelector(name)
	if err := db.waitUntil(ctx, func(db *DB) bool { return !db.appliedState.unfinishedRemovals.blocks(sel.Name()) }); err != nil {
		return fmt.Errorf("wait for an earlier delete or quarantine of %s: %w", sel.Name(), err)
	}

	isRelevant := func(n uint32) bool {
		m := db.catalogue.metricsByNumber[n] // the metric of a pending removal is resident
		return sel.Match(m.nameWithLabels())
	}
	return db.flushUntil(ctx, func() bool { return !db.hasPendingRemoval(isRelevant) })
}

// Removing returns the number of deletes, quarantines and releases that are not fully executed in
// the file yet, counted per metric. It omits the metrics that are left to further steps.
func (db *DB) Removing() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.countPendingRemovals()
}

// RemovalsInProgress returns the metric name of each delete, quarantine and release that readers must wait
// for, by the log index of the command.
func (db *DB) RemovalsInProgress() map[uint64]string {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.removalsInProgress()
}
