package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/client/spool"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestRecord_FitsTheLargestBatch(t *testing.T) {
	if record.MaxEntries < maxBatchEntries {
		t.Errorf("a record holds %d entries, a batch %d", record.MaxEntries, maxBatchEntries)
	}
}

// spoolFixture starts successive clients that share one fake cluster and one spool directory.
type spoolFixture struct {
	f   *fakeCluster
	w   *fakeNetwork
	dir string
}

func newSpoolFixture(t *testing.T) *spoolFixture {
	f := newFakeCluster()
	t.Cleanup(func() { f.check(t) })
	return &spoolFixture{f: f, w: newFakeNetwork(f, "a:1", "b:1", "c:1"), dir: t.TempDir()}
}

func (l *spoolFixture) start(t *testing.T, o Options) *Client {
	t.Helper()
	o.HTTPClient, o.Spool = l.w, l.dir
	c, err := New([]string{"a:1", "b:1", "c:1"}, o)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestSpool_SurvivesAKill(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		for life := range 4 {
			c := l.start(t, Options{})
			rec := c.Recorder("n1", RecorderOptions{})
			rec.AddInts("m", []int64{1, 2, 3})
			c.MedianTracker("m").AddValue("n2", int64(life)) // the tracker shares the spool
			if err := c.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			if life == 2 {
				time.Sleep(3*time.Minute + time.Second)
			}
			rec.AddInt("m", 99) // still in the open bucket, so lost by the kill
			clienthook.Of(c).Kill()
		}
		l.w.setFaults(nil)
		c := l.start(t, Options{})
		flush(t, c)
		if n := l.f.valueCount("m"); n != 16 {
			t.Errorf("%d values arrived, want 16", n)
		}
		if s := c.Stats(); s.Recovered != 16 || s.AckedValues != 16 || s.PendingBytes != 0 {
			t.Errorf("Stats = %+v", s)
		}
		mustClose(t, c)
		checkSpoolEmpty(t, l.dir)
	})
}

// readSpool returns the records in dir, and fails the test if any are corrupt.
func readSpool(t *testing.T, dir string) (records []record.Record) {
	t.Helper()
	store, err := record.NewStore(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()

	corruption, err := store.Load(func(r record.Record) { records = append(records, r) })
	if err != nil || len(corruption) > 0 {
		t.Fatalf("Load = %v, %v", corruption, err)
	}
	return records
}

// checkSpoolEmpty fails the test if the spool holds any record or is corrupt.
func checkSpoolEmpty(t *testing.T, dir string) {
	t.Helper()
	if n := len(readSpool(t, dir)); n > 0 {
		t.Errorf("the spool holds %d records, want none", n)
	}
}

// Clients are killed at random times under all kinds of network fault. In the end, every bucket
// must hold exactly the added values.
func TestSpool_IngestsExactlyOnce(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	seeds := uint64(testenv.Rounds(6, 25))
	if testing.Short() {
		seeds = min(seeds, 8)
	}
	for seed := range seeds {
		synctest.Test(t, func(t *testing.T) { runSpoolScenario(t, seed) })
	}
}

func runSpoolScenario(t *testing.T, seed uint64) {
	l := newSpoolFixture(t)
	rng, bad, busy := rand.New(rand.NewPCG(seed, 1)), rand.New(rand.NewPCG(seed, 2)), rand.New(rand.NewPCG(seed, 3))
	faultPercent := rng.IntN(100)
	l.w.setFaults(func(string, string) fault {
		if bad.IntN(100) < faultPercent {
			return fault(1 + bad.IntN(int(duplicateRequest)))
		}
		return noFault
	})
	l.f.admit = func(b *dmtv1.Batch) error {
		switch n := busy.IntN(12); {
		case n == 0 && len(b.GetEntries()) > 1:
			return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonTooLarge}, "too large")
		case n == 1:
			return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: 50}, "busy")
		}
		return nil
	}
	want := make(map[row]uint64)
	at := time.Unix(bucketStartOf(time.Now()), 0)
	for life := range 12 {
		c := l.start(t, Options{FlushEvery: 2 * time.Second, MaxInFlight: 1 + rng.IntN(8)})
		for range rng.IntN(20) {
			node, start := fmt.Sprint("n", rng.IntN(4)), at.Add(-time.Duration(rng.IntN(40))*10*time.Second)
			c.Recorder(node, RecorderOptions{}).AddIntAt("m", start, int64(life))
			want[row{"m", node, start.Unix()}]++
			if err := c.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			if rng.IntN(3) == 0 {
				time.Sleep(time.Duration(rng.IntN(8000)) * time.Millisecond)
			}
		}
		if rng.IntN(5) == 0 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(rng.IntN(5000))*time.Millisecond)
			if err := c.Close(ctx); err != nil && !errors.As(err, new(*UnsentError)) {
				t.Errorf("seed %d: Close = %v", seed, err)
			}
			cancel()
			continue
		}
		clienthook.Of(c).Kill()
	}
	l.w.setFaults(nil)
	l.f.admit = nil
	c := l.start(t, Options{})
	if err := c.Close(t.Context()); err != nil {
		t.Errorf("seed %d: Close = %v", seed, err)
	}
	for k, n := range want {
		if s := l.f.rows[k]; s == nil || s.Count() != n {
			t.Errorf("seed %d: %v holds %v values, want %d", seed, k, s, n)
		}
	}
	if len(l.f.rows) != len(want) {
		t.Errorf("seed %d: %d buckets, want %d", seed, len(l.f.rows), len(want))
	}
	checkSpoolEmpty(t, l.dir)
}

