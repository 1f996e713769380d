package raftfsm

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestIngest_LeaderKilledAcknowledgedOnce(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		l := &load{c: c}
		l.start(4)
		for range 3 {
			l.awaitMore(60)
			dead := c.leader()
			dead.kill()
			l.awaitMore(60)
			dead.start()
			c.ready()
		}
		l.end()
		c.awaitCounts(l.acked)
	})
}

func TestIngest_RetryIsDeduplicated(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		first := c.ingest(testBatch(t, 1, 1, "n", 5))
		if first.Status != storage.Applied {
			t.Errorf("first try is %v", first.Status)
		}
		if again := c.ingest(testBatch(t, 1, 1, "n", 5)); again.Status != storage.Duplicate {
			t.Errorf("second try is %v, want duplicate", again.Status)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := c.leader().running().Transfer(ctx, ""); err != nil {
			t.Fatal(err)
		}
		if again := c.ingest(testBatch(t, 1, 1, "n", 5)); again.Status != storage.Duplicate {
			t.Errorf("try at the next leader is %v, want duplicate", again.Status)
		}
		c.awaitCounts(map[string]uint64{"n": 5})
	})
}

func TestIngest_FollowerNamesTheLeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		follower := c.followers()[0].running()
		_, err := follower.Ingest(context.Background(), []storage.Batch{testBatch(t, 1, 1, "n", 1)})
		var not NotLeaderError
		if !errors.As(err, &not) || not.Leader != c.leader().addr {
			t.Errorf("Ingest at a follower = %v, want a NotLeaderError with %s", err, c.leader().addr)
		}
	})
}

// Concurrent calls share entries, and each gets the outcomes of its own batches.
func TestIngest_SharedEntryReturnsOwnOutcomes(t *testing.T) {
	bubble(t, func(t *testing.T) {
		// Calls share entries while they wait for the disk.
		c := startCluster(t, 1, func(o *Options) { o.beforeAppend = func() { time.Sleep(time.Millisecond) } })
		n := c.members[0].running()
		before := n.raft.LastIndex()
		const calls = 400
		// Each call has one invalid and one valid sequence number, so that its outcomes differ.
		status := make([][]storage.Outcome, calls)
		var wg sync.WaitGroup
		for i := range calls {
			wg.Go(func() {
				bad := testBatch(t, byte(i), 1, "n", 1)
				bad.Producer[2], bad.Seq = byte(i>>8), 1000
				good := testBatch(t, byte(i), 1, "n", 2)
				good.Producer[2] = byte(i >> 8)
				outs, err := n.Ingest(context.Background(), []storage.Batch{bad, good})
				if err != nil {
					t.Errorf("call %d: %v", i, err)
				}
				status[i] = outs
			})
		}
		wg.Wait()
		for i, outs := range status {
			if len(outs) != 2 || outs[0].Status != storage.SeqWindow || outs[1].Status != storage.Applied {
				t.Errorf("call %d got %+v, want the first rejected and the second applied", i, outs)
			}
		}
		if entries := n.raft.LastIndex() - before; entries > calls/2 {
			t.Errorf("%d calls took %d log entries", calls, entries)
		}
		c.awaitCounts(map[string]uint64{"n": 2 * calls})
	})
}

func TestIngest_RejectsInvalidWrites(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		n := c.members[0].running()
		big := testBatch(t, 1, 1, "n", 1)
		big.Deltas[0].Sketch = make([]byte, MaxEntryBytes)
		if _, err := n.Ingest(context.Background(), []storage.Batch{big}); !errors.Is(err, ErrTooLarge) {
			t.Errorf("a batch of %d bytes = %v, want ErrTooLarge", MaxEntryBytes, err)
		}
		if _, err := n.Ingest(context.Background(), []storage.Batch{{}}); err == nil {
			t.Error("a batch without a number was accepted")
		}
		n.memberHealth.setLowDisk(nil, ErrDiskFull)
		if _, err := n.Ingest(context.Background(), []storage.Batch{testBatch(t, 1, 1, "n", 1)}); !errors.Is(err, ErrDiskFull) {
			t.Errorf("with a voter short of disk = %v, want ErrDiskFull", err)
		}
		c.awaitCounts(nil)
	})
}

