package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestClient_OutageIsBoundedInMemory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var reported uint64
		var mu sync.Mutex
		const limit = 256 << 10
		c, f, w := newTestClient(t, Options{MaxPendingBytes: limit, OnDrop: func(d Dropped) {
			mu.Lock()
			defer mu.Unlock()
			if d.Reason != ReasonMemory || !errors.As(d.Err, new(*RefusedError)) {
				t.Errorf("unexpected OnDrop(%+v)", d)
			}
			reported += d.Values
		}})
		rng := rand.New(rand.NewPCG(7, 8))
		w.setFaults(func(string, string) fault { return lostRequest })
		tr := c.MedianTracker("m")
		added, worst := uint64(0), int64(0)
		for range 30 { // five minutes
			for i := range 1500 { // more nodes than fit at any bucket width
				for range 2 {
					tr.AddValue(fmt.Sprint("n", i), rng.Int64N(1_000_000))
					added++
				}
			}
			time.Sleep(10 * time.Second)
			worst = max(worst, c.Stats().PendingBytes)
		}
		if worst > limit || worst < limit/2 {
			t.Errorf("pending bytes reached %d, want up to %d", worst, limit)
		}
		s := c.Stats()
		if s.Values != added || s.Dropped == 0 {
			t.Errorf("%d of %d values counted, %d dropped", s.Values, added, s.Dropped)
		}
		w.setFaults(nil)
		err := c.Flush(t.Context())
		s = c.Stats() // the flush may have caused further drops
		if e := (*RefusedError)(nil); !errors.As(err, &e) || e.Reason != ReasonMemory || e.Values != s.Dropped {
			t.Errorf("Flush = %v, want the %d dropped values", err, s.Dropped)
		}
		if n := f.valueCount("m"); n+s.Dropped != added {
			t.Errorf("%d arrived and %d were dropped of %d", n, s.Dropped, added)
		}
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		if reported != s.Dropped {
			t.Errorf("OnDrop got %d values, want %d", reported, s.Dropped)
		}
		// The newest buckets must have been kept.
		newest := int64(0)
		for k := range f.rows {
			newest = max(newest, k.start)
		}
		// They may have been coarsened to the start of the day.
		if day := window.Width(86400).Floor(time.Now().Unix()); newest < day {
			t.Errorf("the newest bucket kept begins at %d, before the day %d", newest, day)
		}
	})
}

