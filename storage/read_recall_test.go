package storage

import (
	"errors"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// write applies one value of each metric.
func (f *agedFleet) write(metrics ...string) {
	f.t.Helper()
	var deltas []Delta
	for _, metric := range metrics {
		deltas = append(deltas, newDelta(metric, "a", f.now, 1))
	}
	f.apply(marked(0, 0, Marked{Deltas: deltas}))
}

// archiveAll archives every metric, and restarts to clear all caches.
func (f *agedFleet) archiveAll() {
	f.t.Helper()
	mustFlush(f.t, f.db)
	mustArchive(f.t, f.db, always)
	f.restart()
}

func (f *agedFleet) checkSameHash() {
	f.t.Helper()
	if got, want := hashOf(f.t, f.db), hashOf(f.t, f.plain); got != want {
		f.t.Errorf("Hash with an archive = %x, want %x", got, want)
	}
}

// Every quarantine ends the needless releases of all names, which depends on their stored label sets.
func TestApply_EndsReleasesOfOtherArchivedNames(t *testing.T) {
	t.Parallel()
	for _, e := range []*Entry{quarantine(0, 0, false, "other", allTime, "a"), deletion(0, 0, "other", allTime)} {
		f := newAgedFleet(t, window.StandardTiers(), 1)
		f.apply(quarantine(0, 0, false, "lat", allTime, "a"))
		f.apply(quarantine(0, 0, true, `lat{job="x"}`, allTime, "a"))
		f.write(`lat{job="x"}`)
		f.archiveAll()

		f.apply(e)
		if got, want := f.db.Stats().Quarantines, f.plain.Stats().Quarantines; got != want {
			t.Errorf("entry of kind %d leaves %d active rules, want %d", e.Kind, got, want)
		}
		f.checkSameHash()
	}
}

// A conversion that has begun must finish before the file can be opened again.
func TestConversion_DoesNotBeginIfASeriesIsMissing(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 9)
	db := f.plain

	tx := newRowTx(db.catalogue, db.cluster, db.flusher.state, db.flusher.state)
	err := tx.update(db.file, func() error {
		tx.view.seriesTable().Drop(db.catalogue.metricsByName[podMetric(3, 0, 0)].number)
		return nil
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}

	if openAged(t, db.path, false).hasArchive() {
		t.Error("the damaged file has an archive, want none")
	}
}

func TestArchive_ForgetsTheRulesOfArchivedMetrics(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 0)
	f.apply(quarantine(0, 0, false, "lat{*}", allTime, "other"))
	for range 3 {
		f.runDay()
	}

	f.settle()
	if got, most := len(f.db.quarantineRuleIndex.cachedRulesByMetric), f.db.Stats().ResidentMetrics; got > most {
		t.Errorf("the rules of %d metrics are cached, want at most the %d resident ones", got, most)
	}
}