func TestDiskGuard_RaisedAndLifted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, func(o *Options) { o.MinFreeDisk = 1 << 62 })
		n := c.members[0].running()
		eventually(t, 10*time.Second, func() string {
			if _, err := n.Ingest(context.Background(), []storage.Batch{testBatch(t, 1, 1, "n", 1)}); !errors.Is(err, ErrDiskFull) {
				return "values are accepted with less free disk than wanted"
			}
			return ""
		})
		if a := n.Status().Alarms; len(a) == 0 || a[0] != "disk_full" {
			t.Errorf("alarms = %v, want disk_full", a)
		}
		n.memberHealth.setLowDisk(nil, nil) // as the next health check would once space is free
		c.ingest(testBatch(t, 1, 1, "n", 1))
	})
}

// A member must stop at an entry that it cannot read, and apply nothing after it.
func TestFSM_UnknownEntryStopsTheProcess(t *testing.T) {
	bubble(t, func(t *testing.T) {
		fatal := make(chan error, 1)
		c := startCluster(t, 1, func(o *Options) { o.OnFatal = func(err error) { fatal <- err } })
		n := c.members[0].running()
		c.ingest(testBatch(t, 1, 1, "n", 1))
		n.raft.Apply(rawEntry(99, nil), 0)
		future := n.raft.Apply(encodeAll(t, 1, []storage.Batch{testBatch(t, 1, 2, "n", 1)}), 0)
		select {
		case err := <-fatal:
			var bad *EntryError
			if !errors.As(err, &bad) || bad.Index == 0 {
				t.Errorf("fatal error = %v, want an EntryError with its index", err)
			}
		case <-time.After(10 * time.Second):
			t.Fatal("the process was not stopped")
		}
		if err := future.Error(); err != nil {
			t.Fatal(err)
		}
		if _, ok := future.Response().(error); !ok {
			t.Errorf("an entry after the unknown one got the response %v, want an error", future.Response())
		}
		if got := countsByNode(t, n.Store())["n"]; got != 1 {
			t.Errorf("%d values, want 1: an entry after an unknown one was applied", got)
		}
	})
}

func TestFSM_SecondInitChangesNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		n := c.members[0].running()
		before, _ := n.Store().Cluster()
		if err := n.raft.Apply(codec.EncodeInit(1, storage.Cluster{ID: "c1", Precision: 7, Tiers: window.Tiers{{Width: 10, KeepNode: 21600}}}), 0).Error(); err != nil {
			t.Fatal(err)
		}
		if after, _ := n.Store().Cluster(); after.ID != before.ID || len(after.Tiers) != len(before.Tiers) {
			t.Errorf("cluster is %+v after a second Init, want %+v", after, before)
		}
	})
}

func TestProposer_TicksWhenIdle(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := c.members[0].running()
		before := n.ClockMs()
		eventually(t, 15*time.Second, func() string {
			if n.ClockMs() < before+int64(tickInterval/time.Millisecond) {
				return "the log clock of an idle cluster does not advance"
			}
			return ""
		})
	})
}

// The state machine must see an entry of every term, or no read of it can be
// linearizable.
func TestTerm_StartsWithACommand(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		for range 3 {
			leader := c.leader().running()
			term := leader.raft.CurrentTerm()
			if _, got := leader.Store().Applied(); got != term {
				t.Errorf("the state is at term %d, the leader at %d", got, term)
			}
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			if err := leader.Transfer(ctx, ""); err != nil {
				t.Fatal(err)
			}
			cancel()
		}
	})
}

