package storage

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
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

// removalResult is the state machine's decision on a delete, quarantine or release. Removal explains the fields.
type removalResult struct {
	isRefused, isFull, isKnown bool
	alignedSpan                window.Span
	counts                     *removalCounts // nil if the entry was refused
}

// removalCounts adds up the effect of a command on its metrics, as flushes plan their removals.
type removalCounts struct {
	index uint64 // of the command

	// DB.mu guards these flags.
	awaitsSteps       bool
	lacksEarlierSteps bool // the command began before the state file was opened or installed

	// unplannedSegments is the number of head segments whose flush has not been committed.
	unplannedSegments atomic.Int64

	// Flushes write the other fields, which are final once no step or segment is outstanding.
	removed       Removed
	affectedNodes rows.NodeSet
	metricCount   int
}

// add adds the effect of the command on one metric.
func (c *removalCounts) add(run *removalRun, m *metric, removed *Removed, nodes []uint32) {
	if run.kind == removalDelete && m.holdsQuarantinedValues {
		c.removed.Aside += removed.Values
		return
	}

	c.removed.Values += removed.Values
	c.removed.Rows += removed.Rows
	c.removed.Lost = append(c.removed.Lost, removed.Lost...)
	for _, n := range nodes {
		c.affectedNodes.Add(n)
	}
	c.removed.Nodes = c.affectedNodes.Count
	c.metricCount++
}

// finishSegment records that the removals of a head segment are planned in the file, and logs the result if
// they were the last of their command. DB.writeLock and DB.mu are held.
func (run *removalRun) finishSegment(log *slog.Logger) {
	c := run.counts
	if c.metricCount > 1 {
		c.removed.Lost = coalesceSpans(c.removed.Lost)
	}
	if c.unplannedSegments.Add(-1) > 0 || c.awaitsSteps {
		return
	}

	message := [...]string{removalDelete: "deleted", removalQuarantine: "quarantined", removalRelease: "released"}[run.kind]
	log = log.With("metric", run.Metric, "index", run.index,
		"from", window.FormatTime(run.alignedSpan.From), "to", window.FormatTime(run.alignedSpan.To), "whole", run.isWhole)
	if c.lacksEarlierSteps {
		log.Info(message)
		return
	}
	log.Info(message, "label_sets", c.metricCount, "nodes", c.removed.Nodes, "values", c.removed.Values, "rows", c.removed.Rows,
		"coarser_spans", len(c.removed.Lost))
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
