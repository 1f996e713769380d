package promql

import (
	"fmt"
	"math"
	"strings"
	"testing"

	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// These are parts of the warnings about open buckets.
const (
	withoutEdges   = "histograms without buckets"
	aboveLastEdge  = "exceed the last bucket edge"
	belowFirstEdge = "below the first bucket edge"
)

// addExplicit stores a histogram and its edges.
func (s *testStore) addExplicit(metric window.Metric, start int64, h sketch.Explicit) {
	s.t.Helper()
	s.addExplicitOf(metric, "a", start, h)
	s.recordEdges(metric, start, h.Edges)
}

func (s *testStore) addExplicitOf(metric window.Metric, node string, start int64, h sketch.Explicit) {
	s.t.Helper()
	k, err := h.Sketch(sketch.DefaultPrecision)
	if err != nil {
		s.t.Fatal(err)
	}
	s.addSketch(metric, node, start, k)
}

func (s *testStore) recordEdges(metric window.Metric, start int64, edges []float64) {
	if len(edges) > 0 {
		var record layout.Record
		record.Add("a", start, edges)
		s.pending.Marks = append(s.pending.Marks, storage.Mark{Key: layout.Key(metric), Value: record.Encode()})
	}
}

// newStoreWithOpenBuckets returns a store with one job of the metric lat for each kind of sender.
func newStoreWithOpenBuckets(t *testing.T) *testStore {
	s := newStore(t, window.ForeverTiers())
	for job, h := range map[string]sketch.Explicit{
		"bare":     {Counts: []uint64{25}, Sum: new(125.0)},
		"extremes": {Counts: []uint64{25}, Sum: new(125.0), Min: new(1.0), Max: new(80.0)},
		"single":   {Counts: []uint64{1}, Sum: new(7.0), Min: new(7.0), Max: new(7.0)},
		"crowd":    {Counts: []uint64{100_000}, Sum: new(500_000.0)},
		"fine":     {Edges: []float64{1, 10, 100}, Counts: []uint64{25, 25, 50, 0}},
		"slow":     {Edges: []float64{1, 10}, Counts: []uint64{10, 0, 90}},
		"capped":   {Edges: []float64{1, 10}, Counts: []uint64{10, 0, 90}, Min: new(0.5), Max: new(60.0)},
		"cold":     {Edges: []float64{-5, 5}, Counts: []uint64{30, 60, 10}},
		"split":    {Edges: []float64{1}, Counts: []uint64{1, 1}},
	} {
		s.addExplicit(window.Metric(fmt.Sprintf("lat{job=%q}", job)), begin, h)
	}
	s.add(`lat{job="sketch"}`, "a", begin, repeat(3, 75)...)
	return s
}

// wantOpenBucketWarning checks that r has the given warning about open buckets, and no other.
func wantOpenBucketWarning(t *testing.T, expression string, r *Result, want string) {
	t.Helper()
	warnings := strings.Join(r.Warnings, "\n")
	for _, text := range []string{withoutEdges, aboveLastEdge, belowFirstEdge} {
		if strings.Contains(warnings, text) != (text == want) {
			t.Errorf("%s has the warnings %q, want %q", expression, warnings, want)
		}
	}
}

func TestOpenBuckets_GiveNoUnfoundedEstimate(t *testing.T) {
	s := newStoreWithOpenBuckets(t)
	const (
		median   = "histogram_quantile(0.5, sum(increase(lat{%s}[1m])))"
		p99      = "histogram_quantile(0.99, sum by (le) (rate(lat_bucket{%s}[1m])))"
		maximum  = "histogram_quantile(1, sum(increase(lat{%s}[1m])))"
		fraction = "histogram_fraction(0, 15, sum(increase(lat{%s}[1m])))"
		bucket   = "sum(increase(lat_bucket{%s}[1m]))"
		buckets  = "sum by (le) (increase(lat_bucket{%s}[1m]))"
	)

	for _, c := range []struct{ form, matchers, want, warning string }{
		{p99, `job="bare"`, "{} NaN", withoutEdges},
		{"histogram_quantile(0.5, sum(irate(lat{%s}[1m])))", `job="bare"`, "{} NaN", withoutEdges},
		{p99, `job="bare",dmt_bound="upper"`, "{} +Inf", ""},
		{p99, `job="bare",dmt_bound="lower"`, "{} -Inf", ""},
		{fraction, `job="bare"`, "{} 0", withoutEdges},
		{bucket, `job="bare",le="15"`, "{} 0", withoutEdges},
		{bucket, `job="bare",le="+Inf"`, "{} 25", ""},
		{buckets, `job="bare"`, `{le="+Inf"} 25`, withoutEdges},
		{"sum(increase(lat_count{%s}[1m]))", `job="bare"`, "{} 25", ""},
		{"histogram_avg(sum(increase(lat{%s}[1m])))", `job="bare"`, "{} 5", ""},

		// The senders' extremes determine some results.
		{median, `job="extremes"`, "{} NaN", withoutEdges},
		{median, `job="extremes",dmt_bound="upper"`, "{} 80", ""},
		{maximum, `job="extremes"`, "{} 80", withoutEdges},
		{bucket, `job="extremes",le="80"`, "{} 25", ""},
		{median, `job="single"`, "{} 7", ""},

		// Only some senders lack buckets.
		{median, `job=~"bare|fine"`, "{} 32.5", withoutEdges},
		{p99, `job=~"bare|fine"`, "{} 100", withoutEdges},
		{p99, `job=~"crowd|fine"`, "{} NaN", withoutEdges},
		{buckets, `job=~"bare|fine"`, `{le="+Inf"} 125; {le="1"} 25; {le="10"} 50; {le="100"} 100`, withoutEdges},
		{median, `job=~"bare|sketch"`, "{} 3", withoutEdges},
		{fraction, `job=~"bare|sketch"`, "{} 0.75", withoutEdges},
		{"histogram_quantile(0.5, sum by (job) (rate(lat{%s}[1m])))", `job=~"bare|fine"`, `{job="bare"} NaN; {job="fine"} 10`, withoutEdges},

		{fraction, `job="slow"`, "{} 0.1", aboveLastEdge},
		{fraction, `job=~"slow|sketch"`, "{} 0.485714", aboveLastEdge},
		{"histogram_fraction(15, +Inf, sum(increase(lat{%s}[1m])))", `job="slow"`, "{} 0.9", aboveLastEdge},
		{bucket, `job="slow",le="15"`, "{} 10", aboveLastEdge},
		{bucket, `job="slow",le="15",dmt_bound="upper"`, "{} 100", ""},
		{bucket, `job="capped",le="15"`, "{} 10", aboveLastEdge},
		{bucket, `job="cold",le="-10"`, "{} 30", belowFirstEdge},
		{buckets, `job=~"slow|fine"`, `{le="+Inf"} 200; {le="1"} 35; {le="10"} 60; {le="100"} 110`, aboveLastEdge},

		// No threshold cuts an open bucket.
		{bucket, `job="slow",le="10"`, "{} 10", ""},
		{bucket, `job="slow",le="5"`, "{} 10", ""},
		{bucket, `job="slow",le="+Inf"`, "{} 100", ""},
		{bucket, `job="capped",le="60"`, "{} 100", ""},
		{bucket, `job="cold",le="-5"`, "{} 30", ""},
		{bucket, `job="fine",le="0.2"`, "{} 5", ""},
		{bucket, `job="fine",le="500"`, "{} 100", ""},
		{p99, `job="slow"`, "{} 10", ""},
		{median, `job="split"`, "{} 1", ""},
		{"count(sum by (job, le) (increase(lat_bucket{%s}[1m])))", `job=~"slow|fine"`, "{} 7", ""},
	} {
		expression := fmt.Sprintf(c.form, c.matchers)
		r := s.mustEval(expression, instant(60))
		if got := textOf(r); got != c.want {
			t.Errorf("%s = %s, want %s", expression, got, c.want)
		}
		wantOpenBucketWarning(t, expression, r, c.warning)
	}
}

func TestOpenBuckets_FractionsAgreeWithPrometheus(t *testing.T) {
	s, inf := newStoreWithOpenBuckets(t), math.Inf(1)
	thresholds := []float64{-inf, -10, -5, 0, 1, 10, 15, inf}

	for job, buckets := range map[string]prom.Buckets{
		"bare": {{UpperBound: inf, Count: 25}},
		"slow": {{UpperBound: 1, Count: 10}, {UpperBound: 10, Count: 10}, {UpperBound: inf, Count: 100}},
		"cold": {{UpperBound: -5, Count: 30}, {UpperBound: 5, Count: 90}, {UpperBound: inf, Count: 100}},
	} {
		for i, from := range thresholds {
			for _, to := range thresholds[i+1:] {
				expression := fmt.Sprintf("histogram_fraction(%v, %v, sum(increase(lat{job=%q}[1m])))", from, to, job)
				s.want(expression, instant(60), fmt.Sprintf("{} %.6g", prom.BucketFraction(from, to, buckets)))
			}
		}
	}
}

func TestOpenBuckets_InHeatMaps(t *testing.T) {
	s, inf := newStoreWithOpenBuckets(t), math.Inf(1)
	for _, c := range []struct {
		jobs    string
		topRow  Bin
		warning string
	}{
		{"bare", Bin{From: -inf, To: inf, Count: 25}, withoutEdges},
		{"bare|fine", Bin{From: 125, To: inf, Count: 25}, withoutEdges},
		{"slow", Bin{From: 10, To: inf, Count: 90}, ""},
		{"slow|fine", Bin{From: 10, To: inf, Count: 140}, ""},
	} {
		expression := fmt.Sprintf("sum(increase(lat{job=~%q}[1m]))", c.jobs)
		r := s.mustEval(expression, instant(60))
		wantOpenBucketWarning(t, expression, r, c.warning)

		bins := r.HeatMaps[0].Histograms[0].Bins
		got := bins[len(bins)-1]
		got.row = 0
		if got != c.topRow {
			t.Errorf("%s has the bins %v, want %v at the top", expression, bins, c.topRow)
		}
	}
}

func TestOpenBuckets_OnlySeriesWithoutAnyEdgesLoseTheirFiniteBuckets(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	bare := sketch.Explicit{Counts: []uint64{2}}

	// Team a has a sketch too, team b has nothing else, and team c enables buckets after a minute.
	s.addExplicit(`lat{job="bare",team="a"}`, begin, bare)
	s.add(`lat{job="sketch",team="a"}`, "a", begin, 3)
	s.addExplicit(`lat{job="bare",team="b"}`, begin, bare)
	s.addExplicit(`lat{job="bare",team="c"}`, begin, bare)
	s.addExplicit(`lat{job="bare",team="c"}`, begin+60, sketch.Explicit{Edges: []float64{5}, Counts: []uint64{4, 0}})

	s.want(`count by (team) (sum by (team, le) (increase(lat_bucket{team="b"}[1m])))`, instant(60), `{team="b"} 1`)
	s.want(`count by (team) (sum by (team, le) (increase(lat_bucket{team=~"a|b"}[1m]))) == 1`, instant(60), `{team="b"} 1`)
	s.want(`sum by (le) (increase(lat_bucket{team="c"}[1m]))`, graph(60, 120, 60), `{le="+Inf"} 2 4; {le="5"} 0 4`)
}
