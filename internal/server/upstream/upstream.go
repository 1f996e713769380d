// Package upstream calls the HTTP API of the Prometheus that a member stands in front of.
//
// The address and credentials come only from Config. A call takes a path and a form,
// so no header of the member's own caller can reach the upstream. Redirects are never
// followed, and every request carries a header by which members detect a loop.
//
// Three limits bound the cost of a slow upstream or of large responses: maxCalls run at
// once, maxQueued wait, and maxLargeReads read more than smallResponseBytes.
package upstream

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

const (
	// maxCalls stays below the 20 queries that Prometheus runs at once by default.
	// A smaller value makes dashboards load more slowly.
	maxCalls = 16

	// maxQueued holds the panels of several dashboards. A larger value keeps more
	// requests open while the upstream hangs.
	maxQueued = 256

	// maxResponseBytes bounds a response after decompression, to about a million
	// samples. A larger value answers more queries, and needs more memory.
	maxResponseBytes = 32 << 20

	// Only maxLargeReads calls read more than smallResponseBytes at once. This
	// bounds all bodies together to 78 MiB instead of 512 MiB.
	smallResponseBytes = 1 << 20
	maxLargeReads      = 2
)

// loopHeader marks every request of a Client.
const loopHeader = "Dmt-Upstream-Request"

// IsForwarded reports whether r comes from the Client of some member.
func IsForwarded(r *http.Request) bool { return r.Header.Get(loopHeader) != "" }

// Response is a successful response. Data is valid JSON, and null if there was none.
type Response struct {
	Data            json.RawMessage
	Warnings, Infos []string
}

// Error is a failed call, in the terms of the Prometheus API. If the query is at
// fault, Status and Type are 400 and "bad_data", or 422 and "execution". Otherwise
// they are 503, and "unavailable" or "timeout". Message names the upstream and
// the cause, and contains no credential.
type Error struct {
	Status  int
	Type    string
	Message string
}

func (e *Error) Error() string { return e.Message }

// Result classifies a call for metrics.
type Result string

// The results of a call.
const (
	ResultOK          Result = "ok"
	ResultBadQuery    Result = "bad_query"
	ResultTooLarge    Result = "too_large"
	ResultOverload    Result = "overload"
	ResultTimeout     Result = "timeout"
	ResultUnavailable Result = "unavailable"
	ResultCanceled    Result = "canceled"
)

// Results returns every Result.
func Results() []Result {
	return []Result{ResultOK, ResultBadQuery, ResultTooLarge, ResultOverload, ResultTimeout, ResultUnavailable, ResultCanceled}
}

var (
	errTooLarge = errors.New("response too large")
	errOverload = errors.New("queue full")
	errTimeout  = errors.New("timeout")
	errClosed   = errors.New("client closed")
)

// Client calls one upstream. It is safe for concurrent use.
type Client struct {
	base        string // the URL without credentials or a trailing slash
	timeout     time.Duration
	observe     func(Result, time.Duration)
	credentials *credentialLoader

	// Semaphores, acquired in this order.
	admitted, running, readingLarge chan struct{}

	closed context.Context
	close  context.CancelFunc
}

