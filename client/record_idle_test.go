package client

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// idleTime is the documented time after which a metric is no longer in use.
const idleTime = time.Minute

// waysToAdd has functions that each add one value to a handle.
var waysToAdd = map[string]func(*Handle){
	"AddInt":   func(h *Handle) { h.AddInt(1) },
	"AddInts":  func(h *Handle) { h.AddInts([]int64{1}) },
	"AddIntN":  func(h *Handle) { h.AddIntN(1, 1) },
	"Add":      func(h *Handle) { h.Add(1) },
	"Adds":     func(h *Handle) { h.Adds([]float64{1}) },
	"AddIntAt": func(h *Handle) { h.AddIntAt(time.Now().Add(-time.Hour), 1) },
	"Local": func(h *Handle) {
		l := h.Local()
		l.AddInt(1)
		l.Close()
	},
}

func newLimitedClient(t *testing.T, maxMetrics int) (*Client, *fakeCluster) {
	c, f, _ := newTestClient(t, Options{MaxMetrics: maxMetrics, Logger: slog.New(slog.DiscardHandler)})
	return c, f
}

func wantValueCounts(t *testing.T, f *fakeCluster, want map[string]uint64) {
	t.Helper()
	for metric, n := range want {
		if got := f.valueCount(metric); got != n {
			t.Errorf("%s has %d values, want %d", metric, got, n)
		}
	}
}

func TestRecorder_LimitCountsOnlyMetricsInUse(t *testing.T) {
	for name, add := range waysToAdd {
		synctest.Test(t, func(t *testing.T) {
			c, f := newLimitedClient(t, 2)
			rec := c.Recorder("n", RecorderOptions{})
			busy := rec.Metric(name)
			for version := range 5 {
				add(busy)
				add(rec.Metric(fmt.Sprintf(`m{v="%d"}`, version)))
				add(rec.Metric(fmt.Sprintf(`excess{v="%d"}`, version)))
				for range 2 {
					time.Sleep(idleTime/2 + time.Second)
					add(busy)
				}
			}

			flush(t, c)
			wantValueCounts(t, f, map[string]uint64{name: 15, `m{v="0"}`: 1, `m{v="4"}`: 1, `excess{overflow="true"}`: 5})
		})
	}
}

func TestRecorder_LimitForgetsTheMetricsOfOtherRecorders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f := newLimitedClient(t, 2)
		closed := c.Recorder("n", RecorderOptions{})
		closed.AddInt("a", 1)
		mustClose(t, closed)
		c.Recorder("n", RecorderOptions{}).AddInt("b", 1)
		time.Sleep(idleTime + time.Second)

		c.Recorder("n", RecorderOptions{}).AddInt("c", 1)
		c.Recorder("n", RecorderOptions{}).AddInt("d", 1)
		flush(t, c)
		wantValueCounts(t, f, map[string]uint64{"c": 1, "d": 1})
	})
}

func TestMetricTable_AgesThroughStepsOfTheClock(t *testing.T) {
	f := func(stepSeconds int64, steps int, wantRoom bool) {
		t.Helper()
		table := &metricTable{limit: 1, useByMetric: make(map[window.Metric]*metricUse)}
		table.admit("old")
		for range steps {
			table.advance(stepSeconds)
		}
		if got := table.admit("new"); got != wantRoom {
			t.Errorf("admit after %d steps of %d s = %v, want %v", steps, stepSeconds, got, wantRoom)
		}
	}
	f(bucketSeconds, idleBuckets, false)
	f(bucketSeconds, idleBuckets+1, true)
	f(3600, 1, true)
	f(-3600, idleBuckets+1, true)
}

