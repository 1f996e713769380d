package server_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// All members were down for an hour, so the log clock lags by an hour when they restart. Clients
// keep sending current values, and none may be rejected as being from the future.
func TestIngest_AfterAnOutageNothingIsTooNew(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		clock := newAdjustableClock()
		cluster := startCluster(t, 3, clock.clusterOptions())
		for i := range 3 {
			cluster.Kill(i)
		}
		clock.advance(time.Hour)
		for i := range 3 {
			cluster.Restart(i)
		}
		var wg sync.WaitGroup
		for p := byte(1); p <= 20; p++ {
			wg.Go(func() { sendCurrentBatches(t, cluster, clock, p) })
		}
		wg.Wait()
	})
}

// sendCurrentBatches sends batches with the current time to the members in turn, for long enough
// that the cluster has recovered.
func sendCurrentBatches(t *testing.T, cluster *clustertest.Cluster, clock *adjustableClock, p byte) {
	callers := []*testClient{dial(t, cluster.Addr(0)), dial(t, cluster.Addr(1)), dial(t, cluster.Addr(2))}
	began := time.Now()
	for seq, try := uint64(1), 0; time.Since(began) < 3*time.Second; try++ {
		b := batchOf(p, seq, entry(t, "m", "a", 1))
		b.SeenMs, b.Entries[0].Start = clock.now().UnixMilli(), clock.now().Unix()/10*10
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		res, err := callers[try%3].tracker().Ingest(ctx, &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{b}})
		cancel()
		// send most often at the start, around the election
		time.Sleep(rand.N(time.Millisecond + time.Since(began)/4))
		if err != nil {
			continue
		}
		if r := res.Results[0]; r.RefusedCount > 0 {
			t.Errorf("%v after the restart: %v", time.Since(began), r.Refused)
			return
		}
		seq++
	}
}