func TestSpool_BatchInDoubtKeepsItsProducerID(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(_, procedure string) fault {
			if procedure == "Ingest" {
				return lostResponse // the batch is ingested, but the response is lost
			}
			return noFault
		})
		c := l.start(t, Options{})
		c.Recorder("n1", RecorderOptions{}).AddInts("m", []int64{1, 2, 3})
		if err := c.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(15 * time.Second)
		if n := l.f.valueCount("m"); n != 3 {
			t.Fatalf("%d values counted before the kill, want 3", n)
		}
		clienthook.Of(c).Kill()
		l.w.setFaults(nil)
		c = l.start(t, Options{})
		flush(t, c)
		if n := l.f.valueCount("m"); n != 3 || len(l.f.batches) != 1 {
			t.Errorf("%d values of %d producers, want 3 of 1", n, len(l.f.batches))
		}
		closeNow(t, c)
	})
}

// Each batch must already be in the spool file when its request arrives.
func TestSpool_IsWrittenBeforeTheNetworkIsUsed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		var c *Client
		seen := 0
		l.f.admit = func(b *dmtv1.Batch) error {
			seen++
			raw, err := os.ReadFile(filepath.Join(l.dir, spool.FileName))
			if err != nil || !bytes.Contains(raw, b.GetEntries()[0].GetSketch()) || !bytes.Contains(raw, b.GetProducer()) {
				t.Errorf("batch %d is not in the spool when it arrives: %v", b.GetSeq(), err)
			}
			return nil
		}
		c = l.start(t, Options{})
		for i := range 10 {
			c.Recorder("n1", RecorderOptions{}).AddInts("m", []int64{int64(i) * 1000, 5, 77777})
			flush(t, c)
		}
		if seen != 10 {
			t.Errorf("%d batches arrived, want 10", seen)
		}
		closeNow(t, c)
	})
}

func TestSpool_RejectedBatchIsResolvedAfterKill(t *testing.T) {
	t.Parallel()
	for _, injected := range []fault{lostRequest, lostResponse} { // lose either the empty batch or its response
		synctest.Test(t, func(t *testing.T) {
			l := newSpoolFixture(t)
			refuse := true
			l.f.admit = func(*dmtv1.Batch) error {
				if refuse {
					l.w.mu.Lock()
					l.w.chooseFault = func(string, string) fault { return injected }
					l.w.mu.Unlock()
					return api.Error(connect.CodeInvalidArgument, api.ErrorDetail{Reason: api.ReasonPrecision, Field: "batches[0]"}, "no")
				}
				return nil
			}
			c := l.start(t, Options{})
			c.Recorder("n1", RecorderOptions{}).AddInts("m", []int64{1, 2})
			if err := c.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(15 * time.Second)
			clienthook.Of(c).Kill()
			refuse = false
			l.w.setFaults(nil)
			c = l.start(t, Options{})
			flush(t, c)
			if n := l.f.valueCount("m"); n != 2 || l.f.emptyBatches != 1 {
				t.Errorf("%d values and %d empty batches, want 2 and 1", n, l.f.emptyBatches)
			}
			mustClose(t, c)
			checkSpoolEmpty(t, l.dir)
		})
	}
}

func TestSpool_CloseReportsSpooledValues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		c := l.start(t, Options{OnDrop: func(d Dropped) { t.Errorf("unexpected OnDrop(%+v)", d) }})
		c.Recorder("n1", RecorderOptions{}).AddInts("m", []int64{1, 2, 3})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := c.Close(ctx)
		u := (*UnsentError)(nil)
		if !errors.As(err, &u) || u.Values != 3 || u.Spooled != 3 || !strings.Contains(err.Error(), "kept in the spool") {
			t.Errorf("Close = %v, want 3 values kept", err)
		}
		if s := c.Stats(); s.Dropped != 0 {
			t.Errorf("%d values dropped", s.Dropped)
		}
		l.w.setFaults(nil)
		c = l.start(t, Options{})
		mustClose(t, c)
		if n := l.f.valueCount("m"); n != 3 {
			t.Errorf("%d values arrived, want 3", n)
		}
	})
}

