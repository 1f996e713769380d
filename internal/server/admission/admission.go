// Package admission bounds the work and memory of requests in flight.
//
// The size of a body does not predict its cost. A body may decompress to a thousand times its size,
// and two decompressed bytes may decode to a struct of two hundred bytes. A request therefore
// passes these stages, each before the allocation that it covers:
//
//  1. The request is counted against the limit on requests in flight.
//  2. The body is buffered as sent. A slow client thus holds no resources of the later
//     stages, and a queued HTTP/2 stream does not use up its connection's window.
//  3. A large write waits for the write limiter, which charges its decompressed size.
//  4. The request reserves the worst-case memory for a message of its size. After
//     decompressing and decoding, it releases the memory that it does not need.
//  5. On the leader, OTLP and remote write requests reserve memory for their points.
//
// Each stage has its own budget, and no request waits for an earlier stage while it holds a later
// one. Waiting requests therefore cannot deadlock.
//
// A write that is rejected keeps its place in the queues when it is retried, so no client starves.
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
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/resend"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// These constants are the default limits of a Controller, which New multiplies by its scale
// argument. Larger limits absorb longer bursts, but add no throughput, because all writes wait for
// the same Raft log.
const (
	maxInFlight = 4096 // concurrent requests; each needs memory for its headers, a stack and 16 KiB of body

	bufferBudget     = 48 << 20 // bytes of buffered request bodies; requests from members may use 50 % more
	smallWriteBudget = 32 << 20 // bytes for decoded writes below LargeWriteBytes, including forwarded writes
	smallReadBudget  = 16 << 20 // memory in bytes for decoding small queries and other non-write requests
	largeWriteBudget = 48 << 20 // bytes for decoded writes of LargeWriteBytes or more, including forwarded writes
	largeReadBudget  = 16 << 20 // memory in bytes for decoding non-write requests of LargeWriteBytes or more
	pointBudget      = 48 << 20 // bytes for the decoded points of OTLP and remote write
)

// memoryWaitTimeout bounds each wait for a memory budget. It is shorter than a follower's timeout
// for a forwarded request.
const memoryWaitTimeout = 2 * time.Second

// maxUnchargedBytes exempts tiny requests from the memory budgets, so that heartbeats, read index
// requests and status requests never queue. The exemption applies only to requests from members and
// to diagnostic routes.
const maxUnchargedBytes = 512

// Controller delays and rejects requests while the member is at capacity, so that
// memory stays bounded for any number of clients.
type Controller struct {
	maxRequests, maxBufferedBytes int64
	requestCount, bufferedBytes   atomic.Int64
	retries                       retryTable
	isStopping                    atomic.Bool

	writeLimiter                                                                      *writeLimiter
	smallWriteMemory, smallReadMemory, largeWriteMemory, largeReadMemory, pointMemory byteBudget
}

// New returns an idle controller whose budgets are multiplied by scale. Zero means 1.
// Below 0.25, the largest requests may never be admitted.
func New(scale float64) *Controller {
	scaled := func(n float64) int64 { return int64(n * cmp.Or(scale, 1)) }
	return &Controller{
		maxRequests: scaled(maxInFlight), maxBufferedBytes: scaled(bufferBudget), writeLimiter: newWriteLimiter(),
		smallWriteMemory: byteBudget{capacityBytes: scaled(smallWriteBudget)},
		smallReadMemory:  byteBudget{capacityBytes: scaled(smallReadBudget)},
		largeWriteMemory: byteBudget{capacityBytes: scaled(largeWriteBudget)},
		largeReadMemory:  byteBudget{capacityBytes: scaled(largeReadBudget)},
		pointMemory:      byteBudget{capacityBytes: scaled(pointBudget)},
	}
}

// BeginShutdown ends the longer wait for paused uploads, which would outlast a graceful stop.
func (c *Controller) BeginShutdown() { c.isStopping.Store(true) }

// InFlight returns the number of requests in flight and the bytes charged for them.
func (c *Controller) InFlight() (requests, bytes int64) {
	return c.requestCount.Load(), c.bufferedBytes.Load() + c.smallWriteMemory.loadUsedBytes() + c.smallReadMemory.loadUsedBytes() +
		c.largeWriteMemory.loadUsedBytes() + c.largeReadMemory.loadUsedBytes() + c.pointMemory.loadUsedBytes()
}

// Wrap applies admission control to the requests that next serves. It buffers each body and
// decompresses gzip. Routes of kind Control and Probe are exempt.
//
// The bodies of public routes are not buffered, so that a caller without credentials cannot fill
// the buffers. The bodies of bidirectional streams are not buffered either. The handlers of both
// must accept only small messages.
func (c *Controller) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch route.FromContext(r.Context()).Kind {
		case route.Control, route.Probe:
			next.ServeHTTP(w, r)
		default:
			c.admitAndServe(next, w, r)
		}
	})
}

