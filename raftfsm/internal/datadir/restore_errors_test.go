package datadir

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
)

// restoreIntoNewDir returns the error of a restore, and checks that only a success leaves files.
func restoreIntoNewDir(ctx context.Context, t *testing.T, backup string, o RestoreOptions) error {
	t.Helper()
	dir := filepath.Join(testenv.MemoryDir(t), "data")
	_, err := Restore(ctx, backup, dir, o)
	if exists := pathExists(dir); exists != (err == nil) {
		t.Errorf("Restore = %v, and the directory exists: %v, want it only after a success", err, exists)
	}
	return err
}

// A backup that could not be checked may be intact. The operator must not be told to accept a loss,
// and a file that has a writer must not be rebuilt.
func TestRestore_UncheckedBackupIsNotDamaged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the wait for the lock takes no real time
		intact := writeBackup(t, 5)
		inUse := writeBackup(t, 5)
		release, err := storage.Hold(inUse)
		must(t, err)
		defer release()

		cancelled, cancel := context.WithCancel(t.Context())
		cancel()

		f := func(ctx context.Context, backup string, want error) {
			t.Helper()
			for _, acceptDamage := range []bool{false, true} {
				err := restoreIntoNewDir(ctx, t, backup, RestoreOptions{AcceptDamage: acceptDamage})
				if !errors.Is(err, want) || errors.Is(err, ErrDamaged) {
					t.Errorf("Restore with AcceptDamage %v = %v, want %v and no ErrDamaged", acceptDamage, err, want)
				}
			}
		}
		f(t.Context(), intact, nil)
		f(t.Context(), inUse, storage.ErrLocked)
		f(t.Context(), intact+".gone", fs.ErrNotExist)
		f(cancelled, intact, context.Canceled)
	})
}

func TestRestore_RejectsUnusableBackups(t *testing.T) {
	truncated := writeBackup(t, 5)
	content, err := os.ReadFile(truncated)
	must(t, err)
	content = content[:40<<10] // two meta pages and half a data page
	must(t, os.WriteFile(truncated, content, 0o600))

	uninitialised := filepath.Join(testenv.MemoryDir(t), "backup.db")
	db, err := storage.Open(uninitialised, storage.Options{FlushEvery: -1})
	must(t, err)
	must(t, db.Close())

	f := func(backup string, o RestoreOptions, want string, isDamage bool) {
		t.Helper()
		err := restoreIntoNewDir(t.Context(), t, backup, o)
		if err == nil || !strings.Contains(err.Error(), want) || errors.Is(err, ErrDamaged) != isDamage {
			t.Errorf("Restore = %v, want an error with %q, and ErrDamaged: %v", err, want, isDamage)
		}
	}
	f(truncated, RestoreOptions{}, "is truncated", true)
	f("stream", RestoreOptions{From: bytes.NewReader(content)}, "stream is not a complete backup", false)
	f("stream", RestoreOptions{From: bytes.NewReader(content), AcceptDamage: true}, "stream is not a complete backup", false)
	f(uninitialised, RestoreOptions{}, "has no initialised cluster", false)
}

func TestRestore_StopsIfTheOldFilesCannotBeMoved(t *testing.T) {
	f := func(desc, dir string, want error) {
		t.Helper()
		r := &restoreJob{dir: dir, dirHasMember: true}
		if err := r.moveOldFilesAway(t.Context()); !errors.Is(err, want) {
			t.Errorf("%s: moveOldFilesAway = %v, want %v", desc, err, want)
		}
	}

	dir := newMember(t, 5)
	f("member", dir, nil)
	f("member that has lost its files", dir, nil)

	// Permissions would not stop a test that runs as root.
	f("file in place of the directory", filepath.Join(dir, identityFile), syscall.ENOTDIR)
}
