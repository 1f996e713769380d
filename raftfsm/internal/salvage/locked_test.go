package salvage

import (
	"errors"
	"os"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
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
