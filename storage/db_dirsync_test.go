package storage

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// failDirSyncs fails the syncs of dir itself, but not of its files, until stop is called.
func failDirSyncs(dir string) (stop func()) {
	return fileops.ObserveSyncs(dir, func(path string) error {
		if path == dir {
			return testenv.ErrSync
		}
		return nil
	})
}

// openInDir opens a DB that the test may stop with a fatal error.
func openInDir(t *testing.T, dir string) (*DB, error) {
	db, err := Open(filepath.Join(dir, "state.db"), Options{FlushEvery: -1, OnFatal: func(error) {}})
	if err == nil {
		t.Cleanup(func() { _ = db.Kill() })
	}
	return db, err
}

func newFlushedDBInDir(t *testing.T, dir string) *DB {
	t.Helper()
	db, err := openInDir(t, dir)
	if err != nil {
		t.Fatal(err)
	}

	mustApply(t, db, initEntry())
	mustFlush(t, db)
	return db
}

// A power failure could remove a new file whose directory was not synced, with all its flushes.
func TestOpen_SyncsTheDirectory(t *testing.T) {
	dir := testenv.MemoryDir(t)
	stop := failDirSyncs(dir)
	for _, file := range []string{"new", "existing"} {
		if _, err := openInDir(t, dir); !errors.Is(err, testenv.ErrSync) {
			t.Fatalf("Open of the %s file = %v, want the failed sync of the directory", file, err)
		}
	}

	stop()
	if _, err := openInDir(t, dir); err != nil {
		t.Errorf("Open with a working directory = %v, want nil", err)
	}
}

// After a rename that is not durable, a restart could find the old file, which lacks later flushes.
func TestFatal_FailedDirectorySyncAfterARename(t *testing.T) {
	for name, replaceFile := range map[string]func(*testing.T, *DB) error{
		"Replace": func(t *testing.T, db *DB) error { return db.Replace(streamTo(t, db)) },
		"Compact": func(_ *testing.T, db *DB) error { return db.Compact(ctx) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := testenv.MemoryDir(t)
			db := newFlushedDBInDir(t, dir)
			if err := replaceFile(t, db); err != nil {
				t.Fatalf("%s with a working directory = %v, want nil", name, err)
			}

			t.Cleanup(failDirSyncs(dir))
			if err := replaceFile(t, db); !errors.Is(err, ErrFailed) || !errors.Is(err, testenv.ErrSync) {
				t.Errorf("%s = %v, want ErrFailed for the sync of the directory", name, err)
			}
			if _, err := db.Apply(&Entry{Index: 2, Term: 1, Kind: KindTick}); !errors.Is(err, ErrFailed) {
				t.Errorf("the next Apply = %v, want ErrFailed", err)
			}
		})
	}
}
