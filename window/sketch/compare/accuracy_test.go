package compare

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/apache/datasketches-go/common"
	"github.com/apache/datasketches-go/kll"
	"github.com/caio/go-tdigest/v5"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// mergeFunc summarises the values of each node and merges the summaries. It returns the quantile
// function of the result and the total encoded size of the nodes' summaries.
type mergeFunc func(b *testing.B, nodes [][]int64) (quantile func(q float64) float64, sizeBytes int)

func mustSucceed(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func mergeSketches(precision int) mergeFunc {
	return func(b *testing.B, nodes [][]int64) (func(float64) float64, int) {
		merged, sizeBytes := sketch.New(precision), 0
		for _, values := range nodes {
			s := dmtSketchOf(precision, values)
			encoded, err := s.MarshalBinary()
			mustSucceed(b, err)
			sizeBytes += len(encoded)
			merged.Merge(s)
		}
		return func(q float64) float64 { return merged.Quantile(q).Float64() }, sizeBytes
	}
}

func mergeDDSketches(b *testing.B, nodes [][]int64) (func(float64) float64, int) {
	merged, sizeBytes := newLogDDSketch(b), 0
	for _, values := range nodes {
		s := addToDDSketch(b, newLogDDSketch(b), values)
		var encoded []byte
		s.Encode(&encoded, false)
		sizeBytes += len(encoded)
		mustSucceed(b, merged.MergeWith(s))
	}
	return func(q float64) float64 {
		v, err := merged.GetValueAtQuantile(q)
		mustSucceed(b, err)
		return v
	}, sizeBytes
}

// mergeTDigests uses the library's default compression of 100.
func mergeTDigests(b *testing.B, nodes [][]int64) (func(float64) float64, int) {
	merged, err := tdigest.New()
	mustSucceed(b, err)
	sizeBytes := 0
	for _, values := range nodes {
		s, err := tdigest.New()
		mustSucceed(b, err)
		for _, v := range values {
			mustSucceed(b, s.Add(float64(v)))
		}
		sizeBytes += len(s.ToBytes(nil))
		mustSucceed(b, merged.Merge(s))
	}
	return merged.Quantile, sizeBytes
}

// mergeKLLs uses the library's default k of 200. KLL is randomised, so its errors vary between runs.
func mergeKLLs(b *testing.B, nodes [][]int64) (func(float64) float64, int) {
	newKLL := func() *kll.ItemsSketch[int64] {
		s, err := kll.NewKllItemsSketchWithDefault(common.ItemSketchLongComparator(false), common.ItemSketchLongSerDe{})
		mustSucceed(b, err)
		return s
	}
	merged, sizeBytes := newKLL(), 0
	for _, values := range nodes {
		s := newKLL()
		for _, v := range values {
			s.Update(v)
		}
		encoded, err := s.ToSlice()
		mustSucceed(b, err)
		sizeBytes += len(encoded)
		merged.Merge(s)
	}
	return func(q float64) float64 {
		v, err := merged.GetQuantile(q, true)
		mustSucceed(b, err)
		return float64(v)
	}, sizeBytes
}

// cacheLatencies returns two narrow modes, a hundredfold apart. Just under half of the values are in
// the lower one, so a small error in rank moves the median across the gap.
func cacheLatencies(seed uint64, n int) []int64 {
	r := rand.New(rand.NewPCG(seed, 2))
	values := make([]int64, n)
	for i := range values {
		mode := 100_000.0
		if r.Float64() < 0.495 {
			mode = 1000
		}
		values[i] = int64(mode * math.Exp(0.2*r.NormFloat64()))
	}
	return values
}

// exactQuantile interpolates between the sorted values, as NumPy does by default.
func exactQuantile(sorted []int64, q float64) float64 {
	whole, fraction := math.Modf(q * float64(len(sorted)-1))
	i := int(whole)
	return float64(sorted[i]) + fraction*float64(sorted[i+1]-sorted[i])
}

// BenchmarkMergedError reports, for each kind of sketch, the size of one node's summary and the
// worst relative error of the merged quantiles. Iteration i uses the same values for all kinds.
//
//	go test -run xxx -bench MergedError -benchtime 20x
func BenchmarkMergedError(b *testing.B) {
	const fleetSize, valuesPerNode = 200, 1000
	kinds := []struct {
		name  string
		merge mergeFunc
	}{
		{"dmt-7", mergeSketches(7)},
		{"dmt-5", mergeSketches(5)},
		{"ddsketch", mergeDDSketches},
		{"t-digest", mergeTDigests},
		{"kll", mergeKLLs},
	}
	quantiles := map[string]float64{"p50-err-%": 0.5, "p99-err-%": 0.99, "p99.9-err-%": 0.999}
	for shape, generate := range map[string]func(uint64, int) []int64{"lognormal": lognormal, "two-modes": cacheLatencies} {
		for _, kind := range kinds {
			b.Run("values="+shape+"/"+kind.name, func(b *testing.B) {
				worst, totalBytes := map[string]float64{}, 0
				for seed := uint64(0); b.Loop(); seed++ {
					values := generate(seed, fleetSize*valuesPerNode)
					quantile, sizeBytes := kind.merge(b, slices.Collect(slices.Chunk(values, valuesPerNode)))
					totalBytes += sizeBytes
					slices.Sort(values)
					for unit, q := range quantiles {
						worst[unit] = max(worst[unit], 100*math.Abs(quantile(q)/exactQuantile(values, q)-1))
					}
				}
				b.ReportMetric(0, "ns/op") // hide the time, which would include generating and sorting the values
				b.ReportMetric(float64(totalBytes)/float64(b.N*fleetSize), "B/node")
				for unit, percent := range worst {
					b.ReportMetric(percent, unit)
				}
			})
		}
	}
}
