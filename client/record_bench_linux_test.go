package client

import (
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"
)

// spreadValues returns n values. Wide ones span 15 orders of magnitude, and a fifth of them are negative. Narrow ones
// are lognormal, and small ones lie between 1 and 20.
func spreadValues(shape string, n int) []int64 {
	vs := lognormal(n, 1)
	rng := rand.New(rand.NewPCG(3, 5))
	for i := range vs {
		switch shape {
		case "wide":
			vs[i] = int64(math.Pow(10, 15*rng.Float64()))
			if rng.IntN(5) == 0 {
				vs[i] = -vs[i]
			}
		case "small":
			vs[i] = 1 + rng.Int64N(20)
		}
	}
	return vs
}

// longNodeIDs returns n node IDs of 50 bytes.
func longNodeIDs(n int) []string {
	ids := make([]string, n)
	for i := range ids {
		ids[i] = fmt.Sprintf("eu-west-1/rack-%03d/%016x.hosts.example.", i%200, uint64(i)*0x9e3779b97f4a7c15)
	}
	return ids
}

// measureProcessCPU returns a function that reports the CPU time of the whole process since this call, for each of
// count operations.
func measureProcessCPU(b *testing.B, unit string) func(count int) {
	read := func() time.Duration {
		var usage syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
			b.Fatal(err)
		}
		return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	start := read()
	return func(count int) { b.ReportMetric(float64(read()-start)/float64(count), "cpu-ns/"+unit) }
}

// BenchmarkMedianTracker_InMemory calls EstimateMedian without a cluster, after 300,000 values. Before each call, it
// adds the given number of new values, whose time is included.
func BenchmarkMedianTracker_InMemory(b *testing.B) {
	for _, shape := range []string{"small", "narrow", "wide"} {
		vs := spreadValues(shape, 300_000)
		for _, nodes := range []int{1, 100, 100_000} {
			ids := longNodeIDs(nodes)
			for _, added := range []int{0, 1, 100} {
				b.Run(fmt.Sprintf("values=%s/nodes=%d/new=%d", shape, nodes, added), func(b *testing.B) {
					tracker, err := NewMedianTracker()
					if err != nil {
						b.Fatal(err)
					}
					for i, v := range vs {
						tracker.AddValue(ids[i%nodes], v)
					}
					tracker.EstimateMedian()

					report := measureProcessCPU(b, "op")
					next := 0
					for b.Loop() {
						for range added {
							tracker.AddValue(ids[next%nodes], vs[next])
							next = (next + 1) % len(vs)
						}
						if math.IsNaN(tracker.EstimateMedian()) {
							b.Fatal(tracker.Err())
						}
					}
					report(b.N)
				})
			}
		}
	}
}

