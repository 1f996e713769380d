package storage

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// A member with a slow disk blocks Apply before it runs out of memory, and resumes without loss
// when the flush ends.
func TestApply_WaitsForTheFlushWhenTheHeadIsFull(t *testing.T) {
	o := manualFlush(t)
	o.HeadLimit = 4096
	db := mustOpen(t, t.TempDir()+"/state.db", o)
	mustApply(t, db, initEntry())
	frozen, release := make(chan struct{}), make(chan struct{})
	db.onFrozen = func() {
		select {
		case frozen <- struct{}{}:
			<-release
		case <-release:
		}
	}
	const entries = 400
	done := make(chan struct{})
	apply := func(n uint64) {
		if _, err := db.Apply(batches(n+2, 2000, batch(1, n+1, 0, newDelta("m", "n", 0, int64(n), 2, 3)))); err != nil {
			t.Errorf("Apply(%d) = %v", n+2, err)
		}
	}
	const first = 50 // over the limit but below the blocking size, whenever the flush begins
	for n := range uint64(first) {
		apply(n)
	}
	<-frozen
	go func() {
		defer close(done)
		for n := uint64(first); n < entries; n++ {
			apply(n)
		}
	}()
	untilApplyWaits(t, db)
	if current, limit := db.HeadBytes(); current > (blockingFactor+1)*limit {
		t.Errorf("the head holds %d bytes at a limit of %d", current, limit)
	}
	if !db.Overloaded() {
		t.Error("not overloaded")
	}
	close(release)
	select {
	case <-done:
	case <-time.After(eventTimeout):
		t.Fatal("Apply did not go on after the flush")
	}
	if got := mustQuery(t, db, window.Query{Metric: "m"}); got.Count() != 3*entries {
		t.Errorf("%d values, want %d", got.Count(), 3*entries)
	}
}

func untilApplyWaits(t *testing.T, db *DB) {
	t.Helper()
	deadline := time.After(eventTimeout)
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			db.mu.RLock()
			waits := len(db.waiters) > 0
			db.mu.RUnlock()
			if waits {
				return
			}
		case <-deadline:
			t.Fatal("Apply does not wait")
		}
	}
}

// An Apply that is blocked on a full head returns when the DB is closed.
func TestApply_UnblocksWhenTheDBCloses(t *testing.T) {
	o := manualFlush(t)
	o.HeadLimit = 1024
	db := mustOpen(t, t.TempDir()+"/state.db", o)
	mustApply(t, db, initEntry())
	release := make(chan struct{})
	db.onFrozen = func() { <-release }
	done := make(chan error, 1)
	go func() {
		for n := uint64(0); ; n++ {
			if _, err := db.Apply(batches(n+2, 2000, batch(1, n+1, 0, newDelta("m", "n", 0, int64(n))))); err != nil {
				done <- err
				return
			}
		}
	}()
	untilApplyWaits(t, db)
	go close(release)
	if err := db.Kill(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-done:
	case <-time.After(eventTimeout):
		t.Fatal("Apply still waits")
	}
}
