// Package auth identifies callers, enforces the permission of each route and
// writes the audit log.
//
// Callers are identified before the request body is read: members by their
// certificate, clients by a token. While the cluster has no tokens, every
// client that may connect is an admin. Without TLS members cannot prove their
// identity, so member routes are open to anyone who reaches the port.
package auth

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/certs"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/tokens"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// CookieName names the cookie that holds the token of a browser. It is valid for page views only.
	CookieName = "dmt_token"

	// silentFor is how long a member relies on its tokens without word from the leader:
	// one may have been revoked since.
	silentFor = 10 * time.Second

	// lookAgain is how often it is looked at again who has a stream: the token may have been
	// revoked, or the first one been made.
	lookAgain = 250 * time.Millisecond
)

// Store is the part of the replicated state that authorization reads.
type Store interface {
	Tokens() []storage.Token
	Cluster() (storage.Cluster, bool)
}

// Node is the part of a raftfsm.Node that tells whether the Store is current.
type Node interface {
	Address() string
	Now() time.Time
	CheckAge(limit time.Duration) error
	CatchUp(context.Context, window.Read) error
}

// Config holds the dependencies and settings of an Authorizer.
type Config struct {
	Store     Store
	Node      Node
	Forwarder *forward.Forwarder
	Errors    rpcerr.Mapper
	Audit     *slog.Logger

	RequireTLS bool
	AnyHost    bool     // accept every Host header
	Hosts      []string // otherwise these, besides IP addresses and local names
}

// Authorizer identifies callers and enforces the permissions of routes.
type Authorizer struct {
	cfg         Config
	audit       *audit
	tokens      tokenTable
	crossOrigin http.CrossOriginProtection
	informed    chan struct{} // closed by SyncTokens
}

// New returns an Authorizer. The caller must run its SyncTokens.
func New(cfg Config) *Authorizer {
	return &Authorizer{cfg: cfg, audit: &audit{log: cfg.Audit}, informed: make(chan struct{})}
}

// AuditInterceptor returns an interceptor that logs administrative RPCs.
func (s *Authorizer) AuditInterceptor() connect.Interceptor { return s.audit }

// HasTokens reports whether this member knows any tokens.
func (s *Authorizer) HasTokens() bool { return len(s.cfg.Store.Tokens()) > 0 }

// CallerByName returns the holder of the named token, or nil if there is none.
func (s *Authorizer) CallerByName(name string) *Caller {
	return s.tokens.named(s.cfg.Store.Tokens(), name)
}

// Wrap lets requests pass that their callers have the right to make.
func (s *Authorizer) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		rt := route.FromContext(r.Context())
		c, err := s.admit(r, rt.Permission)
		if err != nil {
			ce := s.cfg.Errors.ConnectError(err)
			if ce.Code() != connect.CodeUnavailable { // else it is not known who may do what
				s.audit.refused(r, c, err)
			}
			if d, _ := api.FromError(err); d.GetReason() == api.ReasonNeedsTLS {
				w.Header().Set("Connection", "close")
			}
			if ce.Code() == connect.CodeUnauthenticated {
				w.Header().Set("WWW-Authenticate", "Bearer")
			}
			route.Reject(w, r, ce)
			return
		}
		ctx := context.WithValue(r.Context(), callerKey{}, c)
		if c.open != nil {
			ctx = forward.WithAnonymous(ctx)
		}
		if c.Scoped {
			ctx = storage.Visible(ctx, c.CanSee)
		}
		if rt.Kind == route.ServerStream { // with a copy of the request, since whoever answers changes its header
			var cancel context.CancelCauseFunc
			ctx, cancel = context.WithCancelCause(ctx)
			defer cancel(nil)
			go s.whileAdmitted(ctx, r.Clone(ctx), rt.Permission, cancel)
		}
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// whileAdmitted ends a stream when its caller has lost the right to it.
func (s *Authorizer) whileAdmitted(ctx context.Context, r *http.Request, need route.Permission, cancel context.CancelCauseFunc) {
	tick := time.NewTicker(lookAgain)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			if _, err := s.admit(r, need); err != nil {
				cancel(err)
				return
			}
		}
	}
}

