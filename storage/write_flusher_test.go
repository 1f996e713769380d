package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// pagesWritten returns how many pages a flush allocates, and so writes.
func pagesWritten(t *testing.T, db *DB) int64 {
	t.Helper()
	before := db.file.Stats()
	mustFlush(t, db)
	after := db.file.Stats()
	return after.TxStats.GetPageCount() - before.TxStats.GetPageCount()
}

func TestFlush_DoesNotWriteAPagePerLabelSet(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const labelSets, history = 250, 3600
	db := newDB(t)
	scrape := func(from, to int64) {
		var deltas []Delta
		for start := from; start < to; start += 10 {
			for i := range int64(labelSets) {
				deltas = append(deltas, newDelta(fmt.Sprintf(`m{route="/%d"}`, i), "pod", start, i*start, start*start))
			}
		}
		index, _ := db.Applied()
		mustApply(t, db, batches(index+1, to*1000, Batch{Producer: producerID(0), Seq: index, Deltas: deltas}))
	}
	for scrape(0, history); db.hasDataToFlush() || db.flusher.hasMaintenanceBacklog; {
		mustFlush(t, db)
	}
	var pages int64
	// the third flush completes a chunk span and an hour
	for start := int64(history); start < history+60; start += 10 {
		scrape(start, start+10)
		pages += pagesWritten(t, db)
	}
	if pages > labelSets {
		t.Errorf("six flushes write %d pages for %d label sets", pages, labelSets)
	}
}

func TestFlush_WritesOnlyChangedProducers(t *testing.T) {
	const many = 20_000
	db := newDB(t)
	all := make([]Batch, many)
	for i := range all {
		all[i] = batch(i, 1, 1000)
	}
	mustApply(t, db, batches(2, 1000, all...))
	whole := pagesWritten(t, db)
	mustApply(t, db, batches(3, 1000, batch(7, 2, 1000), batch(many, 1, 1000)))
	if pages := pagesWritten(t, db); pages > whole/4 {
		t.Errorf("two producers cost %d pages, all of them %d", pages, whole)
	}
	rows := db.flusher.producers.RowCount()
	later := 1000 + producerTTL.Milliseconds()
	mustApply(t, db, &Entry{Index: 4, Term: 1, ClockMs: later, Kind: KindAcceptClock})
	mustFlush(t, db)
	mustApply(t, db, batches(5, later, batch(many+1, 1, later)))
	mustFlush(t, db)
	if db = reopen(t, db); db.Census().Producers != 1 || db.flusher.producers.RowCount() != rows {
		t.Errorf("%d producers in %d rows after the others expired, want 1 producer in the same %d rows",
			db.Census().Producers, db.flusher.producers.RowCount(), rows)
	}
}

func TestFlush_WaitsForMorePointsOfManyStreams(t *testing.T) {
	for _, c := range []struct {
		streams     int
		every, want time.Duration
	}{
		{minMarksToDefer - 1, 15 * time.Second, 5 * time.Second},
		{minMarksToDefer, time.Second, 5 * time.Second},
		{minMarksToDefer, 7 * time.Second, 25 * time.Second},
		{minMarksToDefer, 31 * time.Second, 95 * time.Second},
		{minMarksToDefer, time.Hour, time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), Options{})
			mustApply(t, db, initEntry())
			synctest.Wait() // for the flush of that entry
			began := time.Now()
			for round := 0; db.Stats().Flushes == 1; time.Sleep(time.Second) {
				synctest.Wait()
				if db.Stats().Flushes > 1 {
					break
				}
				if time.Since(began)%c.every == 0 {
					scrapeStreams(t, db, c.streams, round)
					round++
				}
				if time.Since(began) == 6*time.Second && c.every > 6*time.Second {
					wantPremerged(t, db, c.streams)
				}
			}
			if got := time.Since(began); got < c.want || got > c.want+time.Second {
				t.Errorf("%d streams, a point every %v: their first flush is after %v, want %v", c.streams, c.every, got, c.want)
			}
		})
	}
}

