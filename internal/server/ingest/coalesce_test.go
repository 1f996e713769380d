package ingest

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/resend"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// slowLeader delays each call, and records the number of requests in each call.
type slowLeader struct {
	callDuration    time.Duration
	overrideResults func(reqs []*dmtv1.IngestRequest) []requestResult // if set, a non-nil result replaces the default results

	mu         sync.Mutex // guards the fields below
	groupSizes []int
}

func (l *slowLeader) send(ctx context.Context, reqs []*dmtv1.IngestRequest) []requestResult {
	l.mu.Lock()
	l.groupSizes = append(l.groupSizes, len(reqs))
	l.mu.Unlock()
	select {
	case <-time.After(l.callDuration):
	case <-ctx.Done():
		return failedResults(len(reqs), ctx.Err(), false)
	}
	if l.overrideResults != nil {
		if results := l.overrideResults(reqs); results != nil {
			return results
		}
	}
	results := make([]requestResult, len(reqs))
	for i, r := range reqs {
		results[i].response = &dmtv1.IngestResponse{ClockMs: 7, Results: []*dmtv1.BatchResult{{AppliedIndex: r.GetBatches()[0].GetSeq()}}}
	}
	return results
}

func smallRequest(seq uint64) *dmtv1.IngestRequest {
	return &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{Seq: seq, Entries: []*dmtv1.Entry{{Sketch: make([]byte, 300)}}}}}
}

// sendBurst sends n concurrent requests, checks that each gets its own result, and
// returns their errors.
func sendBurst(ctx context.Context, t *testing.T, c *coalescer, n int) []error {
	t.Helper()
	errs := make([]error, n)
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() {
			res, err := c.ingest(ctx, smallRequest(uint64(i+1)))
			errs[i] = err
			if err != nil {
				return
			}
			if got := res.GetResults(); len(got) != 1 || got[0].GetAppliedIndex() != uint64(i+1) || res.GetClockMs() != 7 {
				t.Errorf("request %d got the response %v", i+1, res)
			}
		})
	}
	all.Wait()
	return errs
}

func TestCoalescer_GroupsRequestsAndSplitsResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowLeader{callDuration: 10 * time.Millisecond}
		c := newCoalescer(l.send, 0)
		defer c.close()
		if err := errors.Join(sendBurst(t.Context(), t, c, 200)...); err != nil {
			t.Fatal(err)
		}
		sum, most := 0, 0
		for _, n := range l.groupSizes {
			sum, most = sum+n, max(most, n)
		}
		if sum != 200 || most > maxGroupRequests || len(l.groupSizes) > 2*maxConcurrentCalls+4 {
			t.Errorf("200 requests went in %d calls of %v batches", len(l.groupSizes), l.groupSizes)
		}
	})
}

func TestCoalescer_IsolatesRequestErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowLeader{callDuration: time.Millisecond, overrideResults: func(reqs []*dmtv1.IngestRequest) []requestResult {
			for _, r := range reqs {
				if r.GetBatches()[0].GetSeq() == 33 {
					return failedResults(len(reqs), rpcerr.ErrNotLeader, len(reqs) > 1)
				}
			}
			return nil
		}}
		c := newCoalescer(l.send, 0)
		defer c.close()
		for i, err := range sendBurst(t.Context(), t, c, 64) {
			if want := i+1 == 33; want != errors.Is(err, rpcerr.ErrNotLeader) || !want && err != nil {
				t.Errorf("request %d: %v", i+1, err)
			}
		}
	})
}

func TestCoalescer_SharesLeaderErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowLeader{callDuration: time.Millisecond, overrideResults: func(reqs []*dmtv1.IngestRequest) []requestResult {
			return failedResults(len(reqs), rpcerr.ErrNotLeader, false)
		}}
		c := newCoalescer(l.send, 0)
		defer c.close()
		for i, err := range sendBurst(t.Context(), t, c, 64) {
			if !errors.Is(err, rpcerr.ErrNotLeader) {
				t.Errorf("request %d: %v", i+1, err)
			}
		}
		if len(l.groupSizes) > 2*maxConcurrentCalls {
			t.Errorf("%d calls for 64 requests to a member that is not the leader", len(l.groupSizes))
		}
	})
}