// admit finds out who asks and whether they may. It returns who asks also where they may
// not, as far as that is known.
func (s *Authorizer) admit(r *http.Request, need route.Permission) (*Caller, error) {
	encrypted := r.TLS != nil
	if s.cfg.RequireTLS && !encrypted {
		return nil, api.Error(connect.CodeUnauthenticated, api.Detail(api.ReasonNeedsTLS, "", ""),
			"this port speaks TLS: use https://%s, and trust the cluster's authority (dmt: --ca or DMT_CA, with a token, or with --cert and --key)", r.Host)
	}
	asMember := need == route.Member || api.IsForwarded(r.Header) || need == route.MemberOrAdmin && !encrypted
	if err := s.checkOrigin(r, asMember); err != nil {
		return nil, err
	}
	if need == route.Public {
		return &Caller{}, nil
	}
	certificate, shown := "", encrypted && len(r.TLS.PeerCertificates) > 0
	if shown {
		certificate = r.TLS.PeerCertificates[0].Subject.CommonName
	}
	member := certs.IsMember(r)
	list, secret := s.cfg.Store.Tokens(), secretOf(r)
	if asMember {
		if encrypted && !member {
			return &Caller{Name: certificate}, api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonNotMember, "", ""),
				"only members may ask for this, and the certificate of %.100q is that of a client; \"dmt cert member\" makes one for a member", certificate)
		}
		if r.Header.Get(api.AnonymousHeader) != "" && len(list) > 0 {
			return nil, errUninformed()
		}
		return &Caller{Name: certificate, role: tokens.RoleAdmin}, nil
	}
	if member && secret == "" {
		return &Caller{Name: certificate, role: tokens.RoleAdmin}, nil
	}
	mayBeOpen := shown || !encrypted
	if len(list) > 0 || need != route.AnyRole || !mayBeOpen { // else Status says what this member knows by itself
		var err error
		if list, err = s.learned(r); err != nil {
			return nil, err
		}
	}
	switch {
	case len(list) == 0 && mayBeOpen:
		return &Caller{Name: certificate, role: tokens.RoleAdmin, open: func() bool { return !s.HasTokens() }}, nil
	case secret == "" || len(list) == 0:
		return nil, needsCredentials(list)
	}
	if err := s.cfg.Node.CheckAge(silentFor); errors.Is(err, raftfsm.ErrTooStale) {
		return nil, api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader, RetryAfterMs: api.ShortRetryMs},
			"this member has not heard the leader for %v and cannot know which tokens are revoked: ask another one", silentFor)
	}
	c := s.tokens.find(list, secret, s.cfg.Node.Now())
	if c == nil {
		return nil, api.Error(connect.CodeUnauthenticated, api.Detail(api.ReasonBadToken, "", ""), "the token is not valid: it was never made, has expired or was revoked")
	}
	return c, c.Require(need)
}

func needsCredentials(list []storage.Token) error {
	or := ""
	if len(list) == 0 {
		or = " or connect with a certificate of its authority"
	}
	return api.Error(connect.CodeUnauthenticated, api.Detail(api.ReasonNeedsCredentials, "", ""),
		"who are you? Send a token of this cluster (dmt: DMT_TOKEN_FILE or DMT_TOKEN; HTTP: \"Authorization: Bearer TOKEN\")%s", or)
}

// secretOf returns the secret that a request sends. Pages have it in a cookie, which
// counts for nothing else, so that no other page can use it.
func secretOf(r *http.Request) string {
	if scheme, secret, ok := strings.Cut(r.Header.Get("Authorization"), " "); ok && strings.EqualFold(scheme, "Bearer") {
		return strings.TrimSpace(secret)
	}
	if c, err := r.Cookie(CookieName); err == nil && route.IsPageView(r) {
		return c.Value
	}
	return ""
}

// checkOrigin refuses what a page of somebody else makes a browser ask: changes, and where
// the member asks for no credentials, also questions under a name that leads here. Without
// TLS a page could say to be a member, which takes none.
func (s *Authorizer) checkOrigin(r *http.Request, asMember bool) error {
	if err := s.crossOrigin.Check(r); err != nil {
		return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonOrigin, "", ""), "asked for by a page of another site: %v", err)
	}
	if s.cfg.AnyHost || !asMember && s.HasTokens() {
		return nil // no answer without credentials, which the page does not have
	}
	host := r.Host
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	if host == "" || !strings.Contains(host, ".") || strings.HasSuffix(host, ".localhost") || net.ParseIP(strings.Trim(host, "[]")) != nil || slices.Contains(s.cfg.Hosts, host) {
		return nil
	}
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonOrigin, "", ""),
		"this member is for its own machine, and %.200q may be anybody's name for it: use localhost, or name it by --host if it is yours", host)
}

// CheckLogin returns an error unless secret grants read access. It audits failures.
func (s *Authorizer) CheckLogin(r *http.Request, secret string) error {
	withToken := r.Clone(r.Context())
	withToken.Header.Set("Authorization", "Bearer "+secret)
	_, err := s.admit(withToken, route.Read)
	if err != nil {
		s.audit.refused(r, nil, err)
	}
	return err
}
