package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A quarantine hides values from queries without losing them. Each affected metric gets a shadow: a
// hidden metric with its own tiers and counters, which listings and selectors skip. A quarantine
// moves the stored values from the metric to its shadow, and matching values that arrive later go
// there directly. A release moves them back. The metric therefore gives the same results, byte for
// byte, as if it had never received the quarantined values, and the shadow as if it had received
// only those.
//
// For an arriving value, the last active rule that matches it decides.

// setQuarantineRules replaces the quarantine rules and recompiles them. DB.mu is held.
func (db *DB) setQuarantineRules(l quarantineRuleList) {
	db.appliedState.quarantineRules, db.quarantineRuleIndex = l, l.compile()
	db.currentHead.needsFlush = true
}

// applyQuarantine applies a log entry that starts or releases a quarantine. The next flush moves
// the affected values to or from the shadow metric. The head keeps values that arrive after this
// entry separate, so that the flush does not move them too.
func (db *DB) applyQuarantine(q *Quarantine, index uint64) *Removal {
	result := db.alignDeleteSpan(&q.Deletion, false)
	if result.Refused || db.cluster.ID == "" {
		return result
	}
	next, known, err := db.appliedState.quarantineRules.withRule(q, db.newScopeResolver(), index, db.appliedState.clockMs)
	if err != nil {
		result.Refused, result.Full = true, true
		return result
	}
	if result.Known = known; !known {
		db.setQuarantineRules(next)
	}
	from, into := "", rows.ShadowMark
	if q.Release {
		from, into = into, from
	}
	metrics := db.catalogue.metricsAffectedByRemoval(from, q.Metric, db.cluster.Format)
	for _, r := range db.queueRemovals(metrics, &q.Deletion, index, result.Aligned, &result.results) {
		source := db.catalogue.metrics[r.metric]
		target, _ := db.catalogue.ensureMetric(into + string(source.nameWithLabels()))
		r.isQuarantineOrRelease, r.removesWholeMetric, r.destinationMetric, target.lastChangeLogIndex = true, false, target.number, index
		target.nodeSetIncomplete = true
		target.addGapSpans(source.gapSpans...)
		if !source.valueSpan.Empty() { // a moved row keeps the start of its bucket, which may be in any tier
			target.extendValueSpan(source.valueSpan.Outward(db.cluster.Tiers[len(db.cluster.Tiers)-1].Width).Intersect(r.span))
		}
	}
	return result
}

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
