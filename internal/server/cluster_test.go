package server_test

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

func TestForward_AnyMemberServesWritesAndQueries(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		ctx := context.Background()
		for i := range cluster.Len() {
			tracker := dial(t, cluster.Addr(i)).tracker()
			r, err := tracker.Ingest(ctx, ingestRequest(batchOf(byte(i+1), 1, entry(t, "m", "a", int64(i)))))
			if err != nil {
				t.Fatalf("Ingest at member %d: %v", i, err)
			}
			if r.Results[0].Status != dmtv1.BatchResult_APPLIED || r.Results[0].Accepted != 1 || r.Results[0].AppliedIndex == 0 {
				t.Errorf("Ingest at member %d: %v, want one entry applied", i, r.Results[0])
			}
			if r.Precision != 7 || r.ClusterId != cluster.Server(0).Node().ClusterID() || r.ClockMs == 0 {
				t.Errorf("Ingest at member %d: precision %d, cluster %q, clock %d", i, r.Precision, r.ClusterId, r.ClockMs)
			}
			if _, err := tracker.AddValues(ctx, &dmtv1.AddValuesRequest{Metric: "m", Node: "b", Values: []int64{7}}); err != nil {
				t.Errorf("AddValues at member %d: %v", i, err)
			}
			// Every linearizable query includes the writes that were just acknowledged.
			for j := range cluster.Len() {
				q, err := dial(t, cluster.Addr(j)).tracker().Query(ctx, &dmtv1.QueryRequest{Metric: "m"})
				if err != nil {
					t.Fatalf("Query at member %d: %v", j, err)
				}
				if got, want := q.Results[0].Count, uint64(2*(i+1)); got != want {
					t.Errorf("Query at member %d after writes at %d: count %d, want %d", j, i, got, want)
				}
			}
		}
		cluster.WaitEqual()
	})
}

// A request that has been forwarded is not forwarded again.
func TestForward_OnlyOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		leader, follower := cluster.Leader(), cluster.Follower()
		req := ingestRequest(batchOf(1, 1, entry(t, "m", "a", 1)))
		forwarded := http.Header{"Dmt-Forwarded": {"somebody"}}
		_, err := newAuthClient(t, cluster.Addr(follower)+"/dmt.v1.Peer", nil).tracker().Ingest(api.WithHeader(t.Context(), forwarded), req)
		if got, want := rejectionOf(err).String(), "unavailable no_leader "; got != want {
			t.Errorf("forwarded request at a follower: %s, want %s", got, want)
		}
		if _, err := newAuthClient(t, cluster.Addr(leader)+"/dmt.v1.Peer", nil).tracker().Ingest(api.WithHeader(t.Context(), forwarded), req); err != nil {
			t.Errorf("forwarded request at the leader: %v", err)
		}
	})
}

func TestStatus_EveryMemberListsTheSameMembers(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		leader := cluster.Server(cluster.Leader()).Node().ID()
		for i := range cluster.Len() {
			status, response := dial(t, cluster.Addr(i)).post("Status", `{}`)
			if status != 200 {
				t.Fatalf("Status at member %d: %d %s", i, status, response)
			}
			var s struct {
				ID       string `json:"id"`
				LeaderID string `json:"leader_id"`
				Members  []struct {
					ID        string
					Address   string
					Voter     bool
					Leader    bool
					Reachable bool
				}
				Tiers []struct{ Width string }
			}
			if err := json.Unmarshal([]byte(response), &s); err != nil {
				t.Fatalf("Status at member %d: %v", i, err)
			}
			if s.ID != cluster.Server(i).Node().ID() || s.LeaderID != leader || len(s.Members) != 3 || len(s.Tiers) != 5 {
				t.Errorf("Status at member %d: %s", i, response)
			}
			for j, m := range s.Members {
				if m.Address != cluster.Addr(j) || m.Leader != (m.ID == leader) {
					t.Errorf("Status at member %d shows %+v at %s, leader %s", i, m, cluster.Addr(j), leader)
				}
			}
		}
	})
}

// Raft backs off from a member that was down, so the member receives the log late. Its status must
// be consistent meanwhile.
func TestStatus_IsConsistentAfterARestart(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		leader, down := dial(t, cluster.Addr(cluster.Leader())).tracker(), cluster.Follower()
		cluster.Stop(down)
		status := func(tracker dmtv1connect.TrackerClient) *dmtv1.StatusResponse {
			t.Helper()
			res, err := tracker.Status(t.Context(), &dmtv1.StatusRequest{})
			if err != nil {
				t.Fatal(err)
			}
			return res
		}
		waitFor(t.Context(), t, "the alarm", func() bool { return slices.Contains(status(leader).Alarms, "unreachable") })
		cluster.Restart(down)
		cluster.WaitReady()
		st := status(dial(t, cluster.Addr(down)).tracker())
		for _, m := range st.Members {
			if !m.Reachable && m.Id != st.Id {
				t.Errorf("%s is shown as unreachable by %s, which has restarted", m.Id, st.Id)
			}
		}
		if st.AppliedIndex > st.CommitIndex {
			t.Errorf("%d log entries are applied and %d committed", st.AppliedIndex, st.CommitIndex)
		}
	})
}