// In an outage of over a day no value is lost, and newer buckets stay finer than older ones.
func TestClient_OutageWidensBucketsBeforeItDrops(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 40 << 10
		var reported uint64
		widths := make(map[time.Duration]bool)
		logged := new(bytes.Buffer)
		c, f, w := newTestClient(t, Options{MaxPendingBytes: limit, Logger: slog.New(slog.NewTextHandler(logged, nil)),
			OnDrop: func(d Dropped) { t.Errorf("dropped %+v", d) },
			OnCoarsen: func(w Coarsened) {
				reported += w.Values
				widths[w.Width] = true
				if !w.From.Before(w.To) || w.From.UnixNano()%int64(w.Width) != 0 || w.To.UnixNano()%int64(w.Width) != 0 || w.From.After(time.Now()) {
					t.Errorf("unexpected OnCoarsen(%+v) at %v", w, time.Now())
				}
			}})
		w.setFaults(func(string, string) fault { return lostRequest })
		rng := rand.New(rand.NewPCG(9, 9))
		rec := c.Recorder("n1", RecorderOptions{})
		added, want := uint64(0), make(map[int64]uint64) // keyed by day
		time.Sleep(5 * time.Second)                      // stay clear of bucket boundaries
		hours := int64(testenv.Rounds(30, 72))           // buckets are widened to an hour after a day
		end := time.Now().Add(time.Duration(hours) * time.Hour)
		for time.Now().Before(end) {
			for range 3 {
				rec.AddInt("m", rng.Int64N(1000))
				added++
				want[window.Width(86400).Floor(time.Now().Unix())]++
			}
			time.Sleep(10 * time.Second)
			if rng.IntN(100) == 0 {
				if n := c.Stats().PendingBytes; n > limit {
					t.Fatalf("%d bytes pending, want up to %d", n, limit)
				}
			}
		}
		s := c.Stats()
		w.setFaults(nil)
		mustClose(t, c)
		if n := f.valueCount("m"); n != added || s.Coarsened == 0 {
			t.Errorf("%d values arrived, want %d; %d coarsened", n, added, s.Coarsened)
		}
		if reported != c.Stats().Coarsened || !widths[time.Minute] || !widths[10*time.Minute] || !widths[time.Hour] {
			t.Errorf("OnCoarsen got %d values moved to widths %v, want %d", reported, widths, c.Stats().Coarsened)
		}
		if !strings.Contains(logged.String(), "coarser buckets\" width=1m0s from=") {
			t.Error("coarsening was not logged")
		}
		got, now := make(map[int64]uint64), time.Now().Unix()
		var widest [2]uint64 // largest bucket count in the first hour and in the last two minutes
		for k, s := range f.rows {
			got[window.Width(86400).Floor(k.start)] += s.Count()
			if now-k.start > (hours-1)*3600 {
				widest[0] = max(widest[0], s.Count())
			} else if now-k.start < 120 {
				widest[1] = max(widest[1], s.Count())
			}
		}
		for day, n := range want {
			if got[day] != n {
				t.Errorf("day %d: %d values, want %d", day, got[day], n)
			}
		}
		if widest[0] < 18 || widest[1] > 3 {
			t.Errorf("buckets of the first hour hold up to %d values, of the last two minutes %d; want minutes or more, and 3", widest[0], widest[1])
		}
		t.Logf("%d buckets of %d for %d hours", len(f.rows), added/3, hours)
	})
}

func TestSpool_SizeCapWidensBuckets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		c := l.start(t, Options{SpoolBytes: 20 << 10})
		rec := c.Recorder("n1", RecorderOptions{})
		for i := range 400 {
			rec.AddInts("m", []int64{int64(i), 5})
			time.Sleep(10 * time.Second)
		}
		time.Sleep(time.Second)
		clienthook.Of(c).Kill()
		l.w.setFaults(nil)
		c = l.start(t, Options{SpoolBytes: 20 << 10})
		if s := c.Stats(); s.Recovered != 800 || s.PendingBytes > 20<<10 {
			t.Errorf("Stats = %+v, want 800 values in 20 KiB", s)
		}
		mustClose(t, c)
		if n := l.f.valueCount("m"); n != 800 {
			t.Errorf("%d values arrived, want 800", n)
		}
	})
}

func TestClient_OutageMergesDeltasOfOneBucket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{MaxPendingBytes: 20 << 10})
		w.setFaults(func(string, string) fault { return lostRequest })
		rec := c.Recorder("n1", RecorderOptions{})
		past, stop := context.WithCancel(t.Context())
		stop()
		for i := range 2000 { // flush after every value, which creates one delta each
			rec.AddInt("m", int64(i))
			if err := rec.Flush(past); err == nil {
				t.Fatal("Flush without a network succeeded")
			}
		}
		if s := c.Stats(); s.Dropped != 0 || s.PendingBytes > 20<<10 {
			t.Errorf("%d values dropped, %d bytes pending", s.Dropped, s.PendingBytes)
		}
		w.setFaults(nil)
		mustClose(t, c)
		if n := f.valueCount("m"); n != 2000 {
			t.Errorf("%d values arrived, want 2000", n)
		}
	})
}

// queuedValues returns the number of values in each queued bucket of c, by its start.
func queuedValues(c *Client) map[int64]uint64 {
	c.sender.mu.Lock()
	defer c.sender.mu.Unlock()

	values := make(map[int64]uint64)
	for d := range c.sender.unbatchedDeltas() {
		values[d.bucketStart] += d.valueCount
	}
	return values
}

