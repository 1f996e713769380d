package server_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// retryingWriter sends the batches of one producer to random members, and retries each batch until
// it is acknowledged.
type retryingWriter struct {
	producer   byte
	rand       *rand.Rand
	clients    []*testClient
	ackedCount *atomic.Int64
}

func (w *retryingWriter) run(ctx context.Context, t *testing.T, batches int) {
	for seq := uint64(1); seq <= uint64(batches); seq++ {
		if !w.send(ctx, t, seq) {
			return
		}
	}
}

// send retries one batch until it is acknowledged, and reports whether it was.
func (w *retryingWriter) send(ctx context.Context, t *testing.T, seq uint64) bool {
	b := batchOf(w.producer, seq, entry(t, "m", fmt.Sprintf("%d-%d", w.producer, seq), int64(seq)))
	for {
		try, cancel := context.WithTimeout(ctx, 10*time.Second)
		_, err := w.clients[w.rand.IntN(len(w.clients))].tracker().Ingest(try, ingestRequest(b))
		cancel()
		switch {
		case err == nil:
			w.ackedCount.Add(1)
			return true
		case ctx.Err() != nil:
			t.Errorf("producer %d gave up at batch %d: %v", w.producer, seq, err)
			return false
		case connect.IsWireError(err) && connect.CodeOf(err) != connect.CodeUnavailable:
			t.Errorf("producer %d, batch %d: %v", w.producer, seq, err)
			return false
		}
	}
}

// Leaders are killed while many clients write. Every member ingests every acknowledged batch
// exactly once.
func TestFailover_EveryAcknowledgedBatchOnceOnEveryMember(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const writers, kills = 8, 3
		batches := testenv.Rounds(60, 150)
		seed := testenv.Seed(t)
		cluster := startCluster(t, 3, clustertest.Options{Raft: raftfsm.Options{
			SnapshotEntries: 50, TrailingLogs: 20, HoldLog: -1, Storage: storage.Options{HeadLimit: 64 << 10, FlushEvery: 200 * time.Millisecond},
		}})
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		var acked atomic.Int64
		var running sync.WaitGroup
		for i := range writers {
			w := &retryingWriter{producer: byte(i + 1), rand: rand.New(rand.NewPCG(seed, uint64(i))), ackedCount: &acked}
			for j := range cluster.Len() {
				w.clients = append(w.clients, dial(t, cluster.Addr(j)))
			}
			running.Go(func() { w.run(ctx, t, batches) })
		}
		down := -1
		for k := range kills {
			waitFor(ctx, t, "progress before a kill", func() bool { return acked.Load() >= int64((k+1)*writers*batches/(kills+2)) })
			if down >= 0 {
				cluster.Restart(down)
				cluster.WaitReady()
			}
			down = cluster.Leader()
			cluster.Kill(down)
		}
		running.Wait()
		cluster.Restart(down)
		cluster.WaitReady()
		cluster.WaitEqual()
		for i := range cluster.Len() {
			got := make(map[string]uint64)
			nodes, _, err := cluster.Server(i).Node().Store().Nodes(ctx, "m", federation.Grid{})
			if err != nil {
				t.Fatal(err)
			}
			for _, n := range nodes {
				got[n.Node] = n.Count
			}
			for p := 1; p <= writers; p++ {
				for seq := 1; seq <= batches; seq++ {
					if name := fmt.Sprintf("%d-%d", p, seq); got[name] != 1 {
						t.Errorf("member %d ingested batch %s %d times, want once", i, name, got[name])
					}
				}
			}
		}
	})
}

// waitFor waits until ok returns true. It fails the test if ctx ends first.
func waitFor(ctx context.Context, t testing.TB, desc string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			t.Fatalf("timed out waiting for %s", desc)
		}
		if t.Failed() {
			t.FailNow()
		}
	}
}

// A write that arrives while there is no leader waits for the next one.
func TestForward_WaitsForAnElection(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		follower := cluster.Follower()
		tracker := dial(t, cluster.Addr(follower)).tracker()
		cluster.Kill(cluster.Leader())
		start := time.Now()
		if _, err := tracker.Ingest(context.Background(), ingestRequest(batchOf(1, 1, entry(t, "m", "a", 1)))); err != nil {
			t.Errorf("Ingest right after the death of the leader: %v", err)
		}
		t.Logf("the write waited for %v", time.Since(start))
		if _, err := tracker.Query(context.Background(), &dmtv1.QueryRequest{Metric: "m"}); err != nil {
			t.Errorf("Query: %v", err)
		}
	})
}

