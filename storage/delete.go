package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Deletable widens s to the smallest span in which individual nodes can be deleted now. Each end
// moves to a bucket boundary of the finest tier that still has node rows there. The result is empty
// if s has expired in all tiers.
func (db *DB) Deletable(s window.Span) (window.Span, error) { return db.DeletableOf("", s) }

// DeletableOf widens s to the smallest span in which the given metric can be deleted now. The ends
// are aligned as by Deletable. In addition, they never split a wide bucket that holds coarse values
// of the metric.
func (db *DB) DeletableOf(metric string, s window.Span) (window.Span, error) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if err := db.stoppedError(); err != nil {
		return window.Span{}, err
	}
	if db.cluster.ID == "" {
		return window.Span{}, ErrNotInitialised
	}
	return db.deletableSpan(metric, s), nil
}

// Removing returns the number of deletes, quarantines and releases that are not fully executed in
// the file yet, counted per metric.
func (db *DB) Removing() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	n := len(db.flushedState.pendingRemovals) + len(db.currentHead.segmentsBeforeRemovals)
	if db.frozenHead != nil {
		n += len(db.frozenHead.segmentsBeforeRemovals)
	}
	return n
}

// errRemovalPending means that a reader must wait for a pending delete or quarantine.
var errRemovalPending = errors.New("a delete or quarantine is in progress")

// hasPendingRemoval reports whether a delete or quarantine is pending for a metric for which
// isRelevant returns true. A nil isRelevant selects all metrics. DB.mu is held.
func (db *DB) hasPendingRemoval(isRelevant func(metric uint32) bool) bool {
	for _, h := range []*head{db.frozenHead, db.currentHead} {
		if h == nil {
			continue
		}
		for _, c := range h.segmentsBeforeRemovals {
			if c.removal.affectsMetric(isRelevant) {
				return true
			}
		}
	}
	return anyRemovalAffects(db.flushedState.pendingRemovals, isRelevant)
}

// Settled flushes until no delete or quarantine is pending for the metric, with any resource
// labels.
func (db *DB) Settled(ctx context.Context, name window.Metric) error {
	var numbers []uint32
	for _, m := range db.currentCatalogue().lookUpMetric(name) {
		numbers = append(numbers, m.number)
	}
	isRelevant := func(n uint32) bool { return slices.Contains(numbers, n) }
	for {
		db.mu.RLock()
		busy, err := db.hasPendingRemoval(isRelevant), db.stoppedError()
		db.mu.RUnlock()
		if err != nil || !busy {
			return err
		}
		if err := db.Flush(ctx); err != nil {
			return fmt.Errorf("wait for a delete: %w", err)
		}
	}
}

// Older reports whether any node selected by d ever had a value before t.
func (db *DB) Older(ctx context.Context, d *Deletion, t int64) (bool, error) {
	nodes, err := window.CompileNodes(d.Nodes)
	if err != nil {
		return false, err
	}
	infos, _, err := db.listNodes(ctx, window.Metric(d.Metric), true)
	if errors.Is(err, window.ErrUnknownMetric) {
		return false, nil
	}
	return slices.ContainsFunc(infos, func(n NodeInfo) bool { return n.Span.From < t && nodes.Match(n.Node) }), err
}

// Removal is the outcome of a KindDelete or KindQuarantine entry.
type Removal struct {
	// Refused is true if the entry was rejected and changed nothing. Either Full is set, or the
	// entry's span splits a bucket or reaches back beyond the retention of node rows.
	Refused bool
	// Aligned is the span that the entry affected. If the entry was rejected, Aligned is the
	// smallest span that contains the requested one and would be accepted. It is empty if all node
	// rows there have expired.
	Aligned window.Span
	// Full is true if a quarantine was rejected because MaxQuarantines rules are active. Known is
	// true if the quarantine or release was redundant, because the active rules already had its
	// effect.
	Full, Known bool

	flush              func(context.Context) error // DB.Flush; set if there are results
	results            removalResults              // results for the values that were deleted, quarantined or released
	quarantinedResults removalResults              // results for quarantined values that a delete removed too
}

// removalResults collects the results of one delete, quarantine or release, one per affected
// metric. The next flush fills them in.
type removalResults struct {
	perMetric     []*removalResult
	affectedNodes rows.NodeSet // nodes that lost values in any of the metrics
}

// removalResult is the result of a delete, quarantine or release for one metric.
type removalResult struct {
	entryResults *removalResults
	done         chan struct{} // closed once the removed field is set
	removed      Removed
}

func (l *removalResults) add() *removalResult {
	r := &removalResult{entryResults: l, done: make(chan struct{})}
	l.perMetric = append(l.perMetric, r)
	return r
}

// sum adds up the results. The caller has waited for the flush that follows the entry.
func (l *removalResults) sum() (sum Removed, err error) {
	for _, r := range l.perMetric {
		select {
		case <-r.done:
		default:
			return Removed{}, errStateReplaced
		}
		sum.Values += r.removed.Values
		sum.Rows += r.removed.Rows
		sum.Lost = append(sum.Lost, r.removed.Lost...)
	}
	sum.Nodes = l.affectedNodes.Count
	if len(l.perMetric) > 1 {
		sum.Lost = coalesceSpans(sum.Lost)
	}
	return sum, nil
}

// coalesceSpans sorts the list, and joins touching or overlapping spans that have the same bucket
// width.
func coalesceSpans(list []LostResolution) (joined []LostResolution) {
	slices.SortFunc(list, func(a, b LostResolution) int {
		return cmp.Or(cmp.Compare(b.Width, a.Width), cmp.Compare(a.Span.From, b.Span.From))
	})
	for _, l := range list {
		if n := len(joined) - 1; n >= 0 && joined[n].Width == l.Width && l.Span.From <= joined[n].Span.To {
			joined[n].Span.To = max(joined[n].Span.To, l.Span.To)
		} else {
			joined = append(joined, l)
		}
	}
	return joined
}

// Removed counts the data that a delete removed or a quarantine moved, summed over all affected
// metrics.
type Removed struct {
	Values uint64 // values that queries no longer see
	Aside  uint64 // quarantined values that were deleted too
	Rows   uint64 // node rows, counted in the finest retained tier at each time
	Nodes  int    // nodes that lost values
	// Lost lists the spans in which queries over all nodes now use wider buckets. The finer fleet
	// rows there could no longer be separated by node.
	Lost []LostResolution
}

// LostResolution describes a span whose time resolution a delete or quarantine has reduced. Width
// is the finest bucket width that is left there.
type LostResolution struct {
	Span  window.Span
	Width window.Width
}

// errStateReplaced means that a snapshot was installed before a flush had computed the result of a
// delete or quarantine.
var errStateReplaced = errors.New("storage: a snapshot replaced the state before the operation finished")

// Wait flushes, and returns the amount of data that was deleted or moved.
func (r *Removal) Wait(ctx context.Context) (Removed, error) {
	if len(r.results.perMetric)+len(r.quarantinedResults.perMetric) == 0 {
		return Removed{}, nil
	}
	if err := r.flush(ctx); err != nil {
		return Removed{}, err
	}
	removed, err := r.results.sum()
	if err != nil {
		return Removed{}, err
	}
	aside, err := r.quarantinedResults.sum()
	removed.Aside = aside.Values
	return removed, err
}

// Rulings returns the active and the recently ended quarantine rules, in log order, and the applied
// index of the list.
func (db *DB) Rulings() ([]Ruling, uint64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return slices.Clone(db.appliedState.quarantineRules), db.appliedState.index
}
