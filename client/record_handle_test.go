package client

import (
	"bytes"
	"errors"
	"math"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// makeLockFree adds enough values to h that it records integers from 1 to 2^30 without its lock.
func makeLockFree(h *Handle) *Handle {
	for i := range int64(tallyThreshold) {
		h.AddInt(i)
	}
	h.AddInt(1)
	h.AddInt(1 << 30)
	return h
}

// Goroutines record into one handle while it is drained as fast as possible. The cluster must end
// up with exactly the sketch of all values.
func TestHandle_HotPathIsExactOverRotations(t *testing.T) {
	c, f, _ := newTestClient(t, Options{FlushEvery: time.Millisecond})
	h := c.Recorder("n", RecorderOptions{}).Metric("m")
	want := sketch.New(f.precision)
	var wg sync.WaitGroup
	for g := range 4 {
		vs := lognormal(50_000, uint64(g))
		for _, v := range vs {
			want.AddInt(v)
		}
		wg.Go(func() {
			for _, v := range vs {
				h.AddInt(v)
			}
		})
	}
	counted := make(chan struct{})
	go func() { wg.Wait(); close(counted) }()
	for flushes, ended := 0, false; !ended; flushes++ {
		select {
		case <-counted:
			ended = true
			t.Logf("%d flushes", flushes)
		default:
		}
		flush(t, c)
	}
	if s := c.Stats(); s.Values != want.Count() || s.AckedValues != want.Count() {
		t.Errorf("%d values, %d acknowledged, want %d", s.Values, s.AckedValues, want.Count())
	}
	got, _ := f.mergeMetric("m")
	g, _ := got.MarshalBinary() // MarshalBinary never fails
	w, _ := want.MarshalBinary()
	if !bytes.Equal(g, w) {
		t.Errorf("the cluster holds\n%x, want\n%x", g, w)
	}
	mustClose(t, c)
}

func TestHandle_HotPathEndsWithItsBucketAndWithClose(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		h := makeLockFree(c.Recorder("n", RecorderOptions{}).Metric("m"))
		first := h.lockFreeCounters.Load()
		for range 1000 {
			h.AddInt(7)
		}
		if n := first.Count(); n != 999 { // the first add took the lock to widen the tally
			t.Fatalf("%d values were counted without a lock, want 999", n)
		}
		const values = tallyThreshold + 2 + 1000
		if n := c.Stats().Values; n != values {
			t.Errorf("Stats().Values = %d, want %d", n, values)
		}
		synctest.Sleep(11 * time.Second) // let the bucket end
		if n := f.valueCount("m"); n != values {
			t.Errorf("%d values arrived, want %d", n, values)
		}
		if first.Add(7) {
			t.Error("the tally of a sent bucket accepted a value")
		}
		if second := h.lockFreeCounters.Load(); second == nil || second == first || second.Add(7) {
			t.Error("the next bucket does not have a new, empty tally")
		}
		synctest.Sleep(10 * time.Second) // let an idle bucket pass
		if h.lockFreeCounters.Load() != nil {
			t.Error("a handle keeps its tally without values")
		}
		makeLockFree(h)
		last := h.lockFreeCounters.Load()
		mustClose(t, c)
		if last.Add(7) {
			t.Error("the tally accepted a value after Close")
		}
		h.AddInt(7)
		if n := c.Stats().Dropped; n != 1 {
			t.Errorf("%d values rejected after Close, want 1", n)
		}
		if n := f.valueCount("m"); n != values+tallyThreshold+2 {
			t.Errorf("%d values arrived, want %d", n, values+tallyThreshold+2)
		}
	})
}

