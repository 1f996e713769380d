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

// A small body may unfold to the largest that a request may have, and nothing but
// unfolding it tells. So compressed requests take turns until they are decoded, and count
// with what they are from then on.

// decompressTimeout is how long a compressed request waits for its turn. It takes some ten
// milliseconds to unfold the largest one.
const decompressTimeout = 5 * time.Second

// semaphore are as many requests as are unfolded at once.
type semaphore chan struct{}

func newSemaphore() semaphore { return make(semaphore, 2*runtime.GOMAXPROCS(0)) }

// slot is that of one request.
type slot struct {
	body *meteredBody
	sem  semaphore
	once sync.Once
}

// slotKey is the context's key of the *turn.
type slotKey struct{}

// needsSlot reports whether a request takes a turn: a compressed one that ends before it is
// answered, as all calls do but those of gRPC's own services.
func needsSlot(r *http.Request) bool {
	encodings := r.Header.Get("Content-Encoding") + r.Header.Get("Grpc-Encoding") + r.Header.Get("Connect-Content-Encoding")
	return r.ContentLength != 0 && encodings != "" && encodings != "identity" && route.FromContext(r.Context()).Kind != route.BidiStream
}

// acquire waits until a request is there, so that nobody has to wait for one that comes slowly,
// and then for its turn.
func (s semaphore) acquire(r *http.Request, b *meteredBody) (*slot, *connect.Error) {
	compressed, err := io.ReadAll(io.LimitReader(r.Body, api.MaxRequestBytes))
	if err != nil {
		r.Body = failedBody{err} // which whoever decodes it tells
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

// failedBody is a body that could not be read.
type failedBody struct{ err error }

func (f failedBody) Read([]byte) (int, error) { return 0, f.err }
func (f failedBody) Close() error             { return nil }

// release gives the turn to another request. It may be called again.
func (s *slot) release() {
	if s.sem != nil {
		s.once.Do(func() { <-s.sem })
	}
}

// Decoded ends the turn of a request, if it has one, and says how large it is.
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

// decodedConn ends the turn with the request of a stream.
type decodedConn struct {
	connect.StreamingHandlerConn
	ctx context.Context //nolint:containedctx // that of the call
}

func (c decodedConn) Receive(m any) error {
	if err := c.StreamingHandlerConn.Receive(m); err != nil {
		return err
	}
	return Decoded(c.ctx, sizeOf(m))
}
