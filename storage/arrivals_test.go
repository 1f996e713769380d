package storage

import (
	"fmt"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// wantArrivedUntil checks ArrivedUntil for the metric m in the three buckets from a time on.
func (db *liveDB) wantArrivedUntil(from, want int64) {
	db.t.Helper()
	span := window.Span{From: from, To: from + 30}
	got, err := db.ArrivedUntil(ctx, Filter{Names: []string{"m"}, Span: span})
	if err != nil || got != want {
		db.t.Errorf("ArrivedUntil(%v) = %d, %v, want %d", span, got, err, want)
	}
}

func TestPointDistances_NeverPredictALatePoint(t *testing.T) {
	for _, interval := range []int64{1, 2, 5, 7, 10, 12, 13, 15, 20, 25, 30, 45, 60, 300} {
		for phase := range int64(10) {
			distances := noDistances
			for i := range int64(40) {
				at := phase + i*interval
				actual := (at+interval)/10 - at/10

				got := distances.next()
				isCommon := interval%5 == 0
				if i >= 4 && (isCommon && got != actual || got > actual && interval > 2) {
					t.Fatalf("every %d s: %v predicts %d, want %d", interval, distances, got, actual)
				}
				distances = distances.add(actual)
			}
		}
	}
}

func TestArrivedUntil_StopsAtTheFirstOutstandingPoint(t *testing.T) {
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

func TestArrivedUntil_AwaitsAnOverdueSeriesOnlyInItsBuckets(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.values("m", "removed", 540, 600, 660)

	db.wantArrivedUntil(730, 760)
	db.wantArrivedUntil(770, 780)
	db.wantArrivedUntil(830, window.MaxTime)

	db.values("m", "fast", 690, 690, 690, 690, 690)
	db.wantArrivedUntil(730, 730)
}

func TestArrivedUntil_DoesNotAwaitAnIdleSeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.values("m", "idle", 660, 670, 680)
	db.report("m", "idle", false, 690)

	db.wantArrivedUntil(700, 730)
}

func TestArrivedUntil_PredictsOnlyImportedSeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.values("m", "a", 570, 630, 690)
	db.wantArrivedUntil(700, 730)

	db.restart()
	db.wantArrivedUntil(700, 700)

	db.values("m", "a", 750)
	db.wantArrivedUntil(790, 810)

	own := Batch{Producer: ProducerID{1}, Seq: 1, SeenMs: db.now * 1000, Deltas: []Delta{newDelta("m", "b", 780, 1)}}
	db.apply(batches(0, 0, own))
	db.wantArrivedUntil(790, 790)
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
