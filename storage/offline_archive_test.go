package storage

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// convertCopy copies a closed file and converts the copy, as Open would. It calls afterTx after the
// transactions.
func convertCopy(t *testing.T, from string, afterTx func(path string)) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "state.db")
	copyFile(t, from, path)
	file, err := boltfile.Open(path, os.OpenFile)
	if err != nil {
		t.Fatal(err)
	}

	db := newDBWithoutFile(path, Options{}, os.OpenFile)
	db.archivePolicy = archivePolicy{minIdle: 1, minIdleAtFirst: 1, maxPerPass: 200}
	c := db.newArchiveConversion(file)
	c.afterTx = func() { afterTx(path) }
	if err := errors.Join(c.runIfNeeded(false), file.Close()); err != nil {
		t.Fatal(err)
	}
	return path
}

// After kill -9 or a full disk, the file equals a copy that was taken after some transaction.
func TestConversion_SurvivesInterruptions(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := ageFleet(t, 6)
	for range 6 {
		f.disturb()
	}
	f.scrape(6, 0, f.now, false)
	f.restart()
	if err := f.plain.Close(); err != nil {
		t.Fatal(err)
	}

	var interrupted []string
	converted := convertCopy(t, f.plain.path, func(path string) {
		interrupted = append(interrupted, filepath.Join(t.TempDir(), "state.db"))
		copyFile(t, path, interrupted[len(interrupted)-1])
	})
	if len(interrupted) < 8 {
		t.Fatalf("the conversion has %d transactions, want one for each stage and several for the metrics", len(interrupted))
	}

	plain := openAged(t, f.plain.path, true)
	for i, path := range append(interrupted, converted) {
		if _, err := VerifyFile(path); err != nil {
			t.Fatalf("after transaction %d: %v", i, err)
		}

		db := openAged(t, path, true) // holding the layout is too late
		checkSameReads(t, db, plain, uint64(i), f.day)
		if s := db.Stats(); s.ArchivedMetrics < 3*podsPerDay*routesPerPod || s.ArchivedNodes == 0 || db.marks.Len() > s.ResidentMetrics {
			t.Errorf("after transaction %d: %d metrics and %d nodes are archived and %d marks are not, want most and few",
				i, s.ArchivedMetrics, s.ArchivedNodes, db.marks.Len())
		}
		if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
			t.Errorf("after transaction %d: Check = %v, %v", i, r.Damaged, err)
		}
	}
}

func TestConversion_RunsBeforeLoadingUnlessTheLayoutIsHeld(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 8)
	if err := f.plain.Close(); err != nil {
		t.Fatal(err)
	}

	for _, isHeld := range []bool{true, false} {
		opened := openAged(t, f.plain.path, isHeld)
		installed := openAged(t, filepath.Join(t.TempDir(), "state.db"), isHeld)
		installed.archivePolicy = defaultArchivePolicy
		snapshot := filepath.Join(filepath.Dir(installed.path), "snapshot")
		copyFile(t, f.plain.path, snapshot)
		if err := errors.Join(installed.Replace(snapshot), opened.Close()); err != nil {
			t.Fatal(err)
		}

		for _, db := range []*DB{opened, installed} {
			if got := db.Stats().ArchivedMetrics; (got == 0) != isHeld {
				t.Errorf("KeepLayout %v: %d metrics are archived", isHeld, got)
			}
		}
	}
}

func TestFormat_ArchiveAsksEarlierReleasesToUpgrade(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 2)
	for db, want := range map[*DB]tableLayout{f.db: layoutArchived, f.plain: layoutPacked} {
		err := db.readCatalogue(ctx, func(v *view) error {
			got, err := readFormat(v.tx)
			if got.layout != want {
				t.Errorf("layout = %d, want %d", got.layout, want)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	}
}
