package client

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// lognormal returns n lognormal latencies in microseconds.
func lognormal(n int, seed uint64) []int64 {
	rng := rand.New(rand.NewPCG(seed, 1))
	vs := make([]int64, n)
	for i := range vs {
		vs[i] = int64(math.Exp(7 + rng.NormFloat64()))
	}
	return vs
}

// unregisteredSources returns a recorder and a tracker that are never drained, so that a benchmark
// measures only the recording.
func unregisteredSources(b *testing.B) (*Recorder, *MedianTracker) {
	b.Helper()
	c, _, _ := newTestClient(b, Options{})
	r := &Recorder{client: c, node: "n", handleByMetric: make(map[string]*Handle)}
	r.sourceState = sourceState{sender: c.sender, source: r}
	t := newEmptyTracker("m")
	t.client = c
	t.sourceState = sourceState{sender: c.sender, source: t}
	return r, t
}

func BenchmarkHandle_AddInt(b *testing.B) {
	for _, procs := range []int{1, 2} {
		b.Run(fmt.Sprintf("goroutines=%d/handles=1", procs), func(b *testing.B) {
			rec, _ := unregisteredSources(b)
			h := rec.Metric("m")
			addParallel(b, procs, func(int) *Handle { return h })
		})
	}
	b.Run("goroutines=2/handles=2", func(b *testing.B) {
		one, _ := unregisteredSources(b)
		two, _ := unregisteredSources(b)
		hs := []*Handle{one.Metric("m"), two.Metric("m")}
		addParallel(b, 2, func(i int) *Handle { return hs[i] })
	})
}

// BenchmarkHandle_AddDuration records whole numbers in m_ns, and fractions in m_ms.
func BenchmarkHandle_AddDuration(b *testing.B) {
	vs := lognormal(1<<14, 1)
	for _, metric := range []string{"m_ns", "m_ms"} {
		b.Run(metric, func(b *testing.B) {
			rec, _ := unregisteredSources(b)
			h := rec.Metric(metric)
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				h.AddDuration(time.Duration(vs[i%len(vs)]))
			}
		})
	}
}

// BenchmarkLocal_AddInt measures the fastest path, with one Local per goroutine.
func BenchmarkLocal_AddInt(b *testing.B) {
	vs := lognormal(1<<14, 1)
	for _, procs := range []int{1, 2} {
		b.Run(fmt.Sprintf("goroutines=%d", procs), func(b *testing.B) {
			var locals []*Local
			rec, _ := unregisteredSources(b)
			for range procs {
				l := rec.Metric("m").Local()
				for _, v := range vs { // warm up
					l.AddInt(v)
				}
				locals = append(locals, l)
			}
			b.ReportAllocs()
			b.ResetTimer()
			done := make(chan struct{})
			for _, l := range locals {
				go func() {
					for i := range b.N / procs {
						l.AddInt(vs[i&(1<<14-1)])
					}
					l.Close()
					done <- struct{}{}
				}()
			}
			for range procs {
				<-done
			}
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "values/s")
		})
	}
}

func addParallel(b *testing.B, procs int, handle func(int) *Handle) {
	vs := lognormal(1<<14, 1)
	for i := range procs {
		handle(i).AddInts(vs) // warm up
	}
	b.ReportAllocs()
	b.ResetTimer()
	done := make(chan struct{})
	for p := range procs {
		go func() {
			h := handle(p)
			for i := range b.N / procs {
				h.AddInt(vs[i&(1<<14-1)])
			}
			done <- struct{}{}
		}()
	}
	for range procs {
		<-done
	}
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "values/s")
}

