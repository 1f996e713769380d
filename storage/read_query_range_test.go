package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// With windows of an hour and steps of a minute, each row is in sixty windows but is read once.
func TestRolling_ReadsARowOnce(t *testing.T) {
	db := newDB(t)
	const buckets = 6 * 60 // one-minute buckets
	for i := range uint64(buckets) {
		mustApply(t, db, batches(2+i, 0, batch(0, 1+i, 0, newDelta("m", fmt.Sprint("n", i%7), int64(i)*60, int64(i)))))
	}
	mustFlush(t, db)
	q := window.Query{Metric: "m", Span: spanOf(3600, buckets*60), Step: time.Minute, Range: time.Hour}
	for _, nodes := range [][]string{nil, {"*[0-9]"}} {
		q.Nodes = nodes
		a := mustQuery(t, db, q)
		if len(a.Results) != buckets-60 || a.BucketsMerged != buckets-1 {
			t.Errorf("%d windows read %d rows for %d buckets", len(a.Results), a.BucketsMerged, buckets)
		}
		for i, r := range a.Results {
			if r.Count != 60 || r.Nodes != 7 {
				t.Errorf("window %d has %d values of %d nodes, want 60 of 7", i, r.Count, r.Nodes)
			}
		}
	}
}

// The first step begins at the hour to which the span is widened, and its window reaches into the
// previous hour. That also holds for data in the head.
func TestRolling_ReachesBackFromTheWidenedSpan(t *testing.T) {
	c := newClockDB(t, window.StandardTiers())
	now := epoch.UnixMilli()
	for range 20 * 24 {
		now += testHour
		c.apply(&Entry{ClockMs: now, Kind: KindTick})
	}
	mustFlush(t, c.DB)
	hour := epoch.Truncate(time.Hour).Add(24 * time.Hour)
	late := newDelta("m", "a", hour.Add(-55*time.Minute).Unix(), 7)
	c.apply(&Entry{ClockMs: now, Kind: KindBatches, Batches: []Batch{{Producer: producerID(1), Seq: 1, SeenMs: now, Hash: 1, Deltas: []Delta{late}}}})
	q := window.Query{Metric: "m", ByNode: true, Step: time.Minute, Range: 10 * time.Minute, Span: window.Between(hour.Add(50*time.Minute), hour.Add(51*time.Minute))}
	for _, where := range []string{"in memory", "in the file"} {
		a := mustQuery(t, c.DB, q)
		want := window.Between(hour.Add(-time.Hour), hour.Add(time.Hour))
		if len(a.Results) != 1 || a.Results[0].Count != 1 || a.Results[0].Span != want {
			t.Errorf("%s: %+v, want one value in %v", where, a.Results, want)
		}
		mustFlush(t, c.DB)
	}
}
