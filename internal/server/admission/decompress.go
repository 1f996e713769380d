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

// inflateWait is how long a compressed request waits for its turn. It takes some ten
// milliseconds to unfold the largest one.
const inflateWait = 5 * time.Second

// turns are as many requests as are unfolded at once.
type turns chan struct{}

func newTurns() turns { return make(turns, 2*runtime.GOMAXPROCS(0)) }

// turn is that of one request.
type turn struct {
	body *body
	of   turns
	once sync.Once
}

// turnKey is the context's key of the *turn.
type turnKey struct{}

// unfolds reports whether a request takes a turn: a compressed one that ends before it is
// answered, as all calls do but those of gRPC's own services.
func unfolds(r *http.Request) bool {
	encodings := r.Header.Get("Content-Encoding") + r.Header.Get("Grpc-Encoding") + r.Header.Get("Connect-Content-Encoding")
	return r.ContentLength != 0 && encodings != "" && encodings != "identity" && route.FromContext(r.Context()).Kind != route.BidiStream
}

// take waits until a request is there, so that nobody has to wait for one that comes slowly,
// and then for its turn.
func (t turns) take(r *http.Request, b *body) (*turn, *connect.Error) {
	folded, err := io.ReadAll(io.LimitReader(r.Body, api.MaxRequestBytes))
	if err != nil {
		r.Body = failed{err} // which whoever decodes it tells
		return &turn{body: b}, nil
	}
	r.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(folded), r.Body), r.Body}
	timer := time.NewTimer(inflateWait)
	defer timer.Stop()
	select {
	case t <- struct{}{}:
		return &turn{body: b, of: t}, nil
	case <-timer.C:
	case <-r.Context().Done():
	}
	return nil, api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: api.ShortRetryMs},
		"overloaded: too many compressed requests; retry later, or send them uncompressed")
}

// failed is a body that could not be read.
type failed struct{ err error }

func (f failed) Read([]byte) (int, error) { return 0, f.err }
func (f failed) Close() error             { return nil }

// end gives the turn to another request. It may be called again.
func (t *turn) end() {
	if t.of != nil {
		t.once.Do(func() { <-t.of })
	}
}

// Decoded ends the turn of a request, if it has one, and says how large it is.
func Decoded(ctx context.Context, size int) error {
	t, ok := ctx.Value(turnKey{}).(*turn)
	if !ok {
		return nil
	}
	defer t.end()
	return t.body.grow(int64(size))
}

// Interceptor returns an interceptor that calls Decoded for RPCs.
func Interceptor() connect.Interceptor { return unfolding{} }

type unfolding struct{}

func sizeOf(m any) int {
	if p, ok := m.(proto.Message); ok {
		return proto.Size(p)
	}
	return api.MaxRequestBytes
}

func (unfolding) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		if ctx.Value(turnKey{}) != nil {
			if err := Decoded(ctx, sizeOf(r.Any())); err != nil {
				return nil, err
			}
		}
		return next(ctx, r)
	}
}

func (unfolding) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (unfolding) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, s connect.StreamingHandlerConn) error {
		if ctx.Value(turnKey{}) != nil {
			s = unfoldedConn{s, ctx}
		}
		return next(ctx, s)
	}
}

// unfoldedConn ends the turn with the request of a stream.
type unfoldedConn struct {
	connect.StreamingHandlerConn
	ctx context.Context //nolint:containedctx // that of the call
}

func (c unfoldedConn) Receive(m any) error {
	if err := c.StreamingHandlerConn.Receive(m); err != nil {
		return err
	}
	return Decoded(c.ctx, sizeOf(m))
}
