package raftshim

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
)

func TestStableStore_FastPathOnlyInTheHighestTerm(t *testing.T) {
	s := StableStore{StableStore: raft.NewInmemStore()}
	if err := errors.Join(s.SetUint64(raftlog.CurrentTermKey, 5), s.SetUint64([]byte("LastVoteTerm"), 6)); err != nil {
		t.Fatal(err)
	}
	for term, want := range map[uint64]bool{4: false, 5: true, 6: false} {
		called := false
		// Raft's handler may store the unchanged term, which must not deadlock.
		got := s.runIfTermCurrent(term, func() { called = s.SetUint64(raftlog.CurrentTermKey, term) == nil })
		if got != want || called != want {
			t.Errorf("runIfTermCurrent(%d) = %v, called %v; want %v", term, got, called, want)
		}
	}
}

// Raft's handler may write the term that it has read, so no later one may be stored meanwhile.
func TestStableStore_TermWaitsForTheFastPath(t *testing.T) {
	s := StableStore{StableStore: raft.NewInmemStore()}
	if err := s.SetUint64(raftlog.CurrentTermKey, 5); err != nil {
		t.Fatal(err)
	}
	raised := make(chan error, 1)
	ran := s.runIfTermCurrent(5, func() {
		go func() { raised <- s.SetUint64(raftlog.CurrentTermKey, 6) }()
		time.Sleep(20 * time.Millisecond) // real time: waiting for a mutex stops a fake clock
		if err := s.SetUint64(raftlog.CurrentTermKey, 5); err != nil {
			t.Error(err)
		}
	})
	if !ran {
		t.Fatal("runIfTermCurrent(5) = false, want true")
	}
	if err := <-raised; err != nil {
		t.Fatal(err)
	}
	if got, err := s.GetUint64(raftlog.CurrentTermKey); got != 6 || err != nil {
		t.Errorf("stored term = %d, %v; want 6", got, err)
	}
}

// This test runs Raft itself, because the workaround depends on the name of a private key.
func TestStableStore_OneVotePerTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, store := raft.DefaultConfig(), raft.NewInmemStore()
		config.LocalID, config.LogLevel = "voter", "off"
		addr, network := raft.NewInmemTransport("")
		network.Connect(addr, network)
		r, err := raft.NewRaft(config, &raft.MockFSM{}, store, &StableStore{StableStore: store}, raft.NewInmemSnapshotStore(), network)
		if err != nil {
			t.Fatal(err)
		}
		defer r.Shutdown()
		for _, tc := range []struct {
			candidate raft.ServerID
			term      uint64
			want      bool
		}{{"a", 5, true}, {"b", 5, false}, {"b", 6, true}} {
			req := &raft.RequestVoteRequest{RPCHeader: newHeader(network, tc.candidate, "same:1"), Term: tc.term}
			var resp raft.RequestVoteResponse
			if err := network.RequestVote("voter", addr, req, &resp); err != nil || resp.Granted != tc.want {
				t.Errorf("vote for %s in term %d = %v, %v; want %v", tc.candidate, tc.term, resp.Granted, err, tc.want)
			}
		}
	})
}

func TestHeartbeat_FastPathOnlyForAFollowerOfTheSameTerm(t *testing.T) {
	for _, tc := range []struct {
		role raft.RaftState
		term uint64
		want bool
	}{{raft.Follower, term, true}, {raft.Follower, term + 1, false}, {raft.Candidate, term, false}, {raft.Leader, term, false}} {
		withFake(t, tc.role, func(t *testing.T, f *fake, shim *Transport) {
			fast := false
			shim.SetHeartbeatHandler(func(raft.RPC) { fast = true })
			f.onHeartbeat(raft.RPC{Command: &request{Term: tc.term}})
			if queued := delivered(shim) != nil; fast != tc.want || queued == tc.want {
				t.Errorf("%+v: fast path %v, main loop %v", tc, fast, queued)
			}
		})
	}
}
