package client

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestNew_RejectsBadAddresses(t *testing.T) {
	bad := func(addrs ...string) {
		t.Helper()
		_, err := New(addrs, Options{})
		if in := (*window.InputError)(nil); !errors.As(err, &in) || in.Field != "address" {
			t.Errorf("New(%q) = %v, want an input error of address", addrs, err)
		}
	}
	bad()
	bad("")
	bad("host")
	bad("host:")
	bad("host:0")
	bad("host:99999")
	bad(":7171")
	bad("ftp://host:1")
	bad("host:1/path")
	bad("http://user@host:1")
	bad("http://host:1?q=1")
	bad("good:1", "bad host:1")
	good := func(addr, want string) {
		t.Helper()
		if got, err := baseURL("http", addr); got != want || err != nil {
			t.Errorf("baseURL(%q) = %q, %v, want %q", addr, got, err, want)
		}
	}
	good("host:7171", "http://host:7171")
	good("https://host:7171/", "https://host:7171")
	good("[::1]:7171", "http://[::1]:7171")
}

func TestNew_RejectsBadOptions(t *testing.T) {
	for _, o := range []Options{{FlushEvery: -1}, {MaxInFlight: 9}, {Timeout: -1}, {MaxPendingBytes: -1}} {
		if _, err := New([]string{"a:1"}, o); err == nil {
			t.Errorf("New(%+v) = nil, want an error", o)
		}
	}
}

func TestRecorder_SendsEveryBucketOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{})
		h := c.Recorder("n1", RecorderOptions{}).Metric("m")
		first := bucketStartOf(time.Now())
		time.Sleep(500 * time.Millisecond) // stay clear of bucket boundaries
		for i := range 30 {
			h.AddInt(int64(i))
			time.Sleep(time.Second)
		}
		synctest.Sleep(2 * time.Second) // wait out the jitter of the last flush
		f.mu.Lock()
		for i := range 3 {
			k := row{"m", "n1", first + int64(i)*10}
			if s := f.rows[k]; s == nil || s.Count() != 10 {
				t.Errorf("bucket %d holds %v, want 10 values", i, s)
			}
		}
		f.mu.Unlock()
		if n := w.callCount("", "Ingest"); n != 3 {
			t.Errorf("%d requests for three buckets, want 3", n)
		}
		mustClose(t, c)
	})
}

func TestRecorder_ShortIntervalShowsOpenBucket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		c.Recorder("n1", RecorderOptions{FlushEvery: time.Second}).AddInt("m", 7)
		synctest.Sleep(1200 * time.Millisecond)
		if n := f.valueCount("m"); n != 1 {
			t.Errorf("after 1.2 s %d values arrived, want 1", n)
		}
	})
}

func TestRecorder_LongIntervalSendsSeveralBuckets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{FlushEvery: time.Minute})
		h := c.Recorder("n1", RecorderOptions{}).Metric("m")
		for range 66 {
			h.AddInt(1)
			time.Sleep(time.Second)
		}
		synctest.Wait()
		f.mu.Lock()
		rows := len(f.rows)
		f.mu.Unlock()
		if n := w.callCount("", "Ingest"); n != 1 || rows != 6 {
			t.Errorf("%d requests, %d buckets; want 1 and 6", n, rows)
		}
	})
}

func TestRecorder_JitterIsBounded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		h := c.Recorder("n1", RecorderOptions{}).Metric("m")
		late := make(map[time.Duration]bool)
		for range 20 {
			h.AddInt(1)
			before := f.valueCount("m")
			time.Sleep(time.Until(time.Unix(bucketStartOf(time.Now())+10, 0)))
			end := time.Now()
			for f.valueCount("m") == before {
				time.Sleep(10 * time.Millisecond)
				if time.Since(end) > 1100*time.Millisecond {
					t.Fatal("a bucket was not shipped 1.1 s after its end")
				}
			}
			late[time.Since(end)] = true
		}
		if len(late) < 10 {
			t.Errorf("20 flushes had only %d distinct delays", len(late))
		}
	})
}

