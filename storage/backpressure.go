package storage

// Memory is bounded by waiting. The leader refuses values before the log when its
// own head is twice over its limit (Overloaded); a member whose disk is slower than
// the leader's sees only what is committed already, and may not refuse it. So its
// Apply waits for the flush that runs once the head is four times over: the state
// machine stands still, the log is not acknowledged by this member any faster
// than it can be stored, and what is applied does not change.
const (
	overloadFactor = 2
	blockingFactor = 4
)

// headExceeds reports whether the head is that many times over its limit while it cannot
// be flushed at once. DB.mu is held.
func (db *DB) headExceeds(times int64) bool {
	return (db.flushing != nil || db.compacting || db.maintaining) && db.current.bytes > times*db.headLimit
}

// Overloaded says that entries come faster than they can be flushed: the
// current head is over twice its limit while a flush runs, or has to wait for the
// file to be compacted. Who feeds the log should wait.
func (db *DB) Overloaded() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.headExceeds(overloadFactor)
}

// waitForHeadCapacity waits while the head is full. Only Apply calls it, without DB.mu.
func (db *DB) waitForHeadCapacity() {
	for {
		db.mu.Lock()
		if db.checkUsable() != nil || !db.headExceeds(blockingFactor) {
			db.mu.Unlock()
			return
		}
		if db.headDrained == nil {
			db.headDrained = make(chan struct{})
		}
		room := db.headDrained
		db.mu.Unlock()
		select {
		case <-room:
		case <-db.done:
		}
	}
}

// wakeApply wakes Apply after a flush. DB.mu is held.
func (db *DB) wakeApply() {
	if db.headDrained != nil {
		close(db.headDrained)
		db.headDrained = nil
	}
}

// setCompacting notes that flushes have to wait, or no longer.
func (db *DB) setCompacting(on bool) {
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.compacting = on; !on {
		db.wakeApply()
	}
}
