package raftfsm

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/snapshots"
	"github.com/distributed-median-tracker/dmt/window"
)

// A delayed snapshot arrives after the follower has applied and truncated later entries. Raft
// accepts any snapshot from its current leader, and would roll back.
func TestSnapshot_StaleInstallIsRejected(t *testing.T) {
	inBubble(t, 3, oneTrailing, func(t *testing.T, c *testCluster) {
		c.ingestMany(1, 1, 5, "n", 1)
		leader := c.leader()
		snapshot(t, leader)
		meta, rc, err := leader.running().snapshots.Open(snapshots.StateFileID)
		if err != nil {
			t.Fatal(err)
		}
		data, err := io.ReadAll(rc)
		if err := errors.Join(err, rc.Close()); err != nil {
			t.Fatal(err)
		}
		c.ingestMany(1, 6, 20, "n", 1)
		c.awaitCounts(map[string]uint64{"n": 20})
		follower := c.followers()[0]
		snapshot(t, follower)

		_, late := raft.NewInmemTransport("late:1")
		late.Connect(raft.ServerAddress(follower.addr), follower.mem)
		n := leader.running()
		var resp raft.InstallSnapshotResponse
		err = late.InstallSnapshot("", raft.ServerAddress(follower.addr), &raft.InstallSnapshotRequest{
			RPCHeader:       raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.localID), Addr: []byte(leader.addr)},
			SnapshotVersion: meta.Version, Term: n.raft.CurrentTerm(), Leader: []byte(leader.addr),
			LastLogIndex: meta.Index, LastLogTerm: meta.Term, Size: int64(len(data)),
			Configuration: raft.EncodeConfiguration(meta.Configuration), ConfigurationIndex: meta.ConfigurationIndex,
		}, &resp, bytes.NewReader(data))
		if err == nil {
			t.Errorf("a snapshot at %d was installed over a later state", meta.Index)
		}
		c.ingest(testBatch(t, 1, 21, "n", 1))
		c.awaitCounts(map[string]uint64{"n": 21})
	})
}

// If a member's log ends in an uncommitted entry at exactly the snapshot's index, Raft keeps
// comparing that entry after the install. The leader must not resend the same snapshot for ever,
// even on an idle cluster.
func TestSnapshot_InstallAtTheIndexOfAnUncommittedEntry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var installs atomic.Int64
		c := startInmemCluster(t, 3, func(o *Options) {
			o.TrailingLogs = 1
			o.wrapFSM = func(f raft.FSM) raft.FSM { return &restoreCounter{f.(raft.BatchingFSM), &installs} }
		})
		c.ingest(testBatch(t, 1, 1, "n", 1))
		old := c.leader()
		c.partition(old)
		for range 30 { // these entries reach only the disk of the old leader
			old.running().raft.Apply(codec.EncodeTick(1), 0)
		}
		synctest.Wait()
		last := old.running().raft.LastIndex()
		var next *Node
		eventually(t, 10*time.Second, func() string {
			for _, m := range c.members {
				if m != old && m.running().IsLeader() {
					next = m.running()
					return ""
				}
			}
			return "no other member was elected"
		})
		var values uint64 = 1
		for next.raft.LastIndex() < last {
			values++
			c.ingest(testBatch(t, 1, values, "n", 1))
		}
		for _, m := range c.members {
			if m != old {
				snapshot(t, m)
			}
		}
		if state, _ := next.Store().FlushedState(); state.Index != last {
			t.Fatalf("the snapshot is at %d, the uncommitted log ends at %d", state.Index, last)
		}
		c.heal()
		c.awaitCounts(map[string]uint64{"n": values})
		values++ // one more batch, which must reach the old leader too
		c.ingest(testBatch(t, 1, values, "n", 1))
		c.awaitCounts(map[string]uint64{"n": values})
		if n := installs.Load(); n == 0 || n > 2 {
			t.Errorf("%d installs, want 1 or 2", n)
		}
	})
}

// An install waits for a running flush, and a concurrent snapshot waits for the install. Neither
// wait may use a mutex, or the fake clock stops and the flush never ends.
func TestSnapshot_TakenWhileAnInstallWaitsForAFlush(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		c.ingest(testBatch(t, 1, 1, "n", 1))
		n := c.leader().running()
		received := receiveOwnSnapshot(t, n)
		*onFrozen(n.Store()) = func() { time.Sleep(time.Second) }
		// give the flush something to write
		if err := n.SetRetention(t.Context(), window.ForeverTiers()); err != nil {
			t.Fatal(err)
		}

		var flush, install, raise sync.WaitGroup
		flush.Go(func() { n.Store().Flush(t.Context()) })
		synctest.Wait()
		install.Go(func() {
			if err := n.fsm.Restore(received); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		raise.Go(func() { n.fsm.advanceAppliedIndex(1, 1, raft.Configuration{}) })
		flush.Wait()
		install.Wait()
		raise.Wait()
	})
}

// receiveOwnSnapshot sends a member its own state as a snapshot, and returns the reader for
// Restore.
func receiveOwnSnapshot(t *testing.T, n *Node) io.ReadCloser {
	t.Helper()
	meta, rc, err := n.snapshots.Open(snapshots.StateFileID)
	if err != nil {
		t.Fatal(err)
	}
	sink, err := n.snapshots.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
	if err != nil {
		t.Fatal(err)
	}
	_, err = io.Copy(sink, rc)
	if err := errors.Join(err, rc.Close(), sink.Close()); err != nil {
		t.Fatal(err)
	}
	_, received, err := n.snapshots.Open(sink.ID())
	if err != nil {
		t.Fatal(err)
	}
	return received
}

// restoreCounter counts installs.
type restoreCounter struct {
	raft.BatchingFSM
	installs *atomic.Int64
}

func (r *restoreCounter) Restore(rc io.ReadCloser) error {
	r.installs.Add(1)
	return r.BatchingFSM.Restore(rc)
}
