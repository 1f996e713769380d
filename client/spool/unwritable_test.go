package spool

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"

	bolt "go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// failOpensForWriting lets files be opened only for reading, until the test calls restore.
func failOpensForWriting(t *testing.T, cause error) (restore func()) {
	openFile = func(name string, flags int, mode os.FileMode) (*os.File, error) {
		if flags != os.O_RDONLY {
			return nil, &fs.PathError{Op: "open", Path: name, Err: cause}
		}
		return os.OpenFile(name, flags, mode)
	}
	restore = func() { openFile = os.OpenFile }
	t.Cleanup(restore)
	return restore
}

// checkLocked fails the test unless the spool is locked, also against a plain bolt.Open.
func checkLocked(t *testing.T, dir string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		if _, _, err := openSpoolFile(dir); !errors.Is(err, ErrLocked) {
			t.Errorf("second open = %v, want ErrLocked", err)
		}
		if _, err := bolt.Open(filepath.Join(dir, FileName), 0o600, &bolt.Options{Timeout: lockTimeout}); !isLockTimeout(err) {
			t.Errorf("bolt.Open = %v, want a timeout", err)
		}
	})
}

func TestClear_FreesTheSpaceAndKeepsTheLock(t *testing.T) {
	dir := t.TempDir()
	f, _ := mustOpen(t, dir)
	if err := commit(f, makeDeltas(100, 100), nil); err != nil {
		t.Fatal(err)
	}

	if err := f.Clear(); err != nil || fileops.Size(f.path(FileName)) != 0 {
		t.Errorf("Clear = %v, and leaves %d bytes; want nil and none", err, fileops.Size(f.path(FileName)))
	}
	checkLocked(t, dir)

	if _, err := f.Rewrite(slices.Values(makeDeltas(2, 1))); err != nil {
		t.Fatal(err)
	}
	f.Close()
	_, found := mustOpen(t, dir)
	checkFound(t, found, makeDeltas(2, 1)...)
}

// The rewrite after Load may fail for days.
func TestLoad_LocksAndKeepsAFileThatBoltCannotUse(t *testing.T) {
	for content, wantReports := range map[string]int{"": 0, "no database": 1} {
		f := &spoolFile{dir: t.TempDir(), name: FileName}
		if err := os.WriteFile(f.path(FileName), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}

		found, err := load(f)
		if size := fileops.Size(f.path(FileName)); err != nil || len(found.Corruption) != wantReports || size != int64(len(content)) {
			t.Errorf("Load of %q = %v, %v, and leaves %d bytes", content, found.Corruption, err, size)
		}
		checkLocked(t, f.dir)
		if err := f.Clear(); err != nil {
			t.Errorf("Clear of %q = %v", content, err)
		}
		f.Close()
	}
}

func TestLoad_CanBeRetriedOnAnUnwritableDisk(t *testing.T) {
	for _, cause := range []error{syscall.EROFS, syscall.ENOSPC, syscall.EDQUOT} {
		dir := t.TempDir()
		f, _ := mustOpen(t, dir)
		if err := errors.Join(commit(f, makeDeltas(2, 1), nil), f.Close()); err != nil {
			t.Fatal(err)
		}

		restore := failOpensForWriting(t, cause)
		for _, store := range []*spoolFile{f, f, {dir: t.TempDir(), name: FileName}} {
			if _, err := load(store); !errors.Is(err, record.ErrUnwritable) || !errors.Is(err, cause) {
				t.Errorf("Load with %v = %v, want ErrUnwritable with that cause", cause, err)
			}
		}
		checkLocked(t, dir)

		restore()
		found, err := load(f)
		if err != nil {
			t.Fatal(err)
		}
		checkFound(t, found, makeDeltas(2, 1)...)
	}
}

func TestLoad_MissingPermissionIsNoFaultOfTheDisk(t *testing.T) {
	failOpensForWriting(t, syscall.EACCES)
	if _, err := load(&spoolFile{dir: t.TempDir(), name: FileName}); err == nil || errors.Is(err, record.ErrUnwritable) {
		t.Errorf("Load = %v, want another error than ErrUnwritable", err)
	}
}

func TestRewrite_LeavesNothingOnAFullDisk(t *testing.T) {
	// The second error is that of bbolt when it cannot enlarge the file.
	for _, cause := range []error{syscall.ENOSPC, fmt.Errorf("file resize error: %s", syscall.EDQUOT.Error())} {
		f, _ := mustOpen(t, t.TempDir())
		stop := fileops.ObserveSyncs(f.dir, func(string) error { return cause })
		changed, err := f.Rewrite(slices.Values(makeDeltas(2, 1)))
		stop()

		if _, statErr := os.Stat(f.path(tempName)); changed || !errors.Is(err, record.ErrUnwritable) || statErr == nil {
			t.Errorf("Rewrite = %v, %v, Stat of its file = %v; want false, ErrUnwritable and no file", changed, err, statErr)
		}
		checkLocked(t, f.dir)
	}
}

func TestCommit_ReportsAnUnchangedFile(t *testing.T) {
	f, _ := mustOpen(t, t.TempDir())
	f.db.MaxSize = int(fileops.Size(f.path(FileName)))

	if changed, err := f.Commit(slices.Values(makeDeltas(1000, 100)), nil); changed || err == nil {
		t.Errorf("Commit without room = %v, %v, want false and an error", changed, err)
	}
}

func TestRewrite_KeepsTheRecordsOfAllChunks(t *testing.T) {
	dir := t.TempDir()
	f, _ := mustOpen(t, dir)
	all := makeDeltas(2*chunkBytes/recordOverheadBytes, 1)
	if _, err := f.Rewrite(slices.Values(all)); err != nil {
		t.Fatal(err)
	}
	f.Close()

	_, found := mustOpen(t, dir)
	checkFound(t, found, all...)
}
