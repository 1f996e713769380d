package sketch

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv/dataset"
)

// TestRealData_Distribution compares counts, histograms and means of the real data with the exact
// results, for each whole file and for each of its nodes.
func TestRealData_Distribution(t *testing.T) {
	testenv.Long(t)
	dataset.Each(t, func(t *testing.T, set *dataset.Set) {
		sources := map[string][]Number{}
		for _, o := range observationsOf(set) {
			sources["*"] = append(sources["*"], o.value)
			sources[o.node] = append(sources[o.node], o.value)
		}
		for node, ns := range sources {
			if testing.Short() && node != "*" {
				continue
			}
			checkDistribution(t, node, ns)
		}
	})
}

func checkDistribution(t *testing.T, node string, ns []Number) {
	t.Helper()
	var r Recorder
	addTo(t, &r, ns...)
	s := r.Drain()
	s.Coarsen(DefaultPrecision)
	slices.SortFunc(ns, Number.Cmp)
	p, n := s.Profile(), len(ns)
	checkMeans(t, node, p, ns, [][2]Billionths{{Whole / 4, Whole - Whole/4}, {Whole / 10, Whole - Whole/10}, {0, Whole - Whole/100}, {123_456_789, 876_543_211}})
	random := rand.New(rand.NewPCG(uint64(n), 1))
	var edges []Number
	for range 20 {
		edges = append(edges, ns[random.IntN(n)], finiteNumber(ns[random.IntN(n)].Float64()*random.Float64()))
	}
	slices.SortFunc(edges, Number.Cmp)
	edges = slices.Compact(edges)
	checkCounts(t, node, p, ns, edges)
	for _, q := range quantiles {
		checkNearestRank(t, s, ns, q)
	}
	if node != "*" {
		return
	}
	worst := uint64(0)
	h := p.Histogram(edges)
	for _, b := range h.Below {
		worst = max(worst, b.Upper-b.Lower)
	}
	mean, iqm := p.Mean(), p.Trimmed(Whole/4, Whole-Whole/4)
	t.Logf("%d values: mean %v ± %.4f %%, interquartile mean %v ± %.4f %%; a rank is uncertain by %.3f %% of the values at most", n,
		mean.Value, 100*math.Min(mean.MaxRelativeError, 1), iqm.Value, 100*math.Min(iqm.MaxRelativeError, 1), 100*float64(worst)/float64(n))
}
