package client

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestClient_ReportsRefusedEntries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var told []Dropped
		var mu sync.Mutex
		c, f, w := newTest(t, Options{OnDrop: func(d Dropped) {
			mu.Lock()
			defer mu.Unlock()
			told = append(told, d)
		}})
		f.admitEntry = func(e *dmtv1.Entry) string {
			if e.GetStart() < 0 {
				return api.ReasonTooOld
			}
			return ""
		}
		rec, other := c.Recorder("n1", RecorderOptions{}), c.Recorder("n2", RecorderOptions{})
		rec.AddInt("m", 1)
		rec.AddIntAt("m", time.Unix(-100, 0), 2)
		rec.AddIntAt("m", time.Unix(-100, 0), 3)
		other.AddInt("m", 4)
		err := c.Flush(t.Context())
		e := (*RefusedError)(nil)
		if !errors.As(err, &e) || e.Reason != api.ReasonTooOld || e.Values != 2 || e.Sketches != 1 {
			t.Errorf("Flush = %v, want 2 values too_old", err)
		}
		if err := other.Err(); err != nil {
			t.Errorf("Err of the other recorder = %v", err)
		}
		if s := c.Stats(); s.Refused[api.ReasonTooOld] != 2 || s.RefusedSketches != 1 || s.AckedValues != 2 || s.Sketches != 2 {
			t.Errorf("Stats = %+v", s)
		}
		synctest.Wait()
		mu.Lock()
		if len(told) != 1 || told[0].Values != 2 || told[0].Node != "n1" || told[0].Start.Unix() != -100 {
			t.Errorf("OnDrop was told %+v", told)
		}
		mu.Unlock()

		// The answer is lost; the repetition knows only how many were refused.
		n := 0
		w.make(func(string, string) trouble {
			if n++; n == 1 {
				return mute
			}
			return none
		})
		rec.AddIntAt("m", time.Unix(-100, 0), 2)
		if err := rec.Flush(t.Context()); !errors.As(err, &e) || e.Sketches != 1 {
			t.Errorf("Flush = %v, want one sketch refused", err)
		}
	})
}

// TestStats_AddUpWhenRefusalsAreHidden: the answer that names the refused
// entries is lost, and the repetition is told only how many they were.
func TestStats_AddUpWhenRefusalsAreHidden(t *testing.T) {
	t.Parallel()
	f := func(what string, late, fresh int, want Stats) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			var told []Dropped
			c, f, w := newTest(t, Options{OnDrop: func(d Dropped) { told = append(told, d) }})
			f.admitEntry = func(e *dmtv1.Entry) string {
				if e.GetStart() < 0 {
					return api.ReasonTooOld
				}
				return ""
			}
			n := 0
			w.make(func(_, procedure string) trouble {
				if procedure != "Ingest" {
					return none
				}
				if n++; n == 1 {
					return mute
				}
				return none
			})
			rec := c.Recorder("n", RecorderOptions{})
			for i := range late {
				rec.AddIntNAt("m", time.Unix(-100*int64(i+1), 0), 7, 10)
			}
			for i := range fresh {
				rec.AddIntAt("m", time.Unix(100*int64(i), 0), 7)
			}
			e := (*RefusedError)(nil)
			if err := rec.Flush(t.Context()); !errors.As(err, &e) || e.Reason != ReasonRefused || e.Sketches != uint64(late) {
				t.Errorf("%s: Flush = %v, want %d sketches refused", what, err, late)
			}
			synctest.Wait()
			s := c.Stats()
			if s.Values != uint64(10*late+fresh) || s.AckedValues != want.AckedValues || s.InDoubt != want.InDoubt ||
				s.Refused[ReasonRefused] != want.Refused[ReasonRefused] || s.Sketches != uint64(fresh) || s.RefusedSketches != uint64(late) {
				t.Errorf("%s: Stats = %+v", what, s)
			}
			if sum := s.AckedValues + s.InDoubt + s.Refused[ReasonRefused]; sum != s.Values {
				t.Errorf("%s: %d values are accounted for, %d were added", what, sum, s.Values)
			}
			if len(told) == 0 || told[0].Reason != ReasonRefused {
				t.Errorf("%s: OnDrop was told %+v", what, told)
			}
		})
	}
	f("some", 2, 3, Stats{InDoubt: 23})
	f("all", 2, 0, Stats{Refused: map[string]uint64{ReasonRefused: 20}})
}

// TestClient_ManyRefusalsAreBookedOneByOne: as many as a batch may hold.
func TestClient_ManyRefusalsAreBookedOneByOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTest(t, Options{})
		f.admitEntry = func(e *dmtv1.Entry) string {
			if e.GetStart()%20 == 0 {
				return api.ReasonTooNew
			}
			return ""
		}
		rec := c.Recorder("n", RecorderOptions{})
		const sketches = 4000
		for i := range int64(sketches) {
			rec.AddIntNAt("m", time.Unix(10*i, 0), 7, uint64(1+i%20))
		}
		e := (*RefusedError)(nil)
		if err := rec.Flush(t.Context()); !errors.As(err, &e) || e.Reason != api.ReasonTooNew || e.Sketches != sketches/2 {
			t.Errorf("Flush = %v, want %d sketches refused", err, sketches/2)
		}
		if s := c.Stats(); s.AckedValues != f.sum("m") || s.AckedValues+s.Refused[api.ReasonTooNew] != s.Values || s.InDoubt != 0 {
			t.Errorf("Stats = %+v, %d values arrived", s, f.sum("m"))
		}
	})
}

