package storage

import (
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// What a quarantine takes from a metric is a removal like that of a delete. But
// where it deletes the row of a node in the finest tier that has it, it hands the
// sketch over to the other metric, as a delta of that bucket. There it is merged
// into every tier that is rolled up, as late values are; the coarser rows of the
// node only go.
//
// The horizons are those of the entry's index for this, whenever it is done: so
// which rows take a delta, and what counters tell of it, is the same on every
// member. Nothing is rolled up or dropped until the removal is done, nobody reads
// either metric, and values that arrive for the other one meanwhile are merged
// behind what is handed over to their base bucket.

// moveBatchRows is how many rows are gathered before they are merged into the other
// metric. More merges less often into the same coarse rows, and takes more memory.
const moveBatchRows = 1 << 14

// movedRows is what was taken from one metric and is not merged into another yet.
type movedRows struct {
	*head
	removal *removal
	rows    int
}

// queueMovedRow takes the row of a node that is about to be deleted along, if it is the
// finest of its time.
func (f *flusher) queueMovedRow(r *removal, tier int, start int64, node uint32, row []byte) error {
	if !r.movesRows || f.tiers.Finest(start, r.cutoffs.node) != tier {
		return nil
	}
	count, err := sketch.CompactCount(row)
	if err != nil {
		return err
	}
	if f.moved.head == nil {
		f.moved = movedRows{head: newHead(), removal: r}
	}
	f.moved.add(r.targetMetric, start, node, &Delta{Sketch: row, Count: count}, start < r.cutoffs.fleet[0])
	f.moved.rows++
	return nil
}

// writeMovedRows merges what was taken along into the metric that it goes to.
func (f *flusher) writeMovedRows() error {
	if f.moved.rows == 0 {
		return nil
	}
	metrics, kept := f.moved.metrics, f.fileState.cutoffs
	f.fileState.cutoffs, f.moved = f.moved.removal.cutoffs, movedRows{}
	defer func() { f.fileState.cutoffs = kept }()
	return f.writeRows(metrics)
}