func TestHandle_AddIntAtGoesToItsBucket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		h := c.Recorder("n1", RecorderOptions{}).Metric("m")
		old := time.Date(1969, 12, 31, 23, 59, 55, 0, time.UTC)
		h.AddIntAt(old, 1)
		h.AddIntAt(old.Add(4*time.Second), 2)
		h.AddIntAt(old.Add(5*time.Second), 3)
		if err := h.AddAt(old, 0.5); err != nil {
			t.Error(err)
		}
		for i := range 3 * maxTimestampedBuckets { // more buckets than a handle keeps open
			h.AddIntAt(old.Add(time.Duration(i+1)*10*time.Second), 4)
		}
		flush(t, c)
		if s := f.rows[row{"m", "n1", -10}]; s == nil || s.Count() != 3 {
			t.Errorf("bucket before 1970 = %v, want 3 values", s)
		}
		if n := f.valueCount("m"); n != 4+3*maxTimestampedBuckets {
			t.Errorf("%d values arrived, want %d", n, 4+3*maxTimestampedBuckets)
		}
		h.AddIntAt(time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC), 1)
		if err := c.Flush(t.Context()); !isRefusedFor(err, ReasonRange) {
			t.Errorf("Flush after a time beyond 9999 = %v, want a refusal for range", err)
		}
	})
}

func isRefusedFor(err error, reason string) bool {
	var e *RefusedError
	return errors.As(err, &e) && e.Reason == reason
}

func TestClient_ReportsAllInvalidInput(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		reported := make(map[string]uint64)
		c, f, _ := newTestClient(t, Options{OnDrop: func(d Dropped) {
			mu.Lock()
			defer mu.Unlock()
			reported[d.Reason] += d.Values
		}})
		rec := c.Recorder("n1", RecorderOptions{})
		rec.AddInt("no good", 1)
		rec.Metric("no good").AddInts([]int64{1, 2})
		if err := rec.Add("m", 0/zero); !errors.Is(err, ErrNotFinite) {
			t.Errorf("Add(NaN) = %v", err)
		}
		if err := rec.AddAt("m", time.Now(), 1/zero); !errors.Is(err, ErrNotFinite) {
			t.Errorf("AddAt(Inf) = %v", err)
		}
		rec.AddIntN("m", 5, 1<<41)
		rec.AddIntN("m", 5, 0)
		empty := c.Recorder("", RecorderOptions{})
		empty.AddInt("m", 1)
		if err := empty.Flush(t.Context()); !isRefusedFor(err, ReasonBadNode) {
			t.Errorf("Flush of a recorder without a node = %v", err)
		}
		err := rec.Flush(t.Context())
		for _, want := range []string{ReasonBadMetric, ReasonNotFinite, ReasonRange} {
			if !containsReason(err, want) {
				t.Errorf("Flush = %v, want %s in it", err, want)
			}
			if !containsReason(rec.Err(), want) {
				t.Errorf("Err = %v, want %s in it", rec.Err(), want)
			}
		}
		flush(t, rec) // the first Flush has already reported the losses
		synctest.Wait()
		refused := c.Stats().Refused
		mu.Lock()
		defer mu.Unlock()
		for reason, n := range map[string]uint64{ReasonBadMetric: 3, ReasonNotFinite: 2, ReasonRange: 1 << 41} {
			if refused[reason] != n || reported[reason] != n {
				t.Errorf("%s: %d rejected, %d reported to OnDrop, want %d", reason, refused[reason], reported[reason], n)
			}
		}
		if n := f.valueCount("m"); n != 0 {
			t.Errorf("%d bad values arrived", n)
		}
	})
}

var zero float64

// containsReason reports whether err is or joins a *RefusedError with the given reason.
func containsReason(err error, reason string) bool {
	if e, ok := err.(*RefusedError); ok {
		return e.Reason == reason
	}
	if many, ok := err.(interface{ Unwrap() []error }); ok {
		for _, e := range many.Unwrap() {
			if containsReason(e, reason) {
				return true
			}
		}
	}
	return false
}

