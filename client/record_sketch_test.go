package client

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Added sketches are ingested exactly once despite network faults, and give the same bytes as their
// individual values would.
func TestHandle_AddSketchAtIngestsOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{})
		rng := rand.New(rand.NewPCG(5, 5))
		w.setFaults(func(string, string) fault {
			return []fault{noFault, lostRequest, lostResponse, duplicateRequest, slowRequest}[rng.IntN(5)]
		})
		h := c.Recorder("gateway", RecorderOptions{}).Metric("m")
		begin := time.Unix(bucketStartOf(time.Now()), 0)
		want := make(map[int64]*sketch.Sketch)
		for i := range 300 {
			at := begin.Add(time.Duration(rng.IntN(60)) * time.Second)
			if want[bucketStartOf(at)] == nil {
				want[bucketStartOf(at)] = sketch.New(f.precision)
			}
			s := sketch.New(f.precision + rng.IntN(2))
			for _, v := range lognormal(rng.IntN(100), uint64(i)) {
				if i%3 == 0 { // mix in individual values
					h.AddIntAt(at, v)
				} else {
					s.AddInt(v)
				}
				want[bucketStartOf(at)].AddInt(v)
			}
			if err := h.AddSketchAt(at, s); err != nil {
				t.Fatal(err)
			}
			s.AddInt(-1) // changing s after the call must have no effect
			if i%100 == 99 {
				flush(t, c)
			}
		}
		for start, s := range want {
			a, _ := s.MarshalBinary()
			if b, _ := f.rows[row{"m", "gateway", start}].MarshalBinary(); !bytes.Equal(a, b) {
				t.Errorf("bucket %d: %s, want %s", start, describe(f.rows[row{"m", "gateway", start}]), describe(s))
			}
		}
		mustClose(t, c)
	})
}

// A sketch that is coarser than the cluster's precision is stored at the cluster's precision, with
// its original scale as the cap.
func TestHandle_AddSketchAtOfAnotherPrecision(t *testing.T) {
	t.Parallel()
	for _, known := range []bool{false, true} { // whether the cluster's precision is known before the adds
		synctest.Test(t, func(t *testing.T) {
			c, f, _ := newTestClient(t, Options{})
			h := c.Recorder("n", RecorderOptions{}).Metric("m")
			if known {
				h.AddInt(1)
				flush(t, c)
			}
			at := time.Now().Add(-time.Minute)
			for _, precision := range []int{8, 5} {
				s := sketch.New(precision)
				s.AddInt(1000)
				if err := h.AddSketchAt(at, s); err != nil {
					t.Fatal(err)
				}
			}
			h.AddIntAt(at, 2000)
			flush(t, c)
			got := f.rows[row{"m", "n", bucketStartOf(at)}]
			if got.Count() != 3 || got.Precision() != f.precision || got.Cap() != 5 {
				t.Errorf("%d values at precision %d, cap %d; want 3 at %d, cap 5", got.Count(), got.Precision(), got.Cap(), f.precision)
			}
		})
	}
}

func TestHandle_AddSketchAtRejectsInvalidInput(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		h := c.Recorder("n", RecorderOptions{}).Metric("m")
		one, most := new(sketch.Sketch), new(sketch.Sketch)
		one.AddInt(1)
		most.AddIntN(1, sketch.MaxCount)
		check := func(name string, err error, reason string) {
			t.Helper()
			if e := (*RefusedError)(nil); reason == "" && err != nil || reason != "" && (!errors.As(err, &e) || e.Reason != reason) {
				t.Errorf("%s: %v, want reason %q", name, err, reason)
			}
		}
		now := time.Now()
		check("nothing, at no time", h.AddSketchAt(time.Time{}, new(sketch.Sketch)), "")
		check("at no time", h.AddSketchAt(time.Time{}, one), ReasonRange)
		check("in the year 20000", h.AddSketchAt(time.Unix(1<<39, 0), one), ReasonRange)
		check("as much as there may be", h.AddSketchAt(now, most), "")
		check("one more", h.AddSketchAt(now, one), ReasonRange)
		check("one more value", h.AddNAt(now, 1, 1), ReasonRange)
		check("Flush", c.Flush(t.Context()), ReasonRange)
		if n := f.valueCount("m"); n != sketch.MaxCount {
			t.Errorf("%d values arrived, want %d", n, uint64(sketch.MaxCount))
		}
		mustClose(t, c)
		if err := h.AddSketchAt(now, one); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: %v", err)
		}
	})
}
