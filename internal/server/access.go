package server

import (
	"context"
	"crypto/subtle"
	"errors"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/certs"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/tokens"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Who asks is found out where the request arrives, before anything else is read of it:
// members by their certificates, everybody else by a token. While the cluster has no
// tokens, whoever may connect may do everything.
//
// Without TLS members cannot prove anything, so that what only they ask for is open to
// all who reach the port.

const (
	// silentFor is how long a member relies on its tokens without word from the leader:
	// one may have been revoked since.
	silentFor = 10 * time.Second

	// lookAgain is how often it is looked at again who has a stream: the token may have been
	// revoked, or the first one been made.
	lookAgain = 250 * time.Millisecond
)

// caller is who asks.
type caller struct {
	name           string // of the token or the certificate, for logs
	role           string
	open           func() bool // who may do everything as this member knows of no tokens: whether that is still so
	limited        bool        // to some metrics or nodes
	metrics, nodes window.NodeMatcher
}

// everybody is who asks while there are no tokens.
var everybody = &caller{role: tokens.RoleAdmin}

func (c *caller) sees(m window.Metric) bool { return c.metrics.Match(m.Name()) }

// mayStill refuses an answer to who was let in without a token by a member that was cut off,
// and has learned of the tokens since.
func (c *caller) mayStill() error {
	if c.open != nil && !c.open() {
		return errUninformed()
	}
	return nil
}

// callerKey is the context's key of the *caller.
type callerKey struct{}

// callerOf returns who asks. What the server asks itself is asked by everybody.
func callerOf(ctx context.Context) *caller {
	if c, ok := ctx.Value(callerKey{}).(*caller); ok {
		return c
	}
	return everybody
}

// may refuses what takes another role.
func (c *caller) may(need route.Permission) error {
	if c.role == tokens.RoleAdmin || slices.Contains(grants[need], c.role) {
		return nil
	}
	want := append(slices.Clone(grants[need]), tokens.RoleAdmin)
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonRole, "", strings.Join(want, ", ")),
		"the token %q has the role %s, this takes %s", c.name, c.role, strings.Join(want, " or "))
}

// mayWrite refuses values for metrics and nodes that the caller's token is not for.
func (c *caller) mayWrite(metric, node string) error {
	if !c.limited || c.sees(window.Metric(metric)) && c.nodes.Match(node) {
		return nil
	}
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonLimited, "", ""), "the token %q is not for metric %.300q of node %.300q", c.name, metric, node)
}

func (c *caller) mayIngest(req *dmtv1.IngestRequest) error {
	if !c.limited {
		return nil
	}
	for _, b := range req.GetBatches() {
		for _, e := range b.GetEntries() {
			if err := c.mayWrite(e.GetMetric(), e.GetNode()); err != nil {
				return err
			}
		}
	}
	return nil
}

// knownToken is a token whose patterns are compiled.
type knownToken struct {
	storage.Token
	caller caller
}

// tokenTable is the tokens of the state, compiled when they change.
type tokenTable struct {
	mu    sync.Mutex // guards what follows
	of    []storage.Token
	known []knownToken
}

func (t *tokenTable) compiled(list []storage.Token) []knownToken {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(list) == len(t.of) && (len(list) == 0 || &list[0] == &t.of[0]) {
		return t.known
	}
	t.of, t.known = list, make([]knownToken, len(list))
	for i, token := range list {
		c := caller{name: token.Name, role: token.Role, limited: len(token.Metrics)+len(token.Nodes) > 0}
		var err, err2 error
		c.metrics, err = window.CompileNodes(token.Metrics)
		c.nodes, err2 = window.CompileNodes(token.Nodes)
		if err != nil || err2 != nil {
			c.role = "" // Token.Check has refused it
		}
		t.known[i] = knownToken{token, c}
	}
	return t.known
}

// find returns who has a secret, nil for nobody.
func (t *tokenTable) find(list []storage.Token, secret string, now time.Time) *caller {
	hash, ms := tokens.Hash(secret), now.UnixMilli()
	valid := func(expiresMs int64) bool { return expiresMs == 0 || ms < expiresMs }
	known := t.compiled(list)
	for i := range known {
		for _, s := range known[i].Secrets {
			if subtle.ConstantTimeCompare(s.Hash[:], hash[:]) == 1 && valid(s.ExpiresMs) && valid(known[i].ExpiresMs) {
				return &known[i].caller
			}
		}
	}
	return nil
}

