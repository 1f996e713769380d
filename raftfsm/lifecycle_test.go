package raftfsm

import (
	"context"
	"errors"
	"runtime/pprof"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Leaders are repeatedly killed or shut down while they replicate. Shutdown must return regardless
// of the followers' responses.
func TestShutdown_EndsUnderLoad(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		l := load{c: c}
		l.start(8)
		for round := range 12 {
			l.awaitMore(50)
			m := c.leader()
			if round%3 == 0 {
				m.kill()
			} else {
				m.stopWithin(10 * time.Second)
			}
			m.start()
		}
		l.end()
		c.awaitCounts(l.acked)
	})
}

// stopWithin shuts a member down, and fails the test if that takes longer than limit.
func (m *testMember) stopWithin(limit time.Duration) {
	m.c.t.Helper()
	stopped := make(chan struct{})
	go func() {
		m.stop()
		close(stopped)
	}()
	ctx, cancel := context.WithTimeout(m.c.t.Context(), limit)
	defer cancel()
	select {
	case <-stopped:
	case <-ctx.Done():
		var stacks strings.Builder
		if err := pprof.Lookup("goroutine").WriteTo(&stacks, 1); err != nil {
			m.c.t.Error(err)
		}
		m.c.t.Fatalf("member %s does not stop within %v:\n%s", m.id, limit, &stacks)
	}
}

// Followers with stalled disks respond to heartbeats, so the leader neither commits a
// pending write nor steps down.
func TestShutdown_DoesNotWaitForStalledFollowers(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disk stuckDisk
		c := startCluster(t, 2, func(o *Options) {
			id := o.ID
			o.beforeAppend = func() { disk.beforeAppend(id) }
		})
		leader := c.leader()
		defer disk.stall(c.followers()[0].id)()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := leader.running().Ingest(ctx, []storage.Batch{testBatch(t, 1, 1, "n", 1)}); !errors.Is(err, ErrIndeterminate) {
			t.Errorf("Ingest = %v, want ErrIndeterminate", err)
		}
		leader.stopWithin(10 * time.Second)
	})
}
