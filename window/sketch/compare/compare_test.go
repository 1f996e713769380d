package compare

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/DataDog/sketches-go/ddsketch"
	"github.com/DataDog/sketches-go/ddsketch/mapping"
	"github.com/DataDog/sketches-go/ddsketch/store"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// ddsketchAccuracy is the relative accuracy in the first example of the sketches-go documentation.
// It is half the width of an interval, which for dmt is 1.08 % at precision 5 and 0.27 % at 7.
const ddsketchAccuracy = 0.01

const inputCount = 1 << 16 // number of input values that a benchmark cycles through

func lognormal(seed uint64, n int) []int64 {
	r := rand.New(rand.NewPCG(seed, 1))
	vs := make([]int64, n)
	for i := range vs {
		vs[i] = int64(math.Exp(math.Log(20000) + 1.5*r.NormFloat64()))
	}
	return vs
}

func benchmarkInputs(n int) map[string][]int64 {
	r := rand.New(rand.NewPCG(1, 2))
	small, full := make([]int64, n), make([]int64, n)
	for i := range small {
		small[i] = 1 + r.Int64N(1000)
		full[i] = int64(r.Uint64())
	}
	return map[string][]int64{"lognormal": lognormal(1, n), "1..1000": small, "full": full}
}

// newLogDDSketch returns the default sketch of sketches-go, with a logarithmic mapping.
func newLogDDSketch(tb testing.TB) *ddsketch.DDSketch {
	s, err := ddsketch.NewDefaultDDSketch(ddsketchAccuracy)
	if err != nil {
		tb.Fatal(err)
	}
	return s
}

// newCubicDDSketch returns the fastest sketch of sketches-go, with a cubically interpolated
// mapping.
func newCubicDDSketch(tb testing.TB) *ddsketch.DDSketch {
	m, err := mapping.NewCubicallyInterpolatedMapping(ddsketchAccuracy)
	if err != nil {
		tb.Fatal(err)
	}
	return ddsketch.NewDDSketchFromStoreProvider(m, store.DenseStoreConstructor)
}

var ddsketchVariants = map[string]func(testing.TB) *ddsketch.DDSketch{"ddsketch-log": newLogDDSketch, "ddsketch-cubic": newCubicDDSketch}

func addToDDSketch(tb testing.TB, s *ddsketch.DDSketch, vs []int64) *ddsketch.DDSketch {
	for _, v := range vs {
		if err := s.Add(float64(v)); err != nil {
			tb.Fatal(err)
		}
	}
	return s
}

func dmtSketchOf(precision int, vs []int64) *sketch.Sketch {
	var r sketch.Recorder
	r.AddInts(vs)
	s := r.Drain()
	s.Coarsen(precision)
	return s
}

