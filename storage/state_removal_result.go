package storage

import (
	"cmp"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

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
	log = log.With("metric", run.selector.String(), "index", run.index,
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