func TestSpool_OneClientPerDirectory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.start(t, Options{})
		defer closeNow(t, c)
		if _, err := New([]string{"a:1"}, Options{Spool: l.dir}); !errors.Is(err, spool.ErrLocked) {
			t.Errorf("New on a spool in use = %v, want ErrLocked", err)
		}
		if err := c.Recorder("n1", RecorderOptions{Spool: l.dir}).Err(); err != nil {
			t.Errorf("the same spool: %v", err)
		}
		rec := c.Recorder("n1", RecorderOptions{Spool: l.dir + "2"})
		if err := rec.Err(); err == nil || !strings.Contains(err.Error(), "one spool") {
			t.Errorf("another spool: %v", err)
		}
		other, _, w := newTestClient(t, Options{})
		defer closeNow(t, other)
		w.setFaults(func(string, string) fault { return lostRequest })
		bad := other.Recorder("n1", RecorderOptions{Spool: l.dir})
		bad.AddInt("m", 1)
		if err := bad.Err(); !errors.Is(err, spool.ErrLocked) {
			t.Errorf("Err of a recorder whose spool is taken = %v", err)
		}
		if err := other.Sync(t.Context()); !errors.Is(err, ErrNoSpool) {
			t.Errorf("Sync without a spool = %v", err)
		}
		// Values recorded before the spool is opened are spooled too.
		dir := t.TempDir()
		good := other.Recorder("n2", RecorderOptions{Spool: dir})
		if err := errors.Join(good.Err(), other.Sync(t.Context())); err != nil {
			t.Error(err)
		}
		clienthook.Of(other).Kill()
		if found := readSpool(t, dir); len(found) != 1 {
			t.Errorf("found %+v, want one record", found)
		}
	})
}

func TestSpool_DropsOldRecords(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(_, procedure string) fault {
			if procedure == "Ingest" {
				return lostRequest
			}
			return noFault
		})
		c := l.start(t, Options{SpoolAge: time.Hour, MaxInFlight: 1})
		rec := c.Recorder("n1", RecorderOptions{})
		for range 3 { // only the first delta gets into a batch
			rec.AddInts("m", []int64{1, 2})
			if err := c.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(20 * time.Minute)
		}
		time.Sleep(21 * time.Minute)
		if s := c.Stats(); s.Dropped != 2 || !containsReason(rec.Err(), ReasonAge) && !isRefusedFor(rec.Err(), ReasonAge) {
			t.Errorf("%d values dropped, Err %v; want those of the second sketch", s.Dropped, rec.Err())
		}
		clienthook.Of(c).Kill()
		l.w.setFaults(nil)
		c = l.start(t, Options{SpoolAge: time.Hour})
		err := c.Flush(t.Context())
		if !isRefusedFor(err, ReasonAge) || !strings.Contains(err.Error(), "may have been counted") {
			t.Errorf("Flush = %v, want the batch given up", err)
		}
		if n := l.f.valueCount("m"); n != 2 || c.Stats().Dropped != 2 {
			t.Errorf("%d values arrived, %d dropped; want 2, 2", n, c.Stats().Dropped)
		}
		closeNow(t, c)
	})
}

// After more than a week by the local clock, the cluster decides whether it still recognises a batch.
func TestSpool_KeepsOldRecordsByDefault(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		l.w.setFaults(func(_, procedure string) fault {
			if procedure == "Ingest" {
				return lostRequest
			}
			return noFault
		})
		c := l.start(t, Options{MaxInFlight: 1})
		rec := c.Recorder("n1", RecorderOptions{})
		for _, values := range [][]int64{{1, 2}, {3, 4, 5}} { // only the first values get into a batch
			rec.AddInts("m", values)
			if err := c.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		clienthook.Of(c).Kill()
		time.Sleep(8 * 24 * time.Hour)
		l.w.setFaults(nil)
		c = l.start(t, Options{})
		flush(t, c)
		if n := l.f.valueCount("m"); n != 5 {
			t.Errorf("%d values arrived, want 5", n)
		}
		closeNow(t, c)
	})
}

func TestSpool_KeepsAndMergesLayeredSketches(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		classic, err := sketch.Explicit{Edges: []float64{1, 10}, Counts: []uint64{1, 2, 3}}.Sketch(sketch.MaxPrecision)
		if err != nil {
			t.Fatal(err)
		}
		l := newSpoolFixture(t)
		l.w.setFaults(func(string, string) fault { return lostRequest })
		c := l.start(t, Options{MaxPendingBytes: 4 << 10})
		h := c.Recorder("n1", RecorderOptions{}).Metric("m")
		for range 100 {
			h.AddInt(5)
			if err := h.AddSketchAt(time.Now(), classic); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Second)
		}
		if err := c.Sync(t.Context()); err != nil || c.Stats().Coarsened == 0 {
			t.Fatalf("Sync = %v with %+v, want merged buckets", err, c.Stats())
		}
		clienthook.Of(c).Kill()
		l.w.setFaults(nil)
		mustClose(t, l.start(t, Options{}))
		if n := l.f.valueCount("m"); n != 700 {
			t.Errorf("%d values arrived, want 700", n)
		}
	})
}
