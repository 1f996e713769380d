package server

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// A load balancer must not send requests to a member that would delay or reject them.
func TestCheckReady_NeedsTokensAndNoShutdown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		running, _ := startSingleMember(t)
		<-running.auth.SyncDone()
		f := func(desc string, s *Server, requireLeader, wantReady bool) {
			t.Helper()
			if err := s.checkReady(t.Context(), requireLeader); (err == nil) != wantReady {
				t.Errorf("%s: checkReady(requireLeader: %v) = %v, want ready: %v", desc, requireLeader, err, wantReady)
			}
		}
		f("synced", running, true, true)

		s := &Server{raftNode: running.raftNode, auth: auth.New(auth.Config{})}
		f("not synced", s, true, false)
		f("not synced", s, false, true)

		s.shuttingDown.Store(true)
		f("shutting down", s, false, false)
	})
}

// A disruption budget counts ready members, and must not let a voter go in return for one without a vote.
func TestCheckReady_NeedsAVote(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		leader, network := startSingleMember(t)
		l, err := network.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		o := raftfsm.Options{ID: "new", Dir: t.TempDir(), MinFreeDisk: -1, Join: []string{leader.Addr()}}
		joining, err := Start(t.Context(), Options{Listener: l, Dial: network.Dial, Raft: o})
		if err != nil {
			t.Fatal(err)
		}
		defer joining.Kill()

		for range 1000 {
			if err = joining.checkReady(t.Context(), true); err == nil {
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
		members := leader.raftNode.Members()
		if err != nil || slices.ContainsFunc(members, func(m raftfsm.Member) bool { return !m.Voter }) {
			t.Errorf("checkReady = %v with the members %+v, want it to succeed once all are voters", err, members)
		}
	})
}
