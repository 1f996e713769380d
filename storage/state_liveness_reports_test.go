package storage

import (
	"errors"
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestReports_AddNamesFromFormat6(t *testing.T) {
	db := newLiveDB(t, ClusterFormat5, window.ForeverTiers())
	db.report("m", "early", false, 100)
	db.wantLive(Filter{}, "")
	if n := db.catalogue.nodeCount; n != 0 || db.catalogue.metricCount != 0 {
		t.Errorf("format 5 has %d nodes and %d metrics, want none", n, db.catalogue.metricCount)
	}
	db.apply(&Entry{Kind: KindFormat, Format: ClusterFormat6})
	db.report("m", "idle", false, 1000, 1040)
	db.report("m", "ended", true, 1000)
	db.wantLive(Filter{}, "idle 1000-1080")
	db.values("m", "idle", 1100)
	db.wantLive(Filter{}, "idle 1000-1110")
}

func TestReports_ShowNoSeriesWithoutValues(t *testing.T) {
	db := newLiveDB(t, ClusterFormat6, window.ForeverTiers())
	db.values("m", "busy", 700, 900)
	db.report("m", "idle", false, 700)
	for i := range 4 * minMetricsForLabelIndex {
		db.report(fmt.Sprintf(`idle{i="%d"}`, i), "idle", false, 900)
	}
	db.checkAcrossRestart(func() {
		metrics, _, err := db.Metrics(ctx, nil, Filter{})
		_, names, firstErr := db.SearchMetrics(ctx, 10, Filter{}, nil)
		nodes, _, nodesErr := db.Nodes(ctx, "m", federation.Grid{})
		if err := errors.Join(err, firstErr, nodesErr); err != nil || len(metrics) != 1 || len(names) != 1 || len(nodes) != 1 {
			t.Errorf("metrics %v, names %v, nodes %v, %v, want one of each", metrics, names, nodes, err)
		}
		for _, metric := range []window.Metric{"idle", "idle{*}", `idle{i="1"}`} {
			_, err := db.Query(ctx, checkedQuery(t, window.Query{Metric: metric}))
			want := fmt.Sprintf("%q: %v", metric.Name(), window.ErrUnknownMetric)
			if !errors.Is(err, window.ErrUnknownMetric) || err.Error() != want {
				t.Errorf("Query(%s) = %v, want %s, without advice", metric, err, want)
			}
		}
		if c := completenessOf(t, db.DB, window.Query{Metric: "m", Span: spanOf(800, 1000)}); c.Expected != 1 || c.Missing != 0 {
			t.Errorf("completeness = %+v, want only the busy node", c)
		}
		if metric, node, series := db.Knows(`idle{i="1"}`, "idle"); metric || node || series {
			t.Errorf("Knows = %v, %v, %v, want nothing: its values would bypass the limits", metric, node, series)
		}
		if got, want := db.Census(), (Census{Metrics: 1, Nodes: 1, Series: 1}); got != want {
			t.Errorf("Census = %+v, want %+v", got, want)
		}
		if got, want := db.Tracked(), (Tracked{Metrics: 33, Nodes: 2, Series: 34}); got != want {
			t.Errorf("Tracked = %+v, want %+v", got, want)
		}
		if n := len(db.catalogue.totalSets); n != 0 {
			t.Errorf("%d sets of totals, want none", n)
		}
	})
	db.wait(2 * aliveSeconds)
	if db.Tracked() != (Tracked{}) {
		t.Errorf("Tracked = %+v after two silent hours, want nothing", db.Tracked())
	}
}

// BenchmarkReportedSeries measures the heap of a fleet of 400 pods whose 20,000 label sets never
// have a value. Each pod reports 500 of them, and all pods are replaced on each of 30 days.
func BenchmarkReportedSeries(b *testing.B) {
	for b.Loop() {
		before := liveHeapMiB()
		db := newLiveDB(b, ClusterFormat6, window.StandardTiers())
		var first float64
		for day := range 30 {
			db.now += 86400
			for pod := range 400 {
				reports := make([]SeriesReport, 500)
				for i := range reports {
					reports[i] = SeriesReport{Metric: fmt.Sprintf(`m{code="%d",job="%d",route="%d"}`, i%10, pod/10, i/10), Node: fmt.Sprint("pod-", day, "-", pod), At: db.now}
				}
				db.apply(marked(0, 0, Marked{Reports: reports}))
			}
			mustFlush(b, db.DB)
			if day == 0 {
				first = liveHeapMiB()
			}
		}
		b.ReportMetric(first-before, "first-day-MiB")
		b.ReportMetric((liveHeapMiB()-first)*1024/29, "KiB/day")
		_ = db.Kill()
	}
}
