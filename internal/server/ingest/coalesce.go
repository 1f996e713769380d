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
	// maxConcurrentCalls are under way at once. What comes while all are travels together
	// with the next. Fewer share more and wait longer: a call takes as long as the
	// log does, and the mean wait is that divided by their number.
	maxConcurrentCalls = 4

	// maxGroupBytes and coalesceRequests bound what travels together.
	maxGroupBytes    = 256 << 10
	maxGroupRequests = 512

	// maxCoalescedBytes is the size from which a request goes on its own: sharing makes it
	// little cheaper, and many of them would be in the way of the small ones.
	maxCoalescedBytes = admission.LargeWriteBytes

	// lingerTime is how long the leader waits for more while other calls are under
	// way. Each becomes a log entry: longer costs latency, and saves an fsync of
	// every member.
	lingerTime = time.Millisecond
)

// coalescer brings the small requests to ingest of many callers together into one
// call. What a call costs, between members and on the way into the log, it costs for
// one batch as for hundreds.
type coalescer struct {
	send   sender
	linger time.Duration
	ctx    context.Context // ends with the server
	stop   context.CancelFunc

	mu        sync.Mutex // guards what follows
	waiting   []*waiter
	gathering bool // a call is about to take what waits
	inFlight  int  // calls with that one, at most coalesceCalls
	closed    bool

	calls sync.WaitGroup
}

// sender ingests requests, and answers each.
type sender func(context.Context, []*dmtv1.IngestRequest) []result

// waiter is a caller with a request, or a follower with those of many.
type waiter struct {
	reqs      []*dmtv1.IngestRequest
	size      int // of all, in bytes
	since     time.Time
	anonymous bool
	canceled  <-chan struct{} // closed when it does not wait any more
	done      chan []result   // buffered, answered once
}

// result is what became of one request of several.
type result struct {
	res        *dmtv1.IngestResponse
	err        error
	retryAlone bool // the error may be about another one: it is to be sent again on its own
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

// ingest is one try to have a request counted. It takes no longer than tryFor.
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

// ingestMany is ingest of the requests that a follower has brought together.
func (c *coalescer) ingestMany(ctx context.Context, reqs []*dmtv1.IngestRequest) []result {
	w := &waiter{reqs: reqs, since: time.Now()}
	for _, r := range reqs {
		w.size += ingestSize(r)
	}
	return c.join(ctx, w)
}

// join waits for the answers of the call that takes w along.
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

// ingestSize is about the size of a request.
func ingestSize(req *dmtv1.IngestRequest) (n int) {
	for _, b := range req.GetBatches() {
		n += 64
		for _, e := range b.GetEntries() {
			n += len(e.GetMetric()) + len(e.GetNode()) + len(e.GetSketch()) + 16
		}
	}
	return n
}

// enqueue hands w over, and starts a call if there is one to spare. It says no when
// it is closed.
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

// start begins a call for what waits, if none is about to take it and there is one to
// spare. mu is held.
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

// othersInFlight says whether other calls are under way.
func (c *coalescer) othersInFlight() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.inFlight > 1
}

// nextGroup returns the next that go together, nil when nobody waits any more.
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
		c.waiting = nil // it may hold the memory of a crowd
	}
	c.gathering = false
	c.start()
	return group
}

// call sends a group and deals out what comes back.
func (c *coalescer) call(group []*waiter) {
	ctx, cancel := context.WithDeadline(c.ctx, group[0].since.Add(forward.AttemptTimeout)) // who has waited longest
	defer cancel()
	ended := make(chan struct{})
	var watch sync.WaitGroup
	defer watch.Wait()
	defer close(ended)
	watch.Go(func() { // until the call ends, or everybody has gone and nobody needs it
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
	if slices.ContainsFunc(group, func(w *waiter) bool { return w.anonymous }) { // then all are, but for a moment
		ctx = forward.WithAnonymous(ctx)
	}
	results := c.send(ctx, reqs)
	for _, w := range group {
		n := len(w.reqs)
		w.done <- results[:n:n]
		results = results[n:]
	}
}
