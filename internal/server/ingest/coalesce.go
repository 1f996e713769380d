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
	"github.com/distributed-median-tracker/dmt/internal/server/resend"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

const (
	// maxConcurrentCalls limits how many groups of coalesced requests are being forwarded or
	// committed at once. Requests that arrive at the limit wait, and are sent together in the next
	// group. A smaller limit makes larger groups and longer waits: the mean wait is the commit
	// latency divided by the limit.
	maxConcurrentCalls = 4

	// maxGroupBytes and maxGroupRequests bound the size of one group of coalesced requests.
	maxGroupBytes    = 256 << 10
	maxGroupRequests = 512

	// maxCoalescedBytes is the size at or above which a request is sent alone. Coalescing such a
	// request would save little, and would delay the small requests in its group.
	maxCoalescedBytes = admission.LargeWriteBytes

	// lingerTime is how long the leader collects requests while other calls are in
	// flight. Each call becomes a log entry, so a longer time adds latency and saves
	// fsyncs on every member.
	lingerTime = time.Millisecond
)

// coalescer groups small concurrent requests into one call. Forwarding and proposing
// cost nearly the same for hundreds of batches as for one.
type coalescer struct {
	send       sendGroupFunc
	lingerTime time.Duration
	ctx        context.Context // cancelled by close
	stop       context.CancelFunc

	mu                 sync.Mutex // guards the fields below
	queue              []*queuedRequests
	isNextGroupForming bool // a sending goroutine has started, but has not yet taken its requests from the queue
	callsInFlight      int  // number of running sendQueuedRequests goroutines
	closed             bool

	callGoroutines sync.WaitGroup
}

// sendGroupFunc ingests a group of requests and returns one result for each request.
type sendGroupFunc func(context.Context, []*dmtv1.IngestRequest) []requestResult

// queuedRequests is a queue entry of the coalescer. It holds one request of a client, or a group of
// requests from a follower.
type queuedRequests struct {
	reqs        []*dmtv1.IngestRequest
	sizeBytes   int // estimated size of all requests in reqs
	isAnonymous bool
	received    resend.Body
	callerDone  <-chan struct{}      // closed when the caller stops waiting
	results     chan []requestResult // buffered; receives the results exactly once
}

// requestResult is the outcome of one request of a group.
type requestResult struct {
	response               *dmtv1.IngestResponse
	err                    error
	retryWithoutCoalescing bool // another request of the group may have caused err, so this request must be resent alone
}

// failedResults returns n results with the same error.
func failedResults(n int, err error, retryAlone bool) []requestResult {
	return slices.Repeat([]requestResult{{err: err, retryWithoutCoalescing: retryAlone}}, n)
}

func newCoalescer(send sendGroupFunc, linger time.Duration) *coalescer {
	c := &coalescer{send: send, lingerTime: linger}
	c.ctx, c.stop = context.WithCancel(context.Background())
	return c
}

func (c *coalescer) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.stop()
	c.callGoroutines.Wait()
}

// ingest makes one attempt to ingest a request, until ctx ends. A small request is
// sent in a group with concurrent requests. If another request may have made the group fail, this
// request is sent again alone.
func (c *coalescer) ingest(ctx context.Context, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	reqs := []*dmtv1.IngestRequest{req}
	if size := estimateRequestBytes(req); size < maxCoalescedBytes {
		if got := c.enqueueAndWait(ctx, &queuedRequests{reqs: reqs, sizeBytes: size})[0]; !got.retryWithoutCoalescing {
			return got.response, got.err
		}
	}
	got := c.send(ctx, reqs)[0]
	return got.response, got.err
}

// ingestGroup queues several requests that a follower has forwarded together, and returns their
// results. It does not retry them.
func (c *coalescer) ingestGroup(ctx context.Context, reqs []*dmtv1.IngestRequest) []requestResult {
	w := &queuedRequests{reqs: reqs}
	for _, r := range reqs {
		w.sizeBytes += estimateRequestBytes(r)
	}
	return c.enqueueAndWait(ctx, w)
}

