package ingest

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
)

func TestShares_OneNodeLeavesRoomForTheOthers(t *testing.T) {
	var s shares
	f := func(node string, clockMs int64, want int) {
		t.Helper()
		n := 0
		for n <= storage.MaxRequests && s.take(node, clockMs) {
			n++
		}
		if n != want {
			t.Errorf("%s takes %d ids at %d, want %d", node, n, clockMs, want)
		}
	}
	later := storage.RequestMemory.Milliseconds()
	f("wild", 1e12, maxShare)
	f("wild", 1e12+later-1, 0)
	f("quiet", 1e12+later-1, maxShare)
	f("wild", 1e12+later, maxShare)
	f("wild", 1e12, maxShare) // the clock was put back
}
