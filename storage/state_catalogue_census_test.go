package storage

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/window"
)

func (db *liveDB) wantCensus(at int64, metrics, nodes, series int) {
	db.t.Helper()
	db.checkAcrossRestart(func() {
		db.t.Helper()
		want := Census{Metrics: metrics, Nodes: nodes, Series: series}
		if got := db.CensusAt(at); got != want {
			db.t.Errorf("CensusAt(%d) at %d = %+v, want %+v", at, db.now, got, want)
		}
	})
}

func TestCensus_CountsLiveSeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	db.values(`m{a="1"}`, "x", 1000)
	db.values(`m{a="1"}`, "y", 1000)
	db.values(`m{a="2"}`, "z", 1000)
	db.report(`m{a="2"}`, "x", false, 1000) // never had a value
	db.wantCensus(window.MaxTime, 2, 3, 3)
	db.report(`m{a="2"}`, "z", true, 1010)
	db.wantCensus(window.MaxTime, 1, 2, 2)
	db.wait(3000)
	db.report(`m{a="1"}`, "x", false, db.now)
	db.wait(610)
	db.wantCensus(window.MaxTime, 1, 1, 1)
	db.values(`m{a="2"}`, "z", db.now)
	db.wantCensus(window.MaxTime, 2, 2, 2)
	db.wait(600)
	db.apply(deletion(0, 0, `m{a="1"}`, allTime, "x"))
	db.wantCensus(window.MaxTime, 1, 1, 1)
}

func TestCensus_CountsBackfillAtItsDataTime(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	db.wait(100_000)
	db.values("m", "x", 10_000)
	db.values("m", "y", 50_000)
	db.wantCensus(13_600, 1, 2, 2)
	db.wantCensus(13_610, 1, 1, 1)
	db.wantCensus(window.MaxTime, 0, 0, 0)
	if got := db.Census().Series; got != 1 {
		t.Errorf("Census has %d series during a backfill, want 1", got)
	}
	db.wait(4200)
	db.wantCensus(10_000, 0, 0, 0)
}

func TestCensus_LeavesOutExpiredSeries(t *testing.T) {
	for _, format := range []ClusterFormat{ClusterFormat1, ClusterFormat2} {
		db := newLiveDB(t, format, window.Tiers{{Width: 10, KeepNode: 10, KeepFleet: 10}})
		db.values("m", "x", 1000)
		db.wantCensus(1000, 1, 1, 1)
		db.wait(30)
		db.wantCensus(1000, 0, 0, 0)
	}
}

// The incremental counts equal a recount of the index after any sequence of changes.
func TestCensus_MatchesARecount(t *testing.T) {
	db := newLiveDB(t, ClusterFormat6, window.ForeverTiers())
	r := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		metric, node, at := fmt.Sprintf(`m{a="%d"}`, r.IntN(5)), fmt.Sprint(r.IntN(150)), (db.now-r.Int64N(40_000))/10*10
		switch n := r.IntN(100); {
		case n < 50:
			db.values(metric, node, at)
		case n < 90:
			db.report(metric, node, n < 75, at)
		case n < 99:
			db.wait(r.Int64N(900))
		default:
			db.apply(deletion(0, 0, metric, allTime, node[:1]+"*"))
		}
		series, metrics, nodes := 0, map[uint32]bool{}, map[uint32]bool{}
		tracked, trackedMetrics, trackedNodes := 0, map[uint32]bool{}, map[uint32]bool{}
		for _, m := range db.catalogue.metricsByNumber {
			for n := range db.catalogue.nodeCount {
				if s := m.recentSeries.find(n); s != nil && s.hasNotEnded() {
					tracked, trackedMetrics[m.number], trackedNodes[n] = tracked+1, true, true
				}
				if s := m.recentSeries.find(n); s != nil && s.isCountedInCensus() {
					metrics[m.number], nodes[n] = true, true
					if s.Last >= AliveFrom(at) {
						series++
					}
				}
			}
		}
		if got, want := db.Tracked(), (Tracked{len(trackedMetrics), len(trackedNodes), tracked}); got != want {
			t.Fatalf("Tracked = %+v, want %+v", got, want)
		}
		got, all := db.CensusAt(at), db.CensusAt(window.MinTime)
		for kind, want := range map[share.Kind]int{
			share.LiveMetrics: all.Metrics, share.LiveNodes: all.Nodes, share.LiveSeries: all.Series,
			share.OpenMetrics: len(trackedMetrics), share.OpenNodes: len(trackedNodes), share.OpenSeries: tracked,
		} {
			if size := db.Shares().Sizes(kind, "m", share.Source{}).Name; size != want {
				t.Fatalf("Sizes(%d, m) = %d, want %d", kind, size, want)
			}
		}
		if got.Series != series || all.Metrics != len(metrics) || all.Nodes != len(nodes) {
			t.Fatalf("CensusAt(%d) = %+v, and %+v in all, want %d series, and %d metrics and %d nodes in all", at, got, all, series, len(metrics), len(nodes))
		}
	}
}

func TestCensus_EvictionSkipsMetricsWithoutRecentSeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	db.values("old", "x", db.now)
	db.wait(4200)
	db.values("m", "x", db.now)
	old := db.catalogue.metricsByNumber[0]
	db.catalogue.metricsByNumber[0] = nil // a visit would panic
	db.wait(4200)
	db.catalogue.metricsByNumber[0] = old
	db.values("old", "x", db.now)
	db.wait(4200)
	if db.Tracked() != (Tracked{}) {
		t.Errorf("Tracked = %+v, want all series evicted", db.Tracked())
	}
}
