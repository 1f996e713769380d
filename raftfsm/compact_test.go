package raftfsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/storage"
)

const secretNode = "zq7secret"

// deleteSecretNode ingests values of secretNode and of another node, and deletes the former.
func deleteSecretNode(c *testCluster) {
	c.t.Helper()
	c.ingestMany(1, 1, 3, "n", 1)
	c.ingestMany(2, 1, 3, secretNode, 1)
	if _, err := c.leader().running().Delete(c.t.Context(), Delete{Metric: "m", Nodes: []string{secretNode}}); err != nil {
		c.t.Fatal(err)
	}
}

func purge(c *testCluster, m *testMember) Purge {
	c.t.Helper()
	erasure, err := c.leader().running().PreparePurge(c.t.Context(), nil)
	if err != nil {
		c.t.Fatal(err)
	}
	p, err := m.running().Purge(c.t.Context(), erasure.Index)
	if err != nil {
		c.t.Fatalf("Purge of %s: %v", m.id, err)
	}
	return p
}

// logFilesWithSecret returns the files of a member's log that contain secretNode.
func logFilesWithSecret(t *testing.T, m *testMember) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(datadir.GroupDir(m.dir), "raft.*"))
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(paths, func(path string) bool {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return !bytes.Contains(b, []byte(secretNode))
	})
}

// The second delete erases nothing, and is the last entry before the purge. A kill afterwards loses nothing, and no
// member needs a snapshot.
func TestPurge_LeavesNoNameInTheLog(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		for round := range 2 {
			deleteSecretNode(c)
			if round == 1 { // a restart moves the entries from the journals to raft.db
				c.followers()[0].stop()
				c.startAll()
			}

			for _, m := range c.members {
				if len(logFilesWithSecret(t, m)) == 0 && m == c.leader() {
					t.Fatalf("the log of %s lacks the name before the purge", m.id)
				}
				if p := purge(c, m); p.Incomplete != nil || p.Log.After == 0 || p.State.After == 0 {
					t.Errorf("Purge of %s = %+v, want both files compacted", m.id, p)
				}
				if files := logFilesWithSecret(t, m); len(files) > 0 {
					t.Errorf("round %d: %v still hold the name", round, files)
				}
			}
		}

		c.ingestMany(1, 4, 5, "n", 1)
		for _, m := range c.members {
			if n := m.running().StateReplacements(); n != 0 {
				t.Errorf("%s has installed %d snapshots, want 0", m.id, n)
			}
			m.kill()
		}
		c.startAll()
		c.awaitCounts(map[string]uint64{"n": 5})
	})
}

// A salvage reads the log. But even the delete of an unknown name, which the state does not record, must leave it.
func TestPurge_KeepsALogWithoutDeletes(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		away := c.followers()[0]
		away.kill()
		c.ingestMany(1, 1, 3, "n", 1)
		before := c.leader().running().Status().LogEntries
		if p := purge(c, c.leader()); p.Incomplete != nil || c.leader().running().Status().LogEntries < before {
			t.Errorf("Purge = %+v, want it complete although a member is absent", p)
		}

		away.start()
		c.awaitCounts(map[string]uint64{"n": 3})
		purge(c, c.leader())
		if entries := c.leader().running().Status().LogEntries; entries < before {
			t.Errorf("the log has %d entries, want at least its %d", entries, before)
		}

		if _, err := c.leader().running().Delete(t.Context(), Delete{Metric: secretNode, Nodes: []string{"n"}}); err != nil {
			t.Fatal(err)
		}
		purge(c, c.leader())
		if files := logFilesWithSecret(t, c.leader()); len(files) > 0 {
			t.Errorf("%v still hold the name", files)
		}
	})
}

func TestPurge_KeepsTheLogForAnAbsentMember(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		away := c.followers()[0]
		away.kill()
		deleteSecretNode(c)
		if p := purge(c, c.leader()); !strings.Contains(fmt.Sprint(p.Incomplete), "("+away.id+")") {
			t.Errorf("Purge.Incomplete = %v, want it to name %s", p.Incomplete, away.id)
		}

		n := away.start()
		c.awaitCounts(map[string]uint64{"n": 3})
		if p := purge(c, c.leader()); p.Incomplete != nil || n.StateReplacements() != 0 {
			t.Errorf("after the return, Purge.Incomplete = %v with %d snapshots, want neither", p.Incomplete, n.StateReplacements())
		}
	})
}

// A member that responds but gets no entries for a while delays the purge of any member, and fails it in the end.
func TestPurge_WaitsForALaggingMember(t *testing.T) {
	var lagging atomic.Value
	lagging.Store("")
	drop := dropAppends(func(to raft.ServerAddress, req *raft.AppendEntriesRequest) bool {
		return string(to) == lagging.Load() && len(req.Entries) > 0
	})
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, drop)
		deleteSecretNode(c)
		slow := c.followers()[0]
		for _, m := range []*testMember{c.leader(), slow} {
			lagging.Store(slow.running().Address())
			if p := purge(c, m); p.Incomplete == nil {
				t.Errorf("Purge of %s with a stuck member is complete, want it incomplete", m.id)
			}

			time.AfterFunc(5*time.Second, func() { lagging.Store("") })
			if p := purge(c, m); p.Incomplete != nil {
				t.Errorf("Purge of %s with a member that catches up: %v, want it complete", m.id, p.Incomplete)
			}
		}
	})
}