// A metric with a value every five minutes keeps its labels, although generated ones take all room in between.
func TestRecorder_FloodDoesNotLockOutARareMetric(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f := newLimitedClient(t, 10)
		rec := c.Recorder("n", RecorderOptions{})
		rec.AddInt(`rare{a="b"}`, 1)
		time.Sleep(5 * time.Minute)
		rec.AddInt(`rare{a="b"}`, 1)

		for i := 1; i <= 945; i++ {
			time.Sleep(time.Second)
			rec.AddInt(fmt.Sprintf(`flood{id="%d"}`, i), 1)
			if i > 300 && i%300 == 45 {
				runtime.GC()
				rec.AddInt(`rare{a="b"}`, 1)
			}
		}

		flush(t, c)
		wantValueCounts(t, f, map[string]uint64{`rare{a="b"}`: 5})

		c.sender.metrics.mu.Lock()
		defer c.sender.metrics.mu.Unlock()
		if n := len(c.sender.metrics.useByMetric); n > 22 {
			t.Errorf("the table has %d metrics, want at most twice the limit, the rare one and the overflow", n)
		}
	})
}

func TestHandle_WorksAfterItWasReleased(t *testing.T) {
	for name, add := range waysToAdd {
		synctest.Test(t, func(t *testing.T) {
			c, f := newLimitedClient(t, 1)
			rec := c.Recorder("n", RecorderOptions{})
			h := rec.Metric(name)
			displace := func() {
				for i := range 4 {
					time.Sleep(idleTime + time.Second)
					rec.AddInt(fmt.Sprint("other_", i), 1)
				}
				runtime.GC()
				if !h.isReleased.Load() || c.sender.metrics.remembers(h.metric) {
					t.Fatalf("%s: the idle handle is still known", name)
				}
			}

			displace()
			if got := rec.Metric(name); got != h {
				t.Errorf("Metric(%s) returns another handle, of %s", name, got.metric)
			}
			add(h)
			time.Sleep(releaseTime)
			wantValueCounts(t, f, map[string]uint64{name: 1})

			// Now the recorder is released too.
			time.Sleep(3 * idleTime)
			add(h)
			time.Sleep(releaseTime)
			wantValueCounts(t, f, map[string]uint64{name: 2})
		})
	}
}

func TestHandle_ReleasedRejectsValuesAfterClose(t *testing.T) {
	f := func(closeIt func(*testing.T, *Client, *Recorder)) {
		synctest.Test(t, func(t *testing.T) {
			c, _ := newLimitedClient(t, 10)
			rec := c.Recorder("n", RecorderOptions{})
			h := rec.Metric("m")
			time.Sleep(2 * idleTime)
			rec.AddInt("other", 1)
			time.Sleep(releaseTime)
			closeIt(t, c, rec)

			if err := h.Add(1); !errors.Is(err, ErrClosed) || c.Stats().Dropped != 1 {
				t.Errorf("Add = %v with %d dropped values, want ErrClosed and 1", err, c.Stats().Dropped)
			}
		})
	}
	f(func(t *testing.T, c *Client, _ *Recorder) { mustClose(t, c) })
	f(func(t *testing.T, _ *Client, r *Recorder) { mustClose(t, r) })
}

// Neither an open Local nor a value that arrives between the drain and the check may be left behind.
func TestHandle_StaysWhileItCanHoldValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f := newLimitedClient(t, 10)
		rec := c.Recorder("n", RecorderOptions{})
		l, late := rec.Metric("local").Local(), rec.Metric("late")
		time.Sleep(2*idleTime + time.Second)

		c.sender.drainMu.Lock()
		late.AddInt(1)
		rec.releaseIdleHandles()
		c.sender.drainMu.Unlock()
		l.AddInt(1)
		l.Close()

		flush(t, c)
		wantValueCounts(t, f, map[string]uint64{"local": 1, "late": 1})
	})
}

// The goroutines wake at the ends of buckets, around the time at which their handles are released.
func TestHandle_CountsOnceWhileItIsReleased(t *testing.T) {
	seed := testenv.Seed(t)
	synctest.Test(t, func(t *testing.T) {
		const rounds, labelSets = 40, 20
		c, f := newLimitedClient(t, 0)
		rec := c.Recorder("n", RecorderOptions{})

		var wg sync.WaitGroup
		for name, add := range waysToAdd {
			vec := rec.Vec(name, "i")
			for i := range labelSets {
				metric := fmt.Sprintf(`%s{i="%d"}`, name, i)
				kept := rec.Metric(metric)
				wg.Go(func() {
					rng := rand.New(rand.NewPCG(seed, uint64(i)))
					for range rounds {
						time.Sleep(time.Duration(idleBuckets+rng.IntN(3)) * bucketSeconds * time.Second)
						switch rng.IntN(3) {
						case 0:
							add(kept)
						case 1:
							add(rec.Metric(metric))
						case 2:
							add(vec.With(strconv.Itoa(i)))
						}
					}
				})
			}
		}
		wg.Wait()

		mustClose(t, c)
		for name := range waysToAdd {
			for i := range labelSets {
				wantValueCounts(t, f, map[string]uint64{fmt.Sprintf(`%s{i="%d"}`, name, i): rounds})
			}
		}
	})
}