// New checks cfg and reads the credential files. It does not contact the upstream.
// An error is a *SettingError.
func New(cfg Config) (*Client, error) {
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	u, err := parseURL(cfg.URL)
	if err != nil {
		return nil, &SettingError{"", err}
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Dial == nil {
		cfg.Dial = new(net.Dialer).DialContext
	}
	loader := &credentialLoader{cfg: cfg, user: u.User}
	if err := loader.load(); err != nil {
		return nil, err
	}
	u.User = nil
	c := &Client{
		base: strings.TrimRight(u.String(), "/"), timeout: cmp.Or(cfg.Timeout, DefaultTimeout), observe: cfg.Observe, credentials: loader,
		admitted: make(chan struct{}, maxCalls+maxQueued), running: make(chan struct{}, maxCalls), readingLarge: make(chan struct{}, maxLargeReads),
	}
	c.closed, c.close = context.WithCancel(context.Background())
	return c, nil
}

// String returns the URL of the upstream without credentials.
func (c *Client) String() string { return c.base }

// Close fails current and future calls, and closes the connections. It is
// idempotent, and does nothing on a nil Client.
func (c *Client) Close() {
	if c != nil {
		c.close()
		c.credentials.closeIdleConnections()
	}
}

// Call calls /api/v1/<path> below the configured URL. The path is already escaped.
// The error is ctx.Err() if ctx ends first, and otherwise an *Error.
func (c *Client) Call(ctx context.Context, path string, form url.Values) (Response, error) {
	began := time.Now()
	bounded, cancel := context.WithTimeoutCause(ctx, c.timeout, errTimeout)
	defer cancel()
	bounded, abort := context.WithCancelCause(bounded)
	defer abort(nil)
	defer context.AfterFunc(c.closed, func() { abort(errClosed) })()

	creds := c.credentials.get()
	res, err := c.call(bounded, creds, path, form)
	result := ResultOK
	switch {
	case err == nil:
	case ctx.Err() != nil:
		result, err = ResultCanceled, ctx.Err()
	default:
		var e *Error
		result, e = c.classify(cmp.Or(context.Cause(bounded), err))
		e.Message = fmt.Sprintf("upstream Prometheus at %s: %s", c.base, e.Message)
		err = e
	}
	if c.observe != nil {
		c.observe(result, time.Since(began))
	}
	return res, err
}

func (c *Client) call(ctx context.Context, creds *credentials, path string, form url.Values) (Response, error) {
	if c.closed.Err() != nil {
		return Response{}, errClosed
	}
	select {
	case c.admitted <- struct{}{}:
		defer release(c.admitted)
	default:
		return Response{}, errOverload
	}
	if err := acquire(ctx, c.running); err != nil {
		return Response{}, err
	}
	defer release(c.running)

	req, err := c.newRequest(ctx, creds.header, path, form)
	if err != nil {
		return Response{}, err
	}
	// Unlike http.Client, a transport follows no redirects and keeps no cookies.
	res, err := creds.transport.RoundTrip(req)
	if err != nil {
		return Response{}, describeTransportError(err, creds.scrub)
	}
	defer func() { _ = res.Body.Close() }() // only read

	var body bytes.Buffer
	_, err = body.ReadFrom(io.LimitReader(res.Body, smallResponseBytes))
	if err == nil && body.Len() == smallResponseBytes && res.StatusCode == http.StatusOK {
		if err := acquire(ctx, c.readingLarge); err != nil {
			return Response{}, err
		}
		defer release(c.readingLarge)
		return decodeLarge(res, body.Bytes(), creds.scrub)
	}
	if err != nil {
		return Response{}, describeTransportError(err, creds.scrub)
	}
	return decode(res.StatusCode, res.Header, body.Bytes(), creds.scrub)
}

// decodeLarge reads and decodes the rest of a response whose body began with head.
func decodeLarge(res *http.Response, head []byte, scrub func(string) string) (Response, error) {
	body, err := io.ReadAll(io.LimitReader(io.MultiReader(bytes.NewReader(head), res.Body), maxResponseBytes+1))
	switch {
	case err != nil:
		return Response{}, describeTransportError(err, scrub)
	case len(body) > maxResponseBytes:
		return Response{}, errTooLarge
	}
	return decode(res.StatusCode, res.Header, body, scrub)
}

func acquire(ctx context.Context, semaphore chan<- struct{}) error {
	select {
	case semaphore <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func release(semaphore <-chan struct{}) { <-semaphore }

// postPaths accept POST in Prometheus 2 and 3, which keeps long queries out of the URL.
var postPaths = []string{"query", "query_range", "query_exemplars", "labels", "series", "format_query"}

func (c *Client) newRequest(ctx context.Context, header http.Header, path string, form url.Values) (*http.Request, error) {
	// A label name is part of the path, and a proxy would resolve ".." in it.
	unescaped, err := url.PathUnescape(path)
	if err != nil || strings.ContainsAny(path, "?#") || slices.Contains(strings.Split(unescaped, "/"), "..") {
		return nil, badData(fmt.Sprintf("invalid API path %q", path))
	}
	method, target, body := http.MethodGet, c.base+"/api/v1/"+path, io.Reader(nil)
	if slices.Contains(postPaths, path) {
		method, body = http.MethodPost, strings.NewReader(form.Encode())
	} else if len(form) > 0 {
		target += "?" + form.Encode()
	}
	req, err := http.NewRequestWithContext(ctx, method, target, body)
	if err != nil {
		return nil, badData(fmt.Sprintf("invalid API path %q", path))
	}
	req.Header = header.Clone()
	if method == http.MethodPost {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		// Lets net/http retry if the upstream has closed an idle connection. It is not sent.
		req.Header["Idempotency-Key"] = nil
	}
	return req, nil
}

// classify converts the error of a call whose caller is still waiting.
func (c *Client) classify(err error) (Result, *Error) {
	var e *Error
	switch {
	case errors.Is(err, errTooLarge):
		return ResultTooLarge, execution(fmt.Sprintf(
			"the response exceeds %d MiB; select fewer series, aggregate them, or use a shorter range or a larger step", maxResponseBytes>>20))
	case errors.Is(err, errOverload):
		return ResultOverload, unavailable(fmt.Sprintf("%d requests are already waiting for it; check its load, and retry", maxCalls+maxQueued))
	case errors.Is(err, errTimeout):
		return ResultTimeout, timeout(fmt.Sprintf(
			"no complete response within %v; check its load, narrow the query, or raise --prometheus-upstream-timeout", c.timeout))
	case !errors.As(err, &e): // errClosed
		return ResultUnavailable, unavailable("the request was aborted because this member is stopping; retry")
	case e.Type == typeTimeout:
		return ResultTimeout, e
	case e.Type == typeUnavailable:
		return ResultUnavailable, e
	}
	return ResultBadQuery, e
}

func describeTransportError(err error, scrub func(string) string) *Error {
	advice := "check that it is running, and that --prometheus-upstream is its address"
	var (
		unverified *tls.CertificateVerificationError
		notTLS     tls.RecordHeaderError
		op         *net.OpError
	)
	switch {
	case errors.As(err, &unverified):
		advice = "check the host name in --prometheus-upstream, and give its CA with --prometheus-upstream-ca"
	case errors.As(err, &notTLS):
		advice = "if it does not use TLS, begin --prometheus-upstream with http://"
	case errors.As(err, &op) && op.Op == "remote error": // a TLS alert
		advice = "if it requires a client certificate, check --prometheus-upstream-cert"
	}
	return unavailable(fmt.Sprintf("%s; %s", shorten(scrub(err.Error()), maxMessageBytes), advice))
}