func TestRecorder_SameMetricGivesSameHandle(t *testing.T) {
	c, _, _ := newTestClient(t, Options{})
	rec := c.Recorder("n1", RecorderOptions{})
	if rec.Metric(`m{a="1",b="2"}`) != rec.Metric(`m{b="2", a="1"}`) {
		t.Error("another order of labels gives another handle")
	}
	if c.Recorder("n1", RecorderOptions{}).Metric("m") == rec.Metric("m") {
		t.Error("another recorder gives the same handle")
	}
}

func TestClient_RejectsCallsAfterClose(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		h := rec.Metric("m")
		h.AddInt(1)
		mustClose(t, c)
		if n := f.valueCount("m"); n != 1 {
			t.Errorf("%d values arrived by Close, want 1", n)
		}
		h.AddInt(2)
		rec.AddInt("new", 3)
		c.Recorder("n2", RecorderOptions{}).AddInt("m", 4)
		if err := h.Add(0.5); !isRefusedFor(err, ReasonClosed) {
			t.Errorf("Add after Close = %v", err)
		}
		if n := c.Stats().Dropped; n != 4 {
			t.Errorf("%d values dropped after Close, want 4", n)
		}
		if err := c.Close(t.Context()); !errors.Is(err, ErrClosed) {
			t.Errorf("second Close = %v", err)
		}
		if _, err := c.Query(t.Context(), window.Query{Metric: "m"}); !errors.Is(err, ErrClosed) {
			t.Errorf("Query after Close = %v", err)
		}
	})
}

func TestRecorder_CloseUnregisters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		for range 10 {
			rec := c.Recorder("n1", RecorderOptions{})
			rec.AddInt("m", 1)
			mustClose(t, rec)
			if err := rec.Close(t.Context()); !errors.Is(err, ErrClosed) {
				t.Errorf("second Close = %v", err)
			}
			if err := rec.Flush(t.Context()); !errors.Is(err, ErrClosed) {
				t.Errorf("Flush after Close = %v", err)
			}
		}
		if n := len(c.sender.sources); n != 0 {
			t.Errorf("%d closed recorders are still registered", n)
		}
		if n := f.valueCount("m"); n != 10 {
			t.Errorf("%d values arrived, want 10", n)
		}
	})
}

func TestClient_CoarsensToTheClustersPrecision(t *testing.T) {
	t.Parallel()
	for p := sketch.MinPrecision; p <= sketch.MaxPrecision; p++ {
		synctest.Test(t, func(t *testing.T) {
			c, f, _ := newTestClient(t, Options{})
			f.precision = p
			want := sketch.New(p)
			h := c.Recorder("n1", RecorderOptions{}).Metric("m")
			for round := range 2 { // the first round is encoded before the precision is known
				for i := range 1000 {
					h.AddInt(int64(i * i * (round + 1)))
					want.AddInt(int64(i * i * (round + 1)))
				}
				flush(t, c)
			}
			got, _ := f.mergeMetric("m")
			a, _ := got.MarshalBinary()
			b, _ := want.MarshalBinary()
			if string(a) != string(b) {
				t.Errorf("precision %d: stored sketch differs from that of the values", p)
			}
			if f.statusCalls != 1 {
				t.Errorf("fetched the cluster's settings %d times, want once", f.statusCalls)
			}
		})
	}
}

// follower is a fake member that rejects every batch with a redirect to the leader.
type follower struct {
	*fakeCluster
	leader string
}

func (f follower) Ingest(context.Context, *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	return nil, api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader, Leader: f.leader}, "not the leader")
}

// failingMember is a fake member that fails every query with the given code.
type failingMember struct {
	*fakeCluster
	code connect.Code
}

func (b failingMember) Query(context.Context, *dmtv1.QueryRequest) (*dmtv1.QueryResponse, error) {
	return nil, connect.NewError(b.code, errors.New("broken"))
}
