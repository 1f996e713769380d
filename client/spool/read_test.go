package spool

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// A system error must fail Load and leave the file alone, so that the next attempt finds all records.
func TestLoad_SystemErrorIsNoCorruption(t *testing.T) {
	f := func(name string, inject func(t *testing.T, path string) (restore func())) {
		t.Run(name, func(t *testing.T) {
			dir := testenv.MemoryDir(t)
			f, _ := mustOpen(t, dir)
			if err := errors.Join(commit(f, makeDeltas(2, 1), nil), f.Close()); err != nil {
				t.Fatal(err)
			}

			restore := inject(t, f.path(FileName))
			found, err := load(f)
			restore()
			if !fileops.IsSystemError(err) || errors.Is(err, record.ErrUnwritable) || len(found.Corruption) > 0 {
				t.Errorf("Load = %v, %v, want only a system error", found.Corruption, err)
			}
			if _, err := os.Stat(filepath.Join(dir, DamagedName)); err == nil {
				t.Errorf("Load has created %s", DamagedName)
			}
			checkLocked(t, dir)

			if found, err = load(f); err != nil {
				t.Fatal(err)
			}
			checkFound(t, found, makeDeltas(2, 1)...)
		})
	}

	f("mmap", func(t *testing.T, path string) func() { return testenv.MakeUnmappable(t, path) })
	f("read", func(t *testing.T, path string) func() {
		openFile = func(string, int, os.FileMode) (*os.File, error) { return testenv.OpenUnreadable(t, path), nil }
		return func() { openFile = os.OpenFile }
	})
}

// The meta pages are read again after bbolt has opened the file.
func TestReadRecords_ReturnsASystemError(t *testing.T) {
	f, _ := mustOpen(t, t.TempDir())
	f.osFile = testenv.OpenUnreadable(t, f.path(FileName))

	report := func(err error) { t.Errorf("readRecords reports the corruption %v", err) }
	if err := f.readRecords(0, func(record.Record) {}, report); !fileops.IsSystemError(err) || strings.Contains(err.Error(), "lost") {
		t.Errorf("readRecords = %v, want only the error of the read", err)
	}
}