// enqueueValue queues a delta with one value.
func enqueueValue(rec *Recorder, metric window.Metric, start int64) {
	var s sketch.Sketch
	s.AddInt(1)
	list := newDeltaList(&rec.sourceState)
	list.addSketch(metric, rec.node, start, &s)
	rec.sender.enqueue(list)
}

func TestBacklog_MergesTheOldestBucketsWhateverTheirOrder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{MaxPendingBytes: 6 * deltaOverheadBytes, Logger: slog.New(slog.DiscardHandler)})
		w.setFaults(func(string, string) fault { return lostRequest })
		rec := c.Recorder("n1", RecorderOptions{})
		for _, start := range []int64{130, 20, 70, 140, 80, 10} { // one too many
			enqueueValue(rec, "m", start)
		}

		want := map[int64]uint64{0: 2, 70: 1, 80: 1, 130: 1, 140: 1}
		if got := queuedValues(c); !maps.Equal(got, want) || c.Stats().Coarsened != 2 {
			t.Errorf("queued values by start: %v with %d coarsened, want %v with 2", got, c.Stats().Coarsened, want)
		}
	})
}

func TestBacklog_FlushWaitsForValuesMergedIntoALaterDelta(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{MaxPendingBytes: 2 * deltaOverheadBytes, Logger: slog.New(slog.DiscardHandler)})
		w.setFaults(func(string, string) fault { return lostRequest })
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddIntNAt("m", time.Unix(20, 0), 1, 2)
		flushed := make(chan error, 1)
		go func() { flushed <- rec.Flush(t.Context()) }()
		synctest.Wait()

		enqueueValue(rec, "m", 10)
		synctest.Wait()
		if len(flushed) > 0 {
			t.Fatalf("Flush = %v during the outage", <-flushed)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if unsent, ok := errors.AsType[*UnsentError](rec.Flush(ctx)); !ok || unsent.Values != 3 {
			t.Errorf("a second Flush = %v, want 3 unsent values", unsent)
		}

		w.setFaults(nil)
		if err := <-flushed; err != nil || f.valueCount("m") != 3 {
			t.Errorf("Flush = %v with %d values ingested, want nil and 3", err, f.valueCount("m"))
		}
	})
}

func TestBacklog_MergingIndexesOneBucketAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{Logger: slog.New(slog.DiscardHandler)})
		w.setFaults(func(string, string) fault { return lostRequest })
		rec := c.Recorder("n1", RecorderOptions{})
		for minute := range int64(1000) {
			enqueueValue(rec, "a", 60*minute)
			enqueueValue(rec, "b", 60*minute)
		}
		synctest.Wait()

		c.sender.mu.Lock()
		defer c.sender.mu.Unlock()
		rec.moveDeltasToSendQueue()
		targets := make(map[mergeKey]*delta)
		allocations := testing.AllocsPerRun(10, func() { c.sender.mergeIntoWiderBuckets(targets, 60, math.MaxInt64, 0) })
		if allocations > 0 || len(targets) != 2 {
			t.Errorf("a pass over 2 series made %v allocations and left %d keys, want 0 and 2", allocations, len(targets))
		}
	})
}

func TestBacklog_IsSentInSmallBatchesWhileMemoryIsShort(t *testing.T) {
	t.Parallel()
	for limitBytes, wantBatches := range map[int64]uint64{defaultMaxPendingBytes: 1, 1 << 20: 3} {
		synctest.Test(t, func(t *testing.T) {
			c, _, _ := newTestClient(t, Options{MaxPendingBytes: limitBytes})
			tracker := c.MedianTracker("m")
			for i := range 1200 { // between two and three times minBatchLimitBytes
				tracker.AddValue(fmt.Sprintf("%0200d", i), 1)
			}
			flush(t, c)

			if got := c.Stats().Batches; got != wantBatches {
				t.Errorf("with a limit of %d bytes: %d batches, want %d", limitBytes, got, wantBatches)
			}
		})
	}
}