func TestHandle_WeightedWithTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		rec := c.Recorder("n", RecorderOptions{})
		at := time.Now().Add(-time.Hour).Truncate(10 * time.Second)
		rec.AddIntNAt("m", at.Add(9*time.Second), 7, 1000)
		rec.AddIntNAt("m", at.Add(10*time.Second), 7, 0)
		for _, err := range []error{rec.AddNAt("m", at, 0.5, 10), rec.AddNAt("m", at, 0.25, 0), rec.AddAt("m", at, 1.5)} {
			if err != nil {
				t.Error(err)
			}
		}
		flush(t, rec)
		want := sketch.New(f.precision)
		want.AddIntN(7, 1000)
		_, _ = want.AddN(0.5, 10), want.Add(1.5) // cannot fail for finite values
		got := f.rows[row{"m", "n", at.Unix()}]
		if len(f.rows) != 1 || got == nil {
			t.Fatalf("buckets %v, want the one at %d", f.rows, at.Unix())
		}
		g, _ := got.MarshalBinary() // MarshalBinary never fails
		w, _ := want.MarshalBinary()
		if !bytes.Equal(g, w) {
			t.Errorf("the bucket holds %x, want %x", g, w)
		}

		rec.AddIntNAt("m", at, 7, sketch.MaxCount+1)
		for range 2 { // unchecked, such counts could overflow a counter to zero
			rec.AddIntNAt("m", at, 7, sketch.MaxCount)
			rec.AddIntN("m", 7, sketch.MaxCount)
		}
		refusals := map[string]error{
			ReasonNotFinite: rec.AddNAt("m", at, math.NaN(), 3),
			ReasonRange:     rec.AddNAt("m", time.Unix(1<<60, 0), 1, 5),
		}
		if err := refusals[ReasonNotFinite]; err != ErrNotFinite {
			t.Errorf("NaN: %v", err)
		}
		if err := refusals[ReasonRange]; !isRefusedFor(err, ReasonRange) {
			t.Errorf("time out of range: %v", err)
		}
		if s := c.Stats(); s.Refused[ReasonNotFinite] != 3 || s.Refused[ReasonRange] != 3*sketch.MaxCount+6 {
			t.Errorf("rejected %v", s.Refused)
		}
	})
}

func TestHandle_AddDurationUsesTheUnitOfTheMetric(t *testing.T) {
	c, cluster, _ := newTestClient(t, Options{})
	r := c.Recorder("n", RecorderOptions{})
	f := func(metric string, d time.Duration, want string) {
		t.Helper()
		r.AddDuration(metric, d)
		flush(t, r)
		if s, _ := cluster.mergeMetric(metric); s.Count() != 1 || s.Max().String() != want {
			t.Errorf("AddDuration(%s, %v) records %d values up to %v, want %s", metric, d, s.Count(), s.Max(), want)
		}
	}
	f("a_ms", 1500*time.Microsecond, "1.5")
	f(`a_milliseconds{route="/a_s"}`, -2*time.Second, "-2000")
	f("a_us", time.Nanosecond, "0.001")
	f("a_seconds", 70*time.Millisecond, "0.07")
	f("db_millis", time.Second, "1000")
	f("job_duration_sec", time.Second, "1")
	f("job_minutes", 90*time.Second, "1.5")
	f("a_ns", math.MaxInt64, "9223372036854775807")
	f(`b_ms{__res_unit="min"}`, 90*time.Second, "1.5")
}

func TestHandle_AddDurationNeedsAUnitOfTime(t *testing.T) {
	c, cluster, _ := newTestClient(t, Options{})
	r := c.Recorder("n", RecorderOptions{})
	f := func(metric, wantMessage string) {
		t.Helper()
		r.AddDuration(metric, time.Second)
		refused, ok := errors.AsType[*RefusedError](r.Flush(t.Context()))
		if !ok || refused.Reason != ReasonBadMetric || refused.Values != 1 || !strings.Contains(refused.Message, wantMessage) {
			t.Errorf("Flush after AddDuration(%s) = %v, want one value lost with %q", metric, refused, wantMessage)
		}
		if n := cluster.valueCount(metric); n != 0 {
			t.Errorf("%s has %d values, want 0", metric, n)
		}
	}
	f("latency", "latency has no unit of time")
	f("wait_min", "wait_min has no unit of time")
	f("size_bytes", "size_bytes has no unit of time")
	f(`depth_ms{__res_unit="m"}`, "has no unit of time")
	f("not valid_ms", "after the name")
}

func TestHandle_AddDurationDoesNotAllocate(t *testing.T) {
	c, _, _ := newTestClient(t, Options{})
	h := c.Recorder("n", RecorderOptions{}).Metric("m_ms")
	allocations := testing.AllocsPerRun(1000, func() {
		h.AddDuration(time.Millisecond)
		h.AddDuration(1500 * time.Microsecond)
	})
	if allocations != 0 {
		t.Errorf("AddDuration allocates %v times, want 0", allocations)
	}
}
