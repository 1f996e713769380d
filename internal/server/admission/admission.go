// Package admission bounds the work and memory of requests in flight. It rejects
// excess requests before their bodies are decoded.
//
// There are three limits: an adaptive one on large writes, fixed ones on all
// requests and their bytes, and a semaphore on decompression.
package admission

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	// maxInFlight bounds concurrent requests. Each holds its decoded body and a few
	// kilobytes of stack and buffers. A higher limit adds no throughput, because all
	// writes wait for the same log.
	maxInFlight = 4096

	// maxInFlightBytes bounds the total size of their bodies. A body is first charged by
	// its Content-Length, and later by its actual size if that is larger.
	maxInFlightBytes = 256 << 20

	// unknownLength is the initial charge of a body without Content-Length. gRPC never
	// sends that header, and most of its batches are smaller than this.
	unknownLength = 256 << 10
)

// Controller rejects requests while the member is at capacity, so that memory stays
// bounded for any number of clients.
type Controller struct {
	writes        *writeLimiter
	decompression semaphore

	requests atomic.Int64
	bytes    atomic.Int64
}

// New returns an idle controller.
func New() *Controller { return &Controller{writes: newWriteLimiter(), decompression: newSemaphore()} }

// InFlight returns the number of admitted requests and the bytes charged for their bodies.
func (c *Controller) InFlight() (requests, bytes int64) { return c.requests.Load(), c.bytes.Load() }

// Wrap applies admission control to all routes except those of kind Control and Probe.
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
	if r.ContentLength > api.MaxRequestBytes {
		drainBody(r)
		route.Reject(w, r, api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "", fmt.Sprint(api.MaxRequestBytes)),
			"request of %d bytes, at most %d are read; send it in parts", r.ContentLength, api.MaxRequestBytes))
		return
	}
	r = r.WithContext(r.Context()) // a copy, because net/http needs the original body to close the connection cleanly
	if isLargeWrite(r) {
		t, after := c.writes.acquire(r)
		if t == nil {
			drainBody(r)
			route.Reject(w, r, api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: after.Milliseconds()},
				"overloaded: more is written than the cluster takes in; retry in %v", after.Round(time.Millisecond)))
			return
		}
		defer t.release()
		r.Body = t
	}
	b := &meteredBody{ReadCloser: http.MaxBytesReader(w, r.Body, maxDrainBytes), controller: c, weight: bodyWeight(r)}
	defer func() { c.release(b.weight) }()
	if !c.acquire(b.weight) {
		detail := api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: api.ShortRetryMs}
		route.Reject(w, r, api.Error(connect.CodeResourceExhausted, detail, "overloaded: %d requests are being answered; retry later", c.requests.Load()-1))
		return
	}
	if r.ContentLength != 0 {
		r.Body = b
	}
	if needsSlot(r) {
		t, err := c.decompression.acquire(r, b)
		if err != nil {
			route.Reject(w, r, err)
			return
		}
		defer t.release()
		r = r.WithContext(context.WithValue(r.Context(), slotKey{}, t))
	}
	next.ServeHTTP(w, r)
}

// meteredBody is the body of an admitted request. Its charge grows if more bytes
// arrive than were estimated.
type meteredBody struct {
	io.ReadCloser
	controller      *Controller
	arrived, weight int64
}

func (b *meteredBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.arrived += int64(n)
	if err := b.grow(min(b.arrived, api.MaxRequestBytes)); err != nil { // bytes beyond the limit are discarded
		return n, err
	}
	var tooLarge *http.MaxBytesError
	switch {
	case err == nil || errors.Is(err, io.EOF) || errors.As(err, &tooLarge):
		return n, err
	case errors.Is(err, os.ErrDeadlineExceeded):
		return n, api.Error(connect.CodeDeadlineExceeded, api.ErrorDetail{Reason: api.ReasonTimeout}, "the request did not arrive in time; send it in smaller parts")
	}
	return n, api.Error(connect.CodeInvalidArgument, api.ErrorDetail{Field: "body"}, "body: %v", err) // malformed or truncated
}

// grow raises the charge to size. It fails if the total then exceeds
// maxInFlightBytes.
func (b *meteredBody) grow(size int64) error {
	more := size - b.weight
	if more <= 0 {
		return nil
	}
	b.weight += more
	if b.controller.bytes.Add(more) > maxInFlightBytes {
		return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: api.ShortRetryMs},
			"overloaded: too many large requests are arriving; retry later")
	}
	return nil
}

// maxDrainBytes bounds the bytes read from a rejected body. Most clients read the
// response only after sending the whole request. Those that send more are
// disconnected.
const maxDrainBytes = 8 * api.MaxRequestBytes

// drainBody discards the body of a rejected request.
func drainBody(r *http.Request) {
	if r.Header.Get("Expect") == "" {
		_, _ = io.CopyN(io.Discard, r.Body, maxDrainBytes) // the request is rejected either way
	}
}

// acquire charges a request and reports whether it fits. The caller must call
// release in both cases.
func (c *Controller) acquire(weight int64) bool {
	requests, bytes := c.requests.Add(1), c.bytes.Add(weight)
	return requests <= maxInFlight && bytes <= maxInFlightBytes
}

func (c *Controller) release(weight int64) {
	c.requests.Add(-1)
	c.bytes.Add(-weight)
}

// bodyWeight estimates the decoded size of a body from its headers.
func bodyWeight(r *http.Request) int64 {
	weight := r.ContentLength
	if weight < 0 {
		weight = unknownLength
	}
	return min(weight, api.MaxRequestBytes)
}
