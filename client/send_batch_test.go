package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/producerid"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Random sequences of adds, flushes and waits run over a network that drops, delays and duplicates
// messages. Every stored sketch must equal the sketch of the added values, byte for byte.
func TestClient_IngestsExactlyOnce(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		seed := rapid.Uint64().Draw(rt, "seed")
		faultPercent := rapid.IntRange(0, 90).Draw(rt, "percent of requests in trouble")
		steps := rapid.IntRange(1, 60).Draw(rt, "steps")
		inFlight := rapid.IntRange(1, 8).Draw(rt, "in flight")
		synctest.Test(t, func(t *testing.T) {
			if err := runExactlyOnce(t, seed, faultPercent, steps, inFlight); err != nil {
				rt.Errorf("%v", err)
			}
		})
	})
}

func runExactlyOnce(t *testing.T, seed uint64, faultPercent, steps, inFlight int) error {
	c, f, w := newTestClient(t, Options{MaxInFlight: inFlight, FlushEvery: 3 * time.Second, MaxPendingBytes: 1 << 40})
	// Use separate generators, since each is used under a different lock.
	rng, bad, busy := rand.New(rand.NewPCG(seed, 1)), rand.New(rand.NewPCG(seed, 2)), rand.New(rand.NewPCG(seed, 3))
	w.setFaults(func(string, string) fault {
		if bad.IntN(100) < faultPercent {
			return fault(1 + bad.IntN(int(duplicateRequest)))
		}
		return noFault
	})
	f.admit = func(*dmtv1.Batch) error {
		if busy.IntN(100) < faultPercent/3 {
			return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: 50}, "busy")
		}
		return nil
	}
	want := make(map[string]*sketch.Sketch)
	var recs []*Recorder
	for i := range 5 {
		recs = append(recs, c.Recorder(fmt.Sprint("n", i%3), RecorderOptions{}))
	}
	for range steps {
		rec := recs[rng.IntN(len(recs))]
		switch rng.IntN(7) {
		case 0:
			time.Sleep(time.Duration(rng.IntN(20_000)) * time.Millisecond)
		case 1:
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(rng.IntN(3000))*time.Millisecond)
			err := rec.Flush(ctx)
			cancel()
			if u := (*UnsentError)(nil); err != nil && !errors.As(err, &u) {
				return fmt.Errorf("Flush: %w", err)
			}
		case 2:
			withdrawLargeBatches(c, rng.IntN(2) == 0)
		default:
			for range rng.IntN(50) {
				v := rng.Int64N(1 << rng.IntN(60))
				rec.AddInt("m", v)
				if want[rec.node] == nil {
					want[rec.node] = sketch.New(7)
				}
				want[rec.node].AddInt(v)
			}
		}
	}
	w.setFaults(nil)
	if err := c.Close(t.Context()); err != nil {
		return fmt.Errorf("Close: %w", err)
	}
	got := make(map[string]*sketch.Sketch)
	for k, s := range f.rows {
		if got[k.node] == nil {
			got[k.node] = sketch.New(7)
		}
		got[k.node].Merge(s)
	}
	for node, s := range want {
		if got[node] == nil {
			return fmt.Errorf("nothing of %s arrived", node)
		}
		a, _ := got[node].MarshalBinary()
		b, _ := s.MarshalBinary()
		if string(a) != string(b) {
			return fmt.Errorf("%s: %d values arrived, want %d and the same bytes", node, got[node].Count(), s.Count())
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.violations) > 0 {
		return fmt.Errorf("protocol violations: %q", f.violations)
	}
	return nil
}

func TestClient_BacksOffWithJitter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{})
		var times []time.Time
		w.setFaults(func(string, string) fault {
			times = append(times, time.Now())
			return lostRequest
		})
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		time.Sleep(10 * time.Minute)
		w.mu.Lock()
		defer w.mu.Unlock()
		// At the maximum back-off, there is one attempt every five seconds on average.
		if n := len(times); n < 60 || n > 240 {
			t.Errorf("%d tries in ten minutes", n)
		}
		for i := 1; i < len(times); i++ {
			most := min(backoffMax, backoffMin<<min(i-1, 20))
			if d := times[i].Sub(times[i-1]); d > most {
				t.Errorf("try %d came after %v, want at most %v", i, d, most)
			}
		}
	})
}

