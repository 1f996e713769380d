package storage

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

// openFailingDB opens a DB whose disk can be made to fail, by replacing the file descriptor under
// an unmodified bbolt with a device. Writes to /dev/full fail with "no space left". Writes to
// /dev/null succeed, but the following sync fails.
func openFailingDB(t *testing.T) (db *DB, fail func(device string), fatal chan error) {
	t.Helper()
	var file *os.File
	fatal = make(chan error, 8)
	db, err := openWithFileOpener(filepath.Join(t.TempDir(), "state.db"), Options{
		FlushEvery: -1, OnFatal: func(err error) { fatal <- err },
	}, func(name string, flag int, perm os.FileMode) (*os.File, error) {
		f, err := os.OpenFile(name, flag, perm)
		file = f
		return f, err
	})
	if err != nil {
		t.Fatal(err)
	}
	mustApply(t, db, initEntry())
	mustApply(t, db, batches(2, 2000, batch(0, 1, 0, newDelta("m", "a", 0, 1, 2))))
	mustFlush(t, db)
	return db, func(device string) { redirectFile(t, file, device) }, fatal
}

// redirectFile makes the descriptor of an open file refer to a device.
func redirectFile(t *testing.T, file *os.File, device string) {
	t.Helper()
	d, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	if err := syscall.Dup3(int(d.Fd()), int(file.Fd()), syscall.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
}

func TestFatal_FirstFailedWriteStopsEverything(t *testing.T) {
	useRealSyncs(t) // only a sync of /dev/null fails
	for device, cause := range map[string]error{"/dev/full": syscall.ENOSPC, "/dev/null": syscall.EINVAL} {
		t.Run(filepath.Base(device), func(t *testing.T) {
			db, fail, fatal := openFailingDB(t)
			path := db.path
			crashed := filepath.Join(t.TempDir(), "crashed.db")
			copyFile(t, path, crashed)
			mustApply(t, db, batches(3, 3000, batch(0, 2, 0, newDelta("m", "a", 0, 3))))
			waiting := make(chan error, 1)
			go func() { waiting <- db.WaitApplied(ctx, 100) }()
			fail(device)
			if err := db.Flush(ctx); !errors.Is(err, ErrFailed) || !errors.Is(err, cause) {
				t.Fatalf("Flush = %v, want ErrFailed for %v", err, cause)
			}
			select {
			case err := <-fatal:
				if !errors.Is(err, cause) {
					t.Errorf("OnFatal(%v), want %v", err, cause)
				}
			case <-time.After(eventTimeout):
				t.Fatal("OnFatal was not called")
			}
			if err := <-waiting; !errors.Is(err, ErrFailed) {
				t.Errorf("WaitApplied = %v, want ErrFailed", err)
			}
			wantAllMethodsFail(t, db)
			if err := db.Close(); !errors.Is(err, ErrFailed) {
				t.Errorf("Close = %v, want ErrFailed", err)
			}
			if len(fatal) > 0 {
				t.Error("OnFatal was called again")
			}
			again := mustOpen(t, crashed, manualFlush(t))
			defer again.Close()
			if n := countOf(t, again); n != 2 {
				t.Errorf("%d values in the file, want the 2 that were flushed", n)
			}
		})
	}
}

// wantAllMethodsFail calls every method once and checks that it fails.
func wantAllMethodsFail(t *testing.T, db *DB) {
	t.Helper()
	_, apply := db.Apply(batches(4, 4000))
	_, query := db.Query(ctx, checkedQuery(t, window.Query{Metric: "m"}))
	_, _, metrics := db.Metrics(ctx, nil, Filter{})
	_, _, nodes := db.Nodes(ctx, "m", federation.Grid{})
	_, walk := db.Walk(ctx, func(Row) error { return nil })
	_, _, hash := db.Hash(ctx)
	_, _, _, stream := db.OpenStream(ctx)
	for name, err := range map[string]error{
		"Apply": apply, "Query": query, "Metrics": metrics, "Nodes": nodes, "Walk": walk, "Hash": hash, "OpenStream": stream,
		"Flush": db.Flush(ctx), "WaitApplied": db.WaitApplied(ctx, 1),
	} {
		if !errors.Is(err, ErrFailed) {
			t.Errorf("%s = %v after the failure, want ErrFailed", name, err)
		}
	}
}
