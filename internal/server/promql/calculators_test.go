package promql

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// shortTiers have retentions shorter than the span of the test data.
var shortTiers = window.Tiers{{Width: 10, KeepNode: 600, KeepFleet: 600}, {Width: 60, KeepNode: 1800, KeepFleet: 3600}, {Width: 600, KeepNode: 7200, KeepFleet: 10800}}

func TestEval_BoundsHoldForWidenedAndExpiredWindows(t *testing.T) {
	testenv.Long(t)
	seed := testenv.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	s := newStore(t, shortTiers)
	var all []measurement
	for ; s.now < begin+4*3600; s.advance(600) {
		for range random.IntN(6) { // values arrive in bursts, so that prorated estimates are inexact
			at, centre := s.now-1-random.Int64N(600), random.NormFloat64()*100
			for range 1 + random.IntN(30) {
				all = append(all, measurement{at: at, value: math.Round(centre + random.NormFloat64()*20)})
				s.add("x", "a", at, all[len(all)-1].value)
			}
		}
	}
	total := func(values []float64) (sum float64) {
		for _, v := range values {
			sum += v
		}
		return sum
	}
	size := func(values []float64) float64 { return float64(len(values)) }
	negative := func(values []float64) float64 {
		return size(slices.DeleteFunc(slices.Clone(values), func(v float64) bool { return v > 0 }))
	}
	truths := map[string]func([]float64) float64{
		"histogram_count(H)":             size,
		"histogram_sum(H)":               total,
		"B":                              negative,
		"histogram_avg(H)":               func(v []float64) float64 { return total(v) / size(v) },
		"histogram_fraction(-Inf, 0, H)": func(v []float64) float64 { return negative(v) / size(v) },
		"histogram_quantile(0.5, H)":     func(v []float64) float64 { return exactQuantile(v, 0.5) },
		"histogram_quantile(0.97, H)":    func(v []float64) float64 { return exactQuantile(v, 0.97) },
	}
	compared := 0
	for i := range 6 {
		by, least := []string{"", "node"}[i%2], []int64{1, 100, 2000}[i/2]
		length := least + random.Int64N(100+10*least)
		for form, truth := range truths {
			for bound, sign := range map[string]float64{"lower": 1, "upper": -1} {
				expression := strings.NewReplacer(
					"H", fmt.Sprintf(`sum by (%s) (increase(x{dmt_bound=%q}[%ds]))`, by, bound, length),
					"B", fmt.Sprintf(`sum by (%s) (increase(x_bucket{dmt_bound=%q,le="0"}[%ds]))`, by, bound, length)).Replace(form)
				for _, series := range matrixOf(s.mustEval(expression, graph(0, 4*3600, 70))) {
					for _, p := range series.Floats {
						var values []float64
						for _, m := range all {
							if end := p.T / 1000; m.at >= end-length && m.at < end {
								values = append(values, m.value)
							}
						}
						if len(values) == 0 {
							continue
						}
						compared++
						if !(sign*(truth(values)-p.F) >= -1e-9) {
							t.Fatalf("seed %d: %s at %d = %v, and the truth is %v", seed, expression, p.T, p.F, truth(values))
						}
					}
				}
			}
		}
	}
	if compared == 0 {
		t.Errorf("seed %d: no bound was compared", seed)
	}
}

func TestEval_NeverScalesCountsUp(t *testing.T) {
	s := newStore(t, shortTiers)
	s.add("x", "a", begin+500, repeat(1, 1000)...)
	for _, bound := range []string{"lower", "value", "upper"} {
		s.wantNoted(`sum(increase(x_count{dmt_bound="`+bound+`"}[30d]))`, instant(600), "{} 1000", "")
	}
	s.want("sum(rate(x_count[30d])) * 30d", instant(600), "{} 1000")

	s.advance(5000) // only the ten-minute bucket is left
	s.wantNoted(`sum(increase(x_count[1m]))`, instant(540), "{} 100", "wider buckets")
	s.want(`sum(increase(x_count{dmt_bound="lower"}[1m]))`, instant(540), "{} 0")
	s.want(`sum(increase(x_count{dmt_bound="upper"}[1m]))`, instant(540), "{} 1000")

	s.advance(10000)
	s.add("x", "a", s.now-30, 1)
	s.wantNoted(`sum(increase(x_count[30d]))`, instant(s.now-begin), "{} 1", "beyond the retention")
	s.want(`sum(increase(x_count{dmt_bound="upper"}[30d]))`, instant(s.now-begin), "{} +Inf")
}
