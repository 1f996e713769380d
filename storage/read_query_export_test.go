package storage

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

// sameSketches compares the rows from Sketches with the rows from Walk that a query selects.
func sameSketches(t failer, db *DB, q window.Query) {
	t.Helper()
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		t.Fatal(err)
	}
	nodes, err := q.NodeMatcher()
	if err != nil {
		t.Fatal(err)
	}
	clone := func(r Row) Row { r.Sketch = slices.Clone(r.Sketch); return r }
	var want, got []Row
	index, err := db.Walk(ctx, func(r Row) error {
		inside := q.Span.IsAll() || !r.Bucket.Span().Intersect(q.Span).Empty()
		if r.Node != window.AllNodes && r.Quarantined == q.Quarantined && inside && sel.Match(r.Metric) && nodes.Match(r.Node) {
			want = append(want, clone(r))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	slices.SortFunc(want, func(a, b Row) int {
		return cmp.Or(cmp.Compare(a.Metric, b.Metric), cmp.Compare(a.Bucket.Start, b.Bucket.Start), cmp.Compare(a.Node, b.Node))
	})
	at, err := db.Sketches(ctx, q, federation.Grid{}, func(part []Row) error { got = append(got, part...); return nil })
	same := slices.EqualFunc(got, want, func(a, b Row) bool {
		return a.Metric == b.Metric && a.Node == b.Node && a.Bucket == b.Bucket && string(a.Sketch) == string(b.Sketch)
	})
	if err != nil || at != index || !same {
		t.Fatal(fmt.Sprintf("Sketches(%+v) at %d, %v:\n got %v\nwant %v at %d", q, at, err, got, want, index))
	}

	// The buckets with values are those of the export, and those of the other side of the quarantine.
	ids, listed := lists.SortedSet(lists.Map(want, func(r Row) string { return r.Node })), make(map[string]bool)
	_, err = db.EachBucketWithValues(ctx, BucketsQuery{Name: sel.Name(), Nodes: ids, Span: allTime, VisitorOf: func(m window.Metric) func(int, window.Span) {
		return func(node int, bucket window.Span) { listed[fmt.Sprint(m, ids[node], bucket)] = true }
	}})
	for _, r := range want {
		if err != nil || !listed[fmt.Sprint(r.Metric, r.Node, r.Bucket.Span())] {
			t.Fatal(fmt.Sprintf("EachBucketWithValues = %v, %v, want the bucket of %v", listed, err, r))
		}
	}
}

// A value whose time is known only to the hour is exported in a bucket of an hour.
func TestSketches_CoarseTimes(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, &Entry{Index: 2, Term: 1, Kind: KindCoarse, Coarse: []Coarse{{Name: "m", Width: window.Hour, Span: window.Hour.Bucket(7200).Span()}}})
	mustApply(t, db, batches(3, 0, batch(0, 1, 0, newDelta("m", "a", 7200, 1), newDelta("m", "a", 7210, 2), newDelta("other", "a", 7200, 3))))
	f := func(metric window.Metric, want ...window.Width) {
		t.Helper()
		var got []window.Width
		_, err := db.Sketches(ctx, checkedQuery(t, window.Query{Metric: metric, Span: window.Span{From: 7205, To: 7206}}), federation.Grid{}, func(part []Row) error {
			for _, r := range part {
				got = append(got, r.Bucket.Width)
			}
			return nil
		})
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("Sketches of %s have the widths %v, %v, want %v", metric, got, err, want)
		}
	}
	f("m", window.Hour, window.TenSeconds) // the window is widened to the hour
	f("other", window.TenSeconds)
}

func TestSketches_SendsKeepAliveWhileMetricsHaveNoRows(t *testing.T) {
	db := variantsDB{newDB(t), t}
	db.add(newDelta("lat", "a", 0, 1), newDelta("lat", "a", 1000, 1))
	req, parts := queryRequest{query: checkedQuery(t, window.Query{Metric: "lat", Span: spanOf(100, 200)})}, 0
	err := db.withPlanner(ctx, req, db.queryLimits, func(p *planner) error {
		e := &sketchExporter{rowMerger: newRowMerger(p.scanner), lastSentAt: time.Now().Add(-exportKeepAlive)}
		e.send = func([]Row, time.Duration) error { parts++; return nil }
		return e.run(p)
	})
	if err != nil || parts != 2 {
		t.Errorf("run() = %v after %d parts, want a keep-alive and the final part", err, parts)
	}
}

// A query moves the ends of a local month to midnight UTC. An export must not lose the hours between.
func TestSketches_WidenALocalMonth(t *testing.T) {
	db := newClockDB(t, window.Tiers{{Width: 10, KeepNode: day, KeepFleet: day}, {Width: window.Day}})
	zone := time.FixedZone("+02:00", 2*3600)
	first := time.Date(epoch.Year()-1, time.March, 1, 0, 0, 0, 0, zone)
	db.apply(batches(0, 0, batch(1, 1, db.ClockMs(), newDelta("m", "a", first.Unix(), 1))))

	exported := 0
	q := checkedQuery(t, window.Query{Metric: "m", Period: window.CalendarPeriod(first.Format("2006-01")), Zone: window.ZoneOf(zone)})
	_, err := db.Sketches(ctx, q, federation.Grid{}, func(part []Row) error {
		exported += len(part)
		return nil
	})
	if exported != 1 || err != nil {
		t.Errorf("Sketches = %d rows, %v, want the one with the month's first value", exported, err)
	}
}
