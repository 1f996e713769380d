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
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestClient_ReportsRejectedEntries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var reported []Dropped
		var mu sync.Mutex
		c, f, w := newTestClient(t, Options{OnDrop: func(d Dropped) {
			mu.Lock()
			defer mu.Unlock()
			reported = append(reported, d)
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
		if len(reported) != 1 || reported[0].Values != 2 || reported[0].Node != "n1" || reported[0].Start.Unix() != -100 {
			t.Errorf("OnDrop got %+v", reported)
		}
		mu.Unlock()

		// The response is lost, and the retry gets only the number of rejected entries.
		n := 0
		w.setFaults(func(string, string) fault {
			if n++; n == 1 {
				return lostResponse
			}
			return noFault
		})
		rec.AddIntAt("m", time.Unix(-100, 0), 2)
		if err := rec.Flush(t.Context()); !errors.As(err, &e) || e.Sketches != 1 {
			t.Errorf("Flush = %v, want one sketch rejected", err)
		}
	})
}

// The response that identifies the rejected entries is lost, and the retry gets only their number.
// The statistics must still account for every value.
func TestStats_AddUpWhenRejectedEntriesAreUnknown(t *testing.T) {
	t.Parallel()
	f := func(name string, late, fresh int, want Stats) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			var reported []Dropped
			c, f, w := newTestClient(t, Options{OnDrop: func(d Dropped) { reported = append(reported, d) }})
			f.admitEntry = func(e *dmtv1.Entry) string {
				if e.GetStart() < 0 {
					return api.ReasonTooOld
				}
				return ""
			}
			n := 0
			w.setFaults(func(_, procedure string) fault {
				if procedure != "Ingest" {
					return noFault
				}
				if n++; n == 1 {
					return lostResponse
				}
				return noFault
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
				t.Errorf("%s: Flush = %v, want %d sketches rejected", name, err, late)
			}
			synctest.Wait()
			s := c.Stats()
			if s.Values != uint64(10*late+fresh) || s.AckedValues != want.AckedValues || s.InDoubt != want.InDoubt ||
				s.Refused[ReasonRefused] != want.Refused[ReasonRefused] || s.Sketches != uint64(fresh) || s.RefusedSketches != uint64(late) {
				t.Errorf("%s: Stats = %+v", name, s)
			}
			if sum := s.AckedValues + s.InDoubt + s.Refused[ReasonRefused]; sum != s.Values {
				t.Errorf("%s: %d values are accounted for, %d were added", name, sum, s.Values)
			}
			if len(reported) == 0 || reported[0].Reason != ReasonRefused {
				t.Errorf("%s: OnDrop got %+v", name, reported)
			}
		})
	}
	f("some", 2, 3, Stats{InDoubt: 23})
	f("all", 2, 0, Stats{Refused: map[string]uint64{ReasonRefused: 20}})
}

// Every rejected entry of a large batch is accounted for individually.
func TestClient_AccountsForEachRejectedEntry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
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
			t.Errorf("Flush = %v, want %d sketches rejected", err, sketches/2)
		}
		if s := c.Stats(); s.AckedValues != f.valueCount("m") || s.AckedValues+s.Refused[api.ReasonTooNew] != s.Values || s.InDoubt != 0 {
			t.Errorf("Stats = %+v, %d values arrived", s, f.valueCount("m"))
		}
	})
}

// rejectBadNode rejects a batch that has an entry of the node "bad", and names the index of that
// entry.
func rejectBadNode(b *dmtv1.Batch) error {
	for i, e := range b.GetEntries() {
		if e.GetNode() == "bad" {
			return api.Error(connect.CodeInvalidArgument,
				api.ErrorDetail{Reason: api.ReasonCorruptSketch, Field: fmt.Sprintf("batches[0].entries[%d].sketch", i)}, "corrupt")
		}
	}
	return nil
}

