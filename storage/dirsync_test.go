package storage

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// failingDir is a directory whose syncs fail while isFailing is set.
type failingDir struct {
	path      string
	isFailing bool
}

func (d *failingDir) openFile(name string, flag int, perm fs.FileMode) (*os.File, error) {
	f, err := os.OpenFile(name, flag, perm)
	if err == nil && name == d.path && d.isFailing {
		err = f.Close()
	}
	return f, err
}

func (d *failingDir) openDB(t *testing.T) (*DB, error) {
	db, err := openWithFileOpener(filepath.Join(d.path, "state.db"), Options{FlushEvery: -1, OnFatal: func(error) {}}, d.openFile)
	if err == nil {
		t.Cleanup(func() { _ = db.Kill() })
	}
	return db, err
}

func (d *failingDir) isSyncError(err error) bool {
	pathErr, ok := errors.AsType[*fs.PathError](err)
	return ok && pathErr.Op == "sync" && pathErr.Path == d.path
}

// A power failure could remove a new file whose directory was not synced, with all its flushes.
func TestOpen_SyncsTheDirectory(t *testing.T) {
	dir := &failingDir{path: testenv.MemoryDir(t), isFailing: true}
	for _, file := range []string{"new", "existing"} {
		if _, err := dir.openDB(t); !dir.isSyncError(err) {
			t.Fatalf("Open of the %s file = %v, want the failed sync of the directory", file, err)
		}
	}

	dir.isFailing = false
	if _, err := dir.openDB(t); err != nil {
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
			dir := &failingDir{path: testenv.MemoryDir(t)}
			db, err := dir.openDB(t)
			if err != nil {
				t.Fatal(err)
			}
			mustApply(t, db, initEntry())
			mustFlush(t, db)

			if err := replaceFile(t, db); err != nil {
				t.Fatalf("%s with a working directory = %v, want nil", name, err)
			}

			dir.isFailing = true
			if err := replaceFile(t, db); !errors.Is(err, ErrFailed) || !dir.isSyncError(err) {
				t.Errorf("%s = %v, want ErrFailed for the sync of the directory", name, err)
			}
			if _, err := db.Apply(&Entry{Index: 2, Term: 1, Kind: KindTick}); !errors.Is(err, ErrFailed) {
				t.Errorf("the next Apply = %v, want ErrFailed", err)
			}
		})
	}
}
