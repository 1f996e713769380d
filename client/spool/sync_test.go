package spool

import (
	"errors"
	"path/filepath"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestOpen_SyncsANewDirectory(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		return func() error {
			f, _, err := openSpoolFile(filepath.Join(dir, "spool"))
			if err != nil {
				return err
			}
			return f.Close()
		}
	}, "./ [spool]", "spool/spool.db.new", "spool/ [spool.db]")
}

func TestRewrite_SyncsAroundTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		f, _ := mustOpen(t, dir)
		return func() error {
			_, err := f.Rewrite(slices.Values(makeDeltas(3, 10)))
			return err
		}
	}, "spool.db.new", "./ [spool.db]")
}

// A power failure must bring back neither the records, nor the file before the last rename.
func TestClear_SyncsTheNameAndThenTheTruncation(t *testing.T) {
	for _, failsDirectory := range []bool{true, false} {
		f, _ := mustOpen(t, testenv.MemoryDir(t))
		stop := fileops.ObserveSyncs(f.dir, func(path string) error {
			isDirectory := path == f.dir
			if isEmpty := fileops.Size(f.path(FileName)) == 0; isEmpty == isDirectory {
				t.Errorf("file is empty at the sync of %s = %v", path, isEmpty)
			}
			if isDirectory == failsDirectory {
				return testenv.ErrSync
			}
			return nil
		})
		err := f.Clear()
		stop()

		if !errors.Is(err, testenv.ErrSync) {
			t.Errorf("Clear = %v, want the error of the sync", err)
		}
	}
}

// The new file is filled without syncs, and then receives the commits.
func TestCommit_IsSynced(t *testing.T) {
	f, _ := mustOpen(t, testenv.MemoryDir(t))
	if f.db.NoSync {
		t.Error("NoSync of an open spool = true, want false")
	}
}
