package client

import (
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
)

// wallClock is a client's clock that can jump. During a jump no timer advances, as if the process
// were frozen and its monotonic clock had stopped.
type wallClock struct {
	offset atomic.Int64
	reads  atomic.Int64
}

func injectWallClock(c *Client) *wallClock {
	w := new(wallClock)
	c.sender.now = func() time.Time {
		w.reads.Add(1)
		return w.now()
	}
	return w
}

func (w *wallClock) now() time.Time { return time.Now().Add(time.Duration(w.offset.Load())) }

func (w *wallClock) bucketStart() int64 { return bucketStartOf(w.now()) }

// freeze lets the ticker fall asleep, and then moves the clock forward by d.
func (w *wallClock) freeze(d time.Duration) {
	synctest.Wait()
	w.offset.Add(int64(d))
}

// checkBuckets compares the number of stored values in each bucket with want.
func checkBuckets(t *testing.T, f *fakeCluster, want map[int64]uint64) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	got := make(map[int64]uint64)
	for r, s := range f.rows {
		got[r.start] += s.Count()
	}
	if !maps.Equal(got, want) {
		t.Errorf("values by bucket = %v, want %v", got, want)
	}
}

// recordingMethods returns a function for each method without a timestamp, which records one value.
// The caller must close the Local.
func recordingMethods(c *Client) (map[string]func(), *Local) {
	rec := c.Recorder("n", RecorderOptions{})
	h := rec.Metric("m")
	l := h.Local()
	tracker := c.MedianTracker("m")
	return map[string]func(){ // the floats are finite, so no call fails
		"Handle.AddInt":   func() { h.AddInt(7) },
		"Handle.AddInts":  func() { h.AddInts([]int64{7}) },
		"Handle.AddIntN":  func() { h.AddIntN(7, 1) },
		"Handle.Add":      func() { _ = h.Add(0.5) },
		"Handle.Adds":     func() { _ = h.Adds([]float64{0.5}) },
		"Recorder.AddInt": func() { rec.AddInt(`m{route="/"}`, 7) },
		"Local.AddInt":    func() { l.AddInt(7) },
		"Local.AddInts":   func() { l.AddInts([]int64{7}) },
		"AddValue":        func() { tracker.AddValue("n", 7) },
		"AddFloat":        func() { _ = tracker.AddFloat("n", 0.5) },
	}, l
}

func TestRecording_UsesThePresentTimeAfterAFreeze(t *testing.T) {
	t.Parallel()
	const busy = 2 * tallyThreshold
	histories := []struct {
		name   string
		values uint64
		then   func(*testing.T, *Client)
	}{
		{"no values", 0, func(*testing.T, *Client) {}},
		{"values just before", burstCalls - 1, func(*testing.T, *Client) {}},
		{"busy, then Flush", busy, func(t *testing.T, c *Client) { flush(t, c) }},
		{"busy, then idle", busy, func(*testing.T, *Client) { time.Sleep(burstLength) }},
	}
	c, _, _ := newTestClient(t, Options{})
	methods, _ := recordingMethods(c)

	for method := range methods {
		for _, history := range histories {
			t.Run(method+"/"+history.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c, f, _ := newTestClient(t, Options{})
					clock := injectWallClock(c)
					methods, local := recordingMethods(c)

					want := make(map[int64]uint64)
					for range 3 {
						for range history.values {
							methods[method]()
							want[clock.bucketStart()]++
						}
						history.then(t, c)
						clock.freeze(time.Hour)
						methods[method]()
						want[clock.bucketStart()]++
						clock.freeze(time.Minute)
					}

					local.Close()
					mustClose(t, c)
					checkBuckets(t, f, want)
				})
			})
		}
	}
}

func TestSync_EndsABurst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		spool := newSpoolFixture(t)
		c := spool.start(t, Options{})
		clock := injectWallClock(c)
		h := makeLockFree(c.Recorder("n", RecorderOptions{}).Metric("m"))
		before := clock.bucketStart()
		if err := c.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}

		clock.freeze(time.Hour)
		h.AddInt(7)

		mustClose(t, c)
		checkBuckets(t, spool.f, map[int64]uint64{before: tallyThreshold + 2, clock.bucketStart(): 1})
	})
}

func TestRecording_SkipsTheClockInABurst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTestClient(t, Options{})
		clock := injectWallClock(c)
		methods, local := recordingMethods(c)
		defer local.Close()

		for name, record := range methods {
			flush(t, c) // ends the previous burst
			synctest.Wait()
			clock.reads.Store(0)
			for range 1000 {
				record()
			}
			if n := clock.reads.Load(); n != burstCalls {
				t.Errorf("1000 calls of %s read the clock %d times, want %d", name, n, burstCalls)
			}
		}
	})
}