func TestMembers_TransferAndRemove(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "n", 3))
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		follower := c.followers()[0]
		old := c.leader()
		if err := follower.running().Transfer(ctx, ""); !errors.As(err, &NotLeaderError{}) {
			t.Errorf("Transfer at a follower = %v", err)
		}
		if err := old.running().Transfer(ctx, "nobody"); !errors.Is(err, ErrUnknownMember) {
			t.Errorf("Transfer to an unknown member = %v", err)
		}
		if err := old.running().Transfer(ctx, follower.id); err != nil {
			t.Fatal(err)
		}
		if got := c.leader(); got != follower {
			t.Errorf("leader after the transfer is %s, want %s", got.id, follower.id)
		}
		leader := follower.running()
		if err := leader.Remove(ctx, "nobody"); !errors.Is(err, ErrUnknownMember) {
			t.Errorf("Remove(nobody) = %v", err)
		}
		eventually(t, 10*time.Second, func() string {
			if err := leader.Remove(ctx, old.id); err != nil {
				return err.Error() // fails until the new leader has reached all members
			}
			return ""
		})
		if n := len(leader.Members()); n != 2 {
			t.Errorf("%d members after a removal, want 2", n)
		}
		// With two members left and one of them down, removing the other must fail.
		for _, m := range c.members {
			if m != old && m != follower {
				m.kill()
			}
		}
		if err := leader.Remove(ctx, leader.ID()); !errors.Is(err, ErrQuorum) && !errors.As(err, &NotLeaderError{}) {
			t.Errorf("removal of one of two with the other gone = %v, want ErrQuorum", err)
		}
	})
}

// A leader that shuts down cleanly transfers leadership first. Otherwise the election would start
// only after a heartbeat timeout.
func TestShutdown_TransfersLeadership(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		for range 5 {
			leader := c.leader()
			leader.stop()
			if !slices.ContainsFunc(c.members, func(m *testMember) bool { return m.running() != nil && m.running().IsLeader() }) {
				t.Errorf("no leader after %s has stopped", leader.id)
			}
			leader.start()
			c.ready()
		}
		c.ingest(testBatch(t, 1, 1, "n", 1))
	})
}

// Members that shut down together must not wait for each other to take over leadership.
func TestShutdown_AllAtOnceIsQuick(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.leader()
		began := time.Now()
		var wg sync.WaitGroup
		for _, m := range c.members {
			wg.Go(m.stop)
		}
		wg.Wait()
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("stopping all members took %v", took)
		}
	})
}

func TestClosed_EveryMethodReturnsErrClosed(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		n := c.members[0].running()
		c.members[0].stop()
		ctx := context.Background()
		_, ingest := n.Ingest(ctx, []storage.Batch{testBatch(t, 1, 1, "n", 1)})
		_, query := n.Query(ctx, window.Query{Metric: "m"})
		_, index := n.ReadIndex(ctx)
		_, join := n.HandleJoin(ctx, Join{})
		for desc, err := range map[string]error{"Ingest": ingest, "Query": query, "ReadIndex": index, "HandleJoin": join, "Transfer": n.Transfer(ctx, ""), "Snapshot": n.Snapshot(ctx)} {
			if !errors.Is(err, ErrClosed) {
				t.Errorf("%s after Shutdown = %v, want ErrClosed", desc, err)
			}
		}
		if err := n.Shutdown(ctx); err != nil {
			t.Errorf("second Shutdown = %v", err)
		}
		n.Kill()
		if s := n.raft.State(); s != raft.Shutdown {
			t.Errorf("raft is %v", s)
		}
	})
}

// The log and a snapshot both reach a member over real sockets.
func TestReplication_OverTCP(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := startTCPCluster(t, 2, oneTrailing)
	c.ingestMany(1, 1, 10, "n", 1)
	for _, m := range c.members {
		snapshot(t, m)
	}
	n := c.add("z").start(joins(c.leader()))
	c.ingestMany(1, 11, 20, "n", 1)
	c.awaitCounts(map[string]uint64{"n": 20})

	// The snapshot's content is visible before the install has ended and is counted.
	eventually(t, 20*time.Second, func() string {
		if n.Stats().Installs == 0 {
			return "the new member installed no snapshot"
		}
		return ""
	})
}

func encodeAll(t testing.TB, clockMs int64, batches []storage.Batch) []byte {
	t.Helper()
	p, err := codec.BatchPayload(batches)
	if err != nil {
		t.Fatalf("BatchPayload = %v", err)
	}
	return codec.EncodePayloads(clockMs, &p)
}

// rawEntry returns an entry of any kind with a valid header and checksum.
func rawEntry(kind byte, body []byte) []byte {
	b := append([]byte{1, kind, 0, 0}, body...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
}
