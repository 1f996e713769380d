package storage

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// The tests of this file make system calls fail on an intact file, which must then not count as damaged.

func checkSystemError(t *testing.T, call string, err error) {
	t.Helper()
	if !fileops.IsSystemError(err) || isDamage(err) {
		t.Errorf("%s = %v, want a system error and no damage", call, err)
	}
}

func TestOpen_FailedReadIsNoDamage(t *testing.T) {
	path := streamTo(t, newDBOfManyNodes(t))
	db, err := openWithFileOpener(path, monitored(t), func(string, int, os.FileMode) (*os.File, error) {
		return testenv.OpenUnreadable(t, path), nil
	})
	if err == nil {
		defer db.Close()
	}

	checkSystemError(t, "Open", err)
	if hasAlarm(path) {
		t.Error("Open has raised an alarm")
	}
}

func TestHealth_FailedReadIsNoDamage(t *testing.T) {
	db := mustOpen(t, streamTo(t, newDBOfManyNodes(t)), monitored(t))
	unreadable := testenv.OpenUnreadable(t, db.path)

	_, err := db.verify(&verifier{ctx: ctx, stopSignal: new(stopSignal)}, func(v *verifier, tx *bbolt.Tx, _ *os.File) error {
		return v.check(tx, unreadable)
	})
	checkSystemError(t, "the full check", err)

	_, err = db.verify(&verifier{ctx: ctx, stopSignal: new(stopSignal)}, func(v *verifier, tx *bbolt.Tx, _ *os.File) error {
		_, err := v.scrub(tx, unreadable)
		return err
	})
	checkSystemError(t, "the scrub", err)

	if h := db.Health(); h.Damage != nil {
		t.Errorf("Health = %+v, want no damage", h)
	}
}

func TestMigrate_FailedReadIsNoDamage(t *testing.T) {
	file, err := boltfile.Open(newOldFile(t, damageFixture).path, os.OpenFile)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	file.Disk = testenv.OpenUnreadable(t, file.Path())
	checkSystemError(t, "the migration", newLayoutMigration(ctx, file).run(nil))
}

func TestCheckPages_FailedMappingIsNoDamage(t *testing.T) {
	content, err := os.ReadFile(streamTo(t, newDBOfManyNodes(t)))
	path := filepath.Join(testenv.MemoryDir(t), "state.db")
	if err := errors.Join(err, os.WriteFile(path, content, 0o600)); err != nil {
		t.Fatal(err)
	}

	defer testenv.MakeUnmappable(t, path)()
	checkSystemError(t, "CheckPages", CheckPages(path))
}

// failingReader fails the reads from an offset on.
type failingReader struct {
	io.ReaderAt
	from  int64
	cause error
}

func (r failingReader) ReadAt(p []byte, offset int64) (int, error) {
	if offset >= r.from {
		return 0, r.cause
	}
	return r.ReaderAt.ReadAt(p, offset)
}

func TestRebuild_FailedReadIsNoLoss(t *testing.T) {
	content, err := os.ReadFile(streamTo(t, newDBOfManyNodes(t)))
	if err != nil {
		t.Fatal(err)
	}

	size := int64(len(content))
	for from := int64(0); from < size; from += boltfile.PageSize {
		newPath := filepath.Join(t.TempDir(), "new.db")
		losses, err := rebuildFrom(ctx, failingReader{bytes.NewReader(content), from, syscall.ENOMEM}, size, newPath)
		if err == nil && len(losses) == 0 {
			continue // the pages from there on are free
		}

		checkSystemError(t, "Rebuild", err)
		if fileops.Size(newPath) > 0 {
			t.Errorf("Rebuild has left a file after a failed read at byte %d", from)
		}
	}
}
