package server_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// All members crash at once, repeatedly, while clients write. Log replay, flushes and snapshots
// neither lose nor duplicate an acknowledged batch.
func TestCrash_AllMembersAtOnceUnderLoad(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const writers = 4
		rounds := testenv.Rounds(3, 10)
		seed := testenv.Seed(t)
		cluster := startCluster(t, 3, clustertest.Options{Raft: raftfsm.Options{
			SnapshotEntries: 20, TrailingLogs: 5, HoldLog: -1, SnapshotInterval: 100 * time.Millisecond,
			Storage: storage.Options{HeadLimit: 16 << 10, FlushEvery: 50 * time.Millisecond},
		}})
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		var acked atomic.Int64
		var stop atomic.Bool
		var running sync.WaitGroup
		sent := make([]int, writers) // number of acknowledged batches of each writer
		for i := range writers {
			w := &retryingWriter{producer: byte(i + 1), rand: rand.New(rand.NewPCG(seed, uint64(i))), ackedCount: &acked}
			for j := range cluster.Len() {
				w.clients = append(w.clients, dial(t, cluster.Addr(j)))
			}
			running.Go(func() {
				for !stop.Load() && w.send(ctx, t, uint64(sent[i]+1)) {
					sent[i]++
				}
			})
		}
		for range rounds {
			goal := acked.Load() + 40
			waitFor(ctx, t, "progress before a crash", func() bool { return acked.Load() >= goal })
			for i := range cluster.Len() {
				cluster.Kill(i)
			}
			for i := range cluster.Len() {
				cluster.Restart(i)
			}
			cluster.WaitReady()
		}
		stop.Store(true)
		running.Wait()
		cluster.WaitEqual()
		for i := range cluster.Len() {
			nodes, _, err := cluster.Server(i).Node().Store().Nodes(ctx, "m", federation.Grid{})
			if err != nil {
				t.Fatal(err)
			}
			got := make(map[string]uint64)
			for _, n := range nodes {
				got[n.Node] = n.Count
			}
			total := 0
			for p, n := range sent {
				total += n
				for seq := 1; seq <= n; seq++ {
					if name := fmt.Sprintf("%d-%d", p+1, seq); got[name] != 1 {
						t.Errorf("member %d ingested batch %s %d times, want once", i, name, got[name])
					}
				}
			}
			if len(nodes) != total {
				t.Errorf("member %d has %d batches, %d were sent", i, len(nodes), total)
			}
		}
		t.Logf("%v batches acknowledged over %d crashes", sent, rounds)
	})
}
