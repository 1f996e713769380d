package raftfsm

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
)

// crashRound kills all members under load, some right after a snapshot, and restarts them.
func crashRound(c *testCluster, l *load, rnd *rand.Rand) {
	c.t.Helper()
	l.start(4)
	l.awaitMore((100 + rnd.Uint64N(200)) * uint64(l.buckets))
	for _, m := range c.members {
		if rnd.IntN(2) == 0 {
			snapshot(c.t, m)
		}
	}
	var dying sync.WaitGroup // kill all members concurrently, under load
	for _, m := range c.members {
		flush := rnd.IntN(2) == 0
		dying.Go(func() {
			if flush { // entries applied during this flush must survive the crash
				if err := m.running().Store().Flush(context.Background()); err != nil {
					c.t.Error(err)
				}
			}
			m.kill()
		})
	}
	dying.Wait()
	for _, i := range rnd.Perm(len(c.members)) {
		c.members[i].start()
	}
	c.ready()
	l.end()
}

// After every restart each member has every acknowledged batch exactly once, although entries are
// applied during flushes. Unacknowledged batches are retried, and are ingested once too.
func TestCrash_AllMembersUnderLoad(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		seed := testenv.Seed(t)
		rnd := rand.New(rand.NewPCG(seed, 1))
		c := startCluster(t, 3, func(o *Options) {
			o.TrailingLogs = 1
			o.Storage.FlushEvery = 30 * time.Millisecond
			o.onOpened = func(db *storage.DB) { *onFrozen(db) = func() { awaitMoreEntries(db) } }
		})
		l := &load{c: c, buckets: 60}
		for range testenv.Rounds(3, 10) {
			crashRound(c, l, rnd)
			c.awaitCounts(l.acked)
		}
	})
}

// awaitMoreEntries delays a flush until three more entries are applied, or for 200 ms.
func awaitMoreEntries(db *storage.DB) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	index, _ := db.Applied()
	_ = db.WaitApplied(ctx, index+3)
}
