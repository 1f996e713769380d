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