func TestCoalescer_CancelsAbandonedCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowLeader{callDuration: time.Hour}
		c := newCoalescer(l.send, 0)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		for i, err := range sendBurst(ctx, t, c, 100) {
			if !errors.Is(err, context.DeadlineExceeded) || !rpcerr.Retryable(err) {
				t.Errorf("request %d: %v", i+1, err)
			}
		}
		synctest.Wait()
		c.mu.Lock()
		if c.callsInFlight != 0 || len(c.queue) != 0 {
			t.Errorf("%d calls are in flight and %d requests are queued, want none", c.callsInFlight, len(c.queue))
		}
		c.mu.Unlock()
		c.close()
		if took := time.Since(began); took > time.Second {
			t.Errorf("it took %v", took)
		}
		if err := sendBurst(t.Context(), t, c, 1)[0]; !errors.Is(err, raftfsm.ErrClosed) {
			t.Errorf("ingest after close = %v, want ErrClosed", err)
		}
	})
}

// The first request is sent at once. While it is in flight, later requests wait briefly to form
// groups.
func TestCoalescer_Lingers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowLeader{callDuration: 10 * time.Millisecond}
		c := newCoalescer(l.send, lingerTime)
		defer c.close()
		began := time.Now()
		var all sync.WaitGroup
		for i := range 20 {
			all.Go(func() {
				if _, err := c.ingest(t.Context(), smallRequest(uint64(i+1))); err != nil {
					t.Error(err)
				}
			})
			time.Sleep(100 * time.Microsecond)
		}
		all.Wait()
		if took := time.Since(began); l.groupSizes[0] != 1 || len(l.groupSizes) > 4 || took > 2*l.callDuration+lingerTime {
			t.Errorf("20 requests within %v went in calls of %v batches and took %v", lingerTime, l.groupSizes, took)
		}
	})
}

// Time in the queue counts against the timeout of the attempt.
func TestCoalescer_QueueTimeCountsAgainstTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowLeader{callDuration: time.Hour}
		c := newCoalescer(l.send, 0)
		defer c.close()
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), forward.AttemptTimeout)
		defer cancel()
		for i, err := range sendBurst(ctx, t, c, 100) {
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("request %d: %v", i+1, err)
			}
		}
		if took := time.Since(began); took != forward.AttemptTimeout {
			t.Errorf("it took %v, want %v", took, forward.AttemptTimeout)
		}
	})
}

func TestCoalescer_IsolatesPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowLeader{callDuration: time.Millisecond, overrideResults: func(reqs []*dmtv1.IngestRequest) []requestResult {
			for _, r := range reqs {
				if r.GetBatches()[0].GetSeq() == 33 {
					panic("a bug")
				}
			}
			return nil
		}}
		s := &Ingester{Config: Config{Errors: rpcerr.Mapper{Log: slog.New(slog.DiscardHandler)}}}
		c := newCoalescer(s.withRecover(l.send), 0)
		defer c.close()
		for i, err := range sendBurst(t.Context(), t, c, 64) {
			if want := i+1 == 33; want != (connect.CodeOf(err) == connect.CodeInternal) || !want && err != nil {
				t.Errorf("request %d: %v", i+1, err)
			}
		}
	})
}

// Mid-sized requests do not hold up small ones.
func TestCoalescer_LargeRequestsDoNotBlockSmallOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowLeader{callDuration: 10 * time.Millisecond}
		c := newCoalescer(l.send, 0)
		defer c.close()
		var all sync.WaitGroup
		for i := range 1000 {
			all.Go(func() {
				large := smallRequest(uint64(i + 1))
				large.Batches[0].Entries[0].Sketch = make([]byte, maxCoalescedBytes-1-i%2*maxCoalescedBytes/2)
				if _, err := c.ingest(t.Context(), large); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		began := time.Now()
		if _, err := c.ingest(t.Context(), smallRequest(1)); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took > 250*time.Millisecond {
			t.Errorf("a small request queued after a thousand of up to %d bytes took %v", maxCoalescedBytes, took)
		}
		all.Wait()
	})
}

func TestReceivedBodyOf_GroupHasOnlyASize(t *testing.T) {
	w := &queuedRequests{received: resend.Body{SizeBytes: 3, Gzip: []byte("abc")}}
	if got := receivedBodyOf([]*queuedRequests{w}); got.Gzip == nil {
		t.Errorf("receivedBodyOf(one request) = %+v, want its body", got)
	}
	if got := receivedBodyOf([]*queuedRequests{w, w}); got.Gzip != nil || got.SizeBytes != 6 {
		t.Errorf("receivedBodyOf(two requests) = %+v, want only the size 6", got)
	}
}
