package salvage

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A state file that is in use is not corrupt. Without it, the salvage would report too little.
func TestOpen_FailsWhileTheStateFileIsInUse(t *testing.T) {
	t.Parallel()
	dir := testenv.MemoryDir(t)
	if err := os.Mkdir(datadir.GroupDir(dir), 0o700); err != nil {
		t.Fatal(err)
	}
	db, err := storage.Open(datadir.StatePath(dir), storage.Options{FlushEvery: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()

	if _, err := Open(t.Context(), dir, nil); !errors.Is(err, storage.ErrLocked) {
		t.Errorf("Open = %v, want %v", err, storage.ErrLocked)
	}
}

// Neither is a file that cannot be mapped for lack of memory.
func TestOpen_FailsAfterASystemError(t *testing.T) {
	t.Parallel()
	dir := testenv.MemoryDir(t)
	if err := os.Mkdir(datadir.GroupDir(dir), 0o700); err != nil {
		t.Fatal(err)
	}
	db, err := storage.Open(datadir.StatePath(dir), storage.Options{FlushEvery: -1})
	if err != nil {
		t.Fatal(err)
	}
	log, err := raftlog.Open(datadir.GroupDir(dir), raftlog.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(db.Close(), log.Close()); err != nil {
		t.Fatal(err)
	}

	for _, path := range []string{datadir.StatePath(dir), filepath.Join(datadir.GroupDir(dir), raftlog.FileName)} {
		restore := testenv.MakeUnmappable(t, path)
		if _, err := Open(t.Context(), dir, nil); !errors.Is(err, syscall.ENOMEM) {
			t.Errorf("Open without a mapping of %s = %v, want ENOMEM", filepath.Base(path), err)
		}
		restore()
	}
}
