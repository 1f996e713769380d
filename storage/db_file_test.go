package storage

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// newMostlyExpiredDB returns a DB whose file is mostly free pages: some hours of data from 80
// nodes, of which only the last minutes are retained.
func newMostlyExpiredDB(t *testing.T, hours int) *DB {
	t.Helper()
	db := mustOpen(t, t.TempDir()+"/state.db", manualFlush(t))
	tiers := window.Tiers{{Width: 10, KeepNode: 600, KeepFleet: 600}, {Width: 3600, KeepNode: 7200, KeepFleet: 7200}}
	mustApply(t, db, &Entry{Index: 1, Term: 1, ClockMs: 1000, Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers}})
	index := uint64(1)
	for hour := range hours {
		for bucket := range 360 {
			index++
			at := int64(hour*3600 + bucket*10)
			var ds []Delta
			for n := range 80 {
				ds = append(ds, newDelta("m", fmt.Sprintf("node-%d", n), at, int64(n), at, at*at*int64(n+1)*7919))
			}
			mustApply(t, db, batches(index, at*1000+10_000, batch(0, index-1, 0, ds...)))
		}
		mustFlush(t, db)
	}
	return db
}

func TestExpiry_FreedPagesAreReused(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	db := newMostlyExpiredDB(t, 12)
	size, _ := db.file.SizeAndFree()
	if rows := int64(12 * 3600 / 10 * 80); size > rows*15 {
		t.Errorf("%d bytes for %d rows that have come and mostly gone", size, rows)
	}
	if n := countOf(t, db); n != 3*80*360*2 {
		t.Errorf("%d values are left, want the two hours that are kept", n)
	}
	if infos, _, err := db.Metrics(ctx, nil, Filter{}); err != nil || infos[0].Count != 12*360*80*3 || infos[0].Buckets != 12*360 {
		t.Errorf("Metrics = %+v, %v, want everything that was ever counted", infos, err)
	}
}

func TestOpen_CompactsAMostlyEmptyFile(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	db := newMostlyExpiredDB(t, testenv.Rounds(3, 12))
	// Check with the retained data, and again after that has expired too.
	mustApply(t, db, &Entry{Index: 1 << 20, Term: 1, ClockMs: 100 * 3600_000, Kind: KindAcceptClock})
	mustFlush(t, db)
	want := hashOf(t, db)
	before, _ := db.file.SizeAndFree()
	path := db.path
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path+".compact", []byte("left by a crash"), 0o600); err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	o := manualFlush(t)
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	again := mustOpen(t, path, o)
	if size, _ := again.file.SizeAndFree(); size*2 > before || !strings.Contains(log.String(), "msg=compacted") {
		t.Errorf("%d bytes after Open, %d before; log %q", size, before, &log)
	}
	if got := hashOf(t, again); got != want {
		t.Error("the content is another one after compacting")
	}
	if _, err := os.Stat(path + ".compact"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the temporary file is still there: %v", err)
	}
	if _, err := Open(path, manualFlush(t)); !errors.Is(err, ErrLocked) {
		t.Errorf("Open of a compacted file that is in use = %v, want ErrLocked", err)
	}
	mustApply(t, again, batches(1<<21, 0, batch(7, 1, 100*3600_000, newDelta("m", "a", 100*3600-10, 1))))
	if err := again.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := VerifyFile(path); err != nil {
		t.Errorf("VerifyFile = %v", err)
	}
}

func TestCompact_WithConcurrentReaders(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	db := newMostlyExpiredDB(t, testenv.Rounds(3, 12))
	want := hashOf(t, db)
	v, err := db.openView(ctx, nil) // a reader of the old file
	if err != nil {
		t.Fatal(err)
	}
	before, _ := db.file.SizeAndFree()
	if err := db.Compact(ctx); err != nil {
		t.Fatalf("Compact = %v", err)
	}
	if size, _ := db.file.SizeAndFree(); size >= before {
		t.Errorf("%d bytes after Compact, %d before", size, before)
	}
	rows := 0
	if err := v.walk(ctx, func(Row) error { rows++; return nil }); err != nil || rows == 0 {
		t.Errorf("the reader of the old file: %d rows, %v", rows, err)
	}
	v.close()
	if hashOf(t, db) != want {
		t.Error("the content is another one after Compact")
	}
	index, _ := db.Applied()
	mustApply(t, db, batches(index+1, 0, batch(9, 1, db.ClockMs(), newDelta("m", "late", db.ClockMs()/1000-20, 5))))
	mustFlush(t, db)
	if again := reopen(t, db); hashOf(t, again) != hashOf(t, db) {
		t.Error("the data flushed after Compact is not in the file")
	}
}

// A snapshot's heads may be older than its file. The file's retention cutoffs then apply.
func TestView_UsesCutoffsOfALaterFlush(t *testing.T) {
	db := mustOpen(t, t.TempDir()+"/state.db", manualFlush(t))
	tiers := window.Tiers{{Width: 10, KeepNode: 60, KeepFleet: 60}, {Width: 60, KeepNode: 600, KeepFleet: 600}}
	mustApply(t, db, &Entry{Index: 1, Term: 1, ClockMs: 1000, Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers}})
	mustApply(t, db, batches(2, 1000, batch(0, 1, 0, newDelta("m", "a", 0, 1), newDelta("m", "a", 50, 2))))
	q := window.Query{Metric: "m", Nodes: []string{"a"}, Span: window.Span{From: 50, To: 60}}
	if a := mustQuery(t, db, q); a.Count() != 1 || a.Span != q.Span {
		t.Errorf("%d values in %v, want the one of the bucket", a.Count(), a.Span)
	}
	db.testHookOpenView = once(func() {
		mustApply(t, db, &Entry{Index: 3, Term: 1, ClockMs: 200_000, Kind: KindTick})
		mustFlush(t, db)
	})
	want := window.Span{From: 0, To: 60}
	if a := mustQuery(t, db, q); a.AppliedIndex != 3 || a.Count() != 2 || a.Span != want || a.Results[0].Span != want {
		t.Errorf("index %d, %d values in %v, want 3 with the whole minute that is kept", a.AppliedIndex, a.Count(), a.Span)
	}
}

func TestOpenView_DeclaresItsWait(t *testing.T) {
	db := newDB(t)
	var waits progress.Waits
	var whileOpening bool
	db.testHookOpenView = func() { whileOpening = waits.IsWaiting() }

	v, err := db.openView(progress.WithWaits(t.Context(), &waits), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer v.close()

	if !whileOpening || waits.IsWaiting() {
		t.Errorf("IsWaiting = %v while opening and %v after it, want true and false", whileOpening, waits.IsWaiting())
	}
}