func TestDelta_TakesAboutItsAccountedMemory(t *testing.T) {
	t.Parallel()
	for values := 1; values < 100_000; values += values/4 + 1 {
		var s sketch.Sketch
		for _, v := range lognormal(values, 1) {
			s.AddInt(v)
		}
		var list deltaList
		list.addSketch("m", "n1", 0, &s)
		d := list.deltas[0]

		// The queue's array has spare room, and the allocator rounds a large sketch up to a size class.
		got := int64(unsafe.Sizeof(*d)+2*unsafe.Sizeof(d)) + int64(cap(d.encodedSketch))
		if want := d.memoryBytes() + int64(len(d.encodedSketch))/6; got > want {
			t.Errorf("a delta of %d values takes %d bytes, want at most %d", values, got, want)
		}
	}
}

// sendableValues returns the number of queued values that an unwritable spool does not hold back.
func sendableValues(c *Client) (n uint64) {
	c.sender.mu.Lock()
	defer c.sender.mu.Unlock()

	for d := range c.sender.unbatchedDeltas() {
		if c.sender.isSendable(d) {
			n += d.valueCount
		}
	}
	return n
}

func TestBacklog_NewValuesStayApartFromAnUnwritableSpool(t *testing.T) {
	t.Parallel()
	for _, newStart := range []int64{0, 10, 20} { // before, in and after the spooled bucket
		synctest.Test(t, func(t *testing.T) {
			l := newSpoolFixture(t)
			l.w.setFaults(func(string, string) fault { return lostRequest })
			c := l.start(t, Options{MaxPendingBytes: 4 * deltaOverheadBytes, Logger: slog.New(slog.DiscardHandler)})
			defer clienthook.Of(c).Kill()
			disk := replaceDisk(c, true)
			rec := c.Recorder("n1", RecorderOptions{})
			enqueueValue(rec, "m", 10)
			synctest.Wait()

			disk.set(c, true)
			enqueueValue(rec, "m", 10) // its commit fails, but may have reached the file
			synctest.Wait()

			for range 10 {
				enqueueValue(rec, "m", newStart)
			}
			if n, s := sendableValues(c), c.Stats(); n != 10 || s.Dropped != 0 {
				t.Errorf("new values at %d: %d are sendable and %d dropped, want 10 and 0", newStart, n, s.Dropped)
			}
		})
	}
}

// A new delta takes over spooled values while a commit is under way, and that commit then fails.
func TestBacklog_MergedDeltaWaitsForTheSpoolLikeItsParts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		c := l.start(t, Options{MaxPendingBytes: 2 * deltaOverheadBytes, Logger: slog.New(slog.DiscardHandler)})
		defer clienthook.Of(c).Kill()
		rec := c.Recorder("n1", RecorderOptions{})
		enqueueValue(rec, "m", 10)
		synctest.Wait()

		c.sender.spool.commitMu.Lock()
		defer c.sender.spool.commitMu.Unlock()
		enqueueValue(rec, "m", 0)
		c.sender.mu.Lock()
		c.sender.spool.commitErr = errFull
		c.sender.mu.Unlock()

		if n, queued := sendableValues(c), queuedValues(c); n != 0 || queued[0] != 2 {
			t.Errorf("%d values of %v are sendable, want 0 of 2 merged ones", n, queued)
		}
	})
}

func TestClient_CloseReportsUnsentValues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var reported uint64
		c, f, w := newTestClient(t, Options{OnDrop: func(d Dropped) { reported += d.Values }})
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInts("m", []int64{1, 2, 3})
		w.setFaults(func(_, procedure string) fault {
			if procedure == "Ingest" {
				return hungRequest
			}
			return noFault
		})
		time.Sleep(15 * time.Second)
		rec.AddInts("m", []int64{4, 5})
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		start := time.Now()
		err := c.Close(ctx)
		u := (*UnsentError)(nil)
		if !errors.As(err, &u) || u.Values != 5 || u.Batches != 2 || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Close = %v, want 5 values in 2 batches unsent", err)
		}
		if d := time.Since(start); d != 3*time.Second {
			t.Errorf("Close took %v, want 3 s", d)
		}
		if reported != 5 || f.valueCount("m") != 0 || c.Stats().Dropped != 5 {
			t.Errorf("%d values reported, %d arrived, %d dropped; want 5, 0, 5", reported, f.valueCount("m"), c.Stats().Dropped)
		}
		if err == nil || !strings.Contains(err.Error(), "5 values") {
			t.Errorf("Close = %v, want a text with the number of values", err)
		}
	})
}

