package spool

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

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

// A start that ended before its rewrite leaves the corrupt file under both names. Windows could not remove either
// while the file is open.
func TestLoad_LeavesItsLinkToACorruptFile(t *testing.T) {
	f := &spoolFile{dir: t.TempDir(), name: FileName}
	defer f.Close()
	old := time.Unix(1e9, 0)
	err := errors.Join(os.WriteFile(f.path(FileName), []byte("no database"), 0o600), os.Link(f.path(FileName), f.path(DamagedName)), os.Chtimes(f.dir, old, old))
	if err != nil {
		t.Fatal(err)
	}

	found, err := load(f)
	info, statErr := os.Stat(f.dir)
	if err != nil || statErr != nil || len(found.Corruption) != 1 || !info.ModTime().Equal(old) {
		t.Errorf("Load = %v, %v, Stat = %v; want one report and an unchanged directory", found.Corruption, err, statErr)
	}
}

// A failed stat says nothing about another owner.
func TestLoad_ReportsAFailedStat(t *testing.T) {
	f := &spoolFile{dir: t.TempDir(), name: FileName}
	if err := os.Symlink(FileName, f.path(FileName)); err != nil {
		t.Fatal(err)
	}
	openFile = func(name string, flags int, mode os.FileMode) (*os.File, error) {
		return os.OpenFile(name+".other", flags, mode)
	}
	defer func() { openFile = os.OpenFile }()

	if _, err := load(f); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("Load = %v, want the error of stat", err)
	}
}
