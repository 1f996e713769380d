package storage

import (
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
