package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// writeBackup returns the path of a state file that ends at the given index.
func writeBackup(t *testing.T, index uint64) string {
	path := filepath.Join(testenv.MemoryDir(t), "backup.db")
	db, err := storage.Open(path, storage.Options{FlushEvery: -1})
	must(t, err)
	cluster := &storage.Cluster{ID: "c", Precision: 7, Tiers: window.ForeverTiers()}
	_, err = db.Apply(&storage.Entry{Index: index, Term: 1, Kind: storage.KindInit, Cluster: cluster})
	must(t, err, db.Close())
	return path
}

// newMember returns the directory of a member whose state ends at the given index.
func newMember(t *testing.T, index uint64) string {
	dir := testenv.MemoryDir(t)
	_, err := Restore(t.Context(), writeBackup(t, index), dir, RestoreOptions{ID: "a"})
	must(t, err)
	return dir
}

// checkStartsAt checks that a starting member finds an intact single-member cluster with the given
// applied index. The index 0 means that it must not start.
func checkStartsAt(t *testing.T, desc, dir string, index uint64) {
	t.Helper()
	err := ResumeRestore(dir)
	if index == 0 {
		if !errors.Is(err, ErrHalfRestored) {
			t.Errorf("%s: ResumeRestore = %v, want ErrHalfRestored", desc, err)
		}
		return
	}
	must(t, err)
	if r, err := Recover(t.Context(), dir, RecoverOptions{DryRun: true}); err != nil || !r.Alone || r.StateIndex != index {
		t.Errorf("%s: the directory holds %+v, %v; want a single member at index %d", desc, r, err, index)
	}
	if left, err := filepath.Glob(filepath.Join(dir, "re*")); err != nil || len(left) > 0 {
		t.Errorf("%s: leaves %v, %v", desc, left, err)
	}
}

func TestRestore_LeavesTheMemberWhereOpenFilesArePinned(t *testing.T) {
	path, dir := writeBackup(t, 5), newMember(t, 6)
	testenv.PinOpenFiles(t)

	if _, err := Restore(t.Context(), path, dir, RestoreOptions{Force: true}); !errors.Is(err, fileops.ErrPinned) {
		t.Errorf("Restore = %v, want ErrPinned", err)
	}
	checkStartsAt(t, "the old member", dir, 6)
}

// A member that starts in the directory while a restore is running keeps its data.
func TestRestore_LeavesAMemberThatWasStartedMeanwhile(t *testing.T) {
	path, dir := writeBackup(t, 5), newMember(t, 6)
	// a restore whose initial check found no member
	r := &restoreJob{backupPath: path, dir: dir, o: RestoreOptions{ID: "other"}}
	var err error
	for _, step := range r.orderedSteps() {
		if err = step(t.Context()); err != nil {
			break
		}
	}
	if undone := errors.Join(r.undo(), r.unlock()); err == nil || undone != nil {
		t.Errorf("the directory of a member was taken: %v, %v", err, undone)
	}
	checkStartsAt(t, "the other member", dir, 6)
}

// A restore may be killed at any point. Its directory then never starts as an empty cluster, and
// the restore can be repeated.
func TestRestore_Interrupted(t *testing.T) {
	path, source := writeBackup(t, 5), newMember(t, 6)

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
	f := func(desc string, over bool, steps int, within func(*restoreJob) error, index uint64) {
		t.Helper()
		for _, again := range []bool{false, true} {
			dir := filepath.Join(testenv.MemoryDir(t), "data")
			if over {
				if err := os.CopyFS(dir, os.DirFS(source)); err != nil {
					t.Fatal(err)
				}
			}
			killed(dir, over, steps, within)
			if !again {
				checkStartsAt(t, desc, dir, index)
				continue
			}
			// Force is needed only if the old member is still intact.
			r, err := Restore(t.Context(), path, dir, RestoreOptions{ID: "a", Force: index == 6})
			if err != nil || r.Again != (index != 6) {
				t.Errorf("%s: Restore again = %+v, %v", desc, r, err)
			}
			checkStartsAt(t, desc+", and again", dir, 5)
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
	first := &restoreJob{backupPath: path, dir: filepath.Join(testenv.MemoryDir(t), "data"), o: RestoreOptions{ID: "a"}}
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
	checkStartsAt(t, "the first of two", first.dir, 5)

	// A repeated restore that fails leaves the interrupted one unchanged.
	dir := filepath.Join(testenv.MemoryDir(t), "data")
	killed(dir, false, 3, nil)
	if _, err := Restore(t.Context(), path+".gone", dir, RestoreOptions{}); err == nil {
		t.Error("a backup that is gone was restored")
	}
	checkStartsAt(t, "written, and no backup later", dir, 5)
}

func TestRestore_NewClusterKeepsTheOrigin(t *testing.T) {
	path, previous := writeBackup(t, 5), "0123456789abcdeffedcba9876543210"
	must(t, storage.SetClusterID(path, previous))
	for range 2 { // the second round restores a copy of the copy
		dir := testenv.MemoryDir(t)
		_, err := Restore(t.Context(), path, dir, RestoreOptions{ID: "a", NewCluster: true})
		must(t, err)
		path = filepath.Join(dir, "group-0", "state.db")
		db, err := storage.OpenReadOnly(path)
		must(t, err)
		cluster, _ := db.Cluster()
		must(t, db.Close())
		if id := cluster.ID; len(id) != 32 || id[:16] == previous[:16] || id[16:] != "fedcba9876543210" {
			t.Fatalf("the copy of %s has the ID %s, want a new first half and the same second half", previous, id)
		}
		previous = cluster.ID
	}
}