// badEntry refuses batches that hold an entry of node "bad", by its position.
func badEntry(b *dmtv1.Batch) error {
	for i, e := range b.GetEntries() {
		if e.GetNode() == "bad" {
			return api.Error(connect.CodeInvalidArgument,
				api.ErrorDetail{Reason: api.ReasonCorruptSketch, Field: fmt.Sprintf("batches[0].entries[%d].sketch", i)}, "corrupt")
		}
	}
	return nil
}

func TestClient_OneBadEntryDoesNotCostTheOthers(t *testing.T) {
	t.Parallel()
	for _, answers := range []trouble{none, mute} {
		synctest.Test(t, func(t *testing.T) {
			c, f, w := newTest(t, Options{})
			f.admit = badEntry
			rng := rand.New(rand.NewPCG(5, 6))
			w.make(func(string, string) trouble {
				if rng.IntN(2) == 0 {
					return answers
				}
				return none
			})
			tr := c.MedianTracker("m")
			for i := range 100 {
				tr.AddValue(fmt.Sprint("n", i), 1)
			}
			tr.AddValue("bad", 1)
			err := c.Flush(t.Context())
			if e := (*RefusedError)(nil); !errors.As(err, &e) || e.Values != 1 {
				t.Errorf("Flush = %v, want one value refused", err)
			}
			if n := f.sum("m"); n != 100 {
				t.Errorf("%d values arrived, want 100", n)
			}
			if f.empties != 1 {
				t.Errorf("%d empty batches settled a number, want 1", f.empties)
			}
		})
	}
}

func TestClient_WholeBatchRefusedIsSettled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTest(t, Options{})
		refuse := true
		f.admit = func(*dmtv1.Batch) error {
			if refuse {
				return api.Error(connect.CodeInvalidArgument, api.ErrorDetail{Reason: api.ReasonPrecision, Field: "batches[0]"}, "no")
			}
			return nil
		}
		rec := c.Recorder("n1", RecorderOptions{})
		for range 70 { // more than a window of numbers
			rec.AddInts("m", []int64{1, 2})
			if err := rec.Flush(t.Context()); !refusedFor(err, api.ReasonPrecision) {
				t.Fatalf("Flush = %v, want a refusal", err)
			}
		}
		refuse = false
		rec.AddInt("m", 3)
		flush(t, rec)
		if n := f.sum("m"); n != 1 || f.empties != 70 {
			t.Errorf("%d values and %d empty batches arrived, want 1 and 70", n, f.empties)
		}
		if s := c.Stats(); s.Refused[api.ReasonPrecision] != 140 {
			t.Errorf("refused = %v, want 140 values", s.Refused)
		}
	})
}

func TestClient_TooLargeBatchesGetSmaller(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTest(t, Options{})
		f.admit = func(b *dmtv1.Batch) error {
			if len(b.GetEntries()) > 100 {
				return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonTooLarge}, "too large")
			}
			return nil
		}
		tr := c.MedianTracker("m")
		for i := range 1000 {
			tr.AddValue(fmt.Sprint("n", i), 1)
		}
		flush(t, c)
		if n := f.sum("m"); n != 1000 {
			t.Errorf("%d values arrived, want 1000", n)
		}
	})
}

func TestClient_ConflictIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTest(t, Options{})
		f.admit = func(b *dmtv1.Batch) error {
			return api.Error(connect.CodeAlreadyExists, api.ErrorDetail{Reason: api.ReasonConflict}, "other content")
		}
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("m", 1)
		if err := rec.Flush(t.Context()); !refusedFor(err, api.ReasonConflict) {
			t.Errorf("Flush = %v, want a conflict", err)
		}
	})
}

func TestClient_StartsAnewWhenTheClusterIsAnother(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTest(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		for range 100 {
			rec.AddInt("m", 1)
			flush(t, rec)
		}
		// Rebuilt from nothing under the same addresses, at another precision.
		g := newFake()
		g.id, g.precision = "c2", 5
		for _, h := range []string{"a:1", "b:1", "c:1"} {
			w.serve(h, g)
		}
		rec.AddInt("m", 1)
		flush(t, rec)
		if f.sum("m") != 100 || g.sum("m") != 1 {
			t.Errorf("%d and %d values arrived, want 100 and 1", f.sum("m"), g.sum("m"))
		}
		g.check(t)
	})
}

func TestClient_OneAddressOfAnotherClusterIsPassedBy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTest(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("m", 1)
		flush(t, rec)
		g := newFake()
		g.id = "c2"
		w.serve("a:1", g)
		for range 5 {
			rec.AddInt("m", 1)
			flush(t, rec)
		}
		if f.sum("m") != 6 || g.sum("m") != 0 {
			t.Errorf("%d and %d values arrived, want 6 and 0", f.sum("m"), g.sum("m"))
		}
	})
}

func TestClient_TakesANewLifeAfterAnIdleDay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTest(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		for range 3 {
			rec.AddInt("m", 1)
			flush(t, rec)
			time.Sleep(8 * 24 * time.Hour)
		}
		if n := len(f.batches); n != 3 || f.statuses != 3 {
			t.Errorf("%d lives, %d times asked for the log clock; want 3 and 3", n, f.statuses)
		}
	})
}