func (c *Controller) admitAndServe(next http.Handler, w http.ResponseWriter, r *http.Request) {
	t := &requestResources{controller: c, responseWriter: w, firstArrival: time.Now()}
	defer t.release()
	// WithContext copies r, so net/http keeps the original body, which it needs to close the
	// connection cleanly.
	r = r.WithContext(context.WithValue(r.Context(), requestResourcesKey{}, t))
	t.request = r
	if r.ContentLength != 0 {
		r.Body = http.MaxBytesReader(w, r.Body, maxDrainBytes)
	}
	if r.ContentLength > api.MaxRequestBytes {
		if r.Header.Get("Expect") == "" {
			drainBody(r)
		}
		route.Reject(w, r, api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "", fmt.Sprint(api.MaxRequestBytes)),
			"request of %d bytes exceeds the limit of %d bytes; %s", r.ContentLength, api.MaxRequestBytes, sizeAdviceOf(r)))
		return
	}
	defer c.requestCount.Add(-1)
	if n := c.requestCount.Add(1); n > c.maxRequests {
		route.Reject(w, r, errOverloaded(shortRetryDelay, fmt.Sprintf("%d requests are in progress", n-1)))
		return
	}
	if rt := route.FromContext(r.Context()); rt.Permission != route.Public && rt.Kind != route.BidiStream {
		if err := t.admit(r); err != nil {
			t.release()
			if overload, ok := errors.AsType[*connect.Error](err); ok {
				t.expectRetry()
				route.Reject(w, r, overload)
				return
			}
			// Let the handler report the invalid body in the error format of its protocol.
			err = bodyErrorToConnect(r, err)
			rejection.RecordError(r.Context(), err)
			r.Body = failedBody{err}
		}
	}
	next.ServeHTTP(w, r)
	if isTemporary(rejection.RecordedError(r.Context())) {
		t.expectRetry()
	}
}

// isTemporary reports whether a request has failed because the cluster was busy or unavailable.
func isTemporary(err error) bool {
	if err == nil {
		return false
	}
	detail, _ := api.FromError(err) // nil if the error has no api.ErrorDetail
	code := connect.CodeOf(err)
	return detail.GetReason() == api.ReasonOverload || code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded
}

// requestResources holds the buffer and the memory reservations of one request.
type requestResources struct {
	controller           *Controller
	responseWriter       http.ResponseWriter
	request              *http.Request
	received             resend.Body      // zero unless the request is a client's write
	compression          string           // as its sender declared it
	firstArrival         time.Time        // of this request, or of its first attempt if it is a retried write
	bufferedAt           time.Time        // when the upload of the body ended
	fingerprint          writeFingerprint // 0 unless the request is a client's write
	body                 bodyBuffer
	releaseWriteCapacity func() // nil unless the write limiter has admitted the request
	memoryReservation    *Reservation
}

type requestResourcesKey struct{}

// admit buffers and decompresses the body of r, reserves memory for decoding it, and replaces
// r.Body. It returns a *connect.Error for overload, and another error type for an invalid body.
func (res *requestResources) admit(r *http.Request) error {
	if r.Method == http.MethodGet && r.URL.RawQuery != "" {
		// Connect accepts a message in the URL, and no handler reads the body of a GET.
		query := r.URL.Query()
		if query.Get("compression") == "gzip" {
			return res.reserveCapacity(r, api.MaxRequestBytes)
		}
		return res.reserveCapacity(r, int64(len(query.Get("message"))))
	}
	encoding := extractEncoding(r.Header)
	res.compression = encoding.compression
	if r.ContentLength == 0 {
		return nil
	}
	if err := res.bufferBody(r, encoding.envelopeSizeBytes+api.MaxRequestBytes); err != nil {
		return err
	}
	r.Body = io.NopCloser(&res.body)
	return res.reserveAndDecompress(encoding)
}

// reserveAndDecompress reserves memory for decoding the buffered body, and decompresses gzip. Its
// errors are those of admit.
func (res *requestResources) reserveAndDecompress(encoding bodyEncoding) error {
	r := res.request
	for size := encoding.declaredDecompressedSize(&res.body); ; size = api.MaxRequestBytes {
		if err := res.reserveCapacity(r, size); err != nil {
			return err
		}
		if isClientWrite(r) {
			res.received = describeBody(r, encoding, &res.body)
		}
		if err := encoding.decompress(&res.body, size); !errors.Is(err, errTooLong) || size == api.MaxRequestBytes {
			return err
		}
		res.received = resend.Body{}
		res.releaseCapacity() // the declared decompressed size was too low, so queue again with the maximum size
	}
}

// resetBuffer empties the buffer, and makes it count against the budget for bodies.
func (res *requestResources) resetBuffer() {
	res.body.free()
	res.body = bodyBuffer{allRequestsBufferedBytes: &res.controller.bufferedBytes, allRequestsLimitBytes: res.controller.maxBufferedBytes}
	if isFromMember(res.request) {
		// Requests from members get a higher limit, so that the leader's own clients cannot lock
		// out forwarded requests.
		res.body.allRequestsLimitBytes += res.body.allRequestsLimitBytes / 2
	}
}

