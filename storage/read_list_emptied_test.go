package storage

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestSearchMetrics_KeepsToTheVisibleNames(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0,
		newDelta("hidden_ms", "a", 0, 1), newDelta("shop_bytes", "a", 0, 1), newDelta("shop_ms", "a", 0, 1),
	)))

	scoped := VisibleNames(ctx, func(name string) bool { return name != "hidden_ms" })
	for limit := range 2 {
		list, all, err := db.SearchMetrics(scoped, limit, Filter{}, func(m window.Metric) bool { return m != "shop_bytes" })
		if err != nil || len(all) != 1 || len(list) != 1 || list[0].Metric != "shop_ms" {
			t.Errorf("SearchMetrics with the limit %d = %v of %v, %v, want only shop_ms", limit, list, all, err)
		}
	}
}

func TestSearchMetrics_SkipsEmptiedLabelSets(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0,
		newDelta("by_node", "a", 0, 1), newDelta("by_time", "a", 0, 1),
		newDelta("partly", "a", 0, 1), newDelta("partly", "b", 0, 1),
	)))

	mustDelete(t, db, deletion(3, 1000, "by_node", allTime, "a"))
	mustDelete(t, db, deletion(4, 1000, "by_time", window.Span{From: 0, To: 10}))
	mustDelete(t, db, deletion(5, 1000, "partly", allTime, "a"))

	first, all, err := db.SearchMetrics(ctx, 1, Filter{}, nil)
	if err != nil || len(all) != 1 || all["partly"] != 1 || len(first) != 1 || first[0].Metric != "partly" {
		t.Errorf("SearchMetrics = %v of %v, %v, want only the metric partly", first, all, err)
	}
}

func TestSearchMetrics_ListsAMetricThatHasOnlyReleasedValues(t *testing.T) {
	t.Parallel()
	db := newStepsDB(t, 0)
	for _, e := range []*Entry{
		deletion(0, 0, "n", allTime),
		quarantine(0, 0, false, "n", allTime),
		marked(0, 0, Marked{Deltas: []Delta{newDelta("n", "a", epoch.Unix(), 1)}}),
		quarantine(0, 0, true, "n", allTime),
	} {
		db.apply(e)
		if err := db.Settled(ctx, "n"); err != nil {
			t.Fatal(err)
		}
	}

	if first, all, err := db.SearchMetrics(ctx, 5, Filter{}, nil); len(first) != 1 || all["n"] != 1 || err != nil {
		t.Errorf("SearchMetrics = %v, %v, %v, want n", first, all, err)
	}
}

// A label set appears during a quarantine, and is released once only its wide bucket is left. Listings whose span begins
// within that bucket must have it.
func TestListings_HaveValuesThatWereReleasedIntoAWideBucket(t *testing.T) {
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t))
	tiers := window.Tiers{{Width: 10, KeepNode: 3600}, {Width: 600}}
	mustApply(t, db, &Entry{Index: 1, Term: 1, ClockMs: 1000, Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers}})
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta(`m{v="old"}`, "b", 0, 1))))
	mustDelete(t, db, quarantine(3, 1000, false, "m{*}", allTime, "b"))
	mustApply(t, db, batches(4, 1000, batch(1, 2, 0, newDelta(`m{v="new"}`, "b", 1100, 1))))
	for i := range int64(4) { // small steps, so that expiry is not suspended
		mustApply(t, db, &Entry{Index: 5 + uint64(i), Term: 1, ClockMs: (i + 1) * 3_000_000, Kind: KindTick})
		mustFlush(t, db)
	}
	mustDelete(t, db, quarantine(9, 12_000_000, true, "m{*}", allTime, "b"))

	f := func(from int64, want ...string) {
		t.Helper()
		filter := Filter{Span: window.Span{From: from, To: 2000}}
		if got, err := db.LabelValues(ctx, filter, "v"); err != nil || !slices.Equal(got, want) {
			t.Errorf("LabelValues from %d = %q, %v, want %q", from, got, err, want)
		}
		if got, err := db.FirstSeries(ctx, filter, 10); err != nil || len(got) != len(want) {
			t.Errorf("FirstSeries from %d = %v, %v, want %d", from, got, err, len(want))
		}
	}
	f(1000, "new")
	f(1200)
}