func TestLocal_LeavesTheBucketThatEndsDuringABurst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		l := c.Recorder("n", RecorderOptions{}).Metric("m").Local()
		first := bucketStartOf(time.Now())
		time.Sleep(time.Until(time.Unix(first+bucketSeconds, 0)) - burstLength/2)
		for range burstCalls {
			l.AddInt(7)
		}

		synctest.Sleep(burstLength / 2)
		l.AddInt(7)

		l.Close()
		mustClose(t, c)
		checkBuckets(t, f, map[int64]uint64{first: burstCalls, first + bucketSeconds: 1})
	})
}

func TestRecording_LeavesAPunctualRotationToTheTicker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		clock := injectWallClock(c)
		h := c.Recorder("n", RecorderOptions{}).Metric("m")
		first := clock.bucketStart()

		clock.freeze(time.Until(time.Unix(first+bucketSeconds, 0)) + maxRotationDelay - 1)
		h.AddInt(7)
		clock.freeze(1)
		h.AddIntN(7, 2)

		mustClose(t, c)
		checkBuckets(t, f, map[int64]uint64{first: 1, first + bucketSeconds: 2})
	})
}

// drainHook is a valueSource without values. It calls a function when it is drained.
type drainHook struct {
	emptyValueSource
	onDrain func()
}

func (d drainHook) drain(int64, sketchConsumer) { d.onDrain() }

func TestRotateBucket_HoldsUpRecordingOnlyIfOverdue(t *testing.T) {
	t.Parallel()
	f := func(delay time.Duration, want bool) {
		synctest.Test(t, func(t *testing.T) {
			c, _, _ := newTestClient(t, Options{})
			clock := injectWallClock(c)
			s := c.sender
			var waits []bool
			hook := drainHook{onDrain: func() { waits = append(waits, s.isRotationOverdue(clock.now().Add(maxRotationDelay))) }}
			s.registerSource(&sourceState{sender: s, source: hook, flushEvery: time.Hour})

			clock.freeze(time.Until(time.Unix(clock.bucketStart()+bucketSeconds, 0)) + delay)
			s.rotateAndFlushDue()

			if len(waits) != 1 || waits[0] != want {
				t.Errorf("rotation %v late: recording waits for the drain = %v, want %v", delay, waits, want)
			}
			if s.isRotationOverdue(clock.now()) {
				t.Errorf("rotation %v late: still overdue afterwards", delay)
			}
		})
	}
	f(0, false)
	f(time.Hour, true)
}

// A goroutine reads the clock, and is frozen again before it starts the bucket of that time.
func TestRotateBucket_DoesNotReopenAnEndedBucket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTestClient(t, Options{})
		clock := injectWallClock(c)
		c.Recorder("n", RecorderOptions{})
		clock.freeze(time.Hour)
		stale := clock.now()
		clock.freeze(time.Hour)

		c.sender.rotateBucketIfOverdue(stale)

		if got, want := c.sender.lockFreeOpenBucketStart.Load(), clock.bucketStart(); got != want {
			t.Errorf("the current bucket starts at %d, want %d", got, want)
		}
	})
}

func TestRecording_ManyGoroutinesUseThePresentTimeAfterAFreeze(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		clock := injectWallClock(c)
		const goroutines, each = 8, 200
		var recorders []map[string]func()
		for range goroutines {
			methods, local := recordingMethods(c)
			defer local.Close()
			delete(methods, "Local.AddInt") // Flush would not reach its buffer
			recorders = append(recorders, methods)
		}

		want := make(map[int64]uint64)
		for range 20 {
			clock.freeze(time.Minute)
			var wg sync.WaitGroup
			for _, methods := range recorders {
				want[clock.bucketStart()] += each * uint64(len(methods))
				wg.Go(func() {
					for range each {
						for _, record := range methods {
							record()
						}
					}
				})
			}
			wg.Wait()
			flush(t, c)
		}
		checkBuckets(t, f, want)
	})
}

// The process runs for an instant at a time, and its monotonic clock stops in between.
func TestRecording_SlowCallsDoNotAddUpToABurst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		clock := injectWallClock(c)
		h := c.Recorder("n", RecorderOptions{}).Metric("m")
		first := clock.bucketStart()
		for range burstCalls {
			clock.freeze(time.Millisecond)
			h.AddInt(7)
		}

		clock.freeze(time.Hour)
		h.AddInt(7)

		mustClose(t, c)
		checkBuckets(t, f, map[int64]uint64{first: burstCalls, clock.bucketStart(): 1})
	})
}

func TestCheckClock_NoticesAFreezeInABurst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		clock := injectWallClock(c)
		rec := c.Recorder("n", RecorderOptions{})
		h := makeLockFree(rec.Metric("m"))
		first := clock.bucketStart()

		clock.freeze(time.Hour)
		clienthook.CheckClock(rec)
		h.AddInt(7)

		mustClose(t, c)
		checkBuckets(t, f, map[int64]uint64{first: tallyThreshold + 2, clock.bucketStart(): 1})
	})
}
