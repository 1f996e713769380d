package api

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync"
)

// maxProbeBytes bounds the part of a response that TokenGuard reads.
const maxProbeBytes = 4 << 10

// TokenGuard keeps a token from crossing the network in plain text to a server that demands TLS, as
// it would if the caller had forgotten the CA. Before the first such request to a host, it asks
// without the token. The zero value is ready for use, and safe for concurrent use.
type TokenGuard struct {
	acceptsPlainText sync.Map // its keys are hosts with ports
}

// Do passes r to send. If the server demands TLS, it omits the header Authorization, so the response is
// the server's usual rejection.
func (g *TokenGuard) Do(r *http.Request, send func(*http.Request) (*http.Response, error)) (*http.Response, error) {
	if r.URL.Scheme != "http" || r.Header.Get("Authorization") == "" || isLoopback(r.URL.Hostname()) {
		return send(r)
	}

	if _, ok := g.acceptsPlainText.Load(r.URL.Host); !ok {
		needsTLS, err := probeForTLS(r, send)
		switch {
		case err != nil:
			if r.Body != nil {
				_ = r.Body.Close() // nothing was read
			}
			return nil, err
		case needsTLS:
			r = r.Clone(r.Context())
			r.Header.Del("Authorization")
			return send(r)
		}
		g.acceptsPlainText.Store(r.URL.Host, true)
	}

	// After either failure, the server may have restarted with TLS.
	res, err := send(r)
	if err != nil && r.Context().Err() == nil || err == nil && res.StatusCode == http.StatusUnauthorized {
		g.acceptsPlainText.Delete(r.URL.Host)
	}
	return res, err
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback() || strings.EqualFold(host, "localhost")
}

// probeForTLS reports whether the server of r demands TLS. It requests a route that needs no token.
func probeForTLS(r *http.Request, send func(*http.Request) (*http.Response, error)) (bool, error) {
	// A trace in the context of r would take the probe for r itself.
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	defer context.AfterFunc(r.Context(), func() { cancel(context.Cause(r.Context())) })()

	probe, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.URL.Host+"/healthz", http.NoBody)
	if err != nil {
		return false, err
	}
	res, err := send(probe)
	if err != nil {
		return false, err
	}
	body, err := io.ReadAll(io.LimitReader(res.Body, maxProbeBytes))
	if err := errors.Join(err, res.Body.Close()); err != nil {
		return false, err
	}

	// The response of a member or gateway is text, without the reason. A proxy's TLS port, such as
	// that of nginx or Caddy, answers with a bad request.
	switch res.StatusCode {
	case http.StatusUnauthorized:
		return bytes.Contains(body, []byte(NeedsTLSMessage)), nil
	case http.StatusBadRequest:
		return bytes.Contains(body, []byte("HTTPS")), nil
	}
	return false, nil
}

// NeedsTLSMessage begins the message of ReasonNeedsTLS. TokenGuard looks for it, so it must not change.
const NeedsTLSMessage = "this port requires TLS"
