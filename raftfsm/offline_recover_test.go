package raftfsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func mustRecover(t *testing.T, dir string, o RecoverOptions) Recovery {
	t.Helper()
	r, err := Recover(t.Context(), dir, o)
	if err != nil {
		t.Fatalf("Recover: %v", err)
	}
	return r
}

// Two of three members are lost permanently. The third is recovered with all data and replicates it
// to two new members.
func TestRecover_LostQuorum(t *testing.T) {
	t.Parallel()
	for _, flush := range []bool{true, false} {
		t.Run(fmt.Sprint("flushed=", flush), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startInmemCluster(t, 3, nil)
				want := make(map[string]uint64)
				for seq := range uint64(30) {
					node := fmt.Sprint("node-", seq%7)
					c.ingest(testBatch(t, 1, seq+1, node, 5))
					want[node] += 5
				}
				last := c.followers()[0]
				eventually(t, 10*time.Second, func() string {
					if got := countsByNode(t, last.running().Store()); got["node-1"] != want["node-1"] {
						return fmt.Sprintf("%s holds %v", last.id, got)
					}
					return ""
				})
				if flush {
					if err := last.running().Snapshot(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
				for _, m := range c.members {
					m.kill()
				}
				found := mustRecover(t, last.dir, RecoverOptions{DryRun: true})
				r := mustRecover(t, last.dir, RecoverOptions{})
				if r.ID != last.id || r.Address != last.addr || !r.Voter || r.Alone || len(r.Others) != 2 || r.ClusterID == "" {
					t.Errorf("Recover = %+v", r)
				}
				if fmt.Sprint(r) != fmt.Sprint(found) {
					t.Errorf("a dry run finds %+v, the recovery %+v", found, r)
				}
				if again := mustRecover(t, last.dir, RecoverOptions{}); !again.Alone || again.LogLast != r.LogLast+1 {
					t.Errorf("a second recovery = %+v, want nothing to do", again)
				}
				last.start()
				c.leader()
				c.awaitCounts(want)
				if st := last.running().Status(); st.State != "leader" || len(st.Members) != 1 || st.ClusterID != r.ClusterID {
					t.Errorf("status after the recovery: %+v", st)
				}
				// A retry of a batch from before the recovery is still a duplicate.
				if out := c.ingest(testBatch(t, 1, 30, fmt.Sprint("node-", 29%7), 5)); out.Status != storage.Duplicate {
					t.Errorf("a retry is %v, want a duplicate", out.Status)
				}
				c.regrow(last, want)
			})
		})
	}
}

// regrow joins all other members to a sole member, with empty directories. It checks that they
// ingest writes and have the same content.
func (c *testCluster) regrow(alone *testMember, want map[string]uint64) {
	c.t.Helper()
	for _, m := range c.members {
		if m != alone {
			m.dir = c.newDir()
			m.start(func(o *Options) { o.BootstrapExpect = 0 })
		}
	}
	c.ready()
	c.ingest(testBatch(c.t, 2, 1, "new", 3))
	want["new"] = 3
	c.awaitCounts(want)
	// a new member may get a snapshot past the Verify entry, so retry
	eventually(c.t, 15*time.Second, func() string {
		if v := c.runVerify(); v.Verdict != VerdictVerified || len(v.Members) != len(c.members) {
			return fmt.Sprintf("verdict %s: %+v", v.Verdict, v.Members)
		}
		return ""
	})
}

// Recovery keeps all log entries, committed or not.
func TestRecover_KeepsUncommittedEntries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "n", 5))
		leader := c.leader()
		for _, m := range c.followers() {
			m.kill()
		}
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		if _, err := leader.running().Ingest(ctx, []storage.Batch{testBatch(t, 1, 2, "n", 7)}); err == nil {
			t.Fatal("acknowledged without a quorum")
		}
		leader.kill()
		if r := mustRecover(t, leader.dir, RecoverOptions{}); r.Kept == 0 {
			t.Errorf("Recover = %+v, want entries after the state's index", r)
		}
		leader.start()
		c.leader()
		c.awaitCounts(map[string]uint64{"n": 12})
	})
}

