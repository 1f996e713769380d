// Package route defines the entries of the server's route table and dispatches requests to them.
//
// A Route holds all the properties of an endpoint that middleware needs: its permission, its kind
// of work and its error format. Middleware gets the Route with [FromContext] and never inspects the
// path.
package route

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"connectrpc.com/connect"
)

// Permission is the access right that a route requires.
type Permission uint8

// The zero Permission is invalid, so a route cannot be public by omission.
const (
	Public  Permission = iota + 1 // needs no token; such a route reveals only that the member is running
	AnyRole                       // needs a token of any role
	Read
	Write
	ReadOrWrite
	Monitor // permits reading the member's own metrics, but not stored data
	Admin
	Member // only other members may call the route
)

// Kind selects the limits and deadlines of a route.
type Kind uint8

const (
	// Unary is an ordinary request under admission control.
	Unary Kind = iota
	// Ingest is a route that stores values. Its large requests must pass the write limiter, and its
	// latency counts as write latency.
	Ingest
	// ServerStream is an RPC that streams its response. Its caller's token is checked again while it runs.
	ServerStream
	// BidiStream may respond before its body ends, so the body is never buffered.
	BidiStream
	// Page is a page of the web UI. It accepts the login cookie in place of an Authorization
	// header.
	Page
	// Control bypasses admission control, because an overloaded member must still receive Raft
	// messages and serve profiles.
	Control
	// Probe bypasses both admission control and the connection limit, so that an overloaded member
	// does not fail its health checks.
	Probe
)

// Route is one entry of the route table.
type Route struct {
	// Pattern is a path pattern of [http.ServeMux], without a method.
	Pattern string
	// Methods lists the accepted HTTP methods; GET implies HEAD. If it is
	// empty, Handler checks the method.
	Methods    []string
	Permission Permission
	Kind       Kind
	Handler    http.Handler
	// AtLeader marks a public RPC that members forward to the leader. The RPC is also served under
	// api.MemberPrefix, for calls from members.
	AtLeader bool
	// Diagnostic marks a route that shows the health of the cluster but no stored values. The
	// member authorises it even if its token list may be outdated, so that the route works during
	// an outage.
	Diagnostic bool
	// FeedsGatewayPages marks an RPC that a gateway calls to make a page. It accepts a session that a
	// gateway has issued, and so must only read.
	FeedsGatewayPages bool
	// Protocol names the endpoint's protocol in metrics and logs.
	Protocol string
	// IsForeign marks the ingest protocol of another system. Its senders drop a rejected request
	// without telling anyone, so queries warn of the loss.
	IsForeign bool
	// SizeAdvice names the sender's setting that makes requests smaller. Empty means general advice.
	SizeAdvice string
	// WriteError formats the errors of middleware. Nil means WriteRPCError.
	WriteError ErrorWriter

	// HasOwnSlots means that the handler limits its concurrent requests, so that slow ones displace no queries.
	HasOwnSlots bool
}

// ErrorWriter writes an error response in the format of one protocol.
type ErrorWriter func(http.ResponseWriter, *http.Request, *connect.Error)

func (rt *Route) acceptsMethod(method string) bool {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	return len(rt.Methods) == 0 || slices.Contains(rt.Methods, method)
}

// Middleware wraps the handler of every route.
type Middleware func(next http.Handler) http.Handler

// NewMux returns a handler that serves the routes. Each request passes through the middleware in
// the given order. NewMux panics if a route has no permission or conflicts with another route.
//
// The handler notFound serves unknown paths, and requests whose method the route does not accept. It runs without
// middleware, which would blame the caller's token for a wrong address.
func NewMux(routes []Route, notFound http.HandlerFunc, middleware ...Middleware) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", notFound)
	for _, rt := range routes {
		if rt.Permission == 0 {
			panic("route: no permission for " + rt.Pattern)
		}
		h := rt.Handler
		for _, wrap := range slices.Backward(middleware) {
			h = wrap(h)
		}
		mux.HandleFunc(rt.Pattern, func(w http.ResponseWriter, r *http.Request) {
			r = r.WithContext(NewContext(r.Context(), &rt))
			if !rt.acceptsMethod(r.Method) {
				notFound(w, r)
				return
			}
			h.ServeHTTP(w, r)
		})
		if root, ok := strings.CutSuffix(rt.Pattern, "/"); ok {
			// Without this entry, ServeMux would redirect the path without a trailing slash to the
			// path with it.
			mux.Handle(root, notFound)
		}
	}
	return mux
}

type routeContextKey struct{}

// NewContext returns a context that carries rt.
func NewContext(ctx context.Context, rt *Route) context.Context {
	return context.WithValue(ctx, routeContextKey{}, rt)
}

// FromContext returns the route of a request, or a zero Route outside a request.
// The caller must not modify it.
func FromContext(ctx context.Context) *Route {
	if rt, ok := ctx.Value(routeContextKey{}).(*Route); ok {
		return rt
	}
	return &Route{}
}

// IsPageView reports whether r is a GET or HEAD of a web UI page, which has no side effects.
func IsPageView(r *http.Request) bool {
	return FromContext(r.Context()).Kind == Page && (r.Method == http.MethodGet || r.Method == http.MethodHead)
}

type clientAddressContextKey struct{}

// WithClientAddress returns middleware that determines each request's client address with the given
// function. Handlers read the address by calling ClientAddress.
func WithClientAddress(address func(*http.Request) string) Middleware {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), clientAddressContextKey{}, address(r))))
		})
	}
}

// ClientAddress returns the address of a request's client for logs, or "" outside a request.
func ClientAddress(ctx context.Context) string {
	address, _ := ctx.Value(clientAddressContextKey{}).(string)
	return address
}
