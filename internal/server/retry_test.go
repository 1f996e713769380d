package server

import (
	"context"
	"errors"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// alone starts a cluster of one member.
func alone(t *testing.T, l Limits) *Server {
	t.Helper()
	srv, err := Start(t.Context(), Options{Listen: "127.0.0.1:0", Limits: l, Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, Tiers: window.ForeverTiers()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(srv.Kill)
	if err := srv.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return srv
}

// A member whose first try is lost on the way back from the log tries again.
func TestAddValues_FirstAnswerOfTheLogIsLost(t *testing.T) {
	t.Parallel()
	srv := alone(t, Limits{Metrics: 1}).ingester
	log := srv.toLog.send
	loseFirst := func(second sender) {
		srv.toLog.send = func(ctx context.Context, reqs []*dmtv1.IngestRequest) []answer {
			srv.toLog.send = second
			log(ctx, reqs)
			return answerAll(len(reqs), raftfsm.ErrIndeterminate, false)
		}
	}
	f := func(metric, want string) {
		t.Helper()
		res, err := srv.AddValues(t.Context(), connect.NewRequest(&dmtv1.AddValuesRequest{Metric: metric, Node: "n", Values: []int64{1}}))
		got := "counted"
		if err != nil {
			got = connect.CodeOf(err).String()
		} else if res.Msg.GetDuplicate() {
			got = "duplicate"
		}
		if got != want {
			t.Errorf("AddValues of %s = %s (%v), want %s", metric, got, err, want)
		}
	}
	loseFirst(log)
	f("m", "counted")
	loseFirst(log)
	f("one_too_many", "resource_exhausted")

	// A limit refuses the producer of the first try, which the state does not show yet.
	_, full := newCaps(Limits{Producers: 1}).admit(srv.node.Store(), []*checked{{}}, batchField)
	srv.lanes.free = nil
	loseFirst(func(context.Context, []*dmtv1.IngestRequest) []answer { return answerAll(1, full, false) })
	f("m", "resource_exhausted")

	named, lost := &dmtv1.AddValuesRequest{Metric: "m", Node: "n", Values: []int64{1}, RequestId: "r"}, false
	res, err := atLeader(t.Context(), srv.forwarder, connect.NewRequest(named), func(ctx context.Context, r *dmtv1.AddValuesRequest) (*dmtv1.AddValuesResponse, error) {
		res, err := srv.addNamed(ctx, r)
		if err == nil && !lost {
			lost, err = true, raftfsm.ErrIndeterminate
		}
		return res, err
	}, dmtv1connect.TrackerClient.AddValues)
	if err != nil || !res.Msg.GetDuplicate() {
		t.Errorf("AddValues with an id = %v, %v, want a duplicate", res, err)
	}
	infos, _, err := srv.node.Store().Metrics(t.Context())
	if err != nil || len(infos) != 1 || infos[0].Count != 3 {
		t.Errorf("the cluster has %+v, %v, want 3 values of one metric", infos, err)
	}
}

// The first try may have been another leader's.
func TestRevokeToken_SecondTryFindsNone(t *testing.T) {
	t.Parallel()
	srv := alone(t, Limits{})
	gone := &dmtv1.RevokeTokenRequest{Name: "gone"}
	if _, err := srv.revokeToken(t.Context(), gone); connect.CodeOf(srv.errs.connectError(err)) != connect.CodeNotFound {
		t.Errorf("RevokeToken of no token = %v, want not_found", err)
	}
	if _, err := srv.revokeToken(raftfsm.Repeated(t.Context(), 0), gone); err != nil {
		t.Errorf("RevokeToken, repeated = %v", err)
	}
}

// During an upgrade the leader may not know a request. Waiting does not help then.
func TestAsRemote_LeaderIsTooOld(t *testing.T) {
	err := asRemote(connect.NewError(connect.CodeUnimplemented, errors.New("404 Not Found")))
	if d, _ := api.FromError(err); tryAgain(err) || d.GetReason() != api.ReasonMemberTooOld || connect.CodeOf(err) != connect.CodeUnavailable {
		t.Errorf("%v (%v), again: %v", err, d, tryAgain(err))
	}
}

// In a cluster without tokens, a member answers before it has the log.
func TestLearnTokens_NoneBeforeTheLogComes(t *testing.T) {
	t.Parallel()
	leader := alone(t, Limits{})
	behind, err := Start(t.Context(), Options{Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, Join: []string{"127.0.0.1:1"}}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(behind.Kill)
	behind.forwarder.leaders.close() // or it would follow Raft, which knows no leader, and undo the next line
	behind.forwarder.leaders.set("leader", leader.advertise)
	select {
	case <-behind.auth.informed:
	case <-time.After(20 * time.Second):
		t.Error("a member without the log does not know that there are no tokens")
	}
}