// backlogPeers reports a backlog of deletes for all peers.
type backlogPeers struct {
	Peers
	backlog func() uint64
}

func (p backlogPeers) Heartbeat(ctx context.Context, addr string) (Heartbeat, error) {
	h, err := p.Peers.Heartbeat(ctx, addr)
	h.RemovalBacklog = p.backlog()
	return h, err
}

// The followers take far longer than the timeout for a delete, but make progress.
func TestPreparePurge_WaitsForTheDeletesOfFollowers(t *testing.T) {
	bubble(t, func(t *testing.T) {
		doneAt := time.Now().Add(3 * purgeStallTimeout)
		backlog := func() uint64 { return uint64(max(0, time.Until(doneAt)+time.Second) / time.Second) }
		c := startInmemCluster(t, 3, func(o *Options) { o.Peers = backlogPeers{o.Peers, backlog} })

		if _, err := c.leader().running().PreparePurge(t.Context(), nil); err != nil || backlog() > 0 {
			t.Errorf("PreparePurge = %v with a backlog of %d, want it to wait for the end", err, backlog())
		}
	})
}

// An entry that removes a name without an erasure, such as a new pending list, is only in the head at first.
func TestPurge_CopiesTheStateAfterTheSweep(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := c.leader().running()
		erasure, err := n.PreparePurge(t.Context(), nil)
		if applied := appliedIndex(n.db); err != nil || applied <= erasure.Index {
			t.Fatalf("PreparePurge = %+v, %v at entry %d, want a later entry than its index", erasure, err, applied)
		}

		var copiedIndex atomic.Uint64
		defer fileops.ObserveSyncs(n.dir, func(string) error {
			if n.CompactionCopyBytes() > 0 {
				state, _ := n.db.FlushedState()
				copiedIndex.Store(state.Index)
			}
			return nil
		})()
		if _, err := n.Purge(t.Context(), erasure.Index); err != nil || copiedIndex.Load() <= erasure.Index {
			t.Errorf("Purge = %v, and has copied the state at entry %d, want one after %d", err, copiedIndex.Load(), erasure.Index)
		}
	})
}

func TestPurge_RemovesTheDamagedFile(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		m := c.leader()
		if err := os.WriteFile(datadir.DamagedStatePath(m.dir), []byte(secretNode), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, want := range []int64{int64(len(secretNode)), 0} {
			if p := purge(c, m); p.DamagedBytes != want {
				t.Errorf("Purge.DamagedBytes = %d, want %d", p.DamagedBytes, want)
			}
		}
	})
}

// The log has a check of its own, so that the state file is compacted even if both copies would not fit.
func TestPurge_NeedsRoomForTheCopyOfTheLog(t *testing.T) {
	disks := new(testDisks)
	inBubble(t, 1, disks.tune, func(t *testing.T, c *testCluster) {
		m := c.leader()
		n := m.running()
		disks.set(n.o.MinFreeDisk+1, m)

		var p Purge
		err := n.truncator.runExclusively(t.Context(), func() error { return n.truncator.purgeLog(1, &p) })
		if first := n.logStore.CachedFirstIndex(); first <= 1 {
			t.Errorf("the log begins at entry %d, want it truncated to make room", first)
		}
		if err != nil || !strings.Contains(fmt.Sprint(p.Incomplete), "add disk space") {
			t.Errorf("purgeLog on a nearly full disk = %v, %v, want advice to add disk space", err, p.Incomplete)
		}
	})
}

// A member that is low on disk gets no entries, so it must not wait for them.
func TestPurge_RefusesAtOnceOnAFullDisk(t *testing.T) {
	disks := new(testDisks)
	inBubble(t, 3, disks.tune, func(t *testing.T, c *testCluster) {
		full := c.followers()[0]
		disks.set(testMinFree-1, full)
		erasure, err := c.leader().running().PreparePurge(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}

		began := time.Now()
		if _, err := full.running().Purge(t.Context(), erasure.Index); !errors.Is(err, ErrNoSpace) || time.Since(began) >= purgeStallTimeout {
			t.Errorf("Purge = %v after %v, want %v without a wait", err, time.Since(began), ErrNoSpace)
		}
	})
}

func TestOnDelete_ReportsDeletesAndSnapshots(t *testing.T) {
	inBubble(t, 3, func(o *Options) { o.TrailingLogs = 1 }, func(t *testing.T, c *testCluster) {
		var deletes, unknown atomic.Int64
		count := func(o *Options) {
			o.OnDelete = func(d *storage.Deletion) {
				if d == nil {
					unknown.Add(1)
				} else {
					deletes.Add(1)
				}
			}
		}

		away := c.followers()[0]
		away.kill()
		c.ingestMany(1, 1, 3, "n", 1)
		if err := c.leader().running().Snapshot(t.Context()); err != nil {
			t.Fatal(err)
		}
		n := away.start(count)
		c.awaitCounts(map[string]uint64{"n": 3})
		deleteSecretNode(c)

		eventually(t, 10*time.Second, func() string {
			if deletes.Load() != 1 || unknown.Load() != 1 || n.StateReplacements() != 1 || n.LastRemovalIndex() == 0 {
				return fmt.Sprintf("%d deletes, %d unknown, %d replacements, the last removal at %d, want one each",
					deletes.Load(), unknown.Load(), n.StateReplacements(), n.LastRemovalIndex())
			}
			return ""
		})
	})
}
