package storage

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkLiveness compares the cluster formats without and with liveness. Each iteration is
// one scrape interval of 15 s, with three flushes. "fleet" has 100,000 series of 1,000 pods,
// and 57 % of its points have no value. "client" has 100,000 nodes of one metric.
func BenchmarkLiveness(b *testing.B) {
	for _, shape := range []string{"fleet", "client"} {
		for _, format := range []ClusterFormat{ClusterFormat1, ClusterFormat2} {
			b.Run(fmt.Sprintf("%s/format=%d", shape, format), func(b *testing.B) { benchmarkLiveness(b, shape == "fleet", format) })
		}
	}
}

func benchmarkLiveness(b *testing.B, fleet bool, format ClusterFormat) {
	const series, perEntry = 100_000, 500
	db := newLiveDB(b, format, window.StandardTiers())
	all := make([]Delta, series)
	for i := range all {
		all[i] = newDelta("m", fmt.Sprint("node-", i), 0, 1, 20, 300, 4000)
		if fleet {
			pod := i / 100
			all[i].Metric, all[i].Node = fmt.Sprintf(`m{job="%d",route="%d"}`, pod/10, i%100), fmt.Sprint("pod-", pod)
		}
	}
	var idle, logged int
	interval := func(round int) {
		for n := 0; n < series; n += perEntry {
			var m Marked
			for i, d := range all[n : n+perEntry] {
				d.Start = db.now / 10 * 10
				if fleet && round > 0 && (i*37+round*(i%7))%100 < 57 {
					m.Reports = append(m.Reports, SeriesReport{Metric: d.Metric, Node: d.Node, At: d.Start})
				} else {
					m.Deltas = append(m.Deltas, d)
				}
			}
			idle += len(m.Reports)
			m.Reports = db.NeededReports(m.Reports)
			logged += len(m.Reports)
			db.apply(marked(0, 0, m))
			if (n+perEntry)*3/series > n*3/series {
				mustFlush(b, db.DB)
				db.now += 5
			}
		}
	}
	interval(0)
	cpu, written := testenv.CPUTime(), testenv.BytesWritten()
	for round := 1; b.Loop(); round++ {
		interval(round)
	}
	points := float64(b.N * series)
	b.ReportMetric(float64((testenv.CPUTime()-cpu).Nanoseconds())/points, "cpu-ns/point")
	b.ReportMetric(float64(testenv.BytesWritten()-written)/points, "written-B/point")
	b.ReportMetric(float64(logged)/float64(max(1, idle)), "logged/report")
}
