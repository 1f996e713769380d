package server_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestSettled_ReturnsResolvedSequenceNumbers(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		tracker := dial(t, cluster.Addr(0)).tracker()
		for _, seq := range []uint64{1, 2, 5} {
			if _, err := tracker.Ingest(t.Context(), ingestRequest(batchOf(1, seq, entry(t, "m", "a", 1)))); err != nil {
				t.Fatal(err)
			}
		}
		known, unknown := batchOf(1, 1).Producer, batchOf(2, 1).Producer
		res, err := tracker.Settled(t.Context(), &dmtv1.SettledRequest{Producers: [][]byte{unknown, known}})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, p := range res.Producers {
			got += fmt.Sprint(p.Producer[0], p.Low, p.Ahead)
		}
		if want := fmt.Sprint(known[0], 2, []int{5}); got != want || res.AppliedIndex == 0 || res.ClusterId == "" {
			t.Errorf("Settled = %q at %d of %q, want %q", got, res.AppliedIndex, res.ClusterId, want)
		}
		_, err = tracker.Settled(t.Context(), &dmtv1.SettledRequest{Producers: [][]byte{known, {1}}})
		if got := rejectionOf(err).String(); got != "invalid_argument range producers[1]" {
			t.Errorf("Settled of a short producer: %v", got)
		}
	})
}

// The test resubmits a batch as salvaged from a log, and then sends the original batch, as its
// producer still might. The original must be recognised as a duplicate.
func TestIngest_SalvagedBatchKeepsItsHash(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1, clustertest.Options{Raft: raftfsm.Options{Tiers: window.StandardTiers()}})
		tracker := dial(t, cluster.Addr(0)).tracker()
		send := func(b *dmtv1.Batch) string {
			res, err := tracker.Ingest(t.Context(), ingestRequest(b))
			if err != nil {
				return rejectionOf(err).String()
			}
			r := res.Results[0]
			return fmt.Sprint(r.Status, " accepted ", r.Accepted, " refused ", r.RefusedCount, " listed ", len(r.Refused))
		}
		old := entry(t, "m", "a", 1)
		old.Start = 0
		now := []*dmtv1.Entry{entry(t, "m", "b", 2), entry(t, "m", "c", 3)}
		for _, e := range now {
			e.Start = time.Now().Unix() / 10 * 10
		}
		f := func(desc string, b *dmtv1.Batch, want string) {
			t.Helper()
			if got := send(b); got != want {
				t.Errorf("%s: %s, want %s", desc, got, want)
			}
		}
		whole := batchOf(1, 1, old, now[0], now[1])
		salvaged := batchOf(1, 1, now...)
		salvaged.Salvaged = &dmtv1.Salvaged{Hash: server.HashEntries(whole.Entries), Refused: 1}
		f("salvaged", salvaged, "APPLIED accepted 2 refused 1 listed 0")
		f("salvaged again", salvaged, "DUPLICATE accepted 2 refused 1 listed 0")
		f("the producer", whole, "DUPLICATE accepted 2 refused 1 listed 0")
		f("another batch", batchOf(1, 1, now[0]), "already_exists conflict batches[0]")

		// the old entry was within the retention when the batch was first ingested
		late := batchOf(1, 2, old, now[0])
		late.Salvaged = &dmtv1.Salvaged{Hash: 7, Refused: 3}
		f("late", late, "APPLIED accepted 1 refused 4 listed 1")
		late.Salvaged.Refused = api.MaxBatchEntries
		f("too many", late, "invalid_argument too_many_entries batches[0].salvaged.refused")
	})
}