// Without a quorum, writes and linearizable reads fail with no_leader before their deadline. Stale
// reads and the status still work.
func TestUnavailable_WithoutAQuorum(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		ctx := context.Background()
		if _, err := dial(t, cluster.Addr(0)).tracker().Ingest(ctx, ingestRequest(batchOf(1, 1, entry(t, "m", "a", 1)))); err != nil {
			t.Fatal(err)
		}
		cluster.WaitEqual()
		cluster.Kill(0)
		cluster.Kill(1)
		tracker := dial(t, cluster.Addr(2)).tracker()
		f := func(desc string, call func(context.Context) error, want string) {
			t.Helper()
			ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
			defer cancel()
			if got := rejectionOf(call(ctx)).String(); got != want {
				t.Errorf("%s: %s, want %s", desc, got, want)
			}
			if ctx.Err() != nil {
				t.Errorf("%s: no response before its deadline", desc)
			}
		}
		query := func(read string) func(context.Context) error {
			return func(ctx context.Context) error {
				res, err := tracker.Query(ctx, &dmtv1.QueryRequest{Metric: "m", Read: read})
				if err == nil && (res.Results[0].Count != 1 || res.Read != read) {
					t.Errorf("%s query returns %v", read, res)
				}
				return err
			}
		}
		f("write", func(ctx context.Context) error {
			_, err := tracker.Ingest(ctx, ingestRequest(batchOf(1, 2, entry(t, "m", "a", 2))))
			return err
		}, "unavailable no_leader ")
		f("linearizable read", query("linearizable"), "unavailable no_leader ")
		f("leader read", query("leader"), "unavailable no_leader ")
		f("stale read", query("stale"), "ok  ")
		f("status", func(ctx context.Context) error {
			res, err := tracker.Status(ctx, &dmtv1.StatusRequest{})
			if err == nil && (res.LeaderId != "" || !slices.Contains(res.Alarms, "no_leader")) {
				t.Errorf("status names leader %q, alarms %v; want none, no_leader", res.LeaderId, res.Alarms)
			}
			return err
		}, "ok  ")
	})
}

// A partitioned leader does not serve linearizable reads from its old state.
func TestPartition_OldLeaderServesNoLinearizableRead(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		ctx := context.Background()
		old := cluster.Leader()
		cluster.Partition(old)
		leader := cluster.Leader()
		if leader == old {
			t.Fatalf("member %d leads although it is partitioned", old)
		}
		if _, err := dial(t, cluster.Addr(leader)).tracker().Ingest(ctx, ingestRequest(batchOf(1, 1, entry(t, "m", "a", 1)))); err != nil {
			t.Fatalf("Ingest at the majority: %v", err)
		}
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := cluster.Server(old).Node().ReadIndex(short); err == nil {
			t.Error("the old leader gave a read index")
		}
		cluster.Heal()
		cluster.WaitEqual()
		q, err := dial(t, cluster.Addr(old)).tracker().Query(ctx, &dmtv1.QueryRequest{Metric: "m"})
		if err != nil || q.Results[0].Count != 1 {
			t.Errorf("Query at the old leader after healing: %v, %v; want count 1", q, err)
		}
	})
}

// Values without a request_id are ingested once, although the follower retries them after the
// leader is killed.
func TestAddValues_ForwardingRetriesAreDeduplicated(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		leader, follower := cluster.Leader(), cluster.Follower()
		var acked atomic.Int64
		var running sync.WaitGroup
		for i := range 4 {
			tracker := dial(t, cluster.Addr(follower)).tracker()
			running.Go(func() {
				for range 60 {
					_, err := tracker.AddValues(ctx, &dmtv1.AddValuesRequest{Metric: "m", Node: fmt.Sprint(i), Values: []int64{1}})
					if err != nil {
						t.Errorf("AddValues: %v", err)
						return
					}
					acked.Add(1)
				}
			})
		}
		waitFor(ctx, t, "some values", func() bool { return acked.Load() >= 60 })
		cluster.Kill(leader)
		running.Wait()
		cluster.Restart(leader)
		cluster.WaitReady()
		cluster.WaitEqual()
		if got := storedValueCount(t, cluster.Server(leader)); got != uint64(acked.Load()) {
			t.Errorf("%d values ingested, %d acknowledged", got, acked.Load())
		}
		// The pool needs one producer per concurrent request, not one per request.
		producers := 0
		cluster.Server(follower).Node().Store().Books().Producers(func(storage.ProducerID, storage.ProducerState) { producers++ })
		if producers > 3*4 {
			t.Errorf("%d producers for 4 callers", producers)
		}
	})
}

// checkThroughFailover kills the leader while senders are running, and restarts it after the
// election. It then checks the number of values of "lat" on the nodes n0, n1 and so on.
func checkThroughFailover(t *testing.T, c *clustertest.Cluster, sending *sync.WaitGroup, want []uint64) {
	t.Helper()
	killed := c.Leader()
	waitFor(t.Context(), t, "some values", func() bool { return storedValueCount(t, c.Server(killed)) > 0 })
	c.Kill(killed)
	c.Leader()
	c.Restart(killed)
	sending.Wait()
	tracker := dial(t, c.Addr(0)).tracker()
	for i, n := range want {
		node := fmt.Sprint("n", i)
		res, err := tracker.Query(t.Context(), &dmtv1.QueryRequest{Metric: "lat{*}", Nodes: []string{node}})
		if err != nil {
			t.Fatal(err)
		}
		if got := res.GetResults()[0].GetCount(); got != n {
			t.Errorf("%s: %d values are ingested, want %d", node, got, n)
		}
	}
}

// Requests that a follower forwards together survive the loss of the leader.
func TestForward_RetriesCoalescedRequests(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const clients = 32
		cluster := startCluster(t, 3)
		follower := cluster.Addr(cluster.Follower())
		cluster.WaitEqual()
		cluster.Kill(cluster.Leader())
		var sending sync.WaitGroup
		for i := range byte(clients) {
			sending.Go(func() {
				if _, err := dial(t, follower).tracker().Ingest(t.Context(), ingestRequest(batchOf(i+1, 1, entry(t, "m", "a", 1)))); err != nil {
					t.Errorf("Ingest of client %d: %v", i, err)
				}
			})
		}
		sending.Wait()
		if got := storedValueCount(t, cluster.Server(cluster.Leader())); got != clients {
			t.Errorf("%d values ingested, want %d", got, clients)
		}
	})
}
