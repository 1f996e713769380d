package storage

import "github.com/distributed-median-tracker/dmt/internal/base/lists"

// PendingRecords returns the last complete base of the pending list, and the records after it. The caller must not
// modify their data.
func (db *DB) PendingRecords() []PendingRecord {
	db.mu.RLock()
	list := db.appliedState.pendingList
	db.mu.RUnlock()

	return lists.Map(list[:list.finishedLen()], func(row pendingRow) PendingRecord { return row.PendingRecord })
}
