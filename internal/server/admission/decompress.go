package admission

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"runtime"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// A small compressed body can expand to the maximum request size, and only
// decompression reveals that. A compressed request therefore holds one of a few
// slots until it is decoded, and is then charged by its decoded size.

// decompressTimeout bounds the wait for a slot. Decompressing the largest request
// takes tens of milliseconds.
const decompressTimeout = 5 * time.Second

// semaphore limits concurrent decompression.
type semaphore chan struct{}

func newSemaphore() semaphore { return make(semaphore, 2*runtime.GOMAXPROCS(0)) }

// slot is one request's hold on the semaphore.
type slot struct {
	body *meteredBody
	sem  semaphore
	once sync.Once
}

type slotKey struct{}

// needsSlot reports whether r is compressed and its body can be read before the
// response.
func needsSlot(r *http.Request) bool {
	encodings := r.Header.Get("Content-Encoding") + r.Header.Get("Grpc-Encoding") + r.Header.Get("Connect-Content-Encoding")
	return r.ContentLength != 0 && encodings != "" && encodings != "identity" && route.FromContext(r.Context()).Kind != route.BidiStream
}

// acquire reads the whole body before taking a slot, so a slow client cannot hold
// one.
func (s semaphore) acquire(r *http.Request, b *meteredBody) (*slot, *connect.Error) {
	compressed, err := io.ReadAll(io.LimitReader(r.Body, api.MaxRequestBytes))
	if err != nil {
		r.Body = failedBody{err} // the decoder reports it
		return &slot{body: b}, nil
	}
	r.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(compressed), r.Body), r.Body}
	timer := time.NewTimer(decompressTimeout)
	defer timer.Stop()
	select {
	case s <- struct{}{}:
		return &slot{body: b, sem: s}, nil
	case <-timer.C:
	case <-r.Context().Done():
	}
	return nil, api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: api.ShortRetryMs},
		"overloaded: too many compressed requests; retry later, or send them uncompressed")
}

// failedBody replays a read error.
type failedBody struct{ err error }

func (f failedBody) Read([]byte) (int, error) { return 0, f.err }
func (f failedBody) Close() error             { return nil }

// release frees the slot. It is idempotent.
func (s *slot) release() {
	if s.sem != nil {
		s.once.Do(func() { <-s.sem })
	}
}

// Decoded releases the request's decompression slot, if it has one, and charges the
// decoded size. Handlers call it as soon as they have decompressed the body.
func Decoded(ctx context.Context, size int) error {
	s, ok := ctx.Value(slotKey{}).(*slot)
	if !ok {
		return nil
	}
	defer s.release()
	return s.body.grow(int64(size))
}

// Interceptor returns an interceptor that calls Decoded for RPCs.
func Interceptor() connect.Interceptor { return decodedInterceptor{} }

type decodedInterceptor struct{}

func sizeOf(m any) int {
	if p, ok := m.(proto.Message); ok {
		return proto.Size(p)
	}
	return api.MaxRequestBytes
}

func (decodedInterceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		if ctx.Value(slotKey{}) != nil {
			if err := Decoded(ctx, sizeOf(r.Any())); err != nil {
				return nil, err
			}
		}
		return next(ctx, r)
	}
}

func (decodedInterceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (decodedInterceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, s connect.StreamingHandlerConn) error {
		if ctx.Value(slotKey{}) != nil {
			s = decodedConn{s, ctx}
		}
		return next(ctx, s)
	}
}

// decodedConn calls Decoded after receiving the request of a streaming RPC.
type decodedConn struct {
	connect.StreamingHandlerConn
	ctx context.Context //nolint:containedctx // scoped to one RPC
}

func (c decodedConn) Receive(m any) error {
	if err := c.StreamingHandlerConn.Receive(m); err != nil {
		return err
	}
	return Decoded(c.ctx, sizeOf(m))
}
