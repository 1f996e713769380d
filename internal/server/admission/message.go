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
	// messageCopies is the number of copies of a message that can be in memory at once: in buffers,
	// in the decoded message, and in a log entry or a forwarded request.
	messageCopies = 4

	// elementBytes is the memory that one element of a repeated protobuf field takes after decoding
	// and validation.
	elementBytes = 192

	// maxPublicMessageBytes limits the size of gRPC health and reflection requests, which hold only
	// a name.
	maxPublicMessageBytes = 4 << 10
)

func messageMemoryBytes(size, elements int64) int64 {
	return messageCopies*size + elementBytes*elements
}

// maxMessageMemoryBytes returns the most memory that a message of size bytes can take.
func maxMessageMemoryBytes(h http.Header, size int64) int64 {
	if strings.HasPrefix(h.Get("Content-Type"), "application/x-www-form-urlencoded") {
		return messageMemoryBytes(size, 0)
	}
	return messageMemoryBytes(size, min(size/2, api.MaxElements)) // the smallest encoded list element has two bytes
}

// ShrinkToDecoded shrinks the memory reservation of a request to the needs of its decoded message,
// given the message's size in bytes and its number of list elements.
func ShrinkToDecoded(ctx context.Context, size, elements int) {
	shrinkReservation(ctx, messageMemoryBytes(int64(size), int64(elements)))
}

func shrinkReservation(ctx context.Context, size int64) {
	if t, ok := ctx.Value(requestResourcesKey{}).(*requestResources); ok {
		t.memoryReservation.Shrink(size + int64(len(t.received.Gzip)))
	}
}

// WithSizeLimit limits RPC messages to api.MaxRequestBytes.
func WithSizeLimit() connect.HandlerOption { return connect.WithReadMaxBytes(api.MaxRequestBytes) }

// WithPublicSizeLimit sets a small message size limit for RPCs that need no token. Those RPCs
// bypass the memory budgets. The limit applies both before and after decompression.
func WithPublicSizeLimit() connect.HandlerOption {
	return connect.WithReadMaxBytes(maxPublicMessageBytes)
}

// Interceptor returns an interceptor that shrinks the memory reservation of an RPC once its request
// is decoded.
func Interceptor() connect.Interceptor { return shrinkReservationInterceptor{} }

type shrinkReservationInterceptor struct{}

func (shrinkReservationInterceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		if m, ok := r.Any().(proto.Message); ok {
			ShrinkToDecoded(ctx, proto.Size(m), api.Elements(m.ProtoReflect()))
		}
		return next(ctx, r)
	}
}

func (shrinkReservationInterceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (shrinkReservationInterceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, s connect.StreamingHandlerConn) error {
		return next(ctx, reservationShrinkingConn{s, ctx})
	}
}

// reservationShrinkingConn shrinks the memory reservation of a streaming RPC once the request is
// decoded. Such an RPC may last for days, and must not keep the full reservation for so long.
type reservationShrinkingConn struct {
	connect.StreamingHandlerConn
	ctx context.Context //nolint:containedctx // scoped to one RPC
}

func (c reservationShrinkingConn) Receive(v any) error {
	err := c.StreamingHandlerConn.Receive(v)
	if m, ok := v.(proto.Message); ok && err == nil {
		// Shrink the request's memory reservation to its encoded size. A decoded message is far
		// larger only if it has very long lists. Such a request is invalid, so its RPC ends at
		// once.
		shrinkReservation(c.ctx, int64(proto.Size(m)))
	}
	return err
}