// guarded lets requests pass that their callers have the right to make.
func (s *Server) guarded(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		rt := route.FromContext(r.Context())
		c, err := s.admit(r, rt.Permission)
		if err != nil {
			ce := s.wireError(err)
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
		if c.limited {
			ctx = storage.Visible(ctx, c.sees)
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
func (s *Server) whileAdmitted(ctx context.Context, r *http.Request, need route.Permission, cancel context.CancelCauseFunc) {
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
func (s *Server) admit(r *http.Request, need route.Permission) (*caller, error) {
	encrypted := r.TLS != nil
	if s.certificates != nil && !encrypted && s.plainText == PlainRefused {
		return nil, api.Error(connect.CodeUnauthenticated, api.Detail(api.ReasonNeedsTLS, "", ""),
			"this port speaks TLS: use https://%s, and trust the cluster's authority (dmt: --ca or DMT_CA, with a token, or with --cert and --key)", r.Host)
	}
	asMember := need == route.Member || api.IsForwarded(r.Header) || need == route.MemberOrAdmin && !encrypted
	if err := s.checkOrigin(r, asMember); err != nil {
		return nil, err
	}
	if need == route.Public {
		return &caller{}, nil
	}
	certificate, shown := "", encrypted && len(r.TLS.PeerCertificates) > 0
	if shown {
		certificate = r.TLS.PeerCertificates[0].Subject.CommonName
	}
	member := certs.IsMember(r)
	list, secret := s.node.Store().Tokens(), secretOf(r)
	if asMember {
		if encrypted && !member {
			return &caller{name: certificate}, api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonNotMember, "", ""),
				"only members may ask for this, and the certificate of %.100q is that of a client; \"dmt cert member\" makes one for a member", certificate)
		}
		if r.Header.Get(api.AnonymousHeader) != "" && len(list) > 0 {
			return nil, errUninformed()
		}
		return &caller{name: certificate, role: tokens.RoleAdmin}, nil
	}
	if member && secret == "" {
		return &caller{name: certificate, role: tokens.RoleAdmin}, nil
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
		return &caller{name: certificate, role: tokens.RoleAdmin, open: func() bool { return len(s.node.Store().Tokens()) == 0 }}, nil
	case secret == "" || len(list) == 0:
		return nil, needsCredentials(list)
	}
	if err := s.node.CheckAge(silentFor); errors.Is(err, raftfsm.ErrTooStale) {
		return nil, api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader, RetryAfterMs: api.ShortRetryMs},
			"this member has not heard the leader for %v and cannot know which tokens are revoked: ask another one", silentFor)
	}
	c := s.tokens.find(list, secret, s.node.Now())
	if c == nil {
		return nil, api.Error(connect.CodeUnauthenticated, api.Detail(api.ReasonBadToken, "", ""), "the token is not valid: it was never made, has expired or was revoked")
	}
	return c, c.may(need)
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
	if c, err := r.Cookie(cookieName); err == nil && route.IsPageView(r) {
		return c.Value
	}
	return ""
}

// checkOrigin refuses what a page of somebody else makes a browser ask: changes, and where
// the member asks for no credentials, also questions under a name that leads here. Without
// TLS a page could say to be a member, which takes none.
func (s *Server) checkOrigin(r *http.Request, asMember bool) error {
	if err := s.crossOrigin.Check(r); err != nil {
		return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonOrigin, "", ""), "asked for by a page of another site: %v", err)
	}
	if s.anyHost || !asMember && len(s.node.Store().Tokens()) > 0 {
		return nil // no answer without credentials, which the page does not have
	}
	host := r.Host
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	if host == "" || !strings.Contains(host, ".") || strings.HasSuffix(host, ".localhost") || net.ParseIP(strings.Trim(host, "[]")) != nil || slices.Contains(s.hosts, host) {
		return nil
	}
	return api.Error(connect.CodePermissionDenied, api.Detail(api.ReasonOrigin, "", ""),
		"this member is for its own machine, and %.200q may be anybody's name for it: use localhost, or name it by --host if it is yours", host)
}

// grants says which roles have a right. An admin has all but those of members.
var grants = map[route.Permission][]string{
	route.AnyRole:     {tokens.RoleRead, tokens.RoleWrite, tokens.RoleMetrics},
	route.Read:        {tokens.RoleRead},
	route.Write:       {tokens.RoleWrite},
	route.ReadOrWrite: {tokens.RoleRead, tokens.RoleWrite},
	route.Monitor:     {tokens.RoleMetrics},
}

// checkLogin returns an error unless secret grants read access. It audits failures.
func (s *Server) checkLogin(r *http.Request, secret string) error {
	withToken := r.Clone(r.Context())
	withToken.Header.Set("Authorization", "Bearer "+secret)
	_, err := s.admit(withToken, route.Read)
	if err != nil {
		s.audit.refused(r, nil, err)
	}
	return err
}
