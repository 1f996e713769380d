package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestMemberFile_SyncsAroundTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		f, err := OpenMemberFile(dir, "a", storage.FlushedState{})
		must(t, err)
		return func() error { return f.BindToCluster("c", "") }
	}, "member.json.N.partial", "./ [member.json]")
}

// ResumeRestore acts on the location of member.json, so each stage must be durable before that file
// appears or moves.
func TestRestore_SyncsEachStageBeforeTheNext(t *testing.T) {
	const files = "raft.db raft.journal-0 raft.journal-1 state.db"
	backup := writeBackup(t, 5)

	testenv.CheckSyncs(t, func(dir string) func() error {
		return func() error {
			_, err := Restore(t.Context(), backup, filepath.Join(dir, "data"), RestoreOptions{ID: "a"})
			return err
		}
	},
		"data/ [restoring]",
		"./ [data]",
		"data/restoring/state.db",

		// The log is created, receives its entry, and is closed.
		"data/restoring/raft.journal-0",
		"data/restoring/raft.journal-0",
		"data/restoring/raft.journal-1",
		"data/restoring/raft.journal-1",
		"data/restoring/ [lock "+files+"]",
		"data/restoring/raft.journal-0",
		"data/restoring/raft.journal-0",
		"data/restoring/raft.journal-0",
		"data/restoring/raft.journal-1",

		"data/restoring/ ["+files+"]",
		"data/restoring/member.json.N.partial",
		"data/restoring/ [member.json "+files+"]",
		"data/ [group-0]",
		"data/group-0/ ["+files+"]",
		"data/ [group-0 member.json]",

		// bbolt syncs the commit that sets the cluster ID.
		"data/restoring/state.db changed after sync",
	)
}

// Until the rename of the new files is durable, a power failure could bring the old ones back.
func TestRestore_KeepsTheOldFilesAfterAFailedSync(t *testing.T) {
	dir := testenv.MemoryDir(t)
	old := filepath.Join(dir, replacedDirName)
	must(t, os.Mkdir(old, 0o700), os.Mkdir(GroupDir(dir), 0o700))
	must(t, os.WriteFile(filepath.Join(GroupDir(dir), identityFile), nil, 0o600))

	stop := fileops.ObserveSyncs(dir, func(string) error { return testenv.ErrSync })
	err := finishRestore(dir)
	stop()
	if !errors.Is(err, testenv.ErrSync) || !pathExists(old) {
		t.Errorf("finishRestore = %v, and the old files exist: %v, want %v and true", err, pathExists(old), testenv.ErrSync)
	}

	if err := finishRestore(dir); err != nil || pathExists(old) {
		t.Errorf("finishRestore again = %v, and the old files exist: %v, want nil and false", err, pathExists(old))
	}
}

func TestRestore_SyncsEveryDirectoryThatItCreates(t *testing.T) {
	f := func(suffix string, want ...string) {
		t.Helper()
		testenv.CheckSyncs(t, func(dir string) func() error {
			r := &restoreJob{dir: dir + suffix}
			return func() error {
				if err := r.createStagingDir(t.Context()); err != nil {
					return err
				}
				return r.unlock()
			}
		}, want...)
	}
	f("/data/", "data/ [restoring]", "./ [data]")
	f("/a/data", "./ [a]", "a/data/ [restoring]", "a/ [data]")
}

// The member.json of an interrupted restore declares the other files complete, so it must not
// outlive them.
func TestRestore_SyncsTheRemovalOfAStagedMemberFile(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		r := &restoreJob{dir: dir}
		must(t, os.Mkdir(r.stagingDir(), 0o700))
		for _, name := range []string{identityFile, "state.db"} {
			must(t, os.WriteFile(filepath.Join(r.stagingDir(), name), nil, 0o600))
		}
		return r.clearStagingDir
	}, "restoring/ [state.db]")
}
