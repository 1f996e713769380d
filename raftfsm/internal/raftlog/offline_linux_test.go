package raftlog

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// bbolt calls a file invalid if a read fails. If the file is readable afterwards, View must return a system error.
func TestView_FailedReadIsASystemError(t *testing.T) {
	t.Parallel()
	intactDir, dir := t.TempDir(), t.TempDir()
	testLog(t, intactDir).Close()

	// A file of one byte stands in for the failed read. The intact log replaces it while View waits for its lock.
	path := filepath.Join(dir, FileName)
	if err := os.WriteFile(path, []byte{0}, 0o600); err != nil {
		t.Fatal(err)
	}
	short, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer short.Close()
	if ok, err := fileops.TryLock(short); !ok {
		t.Fatalf("TryLock = false, %v, want true", err)
	}

	synctest.Test(t, func(t *testing.T) {
		result := make(chan error)
		go func() { result <- View(dir, func(Reader, error) error { return nil }) }()
		synctest.Wait()
		if err := errors.Join(os.Rename(filepath.Join(intactDir, FileName), path), fileops.Unlock(short)); err != nil {
			t.Error(err)
		}

		if err := <-result; !fileops.IsSystemError(err) {
			t.Errorf("View = %v, want a system error", err)
		}
	})
}
