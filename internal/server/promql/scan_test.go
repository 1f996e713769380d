package promql

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// classicStore has classic histograms of three jobs, which live at different times. The last job also has plain values.
func classicStore(t *testing.T) *testStore {
	s, random := newStore(t, window.ForeverTiers()), rand.New(rand.NewPCG(1, 2))
	for range 120 {
		job, n := random.Int64N(3), random.Uint64N(9)
		k, err := sketch.Explicit{Edges: []float64{0.1, 0.5, 2}, Counts: []uint64{n, 1, n % 3, n % 2}}.Sketch(sketch.DefaultPrecision)
		if err != nil {
			t.Fatal(err)
		}
		encoded, err := k.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		s.pending.Deltas = append(s.pending.Deltas, storage.Delta{
			Metric: fmt.Sprintf(`x{code="%d",job="%d"}`, n%2, job), Node: fmt.Sprint("n", random.IntN(2)),
			Start: begin + 10*(15*job+random.Int64N(30)), Sketch: encoded, Count: k.Count(),
		})
	}
	s.add(`x{code="0",job="2"}`, "n1", begin+500, 0.3, 4)
	s.commit()
	return s
}

// scanCounter counts the storage queries for the windows of a graph.
type scanCounter struct {
	Source
	windows, scans int
}

func (c *scanCounter) QueryNumbers(ctx context.Context, q storage.WindowsQuery, n evaluate.Numbers) (storage.WindowsPart, error) {
	if len(q.Windows) == c.windows {
		c.scans++
	}
	return c.Source.QueryNumbers(ctx, q, n)
}

func TestScan_IsSharedWithoutChangingResults(t *testing.T) {
	testenv.Long(t)
	s, at := classicStore(t), graph(0, 600, 30)
	parts := []string{
		`sum by (job) (rate(x_count{code=~"0|1",job!="7"%s}[65s]))`,
		`sum by (job) (increase(x_sum{job!="7",code=~"1|0"%s}[65s]))`,
		`sum by (job) (rate(x_bucket{le="0.5",code=~"0|1",job!="7"%s}[65s]))`,
		`sum by (job) (rate(x_bucket{le="0.3",code=~"0|1",job!="7"%s}[65s]))`,
		`histogram_quantile(0.9, sum by (le, job) (rate(x_bucket{code=~"0|1",job!="7"%s}[65s])))`,
		`histogram_avg(sum by (job) (rate(x{code=~"0|1",job!="7"%s}[65s])))`,
	}
	eval := func(expression string, wantScans int) string {
		c := &scanCounter{Source: s.db, windows: at.Len()}
		r, err := Evaluator{Source: c, Now: time.Unix(s.now, 0), Tiers: s.tiers}.Eval(t.Context(), expression, at)
		if err != nil || c.scans != wantScans {
			t.Fatalf("%s takes %d scans, want %d: %v", expression, c.scans, wantScans, err)
		}
		return textOf(r)
	}
	for _, bound := range []string{"", `,dmt_bound="lower"`, `,dmt_bound="upper"`} {
		for _, a := range parts {
			for _, b := range parts {
				shared := fmt.Sprintf(a+" - 3 * ("+b+")", bound, bound)
				separate := fmt.Sprintf(a+" - 3 * ("+b+")", bound, bound+`,job!="8"`)
				if got, want := eval(shared, 1), eval(separate, 2); got != want || got == "" {
					t.Errorf("%s = %s, want %s", shared, got, want)
				}
			}
		}
	}
}

func TestFoldArithmetic_EqualsTheEngine(t *testing.T) {
	testenv.Long(t)
	s, random := classicStore(t), rand.New(rand.NewPCG(3, 4))
	leaves := []string{
		`2`, `0`, `sum by (job) (rate(x_count[1m]))`, `sum by (job) (rate(x_sum{code="1",job!="0"}[30s] offset 1m))`, `rate(x_count[1m])`,
		`sum by (job) (rate(x_count[1m] @ end()))`, `group by (job) (x_count)`, `sum by (le) (rate(x_bucket[1m]))`, `unknown`,
		`max_over_time((sum by (job) (rate(x_sum[1m])) / sum by (job) (rate(x_count[1m])))[2m:20s])`,
	}
	operators := []string{"+", "-", "*", "/", "/", "/ on (job)", "- ignoring (job)", "* on () group_left ()", "> bool"}
	var draw func(depth int) string
	draw = func(depth int) string {
		if depth == 0 {
			return leaves[random.IntN(len(leaves))]
		}
		return fmt.Sprintf("(%s %s %s)", draw(random.IntN(depth)), operators[random.IntN(len(operators))], draw(random.IntN(depth)))
	}
	for range testenv.Rounds(100, 400) {
		expression, texts := draw(2), [2]string{}
		for i := range texts {
			e := Evaluator{Source: s.db, Now: time.Unix(s.now, 0), Tiers: s.tiers, NeedsStats: i == 1}
			if r, err := e.Eval(t.Context(), expression, graph(0, 600, 30)); err == nil {
				texts[i] = fmt.Sprint(r.Value, r.Notes)
			}
		}
		if texts[0] != texts[1] {
			t.Fatalf("%s = %s, want %s", expression, texts[0], texts[1])
		}
	}
}

// TestScan_ShortLivedPods has enough pods and steps for several batches of nodes.
func TestScan_ShortLivedPods(t *testing.T) {
	const pods = 300
	s := newStore(t, window.ForeverTiers())
	s.advance(30 * pods)
	for pod := range int64(pods) {
		for _, metric := range []string{"shared", fmt.Sprintf(`own{pod="%d"}`, pod)} {
			s.add(metric, fmt.Sprintf("%03d", pod), begin+30*pod, repeat(2, int(1+pod%7))...)
		}
		if pod == pods-40 {
			s.commit()
			if err := s.db.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, selector := range []string{"shared_count[70s])", "own_count[70s])", "own_sum[70s]) / 2"} {
		m := matrixOf(s.mustEval("sum by (instance) (increase("+selector+") > 0", graph(0, 30*pods+60, 20)))
		if len(m) != pods {
			t.Fatalf("%s gives %d series, want %d", selector, len(m), pods)
		}
		for pod, series := range m {
			var want []prom.FPoint
			for at := int64(30*pod/20+1) * 20; at <= int64(30*pod+70); at += 20 {
				want = append(want, prom.FPoint{T: (begin + at) * 1000, F: float64(1 + pod%7)})
			}
			if !slices.Equal(series.Floats, want) {
				t.Fatalf("%s of pod %d = %v, want %v", selector, pod, series.Floats, want)
			}
		}
	}
}