// bufferBody reads a body of at most limit bytes into memory.
func (res *requestResources) bufferBody(r *http.Request, limit int64) error {
	res.resetBuffer()
	_, waitsForProgress := progress.StallLimit(r.Context())
	mayPause := func() bool { return waitsForProgress && !res.controller.isStopping.Load() }
	body := stallTimeoutReader{r.Body, &res.body, res.responseWriter, mayPause}
	// Stop one byte short of a full chunk, which would already claim the next one from the budget.
	err := res.body.fillFrom(io.LimitReader(body, chunkBytes-1), limit)
	if err == nil {
		if isClientWrite(r) {
			res.recogniseRetry()
		}
		err = res.body.fillFrom(body, limit)
	}
	res.bufferedAt = time.Now()
	if err == nil {
		return nil
	}
	size := max(res.body.sizeBytes, r.ContentLength)
	res.body.free()
	drainBody(r)
	if isDisconnect(r, err) {
		// Its sender still has the values, and gets no response that would make it drop them.
		rejection.RecordError(r.Context(), api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonTimeout},
			"the sender disconnected during the upload; if this continues, check its link and its timeout"))
	}
	if !errors.Is(err, errBuffersFull) {
		return err
	}
	if isClientWrite(r) {
		return res.rejectWrite(r, size)
	}
	return errBuffersOverloaded()
}

func errBuffersOverloaded() error {
	return errOverloaded(shortRetryDelay, "too many large requests are arriving")
}

// recogniseRetry gives a write the place of its first attempt, once the start of its body is buffered.
// A retry that is next in line may exceed the buffer budget, because smaller writes could keep it full.
func (res *requestResources) recogniseRetry() {
	res.fingerprint = fingerprintOf(&res.body)
	if first, isRetry := res.controller.retries.remove(res.fingerprint); isRetry {
		res.firstArrival = first
		if !res.controller.writeLimiter.hasOlderWaiter(first) {
			res.body.allRequestsLimitBytes += res.body.allRequestsLimitBytes / 4
		}
	}
}

// expectRetry keeps the place of a client's write that has failed.
func (res *requestResources) expectRetry() {
	if res.fingerprint != 0 {
		res.controller.retries.remember(res.fingerprint, res.firstArrival)
	}
}

// reserveCapacity waits until there is capacity to decompress and decode a message of size bytes.
func (res *requestResources) reserveCapacity(r *http.Request, size int64) error {
	c := res.controller
	// Only a request's first queue favours retries. In later ones they would overtake forwarded
	// writes, which have waited just as long on another member.
	memory, place := &c.largeWriteMemory, time.Now()
	switch {
	case size < maxUnchargedBytes && (isFromMember(r) || route.FromContext(r.Context()).Diagnostic):
		return nil
	case size < LargeWriteBytes && isFromMember(r):
		// It has had its turn on the other member. Its head start is finite, so that local retries get theirs.
		memory, place = &c.smallWriteMemory, place.Add(-memoryWaitTimeout)
	case size < LargeWriteBytes && isClientWrite(r):
		memory, place = &c.smallWriteMemory, res.firstArrival
	case size < LargeWriteBytes:
		// small reads have their own budget, so that writes waiting for a leader do not block stale
		// reads
		memory = &c.smallReadMemory
	case isClientWrite(r):
		res.releaseWriteCapacity = c.writeLimiter.acquire(r.Context(), size, res.firstArrival, res.remainingWait(r))
		if res.releaseWriteCapacity == nil {
			return res.rejectWrite(r, size)
		}
		place = time.Now()
	case !isFromMember(r):
		memory = &c.largeReadMemory
	}
	res.memoryReservation = memory.reserve(r.Context(), maxMessageMemoryBytes(r.Header, size), place, memoryWaitTimeout)
	if res.memoryReservation == nil {
		return errOverloaded(shortRetryDelay, "no memory is free to decode the request")
	}
	return nil
}

func (res *requestResources) releaseCapacity() {
	res.memoryReservation.Release()
	if res.releaseWriteCapacity != nil {
		res.releaseWriteCapacity()
		res.releaseWriteCapacity = nil
	}
}

// release frees all resources. It is idempotent.
func (res *requestResources) release() {
	res.body.free()
	res.releaseCapacity()
}

// ReservePoints reserves memory for the decoded points of an OTLP or remote write request. It waits
// for free memory, and returns an overload error after memoryWaitTimeout. The caller must release
// the reservation.
func ReservePoints(ctx context.Context, size int64) (r *Reservation, err error) {
	if t, ok := ctx.Value(requestResourcesKey{}).(*requestResources); ok {
		if r = t.controller.pointMemory.reserve(ctx, size, time.Now(), memoryWaitTimeout); r == nil {
			return nil, errOverloaded(shortRetryDelay, "no memory is free to decode the points")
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

const shortRetryDelay = api.ShortRetryMs * time.Millisecond

func errOverloaded(retryAfter time.Duration, cause string) *connect.Error {
	return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: retryAfter.Milliseconds()},
		"overloaded: %s; retry in %v", cause, retryAfter.Round(time.Millisecond))
}
