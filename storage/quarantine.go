package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// A quarantine sets values aside without losing them. Each metric has, once it is
// needed, a hidden twin, its shadow: a metric like any other, with tiers and
// counters of its own, that no listing and no selector shows. A quarantine moves
// what was counted so far from the metric to its shadow, and what arrives later goes
// there at once; a release moves it back. So the metric always answers as if it
// had never got what is aside, byte for byte, and the shadow as if it had got
// nothing else.
//
// What arrives later is judged by the rulings in force, of which the last one that
// is about a value decides.

// setQuarantineRules replaces the rulings. DB.mu is held.
func (db *DB) setQuarantineRules(l ruleList) {
	db.live.quarantineRules, db.quarantineRouter = l, l.compile()
	db.current.needsFlush = true
}

// applyQuarantine is Apply of a KindQuarantine. The head is cut as by a delete, so that
// the flush moves what came before it.
func (db *DB) applyQuarantine(q *Quarantine, index uint64) *Removal {
	result := db.alignDeletion(&q.Deletion, false)
	if result.Refused || db.cluster.ID == "" {
		return result
	}
	next, known, err := db.live.quarantineRules.withRule(q, db.newScopeResolver(), index, db.live.clockMs)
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
	for _, r := range db.queueRemovals(db.affectedMetrics(from, q.Metric), &q.Deletion, index, result.Aligned, &result.counted) {
		source := db.catalogue.metrics[r.metric]
		target, _ := db.catalogue.ensureMetric(into + string(source.text()))
		r.movesRows, r.wholeMetric, r.targetMetric, target.changedIndex = true, false, target.number, index
		target.mayHaveOtherNodes = true
		if !source.extent.Empty() { // a row moves with the start of its bucket, in any tier
			target.extend(source.extent.Outward(db.cluster.Tiers[len(db.cluster.Tiers)-1].Width).Intersect(r.span))
		}
	}
	return result
}

// Rulings returns the quarantines and releases that are in force, and the last
// ones that are not any more, in the order in which they were given, and the index
// that the list shows.
func (db *DB) Rulings() ([]Ruling, uint64) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return slices.Clone(db.live.quarantineRules), db.live.index
}
