package client

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
)

// An interval of 10 means ten nanoseconds, which suggests a missing unit.
func TestFlushEvery_RejectedBelowAMillisecond(t *testing.T) {
	t.Parallel()
	f := func(every time.Duration, ok bool) {
		t.Helper()
		_, err := New([]string{"a:1"}, Options{FlushEvery: every})
		if (err == nil) != ok {
			t.Errorf("New with FlushEvery %v = %v, want an error: %v", every, err, !ok)
		}
		synctest.Test(t, func(t *testing.T) {
			c, _, _ := newTestClient(t, Options{FlushEvery: time.Hour, Logger: slog.New(slog.DiscardHandler)})
			rec := c.Recorder("n", RecorderOptions{FlushEvery: every})
			if err := rec.Err(); (err == nil) != ok {
				t.Errorf("Recorder.Err with FlushEvery %v = %v, want an error: %v", every, err, !ok)
			}
			if !ok && rec.flushEvery != time.Hour {
				t.Errorf("a recorder with FlushEvery %v flushes every %v, want the client's interval", every, rec.flushEvery)
			}
		})
	}
	f(0, true)
	f(time.Millisecond, true)
	f(10, false)
	f(-time.Second, false)
}

// A cluster with unlimited retention would accept the zero time.Time, so the client must reject it.
func TestAddAt_RejectsTheZeroTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{Logger: slog.New(slog.DiscardHandler)})
		rec := c.Recorder("n", RecorderOptions{})
		rec.AddIntAt("m", time.Time{}, 1)
		if err := rec.AddAt("m", time.Time{}, 1); !isRefusedFor(err, ReasonRange) {
			t.Errorf("AddAt(time.Time{}) = %v, want a refusal", err)
		}
		if err := rec.Flush(t.Context()); !isRefusedFor(err, ReasonRange) || f.valueCount("m") != 0 {
			t.Errorf("Flush = %v with %d values counted, want a refusal and none", err, f.valueCount("m"))
		}
	})
}

// A label that holds a path creates a metric per path. These must exhaust neither the cluster's
// limit nor the client's memory.
func TestRecorder_ExcessMetricsShareAnOverflowMetric(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		c, f, _ := newTestClient(t, Options{MaxMetrics: 3, Logger: slog.New(slog.NewTextHandler(&out, nil))})
		rec := c.Recorder("n", RecorderOptions{})
		for range 2 {
			for i := range 9 {
				rec.AddInt(fmt.Sprintf(`m{path="/%d"}`, i), 1)
			}
		}
		c.Recorder("o", RecorderOptions{}).AddInt(`m{path="/1"}`, 1)
		for i := range 9 {
			rec.AddInt(fmt.Sprint("name_", i), 1)
		}
		flush(t, rec)
		mustClose(t, c)
		for metric, want := range map[string]uint64{
			`m{path="/0"}`: 2, `m{path="/1"}`: 3, `m{path="/2"}`: 2, `m{overflow="true"}`: 12,
			`name_0{overflow="true"}`: 1, `name_1{overflow="true"}`: 1, `overflow{overflow="true"}`: 7,
		} {
			if got := f.valueCount(metric); got != want {
				t.Errorf("%s has %d values, want %d", metric, got, want)
			}
		}
		if n := strings.Count(out.String(), "too many metrics"); n != 1 {
			t.Errorf("logged %d times, want once:\n%s", n, out.String())
		}
	})
}

// The name may be a small part of a large buffer, and a handle may live for long.
func TestRecorder_MetricCopiesTheName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTestClient(t, Options{})
		name := strings.Repeat("m", 1<<20)[:8]
		h := c.Recorder("n", RecorderOptions{}).Metric(name)

		if unsafe.StringData(string(h.metric)) == unsafe.StringData(name) {
			t.Error("the handle points into the caller's string, want a copy")
		}
		for m := range c.sender.metrics.useByMetric {
			if unsafe.StringData(string(m)) == unsafe.StringData(name) {
				t.Error("the client points into the caller's string, want a copy")
			}
		}
	})
}
