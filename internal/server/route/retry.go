package route

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// maxForeignRetryMs bounds the wait that a foreign route asks for. An OTLP exporter has 10 s for all attempts, and drops
// its data at once if the wait exceeds the time that is left. A smaller bound would undo the back-off in an overload.
const maxForeignRetryMs = 5000

// WithRetryHints adds the standard retry hints to a retryable error: the Retry-After header, and
// for gRPC a RetryInfo detail. A permanent error is returned unchanged.
//
// On a foreign route, the code becomes UNAVAILABLE, whose HTTP status is 503. Some OTLP exporters drop their data after
// any other: that of Python after status 429, and that of C++ after RESOURCE_EXHAUSTED.
//
// Call it on the member that responds to the client. The leader cannot add the hints, because a
// forwarded request uses another protocol.
func WithRetryHints(ctx context.Context, request http.Header, err *connect.Error) *connect.Error {
	detail, _ := api.FromError(err) // nil if the error has no api.ErrorDetail
	ms := detail.GetRetryAfterMs()
	if ms <= 0 {
		if err.Code() != connect.CodeUnavailable {
			return err
		}
		ms = api.ShortRetryMs
	}

	code := err.Code()
	if FromContext(ctx).IsForeign {
		code = connect.CodeUnavailable
		ms = min(ms, maxForeignRetryMs)
	}

	// Add the hints to a copy of the error. Requests that were forwarded together share one error
	// value, which must not be modified.
	hinted := connect.NewError(code, err.Unwrap())
	hinted.Meta().Set("Retry-After", strconv.FormatInt((ms+999)/1000, 10))
	for _, d := range err.Details() {
		hinted.AddDetail(d)
	}
	if strings.HasPrefix(request.Get("Content-Type"), "application/grpc") {
		info, err := connect.NewErrorDetail(&errdetails.RetryInfo{RetryDelay: durationpb.New(time.Duration(ms) * time.Millisecond)})
		if err != nil { // unreachable: RetryInfo holds only two integers
			panic("route: encode RetryInfo: " + err.Error())
		}
		hinted.AddDetail(info)
	}
	return hinted
}

// RetryInterceptor returns an interceptor that applies WithRetryHints to the errors of RPCs.
func RetryInterceptor() connect.Interceptor { return retryInterceptor{} }

type retryInterceptor struct{}

func (retryInterceptor) addRetryHints(ctx context.Context, request http.Header, err error) error {
	if wire, ok := errors.AsType[*connect.Error](err); ok {
		return WithRetryHints(ctx, request, wire)
	}
	return err
}

func (i retryInterceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		res, err := next(ctx, r)
		return res, i.addRetryHints(ctx, r.Header(), err)
	}
}

func (retryInterceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (i retryInterceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, s connect.StreamingHandlerConn) error {
		return i.addRetryHints(ctx, s.RequestHeader(), next(ctx, s))
	}
}