// enqueueAndWait adds requests to the queue, and waits until their results arrive or ctx ends.
func (c *coalescer) enqueueAndWait(ctx context.Context, w *queuedRequests) []requestResult {
	w.isAnonymous, w.callerDone, w.results = forward.IsAnonymous(ctx), ctx.Done(), make(chan []requestResult, 1)
	w.received = resend.FromContext(ctx)
	if !c.enqueue(w) {
		return failedResults(len(w.reqs), raftfsm.ErrClosed, false)
	}
	select {
	case got := <-w.results:
		return got
	case <-ctx.Done():
		return failedResults(len(w.reqs), fmt.Errorf("%w: %w", raftfsm.ErrIndeterminate, ctx.Err()), false)
	}
}

// estimateRequestBytes estimates the encoded size of a request.
func estimateRequestBytes(req *dmtv1.IngestRequest) (n int) {
	for _, b := range req.GetBatches() {
		n += 64
		for _, e := range b.GetEntries() {
			n += len(e.GetMetric()) + len(e.GetNode()) + len(e.GetSketch()) + 16
		}
	}
	return n
}

// enqueue adds w to the queue, and starts sending if the concurrency limit allows. It returns false
// if the coalescer is closed.
func (c *coalescer) enqueue(w *queuedRequests) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	c.queue = append(c.queue, w)
	c.maybeStartSending()
	return true
}

// maybeStartSending starts a goroutine that sends the queued requests. It does nothing if an
// earlier goroutine is about to take them, or if maxConcurrentCalls goroutines are running. The
// caller holds mu.
func (c *coalescer) maybeStartSending() {
	if len(c.queue) > 0 && !c.isNextGroupForming && c.callsInFlight < maxConcurrentCalls {
		c.isNextGroupForming = true
		c.callsInFlight++
		c.callGoroutines.Go(c.sendQueuedRequests)
	}
}

// sendQueuedRequests takes one group from the queue and sends it.
func (c *coalescer) sendQueuedRequests() {
	if c.lingerTime > 0 && c.hasOtherCallsInFlight() {
		time.Sleep(c.lingerTime)
	}
	if group := c.dequeueRequestsToSend(); group != nil {
		c.sendGroup(group)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.callsInFlight--
	c.maybeStartSending()
}

func (c *coalescer) hasOtherCallsInFlight() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.callsInFlight > 1
}

// dequeueRequestsToSend removes the next group of requests from the queue. It discards cancelled
// requests, and returns nil if the queue held only cancelled requests.
func (c *coalescer) dequeueRequestsToSend() (group []*queuedRequests) {
	c.mu.Lock()
	defer c.mu.Unlock()
	requests, size := 0, 0
	for len(c.queue) > 0 {
		w := c.queue[0]
		if len(group) > 0 && (size+w.sizeBytes > maxGroupBytes || requests+len(w.reqs) > maxGroupRequests) {
			break
		}
		c.queue[0], c.queue = nil, c.queue[1:]
		select {
		case <-w.callerDone:
			continue
		default:
		}
		group = append(group, w)
		requests, size = requests+len(w.reqs), size+w.sizeBytes
	}
	if len(c.queue) == 0 {
		c.queue = nil // release the queue's backing array, which a burst of requests may have enlarged
	}
	c.isNextGroupForming = false
	c.maybeStartSending()
	return group
}

// sendGroup sends a group and distributes the results to its waiting callers.
func (c *coalescer) sendGroup(group []*queuedRequests) {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	ended := make(chan struct{})
	var watch sync.WaitGroup
	defer watch.Wait()
	defer close(ended)
	watch.Go(func() { // cancels the call once every caller has stopped waiting
		for _, w := range group {
			select {
			case <-w.callerDone:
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
	// One anonymous request makes the whole group anonymous. A group mixes anonymous and
	// authenticated requests only while the cluster's first token is being replicated.
	if slices.ContainsFunc(group, func(w *queuedRequests) bool { return w.isAnonymous }) {
		ctx = forward.WithAnonymous(ctx)
	}
	results := c.send(resend.NewContext(ctx, receivedBodyOf(group)), reqs)
	for _, w := range group {
		n := len(w.reqs)
		w.results <- results[:n:n]
		results = results[n:]
	}
}

// receivedBodyOf returns the body of a lone request, or else the size of all bodies together.
func receivedBodyOf(group []*queuedRequests) resend.Body {
	if len(group) == 1 {
		return group[0].received
	}

	var all resend.Body
	for _, w := range group {
		all.SizeBytes += w.received.SizeBytes
	}
	return all
}