func TestClient_HonoursRetryAfter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		var first, second time.Time
		f.admit = func(*dmtv1.Batch) error {
			if first.IsZero() {
				first = time.Now()
				return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: 3000}, "busy")
			}
			second = time.Now()
			return nil
		}
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		flush(t, c)
		if d := second.Sub(first); d < 3*time.Second || d > 4*time.Second {
			t.Errorf("tried again after %v, want 3 s and a little", d)
		}
	})
}

func TestClient_TriesAnotherMemberAfterATimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{})
		w.setFaults(func(host, _ string) fault {
			if host == "a:1" {
				return hungRequest
			}
			return noFault
		})
		start := time.Now()
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		flush(t, c)
		if d := time.Since(start); d < 5*time.Second || d > 6*time.Second {
			t.Errorf("took %v, want one time-out of 5 s", d)
		}
		if f.valueCount("m") != 1 {
			t.Errorf("%d values arrived, want 1", f.valueCount("m"))
		}
	})
}

func TestClient_FlushCutsBackoffShort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{})
		w.setFaults(func(string, string) fault { return lostRequest })
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		time.Sleep(10 * time.Minute)
		w.setFaults(nil)
		start := time.Now()
		flush(t, c)
		if d := time.Since(start); d > 2*backoffMaxShortened {
			t.Errorf("Flush after an outage took %v, want at most %v", d, 2*backoffMaxShortened)
		}
		if f.valueCount("m") != 1 {
			t.Errorf("%d values arrived, want 1", f.valueCount("m"))
		}
	})
}

func TestClient_StaysWithinSequenceWindow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{MaxInFlight: 8})
		// The first batch never succeeds, so only the rest of seqWindow may overtake it.
		block := true
		f.admit = func(b *dmtv1.Batch) error {
			if b.GetSeq() == 1 && block {
				return api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoQuorum}, "not yet")
			}
			return nil
		}
		rec := c.Recorder("n1", RecorderOptions{FlushEvery: time.Second})
		for range 200 {
			rec.AddInt("m", 1)
			time.Sleep(time.Second)
		}
		synctest.Wait()
		if n := f.valueCount("m"); n != seqWindow-1 {
			t.Errorf("%d batches of one value passed the one that is stuck, want %d", n, seqWindow-1)
		}
		f.mu.Lock()
		block = false
		f.mu.Unlock()
		mustClose(t, c)
		if n := f.valueCount("m"); n != 200 {
			t.Errorf("%d values arrived, want 200", n)
		}
		_ = w
	})
}

func TestClient_SeveralBatchesInFlight(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{})
		w.setFaults(func(_, procedure string) fault {
			if procedure == "Ingest" {
				return slowRequest
			}
			return noFault
		})
		tr := c.MedianTracker("m")
		rng := rand.New(rand.NewPCG(3, 4))
		const nodes = 25_000 // enough entries for more than two batches
		for i := range nodes {
			tr.AddValue(fmt.Sprint("node-", i), rng.Int64N(1000))
		}
		start := time.Now()
		flush(t, c)
		if d := time.Since(start); d != 2*time.Second {
			t.Errorf("took %v, want 2 s: all batches at once", d)
		}
		if n := f.valueCount("m"); n != nodes || f.applied < 3 {
			t.Errorf("%d values in %d batches, want %d in 3 or more", n, f.applied, nodes)
		}
	})
}

func TestStats_CountsBytesOnTheWire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		for i := range 10_000 {
			rec.AddInt("m", int64(i))
		}
		if s := c.Stats(); s.Values != 10_000 || s.AckedValues != 0 {
			t.Errorf("before the flush: %+v", s)
		}
		flush(t, c)
		s := c.Stats()
		if s.Values != 10_000 || s.AckedValues != 10_000 || s.RawBytes != 80_000 || s.Sketches != 1 || s.Batches != 1 {
			t.Errorf("Stats = %+v", s)
		}
		status := uint64(proto.Size(&dmtv1.StatusRequest{Clusters: new(api.ContactWrites)})) // the only other request
		if s.BytesSent+status != w.sent || s.BytesSent < s.SketchBytes || s.BytesSent > s.SketchBytes+100 {
			t.Errorf("%d bytes sent, the wire carried %d, the sketch has %d", s.BytesSent, w.sent, s.SketchBytes)
		}
	})
}

