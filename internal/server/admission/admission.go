// Package admission bounds the work and memory of requests in flight.
//
// The size of a body says little about its cost: it may decompress to a thousand
// times as much, and two of those bytes may decode to a struct of two hundred. A
// request therefore passes these stages, each before the allocation that it covers:
//
//  1. It is counted.
//  2. Its body is buffered as sent. A slow client thus holds nothing of the later
//     stages, and a queued HTTP/2 stream does not use up its connection's window.
//  3. A large write waits for the write limiter, by its decompressed size.
//  4. It reserves the most that a message of that size can take, is decompressed and
//     decoded, and returns what it does not need.
//  5. On the leader, OTLP and remote write do the same for their points.
//
// Each stage has its own budget, and no request waits for an earlier stage while it
// holds a later one. Waiting requests therefore cannot deadlock.
package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/refusal"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// These are the budgets at scale 1. Larger ones absorb longer bursts, but add no
// throughput, because all writes wait for the same log.
const (
	maxInFlight = 4096 // requests; each holds a chunk, a stack and its header

	bufferBudget     = 48 << 20 // bodies as sent; members may use half as much again
	smallWriteBudget = 32 << 20 // decoded writes below LargeWriteBytes, including forwarded ones
	smallReadBudget  = 16 << 20 // all other small requests
	largeWriteBudget = 48 << 20 // larger writes, including forwarded ones
	largeReadBudget  = 16 << 20 // all other larger requests
	pointBudget      = 48 << 20 // points of OTLP and remote write
)

// memoryTimeout bounds each wait for memory. It is below the time for which a
// follower waits for the leader.
const memoryTimeout = 2 * time.Second

// maxUnchargedBytes is the size below which member and diagnostic requests need no
// reservation, so that health checks, read indexes and the status never queue.
const maxUnchargedBytes = 512

// Controller delays and rejects requests while the member is at capacity, so that
// memory stays bounded for any number of clients.
type Controller struct {
	maxRequests, maxBuffered int64
	requests, buffered       atomic.Int64

	writes                                                   *writeLimiter
	smallWrites, smallReads, largeWrites, largeReads, points budget
}

// New returns an idle controller whose budgets are multiplied by scale. Zero means 1.
// Below 0.25, the largest requests may never be admitted.
func New(scale float64) *Controller {
	scaled := func(n float64) int64 { return int64(n * cmp.Or(scale, 1)) }
	return &Controller{
		maxRequests: scaled(maxInFlight), maxBuffered: scaled(bufferBudget), writes: newWriteLimiter(),
		smallWrites: budget{capacity: scaled(smallWriteBudget)},
		smallReads:  budget{capacity: scaled(smallReadBudget)},
		largeWrites: budget{capacity: scaled(largeWriteBudget)},
		largeReads:  budget{capacity: scaled(largeReadBudget)},
		points:      budget{capacity: scaled(pointBudget)},
	}
}

// InFlight returns the number of requests in flight and the bytes charged for them.
func (c *Controller) InFlight() (requests, bytes int64) {
	return c.requests.Load(), c.buffered.Load() + c.smallWrites.usedBytes() + c.smallReads.usedBytes() +
		c.largeWrites.usedBytes() + c.largeReads.usedBytes() + c.points.usedBytes()
}

// Wrap applies admission control to all routes except those of kind Control and Probe.
// Handlers receive gzip-compressed bodies decompressed.
//
// Public and bidirectional routes pass only the first stage, so that a caller without
// credentials cannot fill the buffers. Their handlers must accept only small messages.
func (c *Controller) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch route.FromContext(r.Context()).Kind {
		case route.Control, route.Probe:
			next.ServeHTTP(w, r)
		default:
			c.serve(next, w, r)
		}
	})
}

func (c *Controller) serve(next http.Handler, w http.ResponseWriter, r *http.Request) {
	t := &ticket{controller: c, response: w, arrived: time.Now()}
	defer t.release()
	r = r.WithContext(context.WithValue(r.Context(), ticketKey{}, t)) // a copy: net/http needs the original body to close the connection cleanly
	if r.ContentLength != 0 {
		r.Body = http.MaxBytesReader(w, r.Body, maxDrainBytes)
	}
	if r.ContentLength > api.MaxRequestBytes {
		if r.Header.Get("Expect") == "" {
			drainBody(r)
		}
		route.Reject(w, r, api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "", fmt.Sprint(api.MaxRequestBytes)),
			"request of %d bytes, at most %d are read; send it in parts", r.ContentLength, api.MaxRequestBytes))
		return
	}
	defer c.requests.Add(-1)
	if n := c.requests.Add(1); n > c.maxRequests {
		route.Reject(w, r, errOverloaded(shortRetry, fmt.Sprintf("%d requests are in progress", n-1)))
		return
	}
	if rt := route.FromContext(r.Context()); rt.Permission != route.Public && rt.Kind != route.BidiStream {
		if err := t.admit(r); err != nil {
			t.release()
			if overload, ok := errors.AsType[*connect.Error](err); ok {
				route.Reject(w, r, overload)
				return
			}
			// The handler reports a bad body in the terms of its protocol.
			err = bodyError(err)
			refusal.RecordError(r.Context(), err)
			r.Body = failedBody{err}
		}
	}
	next.ServeHTTP(w, r)
}