// Coarsened values are sent with the width of their bucket, also when a later process sends them
// from the spool.
func TestClient_CoarseValuesCarryTheirWidth(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, spooled := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			o := Options{MaxPendingBytes: 20 << 10, Logger: slog.New(slog.DiscardHandler)}
			if spooled {
				o.Spool = t.TempDir()
			}
			c, f, w := newTestClient(t, o)
			w.setFaults(func(string, string) fault { return lostRequest })
			rec := c.Recorder("n1", RecorderOptions{})
			time.Sleep(5 * time.Second) // stay clear of bucket boundaries
			for end := time.Now().Add(5 * time.Hour); time.Now().Before(end); time.Sleep(10 * time.Second) {
				rec.AddInt("m", time.Now().Unix())
			}
			if c.Stats().Coarsened == 0 {
				t.Fatal("nothing was coarsened")
			}
			w.setFaults(nil)
			if spooled {
				closeNow(t, c)
				o.HTTPClient = w
				var err error
				if c, err = New([]string{"a:1"}, o); err != nil {
					t.Fatal(err)
				}
				defer closeNow(t, c)
			}
			flush(t, c)
			wide := 0
			for k, s := range f.rows {
				if first, last := s.Min().Float64(), s.Max().Float64(); first < float64(k.start) || last >= float64(k.start+f.widths[k]) {
					t.Errorf("values of %v to %v are declared to lie within %d s from %d", first, last, f.widths[k], k.start)
				}
				if f.widths[k] > bucketSeconds {
					wide++
				}
			}
			if wide == 0 || wide == len(f.rows) {
				t.Errorf("%d of %d buckets are wide, want some", wide, len(f.rows))
			}
		})
	}
}

// A day of data for many nodes, several times the memory limit, is imported at once. While the
// cluster is available, no value is coarsened.
func TestClient_LoadIsNotCoarsened(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const each = 400
		limitMiB := testenv.Rounds(1, 4)
		nodes := 50 * limitMiB
		c, f, w := newTestClient(t, Options{MaxPendingBytes: int64(limitMiB) << 20, Logger: slog.New(slog.DiscardHandler)})
		day := time.Now().Truncate(24 * time.Hour).Add(-24 * time.Hour)
		recorders := make([]*Recorder, nodes)
		for i := range recorders {
			recorders[i] = c.Recorder(fmt.Sprint("n", i), RecorderOptions{})
		}
		load := func() {
			t.Helper()
			for i := range nodes * each {
				recorders[i%nodes].AddIntAt("m", day.Add(time.Duration(i/nodes)*time.Minute), int64(i))
			}
		}
		load()
		flush(t, c)
		if s := c.Stats(); s.Coarsened != 0 || len(f.rows) != nodes*each || s.AckedValues != uint64(nodes*each) {
			t.Errorf("%d values coarsened, %d in %d buckets, want all %d apart", s.Coarsened, s.AckedValues, len(f.rows), nodes*each)
		}

		// Without a cluster, backpressure times out once, and then values are coarsened.
		w.setFaults(func(string, string) fault { return lostRequest })
		began := time.Now()
		load()
		if took := time.Since(began); took != backpressureTimeout || c.Stats().Coarsened == 0 {
			t.Errorf("without a cluster the load took %v and coarsened %d values, want %v and some", took, c.Stats().Coarsened, backpressureTimeout)
		}
	})
}