func TestVec_LeavesTheOverflowOnceThereIsRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f := newLimitedClient(t, 3)
		vec := c.Recorder("n", RecorderOptions{}).Vec("m", "v")
		for _, old := range []string{"a", "b", "c"} {
			vec.With(old).AddInt(1)
		}

		time.Sleep(time.Second)
		for range 10 {
			vec.With("first").AddInt(1)
			vec.With("second").AddInt(1) // the call for "first" has already pruned the cache in this bucket
			time.Sleep(bucketSeconds * time.Second)
		}

		flush(t, c)
		wantValueCounts(t, f, map[string]uint64{`m{overflow="true"}`: 12, `m{v="first"}`: 4, `m{v="second"}`: 4})
	})
}

// A handle is garbage once it is idle, even if it never had a value, or its recorder is closed.
func TestRecorder_DropsIdleHandles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newLimitedClient(t, -1)
		rec, closed := c.Recorder("n", RecorderOptions{}), c.Recorder("n", RecorderOptions{})
		mustClose(t, closed)

		vecs := []*Vec{rec.Vec("m", "v"), closed.Vec("m", "v")}
		var handles []weak.Pointer[Handle]
		for i := range 10 {
			for _, vec := range vecs {
				handles = append(handles, weak.Make(vec.With(strconv.Itoa(i))))
			}
			time.Sleep(2 * idleTime)
			runtime.GC()
		}

		for i, h := range handles[:len(handles)/2] {
			if h.Value() != nil {
				t.Errorf("handle %d is still reachable", i)
			}
		}
		rec.mu.Lock()
		defer rec.mu.Unlock()
		if n := len(rec.releasedByMetric); n > 3 {
			t.Errorf("the recorder lists %d released handles, want at most 3", n)
		}
		runtime.KeepAlive(vecs)
	})
}

// Every ten seconds, 1,000 new label sets replace the previous ones. The full test has a million.
func TestChangingLabels_MemoryStaysFlat(t *testing.T) {
	testenv.Long(t)
	const inUse, warmUp = 1000, 50
	versions := testenv.Rounds(110, 1000)

	synctest.Test(t, func(t *testing.T) {
		c, f := newLimitedClient(t, 0)
		rec := c.Recorder("n", RecorderOptions{})
		vec := rec.Vec("m", "route", "version")
		tracker := c.MedianTracker("t")

		var before int64
		for version := range versions {
			for route := range inUse {
				vec.With(strconv.Itoa(route), strconv.Itoa(version)).AddInt(1)
				tracker.AddValue(fmt.Sprint(route, "-", version), 1)
			}
			time.Sleep(bucketSeconds * time.Second)
			flush(t, c)

			f.mu.Lock()
			if len(f.rows) != 2*inUse {
				t.Fatalf("version %d has %d series, want %d", version, len(f.rows), 2*inUse)
			}
			clear(f.rows)
			clear(f.widths)
			f.mu.Unlock()

			// The runtime collects at least every two minutes, but not of fake time.
			if version%12 == 0 {
				runtime.GC()
			}
			if version == warmUp {
				before = heapBytes()
			}
		}

		after := heapBytes()
		t.Logf("heap after %d label sets: %d bytes; after %d: %d bytes", warmUp*inUse, before, versions*inUse, after)
		if after > before+before/4 {
			t.Errorf("the heap grew from %d to %d bytes", before, after)
		}
		runtime.KeepAlive(vec)
	})
}
