package raftfsm

import (
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
)

// The entries that open a term are tried again when Raft refuses them: without the
// first one of all, which names the cluster, nothing could ever be written.
func TestProposer_OpensATermAgain(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var refusals atomic.Int32
		c := startInmemCluster(t, 1, func(o *Options) {
			o.rejectEntry = func([]byte) error {
				if refusals.Add(1) <= 2 { // Init and Tick
					return raft.ErrEnqueueTimeout
				}
				return nil
			}
		})
		if out := c.ingest(testBatch(t, 1, 1, "n", 3)); out.Status != storage.Applied {
			t.Errorf("Ingest = %+v", out)
		}
		if n := refusals.Load(); n < 4 {
			t.Errorf("%d entries were proposed: the first two were not tried again", n)
		}
	})
}