// BenchmarkHandle_AddSketchAt adds sketches of several sizes to a non-empty bucket.
func BenchmarkHandle_AddSketchAt(b *testing.B) {
	for _, values := range []int{10, 1000} {
		b.Run(fmt.Sprintf("values=%d", values), func(b *testing.B) {
			rec, _ := unregisteredSources(b)
			h := rec.Metric("m")
			s := sketch.New(sketch.DefaultPrecision)
			for _, v := range lognormal(values, 1) {
				s.AddInt(v)
			}
			at := time.Unix(1_790_000_000, 0)
			b.ReportAllocs()
			for b.Loop() {
				if err := h.AddSketchAt(at, s); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(b.Elapsed().Seconds()*1e9/float64(b.N)/float64(s.NumBins()), "ns/bin")
		})
	}
}

func BenchmarkHandle_AddInts(b *testing.B) {
	rec, _ := unregisteredSources(b)
	h := rec.Metric("m")
	vs := lognormal(1024, 1)
	b.ReportAllocs()
	for b.Loop() {
		h.AddInts(vs)
	}
	b.ReportMetric(1024*float64(b.N)/b.Elapsed().Seconds(), "values/s")
	b.ReportMetric(b.Elapsed().Seconds()*1e9/float64(b.N)/1024, "ns/value")
}

func BenchmarkMedianTracker_AddValue(b *testing.B) {
	for _, nodes := range []int{1, 1000, 100_000} {
		for _, procs := range []int{1, 2} {
			b.Run(fmt.Sprintf("nodes=%d/goroutines=%d", nodes, procs), func(b *testing.B) {
				_, tr := unregisteredSources(b)
				ids := make([]string, nodes)
				for i := range ids {
					ids[i] = fmt.Sprintf("host-%06d.rack-%02d.example", i, i%40)
				}
				vs := lognormal(1<<14, 1)
				for i := range max(len(vs), 4*nodes) {
					tr.AddValue(ids[i%nodes], vs[i&(1<<14-1)])
				}
				b.ReportAllocs()
				b.ResetTimer()
				done := make(chan struct{})
				for p := range procs {
					go func() {
						at := p * nodes / procs
						for i := 0; i < b.N/procs; i++ {
							tr.AddValue(ids[at], vs[i&(1<<14-1)])
							if at += 7919; at >= nodes {
								at %= nodes
							}
						}
						done <- struct{}{}
					}()
				}
				for range procs {
					<-done
				}
				b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "values/s")
			})
		}
	}
}

// BenchmarkCollect measures the work at the end of a bucket: draining and encoding every node, with
// 1000 values each.
func BenchmarkCollect(b *testing.B) {
	for _, nodes := range []int{1, 1000} {
		b.Run(fmt.Sprintf("nodes=%d", nodes), func(b *testing.B) {
			_, tr := unregisteredSources(b)
			tr.client.sender.clusterInfo.precision = 7
			vs := lognormal(1000, 1)
			total := 0
			for b.Loop() {
				b.StopTimer()
				for n := range nodes {
					for _, v := range vs {
						tr.AddValue(fmt.Sprint("n", n), v)
					}
				}
				b.StartTimer()
				out := newDeltaList(&tr.sourceState)
				tr.drain(0, out.addSketch)
				for _, d := range out.deltas {
					total += len(d.encodedSketch)
				}
			}
			b.ReportMetric(b.Elapsed().Seconds()*1e9/float64(b.N)/float64(nodes), "ns/sketch")
			b.ReportMetric(float64(total)/float64(b.N)/float64(nodes), "B/sketch")
		})
	}
}