// newDiscardingClient returns a client of a discardingCluster, so that the client does nearly all the work.
func newDiscardingClient(b *testing.B, maxMetrics int) *Client {
	cluster := &discardingCluster{fakeNetwork: newFakeNetwork(newFakeCluster(), "a:1")}
	c, err := New([]string{"a:1"}, Options{HTTPClient: cluster, MaxMetrics: maxMetrics, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { closeNow(b, c) })
	return c
}

// endBucket does the work of the end of a bucket, and delivers its values.
func endBucket(b *testing.B, c *Client) {
	s := c.sender
	s.drainMu.Lock()
	s.mu.Lock()
	s.openBucketStart -= bucketSeconds
	s.mu.Unlock()
	s.rotateBucket()
	s.drainMu.Unlock()
	flush(b, c)
}

// BenchmarkVec_ChangingLabels records ten values for each label set in a bucket, and ends the bucket. In each bucket,
// the given percentage of the label sets is new. At the limit, MaxMetrics is the number of label sets in a bucket.
func BenchmarkVec_ChangingLabels(b *testing.B) {
	const valuesPerSet = 10
	vs := lognormal(1<<14, 1)
	for _, sets := range []int{100, 10_000} {
		for _, c := range []struct {
			name                   string
			newPercent, maxMetrics int
		}{{"new=0", 0, 1 << 30}, {"new=10", 10, 1 << 30}, {"new=100", 100, 1 << 30}, {"new=100/limit", 100, sets}} {
			b.Run(fmt.Sprintf("sets=%d/%s", sets, c.name), func(b *testing.B) {
				client := newDiscardingClient(b, c.maxMetrics)
				vec := client.Recorder("n", RecorderOptions{}).Vec("latency_us", "route", "version")
				versions := make([]string, sets)
				next := 0
				renew := func(count int) {
					for range count {
						versions[next%sets] = strconv.Itoa(next)
						next++
					}
				}
				renew(sets)

				report := measureProcessCPU(b, "set")
				for b.Loop() {
					for i := range sets * valuesPerSet {
						vec.With("GET /api/v1/cart", versions[i%sets]).AddInt(vs[i%len(vs)])
					}
					endBucket(b, client)
					renew(sets * c.newPercent / 100)
				}
				report(b.N * sets)
			})
		}
	}
}

// BenchmarkRecordingCalls measures each ordinary way of recording a lognormal value.
func BenchmarkRecordingCalls(b *testing.B) {
	vs := lognormal(1<<14, 1)
	run := func(name string, setUp func(c *Client, r *Recorder) func(v int64)) {
		b.Run(name, func(b *testing.B) {
			c := newDiscardingClient(b, 0)
			add := setUp(c, c.Recorder("n", RecorderOptions{}))
			report := measureProcessCPU(b, "op")
			for i := 0; b.Loop(); i++ {
				add(vs[i&(1<<14-1)])
			}
			report(b.N)
		})
	}

	now := time.Now()
	onHandle := func(name string, add func(h *Handle, v int64)) {
		run("Handle."+name, func(_ *Client, r *Recorder) func(int64) {
			h := r.Metric("m")
			return func(v int64) { add(h, v) }
		})
	}
	onHandle("AddInt", (*Handle).AddInt)
	onHandle("AddInt/negative", func(h *Handle, v int64) { h.AddInt(-v) })
	onHandle("AddInt/zero", func(h *Handle, _ int64) { h.AddInt(0) })
	onHandle("AddIntN", func(h *Handle, v int64) { h.AddIntN(v, 10) })
	onHandle("AddInts/values=64", func(h *Handle, v int64) { h.AddInts(vs[v&(1<<13-1):][:64]) })
	onHandle("Add", func(h *Handle, v int64) { _ = h.Add(float64(v) / 1000) }) // the value is finite
	onHandle("AddIntAt", func(h *Handle, v int64) { h.AddIntAt(now, v) })

	run("Local.AddInt", func(_ *Client, r *Recorder) func(int64) { return r.Metric("m").Local().AddInt })
	run("Recorder.AddInt", func(_ *Client, r *Recorder) func(int64) {
		return func(v int64) { r.AddInt(`m{route="/cart",status="200"}`, v) }
	})
	run("Recorder.AddInt/unsorted", func(_ *Client, r *Recorder) func(int64) {
		return func(v int64) { r.AddInt(`m{status="200",route="/cart"}`, v) }
	})
	run("Recorder.Flush", func(_ *Client, r *Recorder) func(int64) {
		return func(v int64) {
			r.AddInt("m", v)
			flush(b, r)
		}
	})
	run("Vec.With", func(_ *Client, r *Recorder) func(int64) {
		vec := r.Vec("m", "route", "status")
		return func(v int64) { vec.With("/cart", "200").AddInt(v) }
	})
	run("MedianTracker.AddValue", func(c *Client, _ *Recorder) func(int64) {
		t := c.MedianTracker("m")
		return func(v int64) { t.AddValue("web-1", v) }
	})
	run("MedianTracker.AddValueAt", func(c *Client, _ *Recorder) func(int64) {
		t := c.MedianTracker("m")
		return func(v int64) { t.AddValueAt("web-1", now, v) }
	})
	run("MedianTracker.AddValue/alone", func(*Client, *Recorder) func(int64) {
		t := newStandaloneTracker(b)
		return func(v int64) { t.AddValue("web-1", v) }
	})
}

// BenchmarkMedianTracker_Paced calls AddValue once a millisecond, so that the processor's caches are cold. It reports the
// median wall time, less that of reading the clock.
func BenchmarkMedianTracker_Paced(b *testing.B) {
	c := newDiscardingClient(b, 0)
	tracker := c.MedianTracker("m")
	vs := lognormal(1<<14, 1)

	var durations []time.Duration
	for i := 0; b.Loop(); i++ {
		time.Sleep(time.Millisecond)
		v := vs[i%len(vs)]

		first := time.Now()
		began := time.Now()
		tracker.AddValue("web-1", v)
		ended := time.Now()
		durations = append(durations, ended.Sub(began)-began.Sub(first))
	}
	flush(b, c)

	slices.Sort(durations)
	b.ReportMetric(float64(durations[len(durations)/2]), "ns/op")
}

// BenchmarkRecorders records ten values on each of many recorders, and ends the bucket. The recorders are either kept,
// or new in each bucket.
func BenchmarkRecorders(b *testing.B) {
	vs := lognormal(10, 1)
	for _, count := range []int{100, 10_000} {
		for _, areKept := range []bool{true, false} {
			b.Run(fmt.Sprintf("recorders=%d/kept=%v", count, areKept), func(b *testing.B) {
				c := newDiscardingClient(b, 0)
				ids := longNodeIDs(count)
				recorders := make([]*Recorder, count)

				report := measureProcessCPU(b, "recorder")
				for b.Loop() {
					for i, id := range ids {
						if recorders[i] == nil || !areKept {
							recorders[i] = c.Recorder(id, RecorderOptions{})
						}
						recorders[i].AddInts("m", vs)
					}
					endBucket(b, c)
				}
				report(b.N * count)
			})
		}
	}
}
