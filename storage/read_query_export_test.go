package storage

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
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
	var want, got, fleet []Row
	index, err := db.Walk(ctx, func(r Row) error {
		inside := q.Span.IsAll() || !r.Bucket.Span().Intersect(q.Span).Empty()
		switch {
		case r.Quarantined != q.Quarantined || !inside || !sel.Match(r.Metric):
		case r.Node == window.AllNodes:
			r.Nodes = slices.Clone(r.Nodes)
			fleet = append(fleet, r)
		case nodes.Match(r.Node):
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

	// The export is refused exactly if a fleet row lists a selected node whose own row is gone.
	var wholeFrom int64
	for _, f := range fleet {
		for _, node := range f.Nodes {
			covers := func(r Row) bool {
				return r.Metric == f.Metric && r.Node == node && r.Bucket.Span().Overlaps(f.Bucket.Span())
			}
			if nodes.Match(node) && !slices.ContainsFunc(want, covers) {
				wholeFrom = max(wholeFrom, f.Bucket.End())
			}
		}
	}
	collect := func(part []Row) error { got = append(got, part...); return nil }
	if wholeFrom != 0 {
		_, err := db.Sketches(ctx, q, federation.Grid{}, collect)
		if e, ok := errors.AsType[*window.InputError](err); !ok || e.Reason != window.ReasonRange || len(got) > 0 {
			t.Fatal(fmt.Sprintf("Sketches(%+v) = %d rows, %v, want a refusal for the values before %d", q, len(got), err, wholeFrom))
		}
		if q.Span.IsAll() {
			q.Span = allTime
		}
		q.Span.From = wholeFrom
		if q.Span.From >= q.Span.To {
			return
		}
	}

	at, err := db.Sketches(ctx, q, federation.Grid{}, collect)
	same := slices.EqualFunc(got, want, func(a, b Row) bool {
		return a.Metric == b.Metric && a.Node == b.Node && a.Bucket == b.Bucket && string(a.Sketch) == string(b.Sketch)
	})
	if err != nil || at != index || !same {
		t.Fatal(fmt.Sprintf("Sketches(%+v) at %d, %v:\n got %v\nwant %v at %d", q, at, err, got, want, index))
	}

	sameBuckets(t, db, sel.Name(), q.Span)
}

// sameBuckets compares EachBucketWithValues with Sketches on both sides of the quarantine, for all nodes but the first.
func sameBuckets(t failer, db *DB, name string, span window.Span) {
	t.Helper()
	if span.IsAll() {
		span = allTime
	}

	var exported []Row
	isKnown := false
	for _, isQuarantined := range []bool{false, true} {
		q := window.Query{Metric: window.Metric(name + "{*}"), Span: span, Quarantined: isQuarantined}
		collect := func(part []Row) error { exported = append(exported, part...); return nil }
		_, err := db.Sketches(ctx, q, federation.Grid{}, collect)
		if e, ok := errors.AsType[*window.InputError](err); ok { // the start that it advises must work
			from, _ := time.Parse(time.RFC3339, regexp.MustCompile(`\S+Z`).FindString(e.Message))
			q.Span.From, err = from.Unix(), nil
			if q.Span.From < q.Span.To {
				_, err = db.Sketches(ctx, q, federation.Grid{}, collect)
			}
		}
		if err != nil && !errors.Is(err, window.ErrUnknownMetric) {
			t.Fatal(err)
		}
		isKnown = isKnown || err == nil
	}

	ids := lists.SortedSet(lists.Map(exported, func(r Row) string { return r.Node }))
	if len(ids) > 1 {
		ids = ids[1:]
	}
	ids = append(ids, "an unknown node")

	got, want := make(map[string]bool), make(map[string]bool)
	for _, r := range exported {
		if slices.Contains(ids, r.Node) {
			want[fmt.Sprint(r.Metric, " ", r.Node, " ", r.Bucket.Span())] = true
		}
	}
	hasValues, err := db.EachBucketWithValues(ctx, BucketsQuery{Name: name, Nodes: ids, Span: span, VisitorOf: func(m window.Metric) func(int, window.Span) {
		return func(node int, bucket window.Span) { got[fmt.Sprint(m, " ", ids[node], " ", bucket)] = true }
	}})
	if err != nil || hasValues != isKnown || !maps.Equal(got, want) {
		t.Fatal(fmt.Sprintf("EachBucketWithValues(%s, %v) = %v, %v:\n got %v\nwant %v, %v", name, span, hasValues, err, got, want, isKnown))
	}
}

func TestEachBucketWithValues_SeesArchivedAndQuarantinedSeries(t *testing.T) {
	db := newErasureDB(t)
	db.write(`lat{a="x"} a`, `lat{a="x"} b`, `lat{a="y"} c`, "lat d", "other b")
	db.quarantine(false, "lat{*}", "c")
	sameBuckets(t, db.DB, "lat", allTime)

	db.nowSecs += 3 * int64(window.Day)
	db.write("other e")
	db.archiveAll()
	sameBuckets(t, db.DB, "lat", allTime)

	db.delete(`lat{a="x"}`, "b")
	sameBuckets(t, db.DB, "lat", allTime)
	sameBuckets(t, db.DB, "unknown", allTime)
}

func TestEachBucketWithValues_SeesValuesThatAreReleasedMeanwhile(t *testing.T) {
	db := newErasureDB(t)
	db.write("lat a", "lat b")
	db.quarantine(false, "lat{*}", "b")

	// The release comes once the view of the visible values is open.
	db.testHookOpenView = func() {
		db.testHookOpenView = nil
		db.apply(&Entry{Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: Deletion{Metric: "lat{*}", Span: allTime}, Release: true}})
	}
	isSeen := false
	_, err := db.EachBucketWithValues(ctx, BucketsQuery{Name: "lat", Nodes: []string{"b"}, Span: allTime, VisitorOf: func(window.Metric) func(int, window.Span) {
		return func(int, window.Span) { isSeen = true }
	}})
	if err != nil || !isSeen {
		t.Errorf("EachBucketWithValues = %v, and visits the bucket: %v, want true", err, isSeen)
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
	sameBuckets(t, db, "m", window.Span{From: 9000, To: 9001})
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
