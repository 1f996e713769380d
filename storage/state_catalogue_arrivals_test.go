package storage

import (
	"fmt"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

// arrivals returns the arrivals of the metric m in the three buckets from a time on.
func (db *liveDB) arrivals(from int64) federation.Arrivals {
	db.t.Helper()
	s, err := db.Arrivals(ctx, Filter{Names: []string{"m"}, Span: window.Span{From: from, To: from + 30}})
	if err != nil {
		db.t.Fatal(err)
	}
	return s
}

func (db *liveDB) wantArrivedUntil(from, want int64) {
	db.t.Helper()
	if got := db.arrivals(from).Until; got != want {
		db.t.Errorf("Arrivals from %d: Until = %d, want %d", from, got, want)
	}
}

func TestArrivals_StopsAtTheFirstOutstandingPoint(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.wantArrivedUntil(700, window.MaxTime)

	db.values("m", "new", 690)
	db.wantArrivedUntil(700, 730)

	db.values(`m{a="1"}`, "slow", 540, 600, 660)
	db.values(`m{a="2"}`, "slow", 540, 600, 660)
	db.values(`m{a="2"}`, "slow", 100) // a late value is no point of the schedule
	db.wantArrivedUntil(700, 720)

	db.values(`m{a="1"}`, "slow", 720)
	db.wantArrivedUntil(700, 720)

	db.report(`m{a="2"}`, "slow", false, 720)
	db.wantArrivedUntil(700, 730)

	db.values("m", "fast", 680, 680, 690, 690, 700, 700, 710)
	db.wantArrivedUntil(700, 710)

	db.report("m", "fast", true, 710)
	db.wantArrivedUntil(700, 730)
}

func TestArrivals_AwaitsAnOverdueSeriesOnlyInItsBuckets(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.values("m", "removed", 540, 600, 660)

	db.wantArrivedUntil(730, 760)
	db.wantArrivedUntil(770, 780)
	db.wantArrivedUntil(830, window.MaxTime)

	db.values("m", "fast", 690, 690, 690, 690, 690)
	db.wantArrivedUntil(730, 730)
}

func TestArrivals_DoesNotAwaitAnIdleSeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.values("m", "idle", 660, 670, 680)
	db.report("m", "idle", false, 690)

	db.wantArrivedUntil(700, 730)
}

func TestArrivals_PredictsOnlyImportedSeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.values("m", "a", 570, 630, 690)
	db.wantArrivedUntil(700, 730)

	db.restart()
	db.wantArrivedUntil(700, window.MinTime)
	db.wantArrivedUntil(900, window.MaxTime)

	db.values("m", "a", 750)
	db.wantArrivedUntil(790, 800)

	own := Batch{Producer: ProducerID{1}, Seq: 1, SeenMs: db.now * 1000, Deltas: []Delta{newDelta("m", "b", 780, 1)}}
	db.apply(batches(0, 0, own))
	db.wantArrivedUntil(990, window.MinTime)
}

// BenchmarkArrivals reads 100,000 series. LiveUntil, which most queries of the present call too, is the reference.
func BenchmarkArrivals(b *testing.B) {
	db := newLiveDB(b, ClusterFormat7, window.ForeverTiers())
	for at := int64(600); at < 900; at += 60 {
		for route := range 50 {
			var write Marked
			for node := range 2000 {
				write.Deltas = append(write.Deltas, newDelta(fmt.Sprintf(`m{route="%d"}`, route), fmt.Sprint(node), at, 1))
			}
			db.apply(marked(0, 0, write))
		}
	}

	b.Run("Arrivals", func(b *testing.B) {
		for b.Loop() {
			db.arrivals(890)
		}
	})
	b.Run("LiveUntil", func(b *testing.B) {
		for b.Loop() {
			if _, err := db.LiveUntil(ctx, Filter{Names: []string{"m"}}, window.MaxTime); err != nil {
				b.Fatal(err)
			}
		}
	})
}

func TestSomeNodeIDs_AlwaysChoosesTheSameNodes(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	for node := range 20 {
		db.values("m", fmt.Sprint(node), 100)
	}

	for range 5 {
		got, err := db.SomeNodeIDs(ctx, Filter{Names: []string{"m"}}, 3)
		if want := []string{"0", "1", "2"}; err != nil || !slices.Equal(got, want) {
			t.Fatalf("SomeNodeIDs = %v, %v, want %v", got, err, want)
		}
	}
}
