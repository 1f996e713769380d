package storage

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// Some nodes of real data are quarantined and released, and the results are compared with the
// sorted values.
func TestQuarantine_RealData(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	eachFile(t, 2, 30_000, func(c *selectChecker) {
		t, all := c.T, c.all
		bad := []string{all[0].node, all[len(all)/2].node}
		half := window.TenSeconds.Floor(all[len(all)/2].second)
		isAside := func(o observation) bool { return slices.Contains(bad, o.node) && o.second < half }
		check := func(aside, rest []*observedSeries) {
			t.Helper()
			for range testenv.Rounds(10, 60) {
				q := c.draw()
				q.Quantiles = []float64{0.5, 0, 0.25, 1} // exact in binary, so the interpolated ranks are exact too
				q.Quarantined = c.random.IntN(2) == 0
				c.series = rest
				if q.Quarantined {
					c.series = aside
				}
				checked, err := q.Check(time.Unix(half, 0), window.TenSeconds)
				if err != nil {
					t.Fatal(err)
				}
				a, err := c.db.Query(ctx, checked)
				if errors.Is(err, window.ErrUnknownMetric) {
					a, err = window.Answer{Span: allTime}, nil // an unknown metric must have no values in the model
				}
				if err != nil {
					t.Fatalf("%+v: %v", q, err)
				}
				c.checkExact(checked, a)
			}
		}
		index, _ := c.db.Applied()
		metrics, _, err := c.db.Metrics(ctx, nil, Filter{})
		if err != nil {
			t.Fatal(err)
		}
		order := func(release bool, span window.Span, nodes ...string) {
			for _, m := range metrics {
				index++
				mustApply(t, c.db, quarantine(index, c.db.ClockMs(), release, string(m.Metric), span, nodes...))
			}
		}
		order(false, window.Span{From: window.MinTime, To: half}, bad...)
		var aside, rest []observation
		for _, o := range all {
			if isAside(o) {
				aside = append(aside, o)
			} else {
				rest = append(rest, o)
			}
		}
		check(groupBySeries(aside), groupBySeries(rest))
		order(true, allTime)
		check(nil, groupBySeries(all))
	})
}

// BenchmarkQuarantine quarantines and releases one node of 100, in a metric with a million rows. It
// reports the longest flush.
func BenchmarkQuarantine(b *testing.B) {
	var took [2]time.Duration
	var longest time.Duration
	for b.Loop() {
		b.StopTimer()
		db := tierDB(b, 100, 8640, true)
		index, _ := db.Applied()
		b.StartTimer()
		for i, release := range []bool{false, true} {
			began := time.Now()
			mustApply(b, db, quarantine(index+1+uint64(i), db.ClockMs(), release, "latency_us", allTime, "node-000007"))
			for db.Removing() > 0 {
				one := time.Now()
				mustFlush(b, db)
				longest = max(longest, time.Since(one))
			}
			took[i] = time.Since(began)
		}
	}
	b.ReportMetric(took[0].Seconds(), "s/quarantine")
	b.ReportMetric(took[1].Seconds(), "s/release")
	b.ReportMetric(longest.Seconds(), "s/longest-flush")
}
