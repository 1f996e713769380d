package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Rulings returns the active and the recently ended quarantine rules, in log order, and the applied
// index of the list.
func (db *DB) Rulings() ([]Ruling, uint64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return slices.Clone(db.appliedState.quarantineRules), db.appliedState.index
}

// A quarantine moves values from a metric to its shadow metric, the destination. Only the node rows
// of the finest retained tier are moved; coarser rows are just deleted. Each moved sketch is
// written to the destination like a late delta, into every tier that is already rolled up.
//
// The move must give the same rows and counters on every member, so it follows these rules:
//
//   - It uses the retention cutoffs as of the quarantine's log entry.
//   - Nothing is rolled up or dropped until it is done, and readers of both metrics wait.
//   - Each base bucket of the destination receives the moved rows before any new values.

// moveBatchRows is how many moved rows are buffered before they are merged into the destination
// metric. A larger value rewrites coarse rows less often, and uses more memory.
const moveBatchRows = 1 << 14

// quarantineMoveBuffer buffers rows that were removed from one metric and are not merged into the
// destination yet.
type quarantineMoveBuffer struct {
	*head
	removal  *removal
	rowCount int
}

// bufferMovedRow saves a node row before a quarantine or release deletes it, so that the row can be
// added to the destination metric. It saves only rows of the finest retained tier, because coarser
// rows repeat the same values.
func (f *flusher) bufferMovedRow(r *removal, tier int, start int64, node uint32, row []byte) error {
	if !r.isQuarantineOrRelease || f.tiers.Finest(start, r.cutoffs.nodeRows) != tier {
		return nil
	}
	count, err := sketch.CompactCount(row)
	if err != nil {
		return err
	}
	if f.quarantineMoveBuffer.head == nil {
		f.quarantineMoveBuffer = quarantineMoveBuffer{head: newHead(), removal: r}
	}
	f.quarantineMoveBuffer.add(r.destinationMetric, start, node, &Delta{Sketch: row, Count: count}, start < r.cutoffs.fleetRows[0])
	f.quarantineMoveBuffer.rowCount++
	return nil
}

// writeMovedRows merges the buffered rows into the destination metric.
func (f *flusher) writeMovedRows() error {
	if f.quarantineMoveBuffer.rowCount == 0 {
		return nil
	}
	metrics, cutoffs := f.quarantineMoveBuffer.bucketsByMetric, f.fileState.cutoffs
	f.fileState.cutoffs, f.quarantineMoveBuffer = f.quarantineMoveBuffer.removal.cutoffs, quarantineMoveBuffer{}
	defer func() { f.fileState.cutoffs = cutoffs }()
	return f.writeRows(metrics)
}