// BenchmarkFlush measures the round trip of one sketch, without a network.
func BenchmarkFlush(b *testing.B) {
	c, _, _ := newTestClient(b, Options{})
	defer closeNow(b, c)
	h := c.Recorder("n", RecorderOptions{}).Metric("m")
	vs := lognormal(1000, 1)
	b.ReportAllocs()
	for b.Loop() {
		h.AddInts(vs)
		if err := c.Flush(context.Background()); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkIdleMemory reports the memory per series, both while it receives values and after an
// idle bucket.
func BenchmarkIdleMemory(b *testing.B) {
	const nodes = 10_000
	for _, values := range []int{1, 10, 100, 1000} {
		b.Run(fmt.Sprintf("tracker/values=%d", values), func(b *testing.B) {
			for b.Loop() {
				before := heapBytes()
				_, tr := unregisteredSources(b)
				vs := lognormal(values, 1)
				for i := range nodes {
					id := fmt.Sprintf("host-%06d", i)
					for _, v := range vs {
						tr.AddValue(id, v)
					}
				}
				b.ReportMetric(float64(heapBytes()-before)/nodes, "B/active")
				drop := func(start int64) {
					out := newDeltaList(&tr.sourceState)
					tr.drain(start, out.addSketch)
				}
				drop(0)
				b.ReportMetric(float64(heapBytes()-before)/nodes, "B/drained")
				drop(10)
				b.ReportMetric(float64(heapBytes()-before)/nodes, "B/idle")
				drop(10 + 2*nodeIdleSeconds)
				b.ReportMetric(float64(heapBytes()-before)/nodes, "B/forgotten")
				runtime.KeepAlive(tr)
			}
		})
	}
	b.Run("recorder", func(b *testing.B) {
		for b.Loop() {
			c, _, _ := newTestClient(b, Options{})
			before := heapBytes()
			hs := make([]*Handle, nodes)
			for i := range hs {
				hs[i] = c.Recorder(fmt.Sprintf("host-%06d", i), RecorderOptions{}).Metric("m")
			}
			b.ReportMetric(float64(heapBytes()-before)/nodes, "B/idle")
			closeNow(b, c)
			runtime.KeepAlive(hs)
		}
	})
}

func heapBytes() int64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// BenchmarkCompress measures gzip on realistic batches, whose sketches are dense but whose names
// repeat.
func BenchmarkCompress(b *testing.B) {
	for _, nodes := range []int{1, 10, 1000} {
		for _, values := range []int{10, 100, 1000} {
			for _, metrics := range []int{1, 10} {
				b.Run(fmt.Sprintf("nodes=%d/metrics=%d/values=%d", nodes, metrics, values), func(b *testing.B) {
					message := proto.Message(batchOf(nodes, metrics, values))
					raw, err := proto.Marshal(message)
					if err != nil {
						b.Fatal(err)
					}
					var out bytes.Buffer
					z := gzip.NewWriter(&out)
					for b.Loop() {
						out.Reset()
						z.Reset(&out)
						z.Write(raw)
						z.Close()
					}
					b.SetBytes(int64(len(raw)))
					b.ReportMetric(float64(len(raw))/float64(nodes*metrics), "B/plain")
					b.ReportMetric(float64(out.Len())/float64(nodes*metrics), "B/gzip")
				})
			}
		}
	}
}

func batchOf(nodes, metrics, values int) *dmtv1.IngestRequest {
	m := &dmtv1.Batch{Producer: make([]byte, 16), Seq: 1000, SeenMs: 1_790_000_000_000, ClusterId: "0123456789abcdef"}
	for i := range nodes {
		for k := range metrics {
			var s sketch.Sketch
			for _, v := range lognormal(values, uint64(i*metrics+k)) {
				s.AddInt(v)
			}
			s.Coarsen(7)
			data, _ := s.MarshalBinary()
			m.Entries = append(m.Entries, &dmtv1.Entry{
				Metric: fmt.Sprintf(`http_request_latency_us{route="/api/v%d"}`, k),
				Node:   fmt.Sprintf("web-%04d.eu-west-1.example.com", i), Start: 1_790_000_000, Sketch: data,
			})
		}
	}
	return &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{m}}
}

// BenchmarkHandle_AddIntAt imports timestamped values one by one. It includes the cost of encoding
// and queueing full buckets.
func BenchmarkHandle_AddIntAt(b *testing.B) {
	const start = 1_790_000_000
	vs := lognormal(1<<14, 1)
	rng := rand.New(rand.NewPCG(2, 2))
	scatter := make([]int64, 1<<14)
	for i := range scatter {
		scatter[i] = rng.Int64N(1 << 30)
	}
	run := func(name string, procs int, at func(i int) int64) {
		b.Run(name, func(b *testing.B) {
			rec, _ := unregisteredSources(b)
			rec.client.sender.clusterInfo.precision = 7
			rec.client.sender.cancel() // stop background sending
			h := rec.Metric("m")
			b.ReportAllocs()
			b.ResetTimer()
			done := make(chan struct{})
			for range procs {
				go func() {
					for i := range b.N / procs {
						h.AddIntAt(time.Unix(at(i), 0), vs[i&(1<<14-1)])
					}
					done <- struct{}{}
				}()
			}
			for range procs {
				<-done
			}
		})
	}
	run("one", 1, func(int) int64 { return start })
	run("one/goroutines=2", 2, func(int) int64 { return start })
	for _, values := range []int{100, 1000, 10_000} {
		run(fmt.Sprintf("ordered/values=%d", values), 1, func(i int) int64 { return start + int64(i*bucketSeconds/values) })
	}
	run("nearly/values=1000", 1, func(i int) int64 { return start + int64(i/100) + scatter[i&(1<<14-1)]%30 })
	for _, buckets := range []int64{10, 100} {
		run(fmt.Sprintf("scattered/buckets=%d", buckets), 1, func(i int) int64 { return start + scatter[i&(1<<14-1)]%(buckets*bucketSeconds) })
	}
}
