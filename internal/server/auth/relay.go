package auth

import (
	"context"
	"crypto/sha256"
	"log/slog"
	"net"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
)

const (
	// gatewayHeader marks the requests of a gateway, so that none can loop through gateways.
	gatewayHeader = "Dmt-Gateway"

	// needsTokenHeader tells a cluster without tokens that the caller has reached the gateway over TLS, and
	// without a client certificate. It can only deny access, so any client may set it.
	needsTokenHeader = "Dmt-Needs-Token"
)

// Credentials are those that a gateway passes from its caller to the clusters.
type Credentials struct {
	secret     string
	session    Session // of a browser, which has no secret
	needsToken bool
	client     string // IP address, for the audit log of the clusters
}

type credentialsKey struct{}

// WithCredentials returns a context that carries c.
func WithCredentials(ctx context.Context, c Credentials) context.Context {
	return context.WithValue(ctx, credentialsKey{}, c)
}

// CredentialsOf returns the credentials of a gateway's caller, or else none.
func CredentialsOf(ctx context.Context) Credentials {
	c, _ := ctx.Value(credentialsKey{}).(Credentials)
	return c
}

// WithSecret returns c with another token.
func (c Credentials) WithSecret(secret string) Credentials {
	c.secret = secret
	if strings.ContainsFunc(secret, func(r rune) bool { return r < ' ' || r > '~' }) {
		c.secret = "malformed" // it would not fit into a header
	}
	return c
}

// WithSession returns c with a session in place of its token.
func (c Credentials) WithSession(s Session) Credentials {
	c.secret = ""
	c.session = s
	return c
}

// Fingerprint is equal for callers of the API whom the clusters cannot tell apart.
func (c Credentials) Fingerprint() [sha256.Size]byte {
	if c.needsToken {
		return tokens.Hash("+" + c.secret)
	}
	return tokens.Hash("-" + c.secret)
}

// AddTo replaces the credentials in the header of a request to a cluster.
func (c Credentials) AddTo(h http.Header) {
	for _, name := range []string{"Authorization", "Cookie", "Origin", "Sec-Fetch-Site", api.ForwardedHeader, api.AnonymousHeader} {
		h.Del(name)
	}
	h.Set(gatewayHeader, "1")
	if c.secret != "" {
		h.Set("Authorization", "Bearer "+c.secret)
	}
	if c.session != "" {
		h.Set("Authorization", sessionScheme+" "+string(c.session))
	}
	if c.needsToken {
		h.Set(needsTokenHeader, "1")
	}
	if c.client != "" {
		h.Set("X-Forwarded-For", c.client)
	}
}

// RelayConfig holds the settings of Relay. Most are as in Config.
type RelayConfig struct {
	Errors     rpcerr.Mapper
	Audit      *slog.Logger
	RequireTLS bool
	AnyHost    bool
	Hosts      []string
	CookieName func() string

	// Authorize asks the clusters for a permission, on the routes that read no data from them.
	Authorize func(context.Context, route.Permission) error
}

// Relay returns the middleware of a gateway, which knows no tokens. It checks TLS and the origin as a member
// does, and stores the caller's Credentials in the context.
func Relay(cfg RelayConfig) route.Middleware {
	audit := &auditLog{log: cfg.Audit}
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			rt := route.FromContext(r.Context())
			p := proofOf(r, ByGateway, cfg.CookieName)

			c := Credentials{session: p.session, needsToken: !isTrustedWithoutToken(r)}.WithSecret(p.secret)
			c.client = route.ClientAddress(r.Context())
			if host, _, err := net.SplitHostPort(c.client); err == nil {
				c.client = host
			}
			r = r.WithContext(WithCredentials(r.Context(), c))
			r.Header.Del(api.ForwardedHeader)
			if p.isEmpty() && rt.Permission != route.Public { // it has an effect only if a cluster denies the request
				challenge(w, rt, cfg.RequireTLS && r.TLS == nil)
			}
			if err := cfg.check(w, r); err != nil {
				ce := cfg.Errors.ConnectError(err)
				if ce.Code() == connect.CodeUnauthenticated || ce.Code() == connect.CodePermissionDenied {
					audit.logDenial(r, nil, ce.Code(), errorReason(err))
				}
				route.Reject(w, r, ce)
				return
			}
			next.ServeHTTP(w, r)
		})
	}
}

func (cfg *RelayConfig) check(w http.ResponseWriter, r *http.Request) error {
	if cfg.RequireTLS && r.TLS == nil {
		w.Header().Set("Connection", "close")
		return errNeedsTLS(r)
	}
	if r.Header.Get(gatewayHeader) != "" {
		return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonGateway, "", ""), "this is a gateway, and --cluster must list members")
	}
	if err := checkOrigin(r, cfg.AnyHost, cfg.Hosts); err != nil {
		return err
	}
	if p := route.FromContext(r.Context()).Permission; p == route.Monitor || p == route.Admin {
		return cfg.Authorize(r.Context(), p)
	}
	return nil
}
