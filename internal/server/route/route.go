// Package route defines the rows of the server's route table and dispatches
// requests to them.
//
// A row holds everything that middleware needs to know about an endpoint: its
// permission, its kind of work and its error format. Middleware reads the row
// with [FromContext] and never inspects the path.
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
	Public  Permission = iota + 1 // reveals only that the member is running
	AnyRole                       // a token of any role
	Read
	Write
	ReadOrWrite
	Monitor // the member's own metrics, not stored data
	Admin
	Member // other members only
)

// Kind selects the limits and deadlines of a route.
type Kind uint8

const (
	// Unary is an ordinary request under admission control.
	Unary Kind = iota
	// Ingest also passes the write limiter, and its latency is recorded as that of a write.
	Ingest
	// ServerStream has a deadline per message, and is reauthorized while it runs.
	ServerStream
	// BidiStream may respond before its body ends, so the body is never buffered.
	BidiStream
	// Page accepts the login cookie in place of an Authorization header.
	Page
	// Control bypasses admission control: an overloaded member must still hear
	// its leader, and must be open to profiling.
	Control
	// Probe bypasses the connection limit too: an overloaded member is not unhealthy.
	Probe
)

// Route is one row of the route table.
type Route struct {
	// Pattern is a path pattern of [http.ServeMux], without a method.
	Pattern string
	// Methods lists the accepted HTTP methods; GET implies HEAD. If it is
	// empty, Handler checks the method.
	Methods    []string
	Permission Permission
	Kind       Kind
	Handler    http.Handler
	// AtLeader marks a public RPC that members call on the leader. It is also served as
	// a member route.
	AtLeader bool
	// Diagnostic routes show the health of the cluster and no stored values. They are
	// authorized by the last known tokens, so that they work during an outage.
	Diagnostic bool
	// Protocol names the endpoint's protocol in metrics and logs.
	Protocol string
	// WriteError formats the errors of middleware. Nil means WriteRPCError.
	WriteError ErrorWriter
}

// ErrorWriter writes an error response in the format of one protocol.
type ErrorWriter func(http.ResponseWriter, *http.Request, *connect.Error)

func (rt *Route) accepts(method string) bool {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	return len(rt.Methods) == 0 || slices.Contains(rt.Methods, method)
}

// Middleware wraps the handler of every route.
type Middleware func(next http.Handler) http.Handler

// NewMux serves routes behind middleware, of which the first is outermost.
// A path without a row goes directly to notFound; an unlisted method goes there
// after the middleware. NewMux panics if a row lacks a permission or conflicts
// with another.
func NewMux(routes []Route, notFound http.HandlerFunc, middleware ...Middleware) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", notFound)
	for _, rt := range routes {
		if rt.Permission == 0 {
			panic("route: no permission for " + rt.Pattern)
		}
		var h http.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !rt.accepts(r.Method) {
				notFound(w, r)
				return
			}
			rt.Handler.ServeHTTP(w, r)
		})
		for _, wrap := range slices.Backward(middleware) {
			h = wrap(h)
		}
		mux.HandleFunc(rt.Pattern, func(w http.ResponseWriter, r *http.Request) {
			h.ServeHTTP(w, r.WithContext(NewContext(r.Context(), &rt)))
		})
		if root, ok := strings.CutSuffix(rt.Pattern, "/"); ok {
			mux.Handle(root, notFound) // ServeMux would redirect it into the subtree
		}
	}
	return mux
}

type contextKey struct{}

// NewContext returns a context that carries rt.
func NewContext(ctx context.Context, rt *Route) context.Context {
	return context.WithValue(ctx, contextKey{}, rt)
}

// FromContext returns the route of a request, or a zero Route outside a request.
// The caller must not modify it.
func FromContext(ctx context.Context) *Route {
	if rt, ok := ctx.Value(contextKey{}).(*Route); ok {
		return rt
	}
	return &Route{}
}

// IsPageView reports whether r fetches a page, which has no side effects.
func IsPageView(r *http.Request) bool {
	return FromContext(r.Context()).Kind == Page && (r.Method == http.MethodGet || r.Method == http.MethodHead)
}

type clientAddressKey struct{}

// WithClientAddress returns middleware that stores the result of address for ClientAddress.
func WithClientAddress(address func(*http.Request) string) Middleware {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), clientAddressKey{}, address(r))))
		})
	}
}

// ClientAddress returns the address of a request's client for logs, or "" outside a request.
func ClientAddress(ctx context.Context) string {
	address, _ := ctx.Value(clientAddressKey{}).(string)
	return address
}
