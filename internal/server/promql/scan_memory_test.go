package promql

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// wideHistogramStore has one value in each of 200 buckets, for every node.
func wideHistogramStore(t *testing.T, nodes int) *testStore {
	s, h := newStore(t, window.ForeverTiers()), sketch.Explicit{Counts: slices.Repeat([]uint64{1}, 200)}
	for i := range 199 {
		h.Edges = append(h.Edges, float64(i+1))
	}
	k, err := h.Sketch(sketch.DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	encoded, err := k.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	for node := range nodes {
		d := storage.Delta{Metric: "x", Node: fmt.Sprint("n", node), Start: begin, Sketch: encoded, Count: k.Count()}
		s.pending.Deltas = append(s.pending.Deltas, d)
	}
	s.commit()
	return s
}

// declaredMiB evaluates a median, and returns the memory that it took from the budget.
func (s *testStore) declaredMiB(expression string) (size int64) {
	budget := querymem.New(querymem.Limits{SharedBytes: -1}, nil)
	ctx, _ := budget.Open(s.t.Context())
	r, err := Evaluator{Source: s.db, Now: time.Unix(s.now, 0), Tiers: s.tiers}.Eval(ctx, expression, graph(60, 60, 10))
	if err != nil || matrixOf(r)[0].Floats[0].F != 100 {
		s.t.Fatalf("%s = %v, %v; want 100", expression, r, err)
	}
	for _, class := range budget.Stats() {
		size += class.UsedBytes >> 20
	}
	return size
}

func TestScan_LimitsAndDeclaresTheMemoryOfVectors(t *testing.T) {
	if got := wideHistogramStore(t, 1).declaredMiB(`max_over_time(histogram_quantile(0.5, sum(rate(x[70s])))[30d:1m])`); got > 100 {
		t.Errorf("a long subquery takes %d MiB, want at most 100", got)
	}
	if got := wideHistogramStore(t, 200).declaredMiB(`histogram_quantile(0.5, rate(x[1m]))`); got < 5 {
		t.Errorf("40,000 columns are declared as %d MiB, want at least 5", got)
	}
}

func TestScan_CountsThePointsOfWaitingReaders(t *testing.T) {
	testenv.Long(t)
	s, at := wideHistogramStore(t, 1), graph(10, 100_000, 10)
	s.advance(100_000)
	edges := "1"
	for i := 2; i < 100; i++ {
		edges += fmt.Sprint("|", i)
	}
	// Each pair shares a scan of a million points, so the fifth exceeds the limit.
	var counts, buckets []string
	for i := range 7 {
		counts = append(counts, fmt.Sprintf(`sum(rate(x_count{a!="%d"}[2d]))`, i))
		buckets = append(buckets, fmt.Sprintf(`sum(rate(x_bucket{a!="%d",le=~%q}[2d]))`, i, edges))
	}
	c, expression := &scanCounter{Source: s.db, windows: at.Len()}, strings.Join(append(counts, buckets...), " + ")
	_, err := Evaluator{Source: c, Now: time.Unix(s.now, 0), Tiers: s.tiers}.Eval(t.Context(), expression, at)
	if err == nil || c.scans != 5 {
		t.Errorf("Eval = %v after %d scans, want the limit on points after 5", err, c.scans)
	}
}