func BenchmarkAdd(b *testing.B) {
	for shape, vs := range benchmarkInputs(inputCount) {
		b.Run("values="+shape+"/dmt", func(b *testing.B) {
			var r sketch.Recorder
			r.AddInts(vs)
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				r.AddInt(vs[i&(inputCount-1)])
			}
		})
		b.Run("values="+shape+"/dmt-slice", func(b *testing.B) {
			var r sketch.Recorder
			r.AddInts(vs)
			n := 0
			for i := 0; b.Loop(); i++ {
				if i&1023 == 0 { // add 1024 values in every 1024th iteration, so that ns/op is per value
					r.AddInts(vs[n&(inputCount-1):][:1024])
					n += 1024
				}
			}
		})
		for name, newSketch := range ddsketchVariants {
			b.Run("values="+shape+"/"+name, func(b *testing.B) {
				s := addToDDSketch(b, newSketch(b), vs)
				b.ReportAllocs()
				for i := 0; b.Loop(); i++ {
					if err := s.Add(float64(vs[i&(inputCount-1)])); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}

const nodes = 64

func encodedDMTSketches(tb testing.TB, precision, values int) (all [][]byte) {
	for i := range nodes {
		b, err := dmtSketchOf(precision, lognormal(uint64(i), values)).MarshalBinary()
		if err != nil {
			tb.Fatal(err)
		}
		all = append(all, b)
	}
	return all
}

func encodedDDSketches(tb testing.TB, values int) (all [][]byte) {
	for i := range nodes {
		var b []byte
		addToDDSketch(tb, newLogDDSketch(tb), lognormal(uint64(i), values)).Encode(&b, false)
		all = append(all, b)
	}
	return all
}

func meanLength(all [][]byte) float64 {
	n := 0
	for _, b := range all {
		n += len(b)
	}
	return float64(n) / float64(len(all))
}

// BenchmarkDecodeMerge merges the encoded sketches of many nodes into one.
func BenchmarkDecodeMerge(b *testing.B) {
	const values = 1000
	for _, precision := range []int{5, 6, 7, 8} {
		b.Run(fmt.Sprintf("dmt/precision=%d", precision), func(b *testing.B) {
			all := encodedDMTSketches(b, precision, values)
			a := sketch.NewAccumulator(precision)
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				if err := a.MergeBinary(all[i%nodes]); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(meanLength(all), "B/sketch")
		})
	}
	b.Run("ddsketch-log", func(b *testing.B) {
		all := encodedDDSketches(b, values)
		s := newLogDDSketch(b)
		b.ReportAllocs()
		for i := 0; b.Loop(); i++ {
			if err := s.DecodeAndMergeWith(all[i%nodes]); err != nil {
				b.Fatal(err)
			}
		}
		b.ReportMetric(meanLength(all), "B/sketch")
	})
}

// BenchmarkMerge merges sketches that are already decoded.
func BenchmarkMerge(b *testing.B) {
	const values = 1000
	b.Run("dmt/precision=7", func(b *testing.B) {
		var all []*sketch.Sketch
		for i := range nodes {
			all = append(all, dmtSketchOf(7, lognormal(uint64(i), values)))
		}
		a := sketch.NewAccumulator(7)
		b.ReportAllocs()
		for i := 0; b.Loop(); i++ {
			a.Merge(all[i%nodes])
		}
	})
	b.Run("ddsketch-log", func(b *testing.B) {
		var all []*ddsketch.DDSketch
		for i := range nodes {
			all = append(all, addToDDSketch(b, newLogDDSketch(b), lognormal(uint64(i), values)))
		}
		s := newLogDDSketch(b)
		b.ReportAllocs()
		for i := 0; b.Loop(); i++ {
			if err := s.MergeWith(all[i%nodes]); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// BenchmarkEncode encodes sketches of 10 to 1M values, and reports their size.
func BenchmarkEncode(b *testing.B) {
	for _, values := range []int{10, 100, 1000, 10_000, 100_000, 1_000_000} {
		vs := lognormal(1, values)
		for _, precision := range []int{5, 6, 7, 8} {
			b.Run(fmt.Sprintf("values=%d/dmt/precision=%d", values, precision), func(b *testing.B) {
				s := dmtSketchOf(precision, vs)
				var buf []byte
				var err error
				for b.Loop() {
					if buf, err = s.AppendBinary(buf[:0]); err != nil {
						b.Fatal(err)
					}
				}
				b.ReportMetric(float64(len(buf)), "B/sketch")
			})
		}
		b.Run(fmt.Sprintf("values=%d/ddsketch-log", values), func(b *testing.B) {
			s := addToDDSketch(b, newLogDDSketch(b), vs)
			var buf []byte
			for b.Loop() {
				buf = buf[:0]
				s.Encode(&buf, false)
			}
			b.ReportMetric(float64(len(buf)), "B/sketch")
		})
		b.Run(fmt.Sprintf("values=%d/ddsketch-log-proto", values), func(b *testing.B) {
			s := addToDDSketch(b, newLogDDSketch(b), vs)
			size := 0
			for b.Loop() {
				out, err := proto.Marshal(s.ToProto())
				if err != nil {
					b.Fatal(err)
				}
				size = len(out)
			}
			b.ReportMetric(float64(size), "B/sketch")
		})
	}
}
