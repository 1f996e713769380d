package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// The time for each name must not grow with the number of names.
func BenchmarkTotals_BuildNames(b *testing.B) {
	for _, names := range []int{500, 2000} {
		b.Run(fmt.Sprint(names), func(b *testing.B) {
			var took time.Duration
			for range b.N {
				db := newFleetDB(b, manualFlush(b), ClusterFormat4, 0)
				for i := range names {
					var deltas []Delta
					for j := range minMetricsForLabelIndex {
						metric := fmt.Sprintf(`m%d{a="%d"}`, i, j)
						deltas = append(deltas, newDelta(metric, "a", 0, 1), newDelta(metric, "a", 3000, 1))
					}
					db.add(deltas...)
				}
				mustFlush(b, db.DB)
				began := testenv.CPUTime()
				mustBuild(b, db.DB)
				took += testenv.CPUTime() - began
			}
			b.ReportMetric(float64(took.Microseconds())/float64(b.N*names), "cpu-µs/name")
		})
	}
}

// BenchmarkTotals_Plan measures how long a flush is delayed when a name with 100,000 label sets gets its
// totals.
func BenchmarkTotals_Plan(b *testing.B) {
	for range b.N {
		b.StopTimer()
		db := newFleetDB(b, manualFlush(b), ClusterFormat7, 0)
		for i := range 100_000 {
			m, _ := db.catalogue.ensureMetric(fmt.Sprintf(`lat{__res_cluster="c%d",__res_job="s%d",__res_namespace="n%d",__res_unit="s",`+
				`__res_version="v%d",env="prod",method="m%d",route="/%d",status="%d"}`,
				i%3, i%101, i%101%10, i%7, i%5, i%499, i%11))
			m.extendValueSpan(spanOf(0, 10))
			db.catalogue.addSeries(m, uint32(i%(3*101*7)))
		}
		b.StartTimer()
		if _, err := db.planTotals(); err != nil {
			b.Fatal(err)
		}
	}
}
