package server_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// Each of the requests that share a log entry gets the same response as it would alone, even if
// other requests are invalid.
func TestIngest_CoalescedRequestsAreIndependent(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		const clients = 48
		rounds := uint64(testenv.Rounds(6, 20))
		var all sync.WaitGroup
		for i := range clients {
			all.Go(func() {
				member := cluster.Leader()
				if i%3 == 0 {
					member = cluster.Follower()
				}
				c := dial(t, cluster.Addr(member)).tracker()
				for seq := uint64(1); seq <= rounds; seq++ {
					good := entry(t, "m", fmt.Sprint("n", i), int64(seq))
					future := entry(t, "m", "ahead", 1)
					future.Start = time.Now().Add(48*time.Hour).Unix() / 10 * 10
					res, err := c.Ingest(t.Context(), ingestRequest(batchOf(byte(i), seq, good, future)))
					if err != nil {
						t.Errorf("client %d, batch %d: %v", i, seq, err)
						return
					}
					r := res.GetResults()[0]
					// A member resends a batch when the leader changes. The response then has only
					// the number of rejected entries.
					repeated := r.GetStatus() == dmtv1.BatchResult_DUPLICATE && r.GetRefusedCount() == 1
					if r.GetAccepted() != 1 || !repeated && (len(r.GetRefused()) != 1 || r.GetRefused()[0].GetReason() != api.ReasonTooNew) {
						t.Errorf("client %d, batch %d: %v", i, seq, r)
					}
					if i%4 != 0 {
						continue
					}
					_, err = c.Ingest(t.Context(), ingestRequest(batchOf(byte(i), seq, entry(t, "m", "other", 7))))
					if got := rejectionOf(err); got.code != connect.CodeAlreadyExists.String() || got.field != "batches[0]" {
						t.Errorf("client %d, other content as batch %d: %v", i, seq, got)
					}
					bad := entry(t, "m", "bad", 7)
					bad.Sketch = bad.Sketch[:len(bad.Sketch)-1]
					_, err = c.Ingest(t.Context(), ingestRequest(batchOf(byte(i), seq+1, bad)))
					if got := rejectionOf(err); got.reason != api.ReasonCorruptSketch || got.field != "batches[0].entries[0].sketch" {
						t.Errorf("client %d, a corrupt sketch: %v", i, got)
					}
				}
			})
		}
		all.Wait()
		cluster.WaitEqual()
		if n := storedValueCount(t, cluster.Server(0)); n != rounds*clients {
			t.Errorf("%d values are ingested, want %d", n, rounds*clients)
		}
	})
}

// The leader validates forwarded requests, because without member authentication any client can
// claim to be a follower.
func TestPeerIngest_ValidatesForwardedRequests(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		f := func(member int, want string, reqs ...*dmtv1.IngestRequest) []*dmtv1.PeerIngestAnswer {
			t.Helper()
			peer := dmtv1connect.NewPeerClient(httpClient(t), "http://"+cluster.Addr(member))
			res, err := peer.Ingest(t.Context(), &dmtv1.PeerIngestRequest{Requests: reqs})
			if got := rejectionOf(err).String(); got != want {
				t.Errorf("%d requests: %s, want %s", len(reqs), got, want)
			}
			if err != nil {
				return nil
			}
			return res.GetAnswers()
		}
		good := ingestRequest(batchOf(1, 1, entry(t, "m", "a", 1)))
		leader := cluster.Leader()
		f(leader, "ok  ")
		f(leader, "invalid_argument empty batches", good, &dmtv1.IngestRequest{})
		f(leader, "invalid_argument too_many_entries requests", slices.Repeat([]*dmtv1.IngestRequest{good}, 513)...)
		f(cluster.Follower(), "unavailable no_leader ", good)
		corrupt := entry(t, "m", "a", 1)
		corrupt.Sketch = corrupt.Sketch[1:]
		results := f(leader, "ok  ", good, ingestRequest(batchOf(2, 1, corrupt)))
		if len(results) != 2 || len(results[0].GetResponse().GetResults()) != 1 {
			t.Fatalf("results %v, want two, the first with one result", results)
		}
		if results[0].GetResponse().GetResults()[0].GetAccepted() != 1 || results[1].GetDetail().GetReason() != api.ReasonCorruptSketch {
			t.Errorf("results %v", results)
		}
		if n := storedValueCount(t, cluster.Server(leader)); n != 1 {
			t.Errorf("%d values are ingested, want 1", n)
		}
	})
}

func TestIngest_EveryMemberRequestsTheSendSpread(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		var seq uint64
		f := func(member, producers int, wantMs uint32) {
			t.Helper()
			seq++
			batches := make([]*dmtv1.Batch, producers)
			for i := range batches {
				batches[i] = batchOf(byte(i), seq)
				batches[i].Producer[0] = byte(1 + i>>8)
			}
			var got uint32
			c := dial(t, cluster.Addr(member)).tracker()
			for part := range slices.Chunk(batches, 50) {
				res, err := c.Ingest(t.Context(), ingestRequest(part...))
				if err != nil {
					t.Fatal(err)
				}
				got = res.GetSendSpreadMs()
			}
			if got != wantMs {
				t.Errorf("step %d, %d producers: spread of %d ms, want %d", seq, producers, got, wantMs)
			}
			time.Sleep(time.Until(time.Now().Truncate(api.SendInterval).Add(api.SendInterval)))
		}
		f(cluster.Leader(), 100, 0)
		f(cluster.Follower(), 1200, 1200)
		f(cluster.Leader(), 1, 1200)
		cluster.Stop(cluster.Leader())
		f(cluster.Follower(), 1200, 1200)
	})
}