// ticket holds the resources of one request.
type ticket struct {
	controller *Controller
	response   http.ResponseWriter
	arrived    time.Time
	body       buffer
	writeDone  func() // nil unless the write limiter has admitted the request
	memory     *Reservation
}

type ticketKey struct{}

// admit takes r through stages 2 to 4 and replaces its body. It returns a
// *connect.Error for overload, and other errors for a bad body.
func (t *ticket) admit(r *http.Request) error {
	if r.Method == http.MethodGet && r.URL.RawQuery != "" {
		// Connect accepts a message in the URL, and no handler reads the body of a GET.
		query := r.URL.Query()
		if query.Get("compression") == "gzip" {
			return t.reserve(r, api.MaxRequestBytes)
		}
		return t.reserve(r, int64(len(query.Get("message"))))
	}
	encoding := takeEncoding(r.Header)
	if r.ContentLength == 0 {
		return nil
	}
	if err := t.receive(r, encoding.prefixBytes+api.MaxRequestBytes); err != nil {
		return err
	}
	r.Body = io.NopCloser(&t.body)
	for size := encoding.declaredSize(&t.body); ; size = api.MaxRequestBytes {
		if err := t.reserve(r, size); err != nil {
			return err
		}
		if err := encoding.decompress(&t.body, size); !errors.Is(err, errTooLong) || size == api.MaxRequestBytes {
			return err
		}
		t.unreserve() // the declared size was too low, so queue again with the maximum
	}
}

// receive buffers a body of at most limit bytes.
func (t *ticket) receive(r *http.Request, limit int64) error {
	t.body = buffer{total: &t.controller.buffered, totalLimit: t.controller.maxBuffered}
	if isFromMember(r) {
		t.body.totalLimit += t.body.totalLimit / 2 // the leader's own clients must not lock out its followers
	}
	err := t.body.fill(stallGuard{r.Body, &t.body, t.response}, limit)
	if err == nil {
		return nil
	}
	size := max(t.body.size, r.ContentLength)
	t.body.free()
	drainBody(r)
	if !errors.Is(err, errBuffersFull) {
		return err
	}
	if isClientWrite(r) {
		return t.rejectWrite(r, size)
	}
	return errOverloaded(shortRetry, "too many large requests are arriving")
}

// reserve waits until a message of size bytes may be decompressed and decoded.
func (t *ticket) reserve(r *http.Request, size int64) error {
	c := t.controller
	memory := &c.largeWrites
	switch {
	case size < maxUnchargedBytes && (isFromMember(r) || route.FromContext(r.Context()).Diagnostic):
		return nil
	case size < LargeWriteBytes && (isFromMember(r) || isClientWrite(r)):
		memory = &c.smallWrites
	case size < LargeWriteBytes:
		memory = &c.smallReads // writes that wait for a leader must not block stale reads
	case isClientWrite(r):
		if t.writeDone = c.writes.acquire(r.Context(), size); t.writeDone == nil {
			return t.rejectWrite(r, size)
		}
	case !isFromMember(r):
		memory = &c.largeReads
	}
	if t.memory = memory.reserve(r.Context(), maxMessageCost(r.Header, size), memoryTimeout); t.memory == nil {
		return errOverloaded(shortRetry, "no memory is free to decode the request")
	}
	return nil
}

func (t *ticket) unreserve() {
	t.memory.Release()
	if t.writeDone != nil {
		t.writeDone()
		t.writeDone = nil
	}
}

// release frees all resources. It is idempotent.
func (t *ticket) release() {
	t.body.free()
	t.unreserve()
}

// ReservePoints waits until the request of ctx may allocate size bytes for points. The
// caller must release the reservation.
func ReservePoints(ctx context.Context, size int64) (r *Reservation, err error) {
	if t, ok := ctx.Value(ticketKey{}).(*ticket); ok {
		if r = t.controller.points.reserve(ctx, size, memoryTimeout); r == nil {
			return nil, errOverloaded(shortRetry, "no memory is free to decode the points")
		}
	}
	return r, nil
}

func isFromMember(r *http.Request) bool {
	return route.FromContext(r.Context()).Permission == route.Member || api.IsForwarded(r.Header)
}

func isClientWrite(r *http.Request) bool {
	return route.FromContext(r.Context()).Kind == route.Ingest && !isFromMember(r)
}

const shortRetry = api.ShortRetryMs * time.Millisecond

func errOverloaded(retryAfter time.Duration, cause string) *connect.Error {
	return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: retryAfter.Milliseconds()},
		"overloaded: %s; retry in %v", cause, retryAfter.Round(time.Millisecond))
}
