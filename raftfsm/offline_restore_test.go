package raftfsm

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// backup writes a member's backup to a file.
func (m *testMember) backup(read window.Read) (path string, state storage.FlushedState) {
	t := m.c.t
	t.Helper()
	path = filepath.Join(tempDir(t), "backup.db")
	r, state, size, err := m.running().Backup(t.Context(), read)
	if err != nil {
		t.Fatalf("Backup: %v", err)
	}
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	n, err := io.Copy(file, r)
	if err := errors.Join(err, r.Close(), file.Close()); err != nil || n != size {
		t.Fatalf("a backup of %d bytes, want %d: %v", n, size, err)
	}
	return path, state
}

// A backup from a follower contains all acknowledged writes. The restored cluster deduplicates
// retries of them and accepts new members.
func TestRestore_ABackupBecomesACluster(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		want := map[string]uint64{"a": 5, "b": 2}
		c.ingest(testBatch(t, 1, 1, "a", 5))
		c.ingest(testBatch(t, 1, 2, "b", 2))
		path, state := c.followers()[0].backup(window.Linearizable)
		c.ingest(testBatch(t, 1, 3, "late", 9)) // this batch is not in the backup
		id := c.leader().running().ClusterID()
		for _, m := range c.members {
			m.kill()
			m.dir = c.newDir()
		}
		first := c.members[1]
		r, err := Restore(t.Context(), path, first.dir, RestoreOptions{ID: first.id})
		if err != nil || r.ID != first.id || r.State.Index != state.Index || r.State.Cluster.ID != id {
			t.Fatalf("Restore = %+v, %v; want cluster %s at %d", r, err, id, state.Index)
		}
		first.start()
		c.leader()
		c.awaitCounts(want)
		if out := c.ingest(testBatch(t, 1, 2, "b", 2)); out.Status != storage.Duplicate {
			t.Errorf("a retry is %v, want a duplicate", out.Status)
		}
		c.regrow(first, want)
	})
}

// Without a quorum, a member can still provide a stale backup.
func TestBackup_WithoutAQuorum(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "a", 5))
		c.awaitCounts(map[string]uint64{"a": 5})
		last := c.followers()[0]
		for _, m := range c.members {
			if m != last {
				m.kill()
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		if _, _, _, err := last.running().Backup(ctx, window.Linearizable); !errors.Is(err, ErrNoLeader) {
			t.Errorf("a backup without a quorum: %v, want ErrNoLeader", err)
		}
		path, _ := last.backup(window.Stale)
		if f, err := storage.VerifyFile(path); err != nil || f.Cluster.ID == "" {
			t.Errorf("a stale backup: %+v, %v", f, err)
		}
	})
}

// An invalid backup changes nothing, and an existing member is not overwritten by accident.
func TestRestore_RejectsBadInput(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 1, nil)
		c.ingest(testBatch(t, 1, 1, "a", 5))
		m := c.members[0]
		path, state := m.backup(window.Linearizable)
		whole, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		dir := tempDir(t)
		f := func(desc string, data []byte) {
			t.Helper()
			bad := filepath.Join(tempDir(t), "bad.db")
			if err := os.WriteFile(bad, data, 0o600); err != nil {
				t.Fatal(err)
			}
			_, err := Restore(t.Context(), bad, dir, RestoreOptions{})
			if left, readErr := os.ReadDir(dir); err == nil || readErr != nil || len(left) > 0 {
				t.Errorf("%s: %v, leaves %v, %v", desc, err, left, readErr)
			}
		}
		f("nothing", nil)
		f("no database", []byte("timestamp,node,value\n"))
		f("half of it", whole[:len(whole)/2])
		damaged := append([]byte(nil), whole...)
		for i := range damaged[len(damaged)/8 : len(damaged)/2] {
			damaged[len(damaged)/8+i] ^= 1
		}
		f("a corrupt backup", damaged)

		restore := func(force bool) error {
			_, err := Restore(t.Context(), path, m.dir, RestoreOptions{ID: m.id, Force: force, NewCluster: true})
			return err
		}
		if err := restore(false); !errors.Is(err, ErrNotEmpty) {
			t.Errorf("over a member: %v, want ErrNotEmpty", err)
		}
		if err := restore(true); !errors.Is(err, storage.ErrLocked) {
			t.Errorf("over a member that runs: %v, want ErrLocked", err)
		}
		c.ingest(testBatch(t, 1, 2, "b", 1))
		m.stop()
		if _, err := Restore(t.Context(), filepath.Join(m.dir, "group-0", "state.db"), m.dir, RestoreOptions{Force: true}); err == nil || !strings.Contains(err.Error(), "move it out first") {
			t.Errorf("from a file in the directory to be replaced: %v", err)
		}
		if err := restore(true); err != nil {
			t.Fatalf("by force: %v", err)
		}
		m.start()
		if term := c.leader().running().raft.CurrentTerm(); term <= state.Term {
			t.Errorf("it leads in term %d, the backup is of term %d", term, state.Term)
		}
		c.awaitCounts(map[string]uint64{"a": 5})
		eventually(t, 5*time.Second, func() string {
			if got := m.running().ClusterID(); got == state.Cluster.ID || got == "" {
				return "cluster " + got + ", want a new id"
			}
			return ""
		})
	})
}