func TestMembership_JoinTransferRemove(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		ctx := context.Background()
		if _, err := dial(t, cluster.Addr(0)).tracker().Ingest(ctx, ingestRequest(batchOf(1, 1, entry(t, "m", "a", 1)))); err != nil {
			t.Fatal(err)
		}
		added := cluster.Add()
		cluster.WaitEqual()
		id := cluster.Server(added).Node().ID()
		tracker := dial(t, cluster.Addr(cluster.Follower())).tracker()
		res, err := tracker.Transfer(ctx, &dmtv1.TransferRequest{Id: id})
		if err != nil {
			t.Fatalf("Transfer to %s: %v", id, err)
		}
		if leader := cluster.Leader(); leader != added {
			t.Errorf("member %d leads after Transfer to %d (response %v)", leader, added, res)
		}
		remaining := dial(t, cluster.Addr(0)).tracker()
		if _, err := remaining.Remove(ctx, &dmtv1.RemoveRequest{Id: id}); err != nil {
			t.Fatalf("Remove %s: %v", id, err)
		}
		status, err := remaining.Status(ctx, &dmtv1.StatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range status.Members {
			if m.Id == id {
				t.Errorf("%s is still a member after Remove", id)
			}
		}
		if _, err := remaining.Ingest(ctx, ingestRequest(batchOf(1, 2, entry(t, "m", "a", 2)))); err != nil {
			t.Errorf("Ingest after Remove: %v", err)
		}
		gone := cluster.Server(added)
		select {
		case <-gone.Done():
			if err := gone.Err(); !errors.Is(err, raftfsm.ErrRemoved) {
				t.Errorf("the removed member ended with %v, want ErrRemoved", err)
			}
		case <-time.After(30 * time.Second):
			t.Error("the removed member is still running")
		}
	})
}

func TestForward_JSONErrorsKeepTheirDetail(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		c := dial(t, cluster.Addr(cluster.Follower()))
		body := `{"metric":"m","node":"a","values":[1],"request_id":"r"}`
		if status, response := c.post("AddValues", body); status != 200 {
			t.Fatalf("AddValues: %d %s", status, response)
		}
		status, response := c.post("AddValues", strings.Replace(body, "[1]", "[2]", 1))
		if got, want := parseRejection(t, status, response).String(), "already_exists conflict request_id"; got != want {
			t.Errorf("same request_id, other values: %s (%s), want %s", got, response, want)
		}
	})
}

func TestPeer_RejectsOtherClusters(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		peer := dmtv1connect.NewPeerClient(c.httpClient, "http://"+c.address)
		ctx := context.Background()
		f := func(desc string, err error, want string) {
			t.Helper()
			if got := rejectionOf(err).String(); got != want {
				t.Errorf("%s: %s, want %s", desc, got, want)
			}
		}
		ours := cluster.Server(0).Node().ClusterID()
		for _, id := range []string{"", "other"} {
			_, err := peer.Heartbeat(ctx, &dmtv1.HeartbeatRequest{ClusterId: id})
			f("Heartbeat of cluster "+id, err, "failed_precondition cluster_id cluster_id")
			_, err = peer.ReadIndex(ctx, &dmtv1.ReadIndexRequest{ClusterId: id})
			f("ReadIndex of cluster "+id, err, "failed_precondition cluster_id cluster_id")
		}
		_, err := peer.Heartbeat(ctx, &dmtv1.HeartbeatRequest{ClusterId: ours})
		f("Heartbeat", err, "ok  ")
		_, err = peer.ReadIndex(ctx, &dmtv1.ReadIndexRequest{ClusterId: ours})
		f("ReadIndex", err, "ok  ")
		_, err = peer.Hello(ctx, &dmtv1.HelloRequest{JoinList: make([]string, 65)})
		f("Hello with 65 addresses", err, "invalid_argument too_many_entries join_list")
		hello, err := peer.Hello(ctx, &dmtv1.HelloRequest{ClusterId: "other"})
		f("Hello", err, "ok  ")
		if err == nil && (hello.ClusterId != ours || hello.Empty) {
			t.Errorf("Hello returns %v", hello)
		}
	})
}

// Just after the leader is partitioned, its followers still name it but cannot get the cluster
// status from it. They raise an alarm.
func TestStatus_FollowerReportsAnUnreachableLeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		follower := dial(t, cluster.Addr(cluster.Follower())).tracker()
		cluster.Partition(cluster.Leader())
		res, err := follower.Status(t.Context(), &dmtv1.StatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		if a := res.GetAlarms(); !slices.Contains(a, "unreachable") && !slices.Contains(a, "no_leader") {
			t.Errorf("leader %q, alarms %v; want unreachable or no_leader", res.GetLeaderId(), a)
		}
	})
}
