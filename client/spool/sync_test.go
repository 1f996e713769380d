package spool

import (
	"path/filepath"
	"testing"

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
			_, err := f.Rewrite(makeDeltas(3, 10))
			return err
		}
	}, "spool.db.new", "./ [spool.db]")
}

// The new file is filled without syncs, and then receives the commits.
func TestCommit_IsSynced(t *testing.T) {
	f, _ := mustOpen(t, testenv.MemoryDir(t))
	if f.db.NoSync {
		t.Error("NoSync of an open spool = true, want false")
	}
}