// A member that starts in the directory while a restore is running keeps its data.
func TestRestore_LeavesAMemberThatWasStartedMeanwhile(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 1, nil)
		c.ingest(testBatch(t, 1, 1, "a", 5))
		m := c.members[0]
		path, _ := m.backup(window.Linearizable)
		c.ingest(testBatch(t, 1, 2, "a", 1))
		// a restore whose initial check found no member
		r := &restoreJob{backupPath: path, dir: m.dir, o: RestoreOptions{ID: "other"}}
		var err error
		for _, step := range r.orderedSteps() {
			if err = step(t.Context()); err != nil {
				break
			}
		}
		if undone := errors.Join(r.undo(), r.unlock()); err == nil || undone != nil {
			t.Errorf("the directory of a member was taken: %v, %v", err, undone)
		}
		m.kill()
		m.start()
		c.leader()
		c.awaitCounts(map[string]uint64{"a": 6})
	})
}

// A restore may be killed at any point. Its directory then never starts as an empty cluster, and
// the restore can be repeated.
func TestRestore_Interrupted(t *testing.T) {
	bubble(t, testInterruptedRestores)
}

func testInterruptedRestores(t *testing.T) {
	source := newInmemCluster(t, 1, nil)
	source.startAll()
	source.ingest(testBatch(t, 1, 1, "a", 5))
	path, _ := source.members[0].backup(window.Linearizable)
	source.ingest(testBatch(t, 1, 2, "a", 1))
	source.members[0].stop()

	move := func(from, to string) func(*restoreJob) error {
		return func(r *restoreJob) error { return os.Rename(filepath.Join(r.dir, from), filepath.Join(r.dir, to)) }
	}
	// killed simulates a restore that is killed after the given number of steps. within, if not
	// nil, performs part of the next step.
	killed := func(dir string, force bool, steps int, within func(*restoreJob) error) {
		t.Helper()
		r := &restoreJob{backupPath: path, dir: dir, o: RestoreOptions{ID: "a", Force: force}}
		release, err := r.lockExistingMember()
		if err != nil {
			t.Fatal(err)
		}
		for _, step := range r.orderedSteps()[:steps] {
			err = errors.Join(err, step(t.Context()))
		}
		if within != nil {
			err = errors.Join(err, within(r))
		}
		if err := errors.Join(err, r.unlock(), release()); err != nil {
			t.Fatal(err)
		}
	}
	// holds starts the member in dir and checks its number of values. 0 means that Open must fail.
	holds := func(desc, dir string, values uint64) {
		t.Helper()
		c := newInmemCluster(t, 1, nil)
		m := c.members[0]
		m.dir = dir
		if values == 0 {
			if _, err := Open(m.options()); !errors.Is(err, ErrHalfRestored) {
				t.Errorf("%s: Open = %v, want ErrHalfRestored", desc, err)
			}
			return
		}
		m.start()
		c.leader()
		c.awaitCounts(map[string]uint64{"a": values})
		m.stop()
		if left, err := filepath.Glob(filepath.Join(dir, "re*")); err != nil || len(left) > 0 {
			t.Errorf("%s: leaves %v, %v", desc, left, err)
		}
	}
	f := func(desc string, over bool, steps int, within func(*restoreJob) error, values uint64) {
		t.Helper()
		for _, again := range []bool{false, true} {
			dir := filepath.Join(tempDir(t), "data")
			if over {
				if err := os.CopyFS(dir, os.DirFS(source.members[0].dir)); err != nil {
					t.Fatal(err)
				}
			}
			killed(dir, over, steps, within)
			if !again {
				holds(desc, dir, values)
				continue
			}
			// Force is needed only if the old member is still intact.
			r, err := Restore(t.Context(), path, dir, RestoreOptions{ID: "a", Force: values == 6})
			if err != nil || r.Again != (values != 6) {
				t.Errorf("%s: Restore again = %+v, %v", desc, r, err)
			}
			holds(desc+", and again", dir, 5)
		}
	}
	steps := len((&restoreJob{}).orderedSteps())
	f("begun", false, 1, nil, 0)
	f("checked", false, 2, nil, 0)
	f("half written", false, 3, move("restoring/member.json", "restoring/member.json.1.partial"), 0)
	f("written", false, 3, nil, 5)
	f("ready to move", false, steps-1, nil, 5)
	f("half moved", false, steps-1, move("restoring", "group-0"), 5)

	f("over a member, begun", true, 1, nil, 6)
	f("over a member, written", true, 3, nil, 6)
	f("over a member, which is set aside", true, steps-1, nil, 5)
	f("over a member, half moved", true, steps-1, move("restoring", "group-0"), 5)

	// Concurrent restores do not write to each other's files.
	first := &restoreJob{backupPath: path, dir: filepath.Join(tempDir(t), "data"), o: RestoreOptions{ID: "a"}}
	if err := first.createStagingDir(t.Context()); err != nil {
		t.Fatal(err)
	}
	if r, err := Restore(t.Context(), path, first.dir, RestoreOptions{}); err == nil || !strings.Contains(err.Error(), "another restore") {
		t.Errorf("a second restore at a time = %+v, %v", r, err)
	}
	for _, step := range first.orderedSteps()[1:] {
		if err := step(t.Context()); err != nil {
			t.Error(err)
		}
	}
	if err := first.unlock(); err != nil {
		t.Error(err)
	}
	holds("the first of two", first.dir, 5)

	// A repeated restore that fails leaves the interrupted one unchanged.
	dir := filepath.Join(tempDir(t), "data")
	killed(dir, false, 3, nil)
	if _, err := Restore(t.Context(), path+".gone", dir, RestoreOptions{}); err == nil {
		t.Error("a backup that is gone was restored")
	}
	holds("written, and no backup later", dir, 5)
}
