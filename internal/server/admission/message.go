package admission

import (
	"context"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

const (
	// messageCopies is how often the bytes of a message are in memory at once: in
	// buffers, in the decoded message, and in a log entry or a forwarded request.
	messageCopies = 4

	// elementBytes is the memory of one list element, decoded and validated.
	elementBytes = 192

	// maxPublicMessageBytes bounds requests for health and reflection, which hold a name.
	maxPublicMessageBytes = 4 << 10
)

func messageCost(size, elements int64) int64 { return messageCopies*size + elementBytes*elements }

// maxMessageCost returns the most memory that a message of size bytes can take.
func maxMessageCost(h http.Header, size int64) int64 {
	if strings.HasPrefix(h.Get("Content-Type"), "application/x-www-form-urlencoded") {
		return messageCost(size, 0)
	}
	return messageCost(size, min(size/2, api.MaxElements)) // an empty element has two bytes
}

// Decoded shrinks the reservation of a request to the needs of its decoded message,
// which has size bytes and a number of list elements.
func Decoded(ctx context.Context, size, elements int) {
	shrinkReservation(ctx, messageCost(int64(size), int64(elements)))
}

func shrinkReservation(ctx context.Context, size int64) {
	if t, ok := ctx.Value(ticketKey{}).(*ticket); ok {
		t.memory.Shrink(size)
	}
}

// WithSizeLimit limits RPC messages to api.MaxRequestBytes.
func WithSizeLimit() connect.HandlerOption { return connect.WithReadMaxBytes(api.MaxRequestBytes) }

// WithPublicSizeLimit limits the messages of RPCs whose memory the Controller does not
// charge, before and after decompression.
func WithPublicSizeLimit() connect.HandlerOption {
	return connect.WithReadMaxBytes(maxPublicMessageBytes)
}

// Interceptor returns an interceptor that calls Decoded for RPCs.
func Interceptor() connect.Interceptor { return decodedInterceptor{} }

type decodedInterceptor struct{}

func (decodedInterceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		if m, ok := r.Any().(proto.Message); ok {
			Decoded(ctx, proto.Size(m), api.Elements(m.ProtoReflect()))
		}
		return next(ctx, r)
	}
}

func (decodedInterceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (decodedInterceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, s connect.StreamingHandlerConn) error {
		return next(ctx, decodedConn{s, ctx})
	}
}

// decodedConn shrinks the reservation of a streaming RPC to one copy of its request. A
// stream may last for days, but only if its lists are short enough to be valid.
type decodedConn struct {
	connect.StreamingHandlerConn
	ctx context.Context //nolint:containedctx // scoped to one RPC
}

func (c decodedConn) Receive(v any) error {
	err := c.StreamingHandlerConn.Receive(v)
	if m, ok := v.(proto.Message); ok && err == nil {
		shrinkReservation(c.ctx, int64(proto.Size(m)))
	}
	return err
}
