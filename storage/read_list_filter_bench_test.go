package storage

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkListings has 20,000 series from 200 pods, plus pods of another metric name. Each series
// began with a report, as scraped series do. Some of the 20 services were idle in the last minutes.
func BenchmarkListings(b *testing.B) {
	for _, idle := range []int{0, 2, 20} {
		db := newLiveDB(b, ClusterFormat6, window.ForeverTiers())
		scrape := func(idle int) {
			db.now += 100
			for pod := range 200 {
				var m Marked
				d := newDelta("", fmt.Sprint("pod-", pod), db.now, 1)
				for i := range 100 {
					d.Metric = fmt.Sprintf(`m{code="%d",job="%d",route="%d"}`, i%5, pod/10, i/5)
					if pod/10 < idle {
						m.Reports = append(m.Reports, SeriesReport{Metric: d.Metric, Node: d.Node, At: d.Start})
					} else {
						m.Deltas = append(m.Deltas, d)
					}
				}
				m.Deltas = append(m.Deltas, newDelta("other", fmt.Sprint("other-", pod), db.now, 1))
				db.apply(marked(0, 0, m))
			}
		}
		scrape(20)
		scrape(0)
		scrape(idle)
		mustFlush(b, db.DB)
		scrape(idle)
		f := Filter{Names: []string{"m"}, Span: spanOf(db.now-100, db.now+10)}
		run := func(name string, want int, list func() ([]string, error)) {
			b.Run(fmt.Sprintf("idle=%d/%s", idle, name), func(b *testing.B) {
				for b.Loop() {
					if got, err := list(); err != nil || len(got) != want {
						b.Fatalf("listed %d, %v, want %d", len(got), err, want)
					}
				}
			})
		}
		run("services", 20, func() ([]string, error) { return db.LabelValues(ctx, f, "job") })
		run("pods", 200, func() ([]string, error) { return db.NodeIDs(ctx, f) })
	}
}
