package storage

// Backpressure bounds the memory of the head. The leader rejects writes before they enter the log
// when its head exceeds overloadFactor times the limit (see Overloaded). A follower with a slower
// disk cannot reject committed entries. Its Apply instead blocks until the running flush ends, once
// the head exceeds blockingFactor times the limit. This delays the state machine but does not
// change its result.
const (
	overloadFactor = 2
	blockingFactor = 4
)

// isHeadBackedUp reports whether the head exceeds the given multiple of its size limit while the
// next flush cannot start. A running flush, compaction or maintenance transaction blocks the next
// flush. DB.mu is held.
func (db *DB) isHeadBackedUp(times int64) bool {
	return (db.frozenHead != nil || db.maintenanceRunning) && db.currentHead.totalBytes() > times*db.headLimitBytes
}

// Overloaded reports whether entries arrive faster than they can be flushed: the head exceeds twice
// its limit while a flush, maintenance or compaction is running. The caller should stop proposing
// writes.
func (db *DB) Overloaded() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.isHeadBackedUp(overloadFactor)
}

// waitForHeadCapacity blocks while the head is full. Only Apply calls it, without holding DB.mu.
func (db *DB) waitForHeadCapacity() {
	for {
		db.mu.Lock()
		if db.stoppedError() != nil || !db.isHeadBackedUp(blockingFactor) {
			db.mu.Unlock()
			return
		}
		if db.headHasCapacity == nil {
			db.headHasCapacity = make(chan struct{})
		}
		drained := db.headHasCapacity
		db.mu.Unlock()
		select {
		case <-drained:
		case <-db.stopped:
		}
	}
}
