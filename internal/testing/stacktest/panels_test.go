//go:build stack && linux

package stacktest

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/common/model"
)

// Tolerances for the relative difference from Prometheus' value.
const (
	exact      = 1e-9
	sameShape  = 0.01 // the shop's distribution is constant
	sameRate   = 0.2  // a delayed scrape of one target can fall into another window
	seriesOnly = -1   // bursts fall into other windows, so values are not compared
)

const (
	shopQuantile = `histogram_quantile(0.99, rate(shop_seconds_bucket{job="shop"}[30s]))`
	jobQuantile  = `histogram_quantile(0.5, sum by (job, le) (rate(shop_seconds_bucket{job!="unsent"}[30s])))`
	etcdQuantile = `histogram_quantile(0.99, sum by (instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[30s])))`
)

var panels = []struct {
	name, expression string
	tolerance        float64
	hasBothSources   bool // the graph must continue Prometheus' history with dmt's data
}{
	{"quantile by series", shopQuantile, sameShape, true},
	{"quantile by job", jobQuantile, sameShape, true},
	{"quantile of etcd", etcdQuantile, seriesOnly, false},
	{"mean", `rate(shop_seconds_sum{job="shop"}[30s]) / rate(shop_seconds_count{job="shop"}[30s])`, sameShape, true},
	{"throughput", `sum(rate(shop_seconds_count{job="shop"}[30s]))`, sameRate, true},
	{"heat map", `sum by (le) (rate(shop_seconds_bucket{job="shop"}[30s]))`, sameRate, true},
	{"long window", `sum(increase(shop_seconds_count{job="shop"}[20m]))`, exact, false},
	{"job without buckets", `sum by (job) (rate(shop_seconds_count{job!="unsent"}[30s]))`, exact, false},
	{"job that is not sent", `histogram_quantile(0.9, sum by (job, le) (rate(shop_seconds_bucket[30s])))`, exact, false},
	{"share of fast requests", `sum(rate(shop_seconds_bucket{le="0.25"}[30s])) / sum(rate(shop_seconds_count[30s]))`, exact, false},
	{"count by counter", `rate(shop_seconds_count{job="shop"}[30s]) / rate(shop_requests_total[30s])`, exact, false},
	{"count by counter of etcd", `sum(rate(grpc_server_handling_seconds_count[30s])) / sum(rate(grpc_server_handled_total[30s]))`, exact, false},
	{"join on a label", shopQuantile + ` * on (instance) group_left (version) shop_build_info`, sameShape, true},
	{"join on all labels", shopQuantile + ` and rate(shop_requests_total[30s]) > 0`, sameShape, true},
	{"no histogram", `up`, exact, false},
}

func TestStack_PanelsAgreeWithPrometheus(t *testing.T) {
	t.Parallel()
	e := startEtcd(t, "etcd")
	s := startStack(t, e)

	// Refresh a dashboard from the start. Operation is steady once the windows begin after the second
	// scrape, which brings the first values, and after the end of its bucket.
	steadyAt := time.Now().Add(scrapeInterval + 10*time.Second + 30*time.Second)
	random := rand.New(rand.NewPCG(1, 0))
	var steps, stepsFromDMT int
	var notes []string
	for time.Since(steadyAt) < 45*time.Second || steps == 0 {
		e.sendRequests("put", 1+random.IntN(2)*random.IntN(30))
		for _, expression := range []string{shopQuantile, jobQuantile, etcdQuantile} {
			now := time.Now()
			g := s.members[random.IntN(len(s.members))].queryGraph(expression, now, now)
			if now.Before(steadyAt) {
				continue
			}
			steps++
			if g.isFromDMT() {
				stepsFromDMT++
			} else {
				notes = append(g.notes(), expression)
			}
		}
		time.Sleep(time.Second)
	}
	t.Logf("%d of %d steady quantile steps come from dmt", stepsFromDMT, steps)
	if stepsFromDMT*10 < steps*9 {
		t.Errorf("want at least 90 %% of the steps from dmt; the last other one: %q", notes)
	}

	// After another scrape of every target, Prometheus' results up to the end are final.
	end := time.Now()
	start := end.Add(-historyLength / 2)
	s.prom.waitUntilTrue(fmt.Sprint("min(timestamp(up)) > ", end.Unix()))
	for _, p := range panels {
		want := s.prom.queryGraph(p.expression, start, end)
		for _, member := range s.members {
			got := member.queryGraph(p.expression, start, end)
			if err := compareGraphs(got.Data.Result, want.Data.Result, p.tolerance); err != nil {
				t.Errorf("%s in %s: %v; notes: %q", p.name, member.name, err, got.notes())
			} else if p.hasBothSources && !got.hasBothSources() {
				t.Errorf("%s in %s has the notes %q, want one that some steps are the upstream's", p.name, member.name, got.notes())
			}
		}
	}
	for expression, want := range map[string]model.LabelValue{shopQuantile: "test", shopQuantile + " and on (instance) up": ""} {
		for _, series := range s.members[0].queryGraph(expression, start, end).Data.Result {
			if series.Metric["region"] != want {
				t.Errorf("%s has the series %v, want the external label region=%q", expression, series.Metric, want)
			}
		}
	}
}

// withoutFirstInterval removes the NaN quantiles between the first two scrapes. In dmt a series is live from its first
// scrape on, whereas a rate of Prometheus begins with the second. start is the first step after that.
func withoutFirstInterval(points []model.SamplePair, start model.Time) []model.SamplePair {
	return slices.DeleteFunc(points, func(p model.SamplePair) bool {
		before := start.Sub(p.Timestamp)
		return 0 < before && before < scrapeInterval+graphStep && math.IsNaN(float64(p.Value))
	})
}

// compareGraphs returns the first difference in series, steps or values. It ignores external labels,
// but not a series that they split in two.
func compareGraphs(got, want model.Matrix, tolerance float64) error {
	pointsBySeries := make(map[string][]model.SamplePair)
	for _, series := range got {
		pointsBySeries[withoutExternalLabels(series.Metric)] = series.Values
	}
	if len(got) != len(want) || len(want) == 0 {
		return fmt.Errorf("%d series, want %d and at least one", len(got), len(want))
	}
	for _, series := range want {
		points := pointsBySeries[series.Metric.String()]
		if tolerance == seriesOnly { // only etcd starts within the graph
			points = withoutFirstInterval(points, series.Values[0].Timestamp)
		}
		if len(points) != len(series.Values) {
			return fmt.Errorf("%v has the points %v, want %v", series.Metric, points, series.Values)
		}
		for i, w := range series.Values {
			p := points[i]
			isClose := tolerance == seriesOnly || p.Value.Equal(w.Value) || math.Abs(float64(p.Value/w.Value)-1) <= tolerance
			if p.Timestamp != w.Timestamp || !isClose {
				return fmt.Errorf("%v has %v as point %d of %d, want %v", series.Metric, p, i+1, len(points), w)
			}
		}
	}
	return nil
}
