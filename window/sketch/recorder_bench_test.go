package sketch

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"
)

// benchmarkInputs returns n values of each distribution on which the recorder is measured.
func benchmarkInputs(n int) map[string][]int64 {
	r := rand.New(rand.NewPCG(1, 2))
	small, full := make([]int64, n), make([]int64, n)
	for i := range small {
		small[i] = 1 + r.Int64N(1000)
		full[i] = int64(r.Uint64())
	}
	return map[string][]int64{"lognormal": lognormal(1, n), "1..1000": small, "full": full}
}

const inputCount = 1 << 16 // number of input values that a benchmark cycles through

func BenchmarkRecorderAddInt(b *testing.B) {
	for name, vs := range benchmarkInputs(inputCount) {
		b.Run("values="+name, func(b *testing.B) {
			var r Recorder
			r.AddInts(vs)
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				r.AddInt(vs[i&(inputCount-1)])
			}
		})
	}
}

func BenchmarkRecorderAdd(b *testing.B) {
	vs := make([]float64, inputCount)
	for i, v := range lognormal(1, inputCount) {
		vs[i] = float64(v) / 1000
	}
	var r Recorder
	for _, v := range vs {
		if err := r.Add(v); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		if err := r.Add(vs[i&(inputCount-1)]); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkRecorderAddInts(b *testing.B) {
	for name, vs := range benchmarkInputs(inputCount) {
		b.Run("values="+name, func(b *testing.B) {
			var r Recorder
			r.AddInts(vs)
			b.ReportAllocs()
			for b.Loop() {
				r.AddInts(vs)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/inputCount, "ns/value")
		})
	}
}

func BenchmarkRecorderDrain(b *testing.B) {
	vs := lognormal(1, 1000)
	var r Recorder
	b.ReportAllocs()
	for b.Loop() {
		r.AddInts(vs)
		r.Drain()
	}
}

// BenchmarkRecorderMemory reports the memory per recorder in a process with 10,000 recorders, each
// holding the values of one bucket.
func BenchmarkRecorderMemory(b *testing.B) {
	for _, values := range []int{0, 1, 4, 16, 64, 100, 1000} {
		b.Run(fmt.Sprintf("nodes=10000/values=%d", values), func(b *testing.B) {
			for b.Loop() {
				b.ReportMetric(bytesPerRecorder(10000, values), "B/node")
			}
		})
	}
}

func bytesPerRecorder(nodes, values int) float64 {
	all := make([]*Recorder, nodes)
	vs := make([]int64, values)
	var before, after runtime.MemStats
	runtime.GC()
	runtime.GC() // the second collection frees what earlier tests have left in pools
	runtime.ReadMemStats(&before)
	for i := range all {
		all[i] = new(Recorder)
		r := rand.New(rand.NewPCG(uint64(i), 1))
		for k := range vs {
			vs[k] = lognormalValue(r)
		}
		all[i].AddInts(vs)
	}
	runtime.GC()
	runtime.ReadMemStats(&after)
	runtime.KeepAlive(all)
	return (float64(after.HeapAlloc) - float64(before.HeapAlloc)) / float64(nodes)
}
