package storage

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// failingOpener opens a file whose disk can be made to fail; see openFailingDB.
type failingOpener struct{ file *os.File }

func (o *failingOpener) open(name string, flag int, perm os.FileMode) (_ *os.File, err error) {
	o.file, err = os.OpenFile(name, flag, perm)
	return o.file, err
}

func TestConversion_FullDiskLeavesAFileThatOpenFinishes(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 3)
	clean := f.plain.path // has spare pages, so writing fails before growing does

	for _, transactions := range []int{1, 4} {
		path := filepath.Join(t.TempDir(), "state.db")
		copyFile(t, clean, path)
		var opener failingOpener
		file, err := boltfile.Open(path, opener.open)
		if err != nil {
			t.Fatal(err)
		}

		converter := newDBWithoutFile(path, Options{}, opener.open)
		converter.archivePolicy = eagerArchive
		c, done := converter.newArchiveConversion(file), 0
		c.afterTx = func() {
			if done++; done == transactions {
				redirectFile(t, opener.file, "/dev/full")
			}
		}

		err = c.runIfNeeded(false)
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("conversion that fails after %d transactions = %v, want the cause", transactions, err)
		}
		if err := file.Close(); err != nil {
			t.Fatal(err)
		}

		db := openAged(t, path, true)
		checkSameReads(t, db, f.plain, uint64(transactions), f.day)
		if got, want := db.Stats().ArchivedMetrics, f.db.Stats().ArchivedMetrics; got != want {
			t.Errorf("after %d transactions, Open has archived %d metrics, want %d", transactions, got, want)
		}
	}
}

func TestFatal_FailedPassStopsTheDBAndLosesNothing(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 2)
	path := streamTo(t, f.plain)

	var opener failingOpener
	db, err := openWithFileOpener(path, Options{FlushEvery: -1, OnFatal: func(error) {}}, opener.open)
	if err != nil {
		t.Fatal(err)
	}
	db.archivePolicy = eagerArchive
	db.testHookBeforeCommit = func() { redirectFile(t, opener.file, "/dev/full") }

	if archived, err := db.archiveIdle(1); archived || !errors.Is(err, ErrFailed) {
		t.Errorf("archiveIdle = %v, %v, want ErrFailed", archived, err)
	}
	if err := db.Close(); !errors.Is(err, ErrFailed) {
		t.Errorf("Close = %v, want ErrFailed", err)
	}

	if _, err := VerifyFile(path); err != nil {
		t.Fatal(err)
	}
	checkSameReads(t, openAged(t, path, false), f.plain, 1, f.day)
}