// Old members that are restarted after a recovery form their own quorum, but cannot affect the
// recovered member.
func TestRecover_OldMembersDoNotReachIt(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil) // the real transport checks the target's server ID
		c.startAll()
		c.ingest(testBatch(t, 1, 1, "n", 5))
		c.awaitCounts(map[string]uint64{"n": 5})
		last := c.followers()[0]
		for _, m := range c.members {
			m.kill()
		}
		mustRecover(t, last.dir, RecoverOptions{})
		last.start()
		eventually(t, 10*time.Second, func() string {
			if !last.running().IsLeader() {
				return "the recovered member does not lead"
			}
			return ""
		})
		term := last.running().Status().Term
		for _, m := range c.members {
			if m != last {
				m.start()
			}
		}
		eventually(t, 10*time.Second, func() string {
			for _, m := range c.members {
				if m != last && m.running().IsLeader() {
					return ""
				}
			}
			return "the old ones have no leader: the test shows nothing"
		})
		outs, err := last.running().Ingest(t.Context(), []storage.Batch{testBatch(t, 2, 1, "recovered", 3)})
		if err != nil || outs[0].Status != storage.Applied {
			t.Errorf("Ingest at the recovered member = %v, %v", outs, err)
		}
		if st := last.running().Status(); st.State != "leader" || st.Term != term || len(st.Members) != 1 {
			t.Errorf("the recovered member is %s in term %d with %d members, was the leader in term %d", st.State, st.Term, len(st.Members), term)
		}
	})
}

func TestRecover_RejectsUnusableDirectories(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		for seq := range uint64(10) {
			c.ingest(testBatch(t, 1, seq+1, fmt.Sprint("node-", seq), 5))
		}
		want := countsByNode(t, c.leader().running().Store())
		delete(want, "*")
		gone := c.followers()[0]
		if _, err := Recover(t.Context(), gone.dir, RecoverOptions{}); !errors.Is(err, storage.ErrLocked) {
			t.Errorf("Recover of a member that runs = %v, want ErrLocked", err)
		}
		if _, err := Recover(t.Context(), tempDir(t), RecoverOptions{}); err == nil {
			t.Error("an empty directory was recovered")
		}
		last := c.leader()
		for _, m := range c.members {
			m.stop()
		}

		flipRows(t, last, "nodes/10s")
		if _, err := Recover(t.Context(), last.dir, RecoverOptions{}); !errors.Is(err, ErrDamaged) {
			t.Errorf("Recover of a corrupt directory = %v, want ErrDamaged", err)
		}
		r := mustRecover(t, last.dir, RecoverOptions{AcceptDamage: true})
		if len(r.Damaged) != 1 || r.Kept != 0 && r.Dropped != 0 {
			t.Errorf("Recover = %+v, want one corrupt record", r)
		}
		flipRows(t, last, "nodes/10s") // flip the bit back, so that the content can be compared
		last.start()
		c.leader()
		c.awaitCounts(want)
	})
}

// With AcceptDamage, a log with a corrupt entry after the state's index is truncated at that entry.
func TestRecover_TruncatesADamagedLog(t *testing.T) {
	bubble(t, func(t *testing.T) {
		for name, flip := range map[string]func(*testing.T, *testMember, uint64){"raft.db": flipEntry, "journal": flipJournal} {
			c := startInmemCluster(t, 1, nil)
			m, want, damaged := c.members[0], make(map[string]uint64), uint64(0)
			for seq := range uint64(10) {
				node := fmt.Sprint("node-", seq)
				out := c.ingest(testBatch(t, 1, seq+1, node, 5))
				if seq == 6 {
					if err := m.running().Store().Flush(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
				if seq < 8 {
					want[node] = 5
				} else if seq == 8 {
					damaged = out.Index
				}
			}
			m.kill()
			flip(t, m, damaged)
			if _, err := Recover(t.Context(), m.dir, RecoverOptions{}); !errors.Is(err, ErrDamaged) {
				t.Errorf("%s: Recover of a corrupt log = %v, want ErrDamaged", name, err)
			}
			if r := mustRecover(t, m.dir, RecoverOptions{AcceptDamage: true}); r.LogLast != damaged-1 {
				t.Errorf("%s: Recover = %+v, want the log to end at %d", name, r, damaged-1)
			}
			m.start()
			c.leader()
			c.awaitCounts(want)
			m.stop()
		}
	})
}

// flipEntry corrupts an entry in the log of a stopped member.
func flipEntry(t *testing.T, m *testMember, index uint64) {
	t.Helper()
	store, err := raftlog.Open(filepath.Join(m.dir, "group-0"), raftlog.Options{})
	if err != nil {
		t.Fatal(err)
	}
	last, err := store.LastIndex()
	var suffix []*raft.Log
	for i := index; i <= last; i++ {
		entry := new(raft.Log)
		err = errors.Join(err, store.GetLog(i, entry))
		suffix = append(suffix, entry)
	}
	if err != nil {
		t.Fatal(err)
	}
	suffix[0].Data[len(suffix[0].Data)/2] ^= 1
	if err := errors.Join(store.DeleteRange(index, last), store.StoreLogs(suffix), store.Close()); err != nil {
		t.Fatal(err)
	}
}

// flipJournal damages an entry in a journal, which then keeps the member from starting.
func flipJournal(t *testing.T, m *testMember, index uint64) {
	t.Helper()
	path := filepath.Join(m.dir, "group-0", journalFiles[0])
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	entries, _, err := raftlog.ReadJournals(filepath.Dir(path))
	if err != nil {
		t.Fatal(err)
	}
	data := entries[index-entries[0].Index].Data
	b[bytes.Index(b, data)+len(data)/2] ^= 1
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	if n, err := Open(m.options()); err == nil {
		n.Kill()
		t.Error("a member starts with a corrupt journal")
	} else if !strings.Contains(err.Error(), "\"dmt remove "+m.id+"\"") {
		t.Errorf("Open with a corrupt journal: %v, want it to name the next step", err)
	}
}

// A recovery that was interrupted between its two writes can be repeated.
func TestRecover_Interrupted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "n", 5))
		last := c.leader()
		for _, m := range c.members {
			m.kill()
		}
		ident, err := datadir.ReadIdentity(last.dir)
		if err != nil {
			t.Fatal(err)
		}
		mustRecover(t, last.dir, RecoverOptions{})
		if err := writeIdentity(last.dir, ident); err != nil { // undo the second write
			t.Fatal(err)
		}
		if r := mustRecover(t, last.dir, RecoverOptions{}); r.Alone {
			t.Errorf("Recover after an interrupted one = %+v, want it to be done again", r)
		}
		last.start()
		c.leader()
		c.awaitCounts(map[string]uint64{"n": 5})
	})
}

