package sketch

import (
	"maps"
	"math"
	"math/big"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv/dataset"
)

// fleets are the mixes of senders that docs/performance.md compares. Even-numbered nodes use the
// first bucket layout, and odd-numbered nodes the second. A nil layout is a native histogram at
// Prometheus' usual scale.
var fleets = []struct {
	name    string
	layouts [2][]float64
}{
	{"one layout", [2][]float64{prometheusEdges, prometheusEdges}},
	{"two layouts", [2][]float64{prometheusEdges, otelEdges}},
	{"half migrated", [2][]float64{prometheusEdges, nil}},
	{"all migrated", [2][]float64{nil, nil}},
}

const nativeScale = 3

// scrapedSketch returns the sketch of a Prometheus scrape of the values vs. It has a sum, but no
// minimum or maximum.
func scrapedSketch(tb testing.TB, layout, vs []float64) *Sketch {
	if layout == nil {
		h := exponentialOf(nativeScale, vs, false)
		h.Sum = sumOf(vs)
		return mustSketch(tb, h)
	}
	h := explicitOf(layout, vs, false)
	h.Sum = sumOf(vs)
	return mustSketch(tb, h)
}

// nativeQuantile implements Prometheus' histogram_quantile for a native histogram of the sorted
// values, which must not be negative.
func nativeQuantile(scale int, sorted []float64, q float64) float64 {
	rank := q * float64(len(sorted))
	v := sorted[max(1, int(math.Ceil(rank)))-1]
	if v == 0 {
		return 0
	}
	index := float64(binIndexOfFloat(v) >> (maxScale - scale))
	edge := func(i float64) float64 { return math.Exp2(math.Ldexp(i, -scale)) }
	atMost := func(x float64) float64 {
		n, _ := slices.BinarySearch(sorted, math.Nextafter(x, math.Inf(1)))
		return float64(n)
	}
	return edge(index + (rank-atMost(edge(index)))/(atMost(edge(index+1))-atMost(edge(index))))
}

// sumByLe computes histogram_quantile(q, sum by (le) (…)) over the nodes' classic histograms.
func sumByLe(layouts [2][]float64, nodes [][]float64, q float64) float64 {
	byEdge := map[float64]float64{}
	for i, vs := range nodes {
		if layout := layouts[i%2]; layout != nil {
			for k, n := range cumulativeOf(explicitOf(layout, vs, false)) {
				byEdge[append(slices.Clip(layout), math.Inf(1))[k]] += n
			}
		}
	}
	edges, cumulative := slices.Sorted(maps.Keys(byEdge)), []float64(nil)
	for _, edge := range edges {
		cumulative = append(cumulative, byEdge[edge])
	}
	return classicQuantile(edges[:len(edges)-1], cumulative, q)
}

// windowsOf divides the values of a data set into twelve windows, and the values of each window by
// node.
func windowsOf(set *dataset.Set) (windows [][][]float64) {
	for rows := range slices.Chunk(set.Rows, (len(set.Rows)+11)/12) {
		byNode := map[string][]float64{}
		for _, row := range rows {
			byNode[row.Node] = append(byNode[row.Node], row.Value)
		}
		var nodes [][]float64
		for _, node := range slices.Sorted(maps.Keys(byNode)) {
			nodes = append(nodes, byNode[node])
		}
		windows = append(windows, nodes)
	}
	return windows
}

func percentError(exact *big.Float, v float64) float64 {
	x, _ := exact.Float64()
	return 100 * math.Abs(v/x-1)
}

// With -v, this test prints the table in docs/performance.md. Each figure is a mean over the
// windows, in percent.
func TestRealData_Fleets(t *testing.T) {
	testenv.Long(t)
	dataset.Each(t, func(t *testing.T, set *dataset.Set) {
		if set.Name != "seattle_rtt" { // only this data set holds latencies
			return
		}
		qs := []float64{0.5, 0.9, 0.99}
		// for each fleet and quantile: our error, our interval width, and Prometheus' error
		sums := make([][3][3]float64, len(fleets))
		windows := windowsOf(set)
		for _, nodes := range windows {
			all := slices.Sorted(slices.Values(slices.Concat(nodes...)))
			sorted := numbersOf(all)
			for f, fleet := range fleets {
				a := NewAccumulator(DefaultPrecision)
				for i, vs := range nodes {
					a.Merge(scrapedSketch(t, fleet.layouts[i%2], vs))
				}
				for k, q := range qs {
					exact, _, _ := exactQuantile(sorted, q)
					e, theirs := a.Quantile(q), nativeQuantile(nativeScale, all, q)
					if fleet.layouts[0] != nil {
						theirs = sumByLe(fleet.layouts, nodes, q)
					}
					checkInterval(t, fleet.name, q, e, exact)
					for i, x := range []float64{percentError(exact, e.Float64()), 100 * (e.Upper.Float64()/e.Lower.Float64() - 1), percentError(exact, theirs)} {
						sums[f][k][i] += x / float64(len(windows))
					}
				}
			}
		}
		for f, fleet := range fleets {
			t.Logf("%s: error, interval, error of Prometheus for %v: %.2f", fleet.name, qs, sums[f])
		}
	})
}

func TestRealData_WideBinsAsAccurateAsPrometheus(t *testing.T) {
	dataset.Each(t, func(t *testing.T, set *dataset.Set) {
		var ours, theirs [4]float64 // total errors, indexed by scale
		for _, nodes := range windowsOf(set) {
			all := slices.DeleteFunc(slices.Concat(nodes...), func(v float64) bool { return v <= 0 })
			slices.Sort(all)
			sorted := numbersOf(all)
			for scale := range ours {
				s := mustSketch(t, exponentialOf(scale, all, false))
				for q := 0.01; q < 1; q += 0.02 {
					exact, _, _ := exactQuantile(sorted, q)
					ours[scale] += percentError(exact, s.Quantile(q).Float64())
					theirs[scale] += percentError(exact, nativeQuantile(scale, all, q))
				}
			}
		}
		for scale := range ours {
			ratio := ours[scale] / theirs[scale]
			t.Logf("scale %d: the mean error is %.3f times Prometheus' error", scale, ratio)
			if ratio > 1.02 {
				t.Errorf("scale %d: the mean error is larger than Prometheus' error", scale)
			}
		}
	})
}

// BenchmarkFleets merges the scrapes of 1,000 nodes with 100 values each.
func BenchmarkFleets(b *testing.B) {
	for _, fleet := range fleets {
		var nodes [][]byte
		a := NewAccumulator(DefaultPrecision)
		for i := range uint64(1000) {
			nodes = append(nodes, encode(scrapedSketch(b, fleet.layouts[i%2], latencies(i, 100, 0.22))))
			mergeBinary(b, a, nodes[i])
		}
		merged := encode(a.Sketch())
		b.Run(fleet.name+"/merge", func(b *testing.B) {
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				mergeBinary(b, a, nodes[i%len(nodes)])
			}
			b.ReportMetric(meanLength(nodes), "B/sketch")
			b.ReportMetric(float64(len(merged)), "B/fleet")
		})
		b.Run(fleet.name+"/merge and median", func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				a.Reset(DefaultPrecision)
				mergeBinary(b, a, merged)
				a.Median()
			}
		})
	}
}
