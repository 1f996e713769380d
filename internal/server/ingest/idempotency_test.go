package ingest

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestNodeQuota_LimitsEachNodeSeparately(t *testing.T) {
	testenv.Long(t)
	var s requestIDQuota
	f := func(node string, clockMs int64, want int) {
		t.Helper()
		n := 0
		for n <= storage.MaxRequests && s.allow(node, clockMs) {
			n++
		}
		if n != want {
			t.Errorf("%s is allowed %d IDs at %d, want %d", node, n, clockMs, want)
		}
	}
	later := storage.RequestMemory.Milliseconds()
	f("wild", 1e12, maxIDsPerNode)
	f("wild", 1e12+later-1, 0)
	f("quiet", 1e12+later-1, maxIDsPerNode)
	f("wild", 1e12+later, maxIDsPerNode)
	f("wild", 1e12, maxIDsPerNode) // a log clock that was set back starts a new period
}