func TestRecover_ListsTheTokensOfStateAndLog(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		m := c.members[0]
		set := func(name string, secrets int) {
			t.Helper()
			if err := m.running().SetToken(t.Context(), &storage.Token{Name: name, Role: "admin", Secrets: make([]storage.Secret, secrets)}); err != nil {
				t.Fatal(err)
			}
		}
		set("kept", 1)
		set("revoked", 1)
		flushed, _ := m.backup(window.Linearizable)
		set("new", 1)
		set("revoked", 0)
		m.kill()
		if err := os.Rename(flushed, filepath.Join(m.dir, "group-0", "state.db")); err != nil {
			t.Fatal(err)
		}
		got := mustRecover(t, m.dir, RecoverOptions{DryRun: true}).Tokens
		if len(got) != 2 || got[0].Name != "kept" || got[1].Name != "new" {
			t.Errorf("Recover lists %+v, want the tokens kept and new", got)
		}
	})
}

// A revocation behind a corrupt entry is not dropped with the rest of the log.
func TestRecover_KeepsTokenChangesAfterDamage(t *testing.T) {
	inBubble(t, 1, nil, func(t *testing.T, c *testCluster) {
		m := c.members[0]
		set := func(name string, secrets int) {
			t.Helper()
			if err := m.running().SetToken(t.Context(), &storage.Token{Name: name, Role: "admin", Secrets: make([]storage.Secret, secrets)}); err != nil {
				t.Fatal(err)
			}
		}
		set("kept", 1)
		set("revoked", 1)
		flushed, _ := m.backup(window.Linearizable)
		corrupt := c.ingest(testBatch(t, 1, 1, "a", 1)).Index
		set("revoked", 0)
		m.kill()
		if err := os.Rename(flushed, datadir.StatePath(m.dir)); err != nil {
			t.Fatal(err)
		}
		replaceLoggedCommand(t, m.dir, corrupt, []byte("corrupt"))

		restored, err := Restore(t.Context(), datadir.StatePath(m.dir), c.newDir(), RestoreOptions{AcceptDamage: true})
		if err != nil || len(restored.Tokens) != 1 {
			t.Errorf("Restore = %+v, %v; want one token", restored.Tokens, err)
		}

		mustRecover(t, m.dir, RecoverOptions{AcceptDamage: true})
		m.start()
		c.leader()
		c.ingest(testBatch(t, 1, 1, "a", 1))
		if got := m.running().Store().Tokens(); len(got) != 1 || got[0].Name != "kept" {
			t.Errorf("tokens after the recovery: %+v, want only kept", got)
		}
	})
}

// replaceLoggedCommand changes the data of one entry in a stopped member's log.
func replaceLoggedCommand(t *testing.T, dir string, index uint64, data []byte) {
	t.Helper()
	log, err := raftlog.Open(datadir.GroupDir(dir), raftlog.Options{})
	if err != nil {
		t.Fatal(err)
	}
	last, err := log.LastIndex()
	var entries []*raft.Log
	for i := index; i <= last; i++ {
		entries = append(entries, new(raft.Log))
		err = errors.Join(err, log.GetLog(i, entries[i-index]))
	}
	entries[0].Data = data
	if err := errors.Join(err, log.DeleteRange(index, last), log.StoreLogs(entries), log.Close()); err != nil {
		t.Fatal(err)
	}
}
