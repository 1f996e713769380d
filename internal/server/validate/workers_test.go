package validate

import (
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// Unlimited validation of a few large sketches would starve the heartbeats of Raft.
func TestInChunks_LargeSketchesTakeAWorkerSlot(t *testing.T) {
	for size, want := range map[int]int{maxInlineBytes - 1: 0, maxInlineBytes: 1} {
		got := -1
		err := inChunks([]*dmtv1.Entry{{Sketch: make([]byte, size)}}, func(_, _ int) error { got = len(workerSlots); return nil })
		if err != nil || got != want {
			t.Errorf("a sketch of %d bytes holds %d slots, %v, want %d", size, got, err, want)
		}
	}
}