func TestClient_BatchInDoubtIsNotResentAsNew(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		tries := 0
		w.setFaults(func(_, procedure string) fault {
			if procedure != "Ingest" {
				return noFault
			}
			if tries++; tries == 1 {
				return lostResponse
			}
			return noFault
		})
		rec.AddInt("m", 1)
		// After ingesting the batch, the cluster forgets its producer.
		go func() {
			synctest.Wait()
			f.mu.Lock()
			defer f.mu.Unlock()
			clear(f.batches)
			clear(f.low)
			f.admit = func(b *dmtv1.Batch) error {
				if tries == 2 {
					return api.Error(connect.CodeFailedPrecondition, api.ErrorDetail{Reason: api.ReasonTooOldToDeduplicate}, "who are you?")
				}
				return nil
			}
		}()
		if err := rec.Flush(t.Context()); !isRefusedFor(err, api.ReasonTooOldToDeduplicate) || !strings.Contains(err.Error(), "may have been counted") {
			t.Errorf("Flush = %v, want a rejection that states that the values may have been counted", err)
		}
		rec.AddInt("m", 1)
		flush(t, rec)
		if n := f.valueCount("m"); n != 2 {
			t.Errorf("%d values arrived, want 2: neither lost nor doubled", n)
		}
	})
}

// The cluster loses a producer and all its batches while a response is lost. The batch in doubt is
// ingested under its derived producer ID, or under its original ID if a salvage has claimed the
// fallback. The next incarnation reports the lost batches.
func TestClient_UsesFallbackIDAfterClusterLostBatches(t *testing.T) {
	t.Parallel()
	for _, salvaged := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, f, w := newTestClient(t, Options{})
			rec := c.Recorder("n1", RecorderOptions{})
			const before = 70
			for range before {
				rec.AddInt("m", 1)
				flush(t, rec)
			}
			c.sender.mu.Lock()
			life := c.sender.producer.id
			c.sender.mu.Unlock()
			muted := false
			w.setFaults(func(_, procedure string) fault {
				if procedure != "Ingest" || muted {
					return noFault
				}
				muted = true
				return lostResponse
			})
			rec.AddInt("m", 1)
			second := producerid.Derive(life, before+1)
			var names []string
			go func() {
				synctest.Wait()
				f.mu.Lock()
				defer f.mu.Unlock()
				counted := f.batches[life]
				f.rows, f.batches, f.low, f.lostBatches = map[row]*sketch.Sketch{}, map[[16]byte]map[uint64]settledBatch{}, map[[16]byte]uint64{}, true
				f.admit = func(b *dmtv1.Batch) error {
					names = append(names, fmt.Sprintf("%x/%d", b.Producer[:2], b.Seq))
					if salvaged && [16]byte(b.Producer) == second && f.low[life] == 0 {
						delete(counted, before+1)
						f.batches[life], f.low[life] = counted, before
						return api.Error(connect.CodeAlreadyExists, api.ErrorDetail{Reason: api.ReasonConflict}, "claimed")
					}
					return nil
				}
			}()
			flush(t, rec)
			want := []string{fmt.Sprintf("%x/1", second[:2])}
			if salvaged {
				want = append(want, fmt.Sprintf("%x/%d", life[:2], before+1))
			}
			if !slices.Equal(names, want) {
				t.Errorf("the batch went out as %v, want %v", names, want)
			}
			var reported *dmtv1.Acknowledged
			f.mu.Lock()
			f.admit = func(b *dmtv1.Batch) error { reported = b.Before; return nil }
			f.mu.Unlock()
			say := func(want bool) {
				t.Helper()
				reported = nil
				rec.AddInt("m", 1)
				flush(t, rec)
				if got := [16]byte(append(reported.GetProducer(), make([]byte, 16)...)) == life && reported.GetUpTo() == before; got != want {
					t.Errorf("the next incarnation reports %v, want %t: %x up to %d", reported, want, life, before)
				}
			}
			say(true)
			time.Sleep(5 * 24 * time.Hour)
			say(true)
			time.Sleep(2 * 24 * time.Hour)
			say(false)
			if n := f.valueCount("m"); n != 4 {
				t.Errorf("%d values arrived, want 4", n)
			}
			if s := c.Stats(); s.AckedValues != before+4 || s.InDoubt > 0 {
				t.Errorf("Stats = %+v, want all acknowledged", s)
			}
		})
	}
}