func TestFlush_HistoryThatIsLoadedIntoANewClusterNeedsNoRollup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), Options{})
		first := initEntry()
		first.ClockMs = epoch.UnixMilli()
		mustApply(t, db, first)
		synctest.Wait()

		mustApply(t, db, marked(2, epoch.UnixMilli(), Marked{Deltas: []Delta{newDelta("m", "a", 0, 1)}}))
		mustFlush(t, db)
		if s := db.Stats(); s.RowsWritten < uint64(len(first.Cluster.Tiers)) || s.RowsRolledUp != 0 {
			t.Errorf("the flushes wrote %d rows and rolled up %d, want rows in each tier, and no rollup", s.RowsWritten, s.RowsRolledUp)
		}
	})
}

func TestFlush_DoesNotWaitWithABacklogOfEachStream(t *testing.T) {
	db := newDB(t)
	var list []Marked
	for i := range minMarksToDefer {
		m := Marked{Marks: []Mark{{Key: MarkKey{1, byte(i)}, Value: []byte{1}}}}
		for point := range int64(pointsPerMarkToFlush) {
			m.Deltas = append(m.Deltas, newDelta("m", fmt.Sprint("pod-", i), 10*point, 1))
		}
		list = append(list, m)
	}
	mustApply(t, db, marked(2, 1000, list...))
	if db.shouldDeferFlush() {
		t.Error("the flush waits, although each stream has brought enough points at once")
	}
}

// scrapeStreams changes the marks of some streams, and adds a value of each to one bucket.
func scrapeStreams(t *testing.T, db *DB, streams, round int) {
	t.Helper()
	value := func(round int) []byte { return binary.AppendUvarint(nil, uint64(round))[:min(1, round)] }
	var list []Marked
	for i := range streams {
		mark := Mark{Key: MarkKey{1, byte(i)}, Before: MarkHash(value(round)), Value: value(round + 1)}
		list = append(list, Marked{Marks: []Mark{mark}, Deltas: []Delta{newDelta("m", fmt.Sprint("pod-", i), 0, 1)}})
	}
	index, _ := db.Applied()
	mustApply(t, db, marked(index+1, 1000, list...))
}

func wantPremerged(t *testing.T, db *DB, deltas int) {
	t.Helper()
	if merges := db.currentHead.ensureBucket(0, 0).cachedMerges; len(merges) != 1 || merges[0].deltaCount != deltas {
		t.Errorf("the bucket has %d merges after a deferred flush, want one of %d deltas", len(merges), deltas)
	}
	if n := mustQuery(t, db, window.Query{Metric: "m"}).Count(); n != uint64(deltas) {
		t.Errorf("%d values, want %d", n, deltas)
	}
}

// Each transaction of a delete and a rollup must leave a file that passes verification.
func TestFlusher_MaintainsInValidSteps(t *testing.T) {
	sm, f, file := newParts(t)
	var deltas []Delta
	for i := range 60 {
		deltas = append(deltas, newDelta("m", fmt.Sprint(i%3), int64(i/3*10), 1))
	}
	sm.mustApply(t, batches(2, 1000, batch(1, 1, 0, deltas...)))
	if _, err := f.writeHead(file, sm.freeze(nil), 0, nil); err != nil {
		t.Fatal(err)
	}
	sm.removalInput.matchesAnyNode = true
	sm.mustApply(t, deletion(3, 600_000, "m", allTime, "1"))
	counts, err := f.writeHead(file, sm.freeze(nil), 0, nil)
	if err != nil || f.canMaintain() {
		t.Fatalf("writeHead without a budget = %v, and canMaintain = %v, want nil and false", err, f.canMaintain())
	}
	steps, dropped := 0, counts.rowsDropped
	for f.rowBudget = 1000; f.canMaintain(); steps++ {
		counts, err := f.maintain(file, 5)
		v := verifier{ctx: ctx, stopSignal: new(stopSignal)}
		err = errors.Join(err, file.Read(func(tx *bbolt.Tx) error { return v.check(tx, file.Disk) }))
		dropped += counts.rowsDropped
		if err != nil || len(v.Damaged) > 0 {
			t.Fatalf("step %d: %v, damaged %v", steps, err, v.Damaged)
		}
	}
	if steps < 10 || dropped != 20 || !f.isUpToDate(3, 0) {
		t.Errorf("%d steps dropped %d rows, up to date: %v, want at least 10 steps, 20 rows and true", steps, dropped, f.isUpToDate(3, 0))
	}
}