func TestClient_ResendsValidEntriesOfRejectedBatch(t *testing.T) {
	t.Parallel()
	for _, answers := range []fault{noFault, lostResponse} {
		synctest.Test(t, func(t *testing.T) {
			c, f, w := newTestClient(t, Options{})
			f.admit = rejectBadNode
			rng := rand.New(rand.NewPCG(5, 6))
			w.setFaults(func(string, string) fault {
				if rng.IntN(2) == 0 {
					return answers
				}
				return noFault
			})
			tr := c.MedianTracker("m")
			for i := range 100 {
				tr.AddValue(fmt.Sprint("n", i), 1)
			}
			tr.AddValue("bad", 1)
			err := c.Flush(t.Context())
			if e := (*RefusedError)(nil); !errors.As(err, &e) || e.Values != 1 {
				t.Errorf("Flush = %v, want one value rejected", err)
			}
			if n := f.valueCount("m"); n != 100 {
				t.Errorf("%d values arrived, want 100", n)
			}
			if f.emptyBatches != 1 {
				t.Errorf("%d empty batches arrived, want 1", f.emptyBatches)
			}
		})
	}
}

func TestClient_ResolvesNumberOfRejectedBatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		refuse := true
		f.admit = func(*dmtv1.Batch) error {
			if refuse {
				return api.Error(connect.CodeInvalidArgument, api.ErrorDetail{Reason: api.ReasonPrecision, Field: "batches[0]"}, "no")
			}
			return nil
		}
		rec := c.Recorder("n1", RecorderOptions{})
		for range 70 { // more than the cluster's window of sequence numbers
			rec.AddInts("m", []int64{1, 2})
			if err := rec.Flush(t.Context()); !isRefusedFor(err, api.ReasonPrecision) {
				t.Fatalf("Flush = %v, want a refusal", err)
			}
		}
		refuse = false
		rec.AddInt("m", 3)
		flush(t, rec)
		if n := f.valueCount("m"); n != 1 || f.emptyBatches != 70 {
			t.Errorf("%d values and %d empty batches arrived, want 1 and 70", n, f.emptyBatches)
		}
		if s := c.Stats(); s.Refused[api.ReasonPrecision] != 140 {
			t.Errorf("rejected = %v, want 140 values", s.Refused)
		}
	})
}

func TestClient_TooLargeBatchesGetSmaller(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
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
		if n := f.valueCount("m"); n != 1000 {
			t.Errorf("%d values arrived, want 1000", n)
		}
	})
}

func TestClient_ConflictIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		f.admit = func(b *dmtv1.Batch) error {
			return api.Error(connect.CodeAlreadyExists, api.ErrorDetail{Reason: api.ReasonConflict}, "other content")
		}
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("m", 1)
		if err := rec.Flush(t.Context()); !isRefusedFor(err, api.ReasonConflict) {
			t.Errorf("Flush = %v, want a conflict", err)
		}
	})
}

func TestClient_StartsNewProducerForNewCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		for range 100 {
			rec.AddInt("m", 1)
			flush(t, rec)
		}
		// A new, empty cluster with another precision takes over the addresses.
		g := newFakeCluster()
		g.id, g.precision = "c2", 5
		for _, h := range []string{"a:1", "b:1", "c:1"} {
			w.serve(h, g)
		}
		rec.AddInt("m", 1)
		flush(t, rec)
		if f.valueCount("m") != 100 || g.valueCount("m") != 1 {
			t.Errorf("%d and %d values arrived, want 100 and 1", f.valueCount("m"), g.valueCount("m"))
		}
		g.check(t)
	})
}

func TestClient_SkipsMemberOfAnotherCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("m", 1)
		flush(t, rec)
		g := newFakeCluster()
		g.id = "c2"
		w.serve("a:1", g)
		for range 5 {
			rec.AddInt("m", 1)
			flush(t, rec)
		}
		if f.valueCount("m") != 6 || g.valueCount("m") != 0 {
			t.Errorf("%d and %d values arrived, want 6 and 0", f.valueCount("m"), g.valueCount("m"))
		}
	})
}

func TestClient_StartsNewProducerAfterIdleDay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		for range 3 {
			rec.AddInt("m", 1)
			flush(t, rec)
			time.Sleep(time.Duration(testenv.Rounds(25, 8*24)) * time.Hour)
		}
		if n := len(f.batches); n != 3 || f.statusCalls != 3 {
			t.Errorf("%d producers, %d fetches of the log clock; want 3 and 3", n, f.statusCalls)
		}
	})
}
