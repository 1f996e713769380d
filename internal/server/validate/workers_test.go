package validate

import (
	"context"
	"errors"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// Unlimited validation of a few large sketches would starve the heartbeats of Raft.
func TestForEachChunkInParallel_LargeSketchesTakeAWorkerSlot(t *testing.T) {
	for size, want := range map[int]int{maxInlineBytes - 1: 0, maxInlineBytes: 1} {
		got := -1
		err := forEachChunkInParallel(t.Context(), []*dmtv1.Entry{{Sketch: make([]byte, size)}}, func(_, _ int) error { got = len(workerSlots); return nil })
		if err != nil || got != want {
			t.Errorf("a sketch of %d bytes holds %d slots, %v, want %d", size, got, err, want)
		}
	}
}

func TestForEachChunkInParallel_DropsAbandonedRequests(t *testing.T) {
	for range cap(workerSlots) {
		workerSlots <- struct{}{}
		t.Cleanup(func() { <-workerSlots })
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := forEachChunkInParallel(ctx, make([]*dmtv1.Entry, 1000), func(_, _ int) error { return nil }); !errors.Is(err, raftfsm.ErrOverloaded) {
		t.Errorf("forEachChunkInParallel without a free slot = %v, want ErrOverloaded", err)
	}
}
