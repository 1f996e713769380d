package api

import (
	"context"
	"maps"
	"net/http"

	"connectrpc.com/connect"
)

// MemberPrefix precedes the path of a Tracker RPC that one member sends to another. It equals the
// path of the Peer service, so that one rule in a proxy blocks all RPCs between members.
const MemberPrefix = "/dmt.v1.Peer"

// Headers that members set on requests to the leader. The server removes them from the requests of
// clients when it authorises those requests.
const (
	// ForwardedHeader marks a forwarded request. The receiver never forwards it
	// again, so two members that each consider the other the leader cannot loop.
	ForwardedHeader = "Dmt-Forwarded"

	// AnonymousHeader marks a forwarded request that has no credentials. The follower admitted the
	// request because it knew of no tokens. The leader rejects the request if tokens exist by now.
	AnonymousHeader = "Dmt-Open"

	// RejectedBodyHeader marks an empty request by which a gateway reports a write whose body it has
	// rejected. Its value is the reason. It can only make a request fail, so any client may set it.
	RejectedBodyHeader = "Dmt-Rejected-Body"
)

// IsForwarded reports whether a request carries ForwardedHeader.
func IsForwarded(h http.Header) bool { return h.Get(ForwardedHeader) != "" }

// RequestHeader returns the header of the RPC that is handled under ctx, or nil outside a handler.
func RequestHeader(ctx context.Context) http.Header {
	call, ok := connect.CallInfoForHandlerContext(ctx)
	if !ok {
		return nil
	}
	return call.RequestHeader()
}

// WithHeader returns a context for a single outgoing RPC, which adds h to the request. It cannot replace a field
// that Connect sets, such as User-Agent.
func WithHeader(ctx context.Context, h http.Header) context.Context {
	ctx, call := connect.NewClientContext(ctx)
	maps.Copy(call.RequestHeader(), h)
	return ctx
}

// HTTPStatus returns the HTTP status for a Connect error code, for endpoints that do not use an RPC
// protocol.
func HTTPStatus(code connect.Code) int {
	switch code {
	case connect.CodeUnimplemented:
		return http.StatusUnsupportedMediaType
	case connect.CodeUnauthenticated:
		return http.StatusUnauthorized
	case connect.CodePermissionDenied:
		return http.StatusForbidden
	case connect.CodeCanceled:
		return 499
	case connect.CodeInvalidArgument, connect.CodeOutOfRange, connect.CodeFailedPrecondition:
		return http.StatusBadRequest
	case connect.CodeNotFound:
		return http.StatusNotFound
	case connect.CodeResourceExhausted:
		return http.StatusTooManyRequests
	case connect.CodeUnavailable:
		return http.StatusServiceUnavailable
	case connect.CodeDeadlineExceeded:
		return http.StatusGatewayTimeout
	}
	return http.StatusInternalServerError
}
