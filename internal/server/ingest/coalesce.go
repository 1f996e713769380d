package ingest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

const (
	// maxConcurrentCalls bounds the calls in flight. Requests that arrive meanwhile
	// share the next call. Fewer calls make larger groups and longer waits: the mean
	// wait is the commit latency divided by this number.
	maxConcurrentCalls = 4

	// maxGroupBytes and maxGroupRequests bound one call.
	maxGroupBytes    = 256 << 10
	maxGroupRequests = 512

	// maxCoalescedBytes is the size from which a request is sent alone. Coalescing would
	// save little, and such requests would delay small ones.
	maxCoalescedBytes = admission.LargeWriteBytes

	// lingerTime is how long the leader collects requests while other calls are in
	// flight. Each call becomes a log entry, so a longer time adds latency and saves
	// fsyncs on every member.
	lingerTime = time.Millisecond
)

// coalescer groups small concurrent requests into one call. Forwarding and proposing
// cost nearly the same for hundreds of batches as for one.
type coalescer struct {
	send   sender
	linger time.Duration
	ctx    context.Context // canceled by close
	stop   context.CancelFunc

	mu        sync.Mutex // guards the fields below
	waiting   []*waiter
	gathering bool // a call has started and will take the waiting requests
	inFlight  int  // calls, including a gathering one
	closed    bool

	calls sync.WaitGroup
}

// sender ingests requests and returns one result for each.
type sender func(context.Context, []*dmtv1.IngestRequest) []result

// waiter holds the request of a client, or a group from a follower.
type waiter struct {
	reqs      []*dmtv1.IngestRequest
	size      int // total bytes
	since     time.Time
	anonymous bool
	canceled  <-chan struct{} // closed when the caller stops waiting
	done      chan []result   // buffered; receives once
}

// result is the outcome of one request of a group.
type result struct {
	res        *dmtv1.IngestResponse
	err        error
	retryAlone bool // another request may have caused err, so resend this one alone
}

// failAll gives n requests the same error.
func failAll(n int, err error, retryAlone bool) []result {
	return slices.Repeat([]result{{err: err, retryAlone: retryAlone}}, n)
}

func newCoalescer(send sender, linger time.Duration) *coalescer {
	c := &coalescer{send: send, linger: linger}
	c.ctx, c.stop = context.WithCancel(context.Background())
	return c
}

func (c *coalescer) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.stop()
	c.calls.Wait()
}

// ingest makes one attempt for req, within forward.AttemptTimeout.
func (c *coalescer) ingest(ctx context.Context, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	began, reqs := time.Now(), []*dmtv1.IngestRequest{req}
	if size := ingestSize(req); size < maxCoalescedBytes {
		if got := c.join(ctx, &waiter{reqs: reqs, size: size, since: began})[0]; !got.retryAlone {
			return got.res, got.err
		}
	}
	ctx, cancel := context.WithDeadline(ctx, began.Add(forward.AttemptTimeout))
	defer cancel()
	got := c.send(ctx, reqs)[0]
	return got.res, got.err
}

// ingestMany is ingest for a group that a follower has coalesced.
func (c *coalescer) ingestMany(ctx context.Context, reqs []*dmtv1.IngestRequest) []result {
	w := &waiter{reqs: reqs, since: time.Now()}
	for _, r := range reqs {
		w.size += ingestSize(r)
	}
	return c.join(ctx, w)
}

// join queues w and waits for its results.
func (c *coalescer) join(ctx context.Context, w *waiter) []result {
	w.anonymous, w.canceled, w.done = forward.IsAnonymous(ctx), ctx.Done(), make(chan []result, 1)
	if !c.enqueue(w) {
		return failAll(len(w.reqs), raftfsm.ErrClosed, false)
	}
	select {
	case got := <-w.done:
		return got
	case <-ctx.Done():
		return failAll(len(w.reqs), fmt.Errorf("%w: %w", raftfsm.ErrIndeterminate, ctx.Err()), false)
	}
}

// ingestSize estimates the encoded size of a request.
func ingestSize(req *dmtv1.IngestRequest) (n int) {
	for _, b := range req.GetBatches() {
		n += 64
		for _, e := range b.GetEntries() {
			n += len(e.GetMetric()) + len(e.GetNode()) + len(e.GetSketch()) + 16
		}
	}
	return n
}

// enqueue queues w and starts a call if possible. It returns false after close.
func (c *coalescer) enqueue(w *waiter) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	c.waiting = append(c.waiting, w)
	c.start()
	return true
}

// start begins a call for the waiting requests, unless one is gathering or the limit
// is reached. mu is held.
func (c *coalescer) start() {
	if len(c.waiting) > 0 && !c.gathering && c.inFlight < maxConcurrentCalls {
		c.gathering = true
		c.inFlight++
		c.calls.Go(c.run)
	}
}

// run makes one call.
func (c *coalescer) run() {
	if c.linger > 0 && c.othersInFlight() {
		time.Sleep(c.linger)
	}
	if group := c.nextGroup(); group != nil {
		c.call(group)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inFlight--
	c.start()
}

func (c *coalescer) othersInFlight() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.inFlight > 1
}

// nextGroup removes the next group from the queue. It returns nil if no caller is
// still waiting.
func (c *coalescer) nextGroup() (group []*waiter) {
	c.mu.Lock()
	defer c.mu.Unlock()
	requests, size := 0, 0
	for len(c.waiting) > 0 {
		w := c.waiting[0]
		if len(group) > 0 && (size+w.size > maxGroupBytes || requests+len(w.reqs) > maxGroupRequests) {
			break
		}
		c.waiting[0], c.waiting = nil, c.waiting[1:]
		select {
		case <-w.canceled:
			continue
		default:
		}
		group = append(group, w)
		requests, size = requests+len(w.reqs), size+w.size
	}
	if len(c.waiting) == 0 {
		c.waiting = nil // free the array after a burst
	}
	c.gathering = false
	c.start()
	return group
}

// call sends a group and distributes the results.
func (c *coalescer) call(group []*waiter) {
	ctx, cancel := context.WithDeadline(c.ctx, group[0].since.Add(forward.AttemptTimeout)) // the oldest waiter
	defer cancel()
	ended := make(chan struct{})
	var watch sync.WaitGroup
	defer watch.Wait()
	defer close(ended)
	watch.Go(func() { // cancels the call once all waiters have left
		for _, w := range group {
			select {
			case <-w.canceled:
			case <-ended:
				return
			}
		}
		cancel()
	})
	var reqs []*dmtv1.IngestRequest
	for _, w := range group {
		reqs = append(reqs, w.reqs...)
	}
	if slices.ContainsFunc(group, func(w *waiter) bool { return w.anonymous }) { // groups are mixed only while the first token arrives
		ctx = forward.WithAnonymous(ctx)
	}
	results := c.send(ctx, reqs)
	for _, w := range group {
		n := len(w.reqs)
		w.done <- results[:n:n]
		results = results[n:]
	}
}
