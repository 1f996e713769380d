package raftfsm

import (
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
)

// The first entries of a term are proposed again if Raft rejects them. Without the Init entry
// nothing could ever be written.
func TestProposer_RetriesFirstEntriesOfTerm(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var refusals atomic.Int32
		c := startInmemCluster(t, 1, func(o *Options) {
			o.injectProposalError = func([]byte) error {
				if refusals.Add(1) <= 2 { // reject the Init and Tick entries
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
