package raftfsm

import (
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// A read on a follower waits for messages, never for a timer. One follower has a slower link, so
// that it learns of a commit before it has the entry.
func TestRead_FollowerDoesNotWaitForAHeartbeat(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		followers := c.followers()
		c.links.setRate(followers[0].addr, 100<<10)
		time.Sleep(time.Second)
		for _, writers := range []byte{1, 3} {
			var wg sync.WaitGroup
			for w := range writers {
				wg.Go(func() {
					for seq := uint64(1); seq <= 20; seq++ {
						if _, err := c.send(testBatch(t, 10*writers+w, seq, "n", 1)); err != nil {
							t.Error(err)
							return
						}
						m, began := followers[seq%2], time.Now()
						got, err := queryCount(t, m.running(), window.Linearizable, time.Second)
						if took := time.Since(began); err != nil || got < seq || took > 30*time.Millisecond {
							t.Errorf("%d writers: read at %s = %d, %v after %v; want at least %d within 30ms", writers, m.id, got, err, took, seq)
						}
					}
				})
			}
			wg.Wait()
		}
	})
}
