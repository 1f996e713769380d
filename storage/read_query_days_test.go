package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// Daily steps in New York across a daylight saving change, while hourly buckets are retained and
// after they expire.
func TestQuery_FollowsTheDaysOfAZone(t *testing.T) {
	l, err := time.LoadLocation("America/New_York")
	if err != nil {
		t.Fatal(err)
	}
	db := mustOpen(t, t.TempDir()+"/state.db", manualFlush(t))
	cluster := testCluster()
	cluster.Tiers = window.Tiers{{Width: 10, KeepNode: 86400, KeepFleet: 86400}, {Width: 3600, KeepNode: 10 * 86400, KeepFleet: 10 * 86400}, {Width: 86400}}
	at := func(day, hour int) int64 { return time.Date(2026, 3, day, hour, 0, 0, 0, l).Unix() }
	clock := func(index uint64, unix int64) *Entry { return &Entry{Index: index, Term: 1, ClockMs: unix * 1000} }
	first := clock(1, at(11, 0))
	first.Kind, first.Cluster = KindInit, cluster
	mustApply(t, db, first)
	values := clock(2, at(11, 0))
	values.Kind = KindBatches
	values.Batches = []Batch{batch(1, 1, at(11, 0)*1000,
		newDelta("m", "a", at(7, 0), 1), newDelta("m", "a", at(7, 23), 2),
		newDelta("m", "a", at(8, 0), 3), newDelta("m", "a", at(8, 23), 4), // a day of 23 hours
		newDelta("m", "a", at(9, 0), 5), newDelta("m", "a", at(9, 23), 6))}
	if out := mustApply(t, db, values); out[0].Status != Applied {
		t.Fatal(out)
	}
	q := window.Query{Metric: "m", Step: 24 * time.Hour, Zone: window.ZoneOf(l)}
	f := func(want string) {
		t.Helper()
		mustFlush(t, db)
		got := ""
		a := mustQuery(t, db, q)
		for _, r := range a.Results {
			got += fmt.Sprintf("%s %d %v-%v, ", time.Unix(r.Span.From, 0).UTC().Format("02T15"), r.Count, r.Min, r.Max)
		}
		if a.UTCUntil != 0 {
			got += "UTC until " + time.Unix(a.UTCUntil, 0).UTC().Format("02T15")
		}
		if got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
	f("07T05 2 1-2, 08T05 2 3-4, 09T04 2 5-6, ")
	q.Range = 48 * time.Hour
	f("06T05 2 1-2, 07T05 4 1-4, 08T05 4 3-6, ")
	q.Range = 0
	// 8 March ends at UTC midnight once only daily buckets are retained.
	later := clock(3, time.Date(2026, 3, 19, 0, 0, 0, 0, time.UTC).Unix())
	later.Kind = KindAcceptClock
	mustApply(t, db, later)
	f("07T00 1 1-1, 08T00 3 2-4, 09T04 2 5-6, UTC until 09T04")
}
