package raftfsm

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// sendHeartbeat sends a heartbeat of the given term through the real transport.
func sendHeartbeat(t *testing.T, from, to *Node, term uint64) {
	t.Helper()
	req := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(from.localID), Addr: []byte(from.Address())},
		Term:      term,
	}
	var resp raft.AppendEntriesResponse
	if err := from.raftTransport.AppendEntries(to.localID, raft.ServerAddress(to.Address()), req, &resp); err != nil || !resp.Success {
		t.Fatalf("heartbeat of term %d = %v, success %v; want it accepted", term, err, resp.Success)
	}
}

// A leader that learns of its successor from a heartbeat must not append under the new term.
func TestHeartbeat_DeposedLeaderAppendsNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(time.Second)
		leader, successor := c.leader().running(), c.followers()[0].running()
		last, term := leader.raft.LastIndex(), leader.raft.CurrentTerm()

		sendHeartbeat(t, successor, leader, term+1)
		if err := leader.raft.Apply(nil, 0).Error(); !errors.Is(err, raft.ErrNotLeader) {
			t.Errorf("Apply after the heartbeat = %v, want ErrNotLeader", err)
		}
		var entry raft.Log
		if err := leader.logStore.GetLog(last+1, &entry); err == nil {
			t.Errorf("the leader of term %d appended entry %d under term %d", term, entry.Index, entry.Term)
		}
	})
}

func TestHeartbeat_HandledWhileTheDiskIsStalled(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disk stuckDisk
		c := startCluster(t, 3, func(o *Options) {
			id := o.ID
			o.beforeAppend = func() { disk.beforeAppend(id) }
		})
		c.ingest(testBatch(t, 1, 1, "n", 1))
		leader, follower := c.leader().running(), c.followers()[0]
		defer disk.stall(follower.id)()
		c.ingest(testBatch(t, 1, 2, "n", 1))
		time.Sleep(100 * time.Millisecond)
		if follower.running().logStore.appendStartNanos.Load() == 0 {
			t.Fatal("the follower is not blocked in an append")
		}
		sendHeartbeat(t, leader, follower.running(), leader.raft.CurrentTerm())
	})
}

func TestTermGuardedStore_FastPathOnlyInTheHighestTerm(t *testing.T) {
	s := termLockingStableStore{StableStore: raft.NewInmemStore()}
	if err := errors.Join(s.SetUint64(currentTermKey, 5), s.SetUint64([]byte("LastVoteTerm"), 6)); err != nil {
		t.Fatal(err)
	}
	for term, want := range map[uint64]bool{4: false, 5: true, 6: false} {
		called := false
		// Raft's handler may store the unchanged term, which must not deadlock.
		got := s.runIfTermCurrent(term, func() { called = s.SetUint64(currentTermKey, term) == nil })
		if got != want || called != want {
			t.Errorf("whileTerm(%d) = %v, called %v; want %v", term, got, called, want)
		}
	}
}

// Raft's handler may write the term that it has read, so no later one may be stored meanwhile.
func TestTermGuardedStore_TermWaitsForTheFastPath(t *testing.T) {
	s := termLockingStableStore{StableStore: raft.NewInmemStore()}
	if err := s.SetUint64(currentTermKey, 5); err != nil {
		t.Fatal(err)
	}
	raised := make(chan error, 1)
	ran := s.runIfTermCurrent(5, func() {
		go func() { raised <- s.SetUint64(currentTermKey, 6) }()
		time.Sleep(20 * time.Millisecond) // real time: waiting for a mutex stops a fake clock
		if err := s.SetUint64(currentTermKey, 5); err != nil {
			t.Error(err)
		}
	})
	if !ran {
		t.Fatal("whileTerm(5) = false, want true")
	}
	if err := <-raised; err != nil {
		t.Fatal(err)
	}
	if got, err := s.GetUint64(currentTermKey); got != 6 || err != nil {
		t.Errorf("stored term = %d, %v; want 6", got, err)
	}
}
