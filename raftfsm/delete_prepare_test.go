package raftfsm

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/storage"
)

// compactionHolder is a log that keeps a compaction from ending until the channel is closed.
type compactionHolder chan struct{}

func (h compactionHolder) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("msg=compacted")) {
		<-h
	}
	return len(line), nil
}

// A delete passes an overload, so the writes that prepare it must pass too.
func TestDelete_IsPreparedUnderOverload(t *testing.T) {
	bubble(t, func(t *testing.T) {
		holder := make(compactionHolder)
		defer close(holder)
		c := startInmemCluster(t, 1, func(o *Options) {
			o.Storage.HeadLimit = 4096
			o.Storage.Logger = slog.New(slog.NewTextHandler(holder, nil))
		})
		n := c.leader().running()
		go func() { _, _ = n.Compact(t.Context()) }() // only its duration matters
		synctest.Wait()

		for seq := uint64(1); seq <= 1000 && n.Admits() == nil; seq++ {
			c.ingest(testBatch(t, 1, seq, "n", 1))
		}
		if err := n.Admits(); !errors.Is(err, ErrOverloaded) {
			t.Fatalf("Admits = %v, want ErrOverloaded", err)
		}

		n.BeforeDelete(func(ctx context.Context, _ *storage.Deletion) error { return n.AdmitsRequest(ctx) })
		if _, err := n.Delete(t.Context(), Delete{Metric: "m"}); err != nil {
			t.Errorf("Delete = %v, want nil", err)
		}
	})
}

// A leader with a wrong clock cannot commit the waiting values of a delete. Its error makes the server retry the delete
// until the leadership has moved. It accepts a delete without such values.
func TestDelete_LeavesItsPreparationToALeaderWithARightClock(t *testing.T) {
	bubble(t, func(t *testing.T) { // fake time keeps the next health check from clearing the flag
		c := startInmemCluster(t, 1, nil)
		c.ingest(testBatch(t, 1, 1, "n", 1))
		n := c.leader().running()
		n.BeforeDelete(func(ctx context.Context, d *storage.Deletion) error {
			if d.Metric != "m" {
				return nil
			}
			return n.AdmitsRequest(ctx)
		})
		synctest.Wait()

		n.memberHealth.clockSkewed.Store(true)
		if _, err := n.Delete(t.Context(), Delete{Metric: "m"}); !errors.Is(err, ErrNoLeader) {
			t.Errorf("Delete with waiting values = %v, want ErrNoLeader", err)
		}
		if _, err := n.Delete(t.Context(), Delete{Metric: "other"}); err != nil {
			t.Errorf("Delete without waiting values = %v, want nil", err)
		}
		c.awaitCounts(map[string]uint64{"n": 1})
	})
}
