package raftfsm

import (
	"sync"
	"testing"
	"time"
)

// A leader with a slow disk transfers leadership only if a quorum of the other members has fast
// disks.
func TestDisk_SlowLeaderTransfersLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var takes sync.Map // append latency, keyed by member ID
		c := startInmemCluster(t, 3, func(o *Options) {
			id := o.ID
			o.TimeoutScale = 5 // on this transport heartbeats wait for appends
			o.beforeAppend = func() {
				d, slow := takes.Load(id)
				if !slow {
					d = 5 * time.Millisecond
				}
				time.Sleep(d.(time.Duration))
			}
		})
		seq := uint64(0)
		// load writes for the given time or until the leader changes, and returns the current
		// leader.
		load := func(lasts time.Duration) (leader *testMember) {
			first := c.leader()
			for began := time.Now(); time.Since(began) < lasts && c.leader() == first; time.Sleep(100 * time.Millisecond) {
				seq++
				c.ingest(testBatch(t, 1, seq, "n", 1))
			}
			return c.leader()
		}
		first := load(10 * time.Second)
		takes.Store(first.id, 600*time.Millisecond)
		second := load(time.Minute)
		if second == first {
			t.Errorf("%s is still the leader with a slow disk", first.id)
		}
		takes.Store(second.id, 300*time.Millisecond)
		if third := load(15 * time.Second); third != second {
			t.Errorf("%s leads after %s, while only one of three disks is fast", third.id, second.id)
		}
	})
}
