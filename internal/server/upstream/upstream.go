// Package upstream is the client for the Prometheus server to which a member forwards queries that
// dmt cannot evaluate. "dmt import" reads its source with the same client.
//
// The address and credentials come only from Config. A call takes just a path and a form, so no
// header from the member's own caller can reach the upstream. Redirects are never followed. Every
// request carries a header with which members detect a forwarding loop.
//
// At most maxConcurrentCalls calls run, and at most maxQueuedCalls wait. A response counts towards
// the memory of the query that requested it; see package querymem.
package upstream

import (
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

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

const (
	// maxConcurrentCalls limits the running calls. It is below Prometheus' default limit of 20
	// concurrent queries. A smaller value makes dashboards load more slowly.
	maxConcurrentCalls = 16

	// maxQueuedCalls limits the waiting calls, and is enough for the panels of several dashboards.
	// A larger value keeps more requests open while the upstream hangs.
	maxQueuedCalls = 256

	// maxResponseBytes limits a decompressed response to about a million samples. A larger value
	// allows larger queries, and needs more memory.
	maxResponseBytes = 32 << 20

	// smallResponseBytes limits the body of an error response.
	smallResponseBytes = 1 << 20

	// responseCopies is the number of copies of a body that exist while it is read and decoded.
	responseCopies = 3
)

// loopHeader is sent with every request to the upstream, so that a member that receives it can
// detect a forwarding loop.
const loopHeader = "Dmt-Upstream-Request"

// IsForwarded reports whether r was sent by the upstream Client of a member.
func IsForwarded(r *http.Request) bool { return r.Header.Get(loopHeader) != "" }

// Response is a successful response. Data is valid JSON, and is null if the response had no data.
// A response that is marked as partial has a warning.
type Response struct {
	Data            json.RawMessage
	Warnings, Infos []string
}

// Error describes a failed call in the terms of the Prometheus API. If the query is at fault,
// Status and Type are 400 and "bad_data", or 422 and "execution". Otherwise Status is 503, and Type
// is "unavailable" or "timeout". Message names the upstream and the cause, and contains no
// credentials.
type Error struct {
	Status  int
	Type    string
	Message string

	// ReceivedStatus is the HTTP status that the upstream sent, or 0 if the connection failed.
	ReceivedStatus int
}

func (e *Error) Error() string { return e.Message }

// IsTimeout reports whether the call took too long for the Client, the upstream or a proxy.
func (e *Error) IsTimeout() bool { return e.Type == errorTypeTimeout }

// Result is the outcome of a call to the upstream, as a label value for metrics.
type Result string

// These are the possible outcomes of a call to the upstream.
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
	errTooLarge = errors.New("upstream response is too large")
	errOverload = errors.New("too many upstream calls are queued")
	errTimeout  = errors.New("upstream call timed out")
	errClosed   = errors.New("upstream client is closed")
)

// Client calls one upstream. It is safe for concurrent use.
type Client struct {
	baseURL     string // the URL without credentials or a trailing slash
	timeout     time.Duration
	observeCall func(Result, time.Duration)
	credentials *credentialLoader

	// These channels are semaphores, which a call acquires in this order.
	queuedOrRunningCallSlots, runningCallSlots chan struct{}

	watchdog watchdog

	closeCtx    context.Context
	cancelCalls context.CancelFunc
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
	loader := &credentialLoader{cfg: cfg, urlUserinfo: u.User}
	if err := loader.load(); err != nil {
		return nil, err
	}
	u.User = nil
	c := &Client{
		baseURL: strings.TrimRight(u.String(), "/"), timeout: cmp.Or(cfg.Timeout, DefaultTimeout), observeCall: cfg.Observe, credentials: loader,
		queuedOrRunningCallSlots: make(chan struct{}, maxConcurrentCalls+maxQueuedCalls),
		runningCallSlots:         make(chan struct{}, maxConcurrentCalls),
	}
	c.closeCtx, c.cancelCalls = context.WithCancel(context.Background())
	c.watchdog.responsive, c.watchdog.markHang = context.WithCancel(context.Background())
	return c, nil
}

// String returns the URL of the upstream without credentials.
func (c *Client) String() string { return c.baseURL }

// Close fails current and future calls, and closes the connections. It is
// idempotent, and does nothing on a nil Client.
func (c *Client) Close() {
	if c != nil {
		// Pings start under the lock, so none can start after this.
		c.watchdog.mu.Lock()
		c.cancelCalls()
		c.watchdog.mu.Unlock()

		c.watchdog.pings.Wait()
		c.credentials.closeIdleConnections()
	}
}

// Call calls /api/v1/<path> below the configured URL. The path is already escaped.
// The error is ctx.Err() if ctx ends first, and otherwise an *Error.
func (c *Client) Call(ctx context.Context, path string, form url.Values) (res Response, err error) {
	err = c.run(ctx, func(ctx context.Context, creds *credentials) (err error) {
		res, err = c.roundTrip(ctx, creds, path, form)
		return err
	})
	return res, err
}

// run makes one call within the limits of the Client, and converts its error as Call describes.
func (c *Client) run(ctx context.Context, call func(context.Context, *credentials) error) error {
	began := time.Now()
	bounded, cancel := context.WithTimeoutCause(ctx, c.timeout, errTimeout)
	defer cancel()
	bounded, abort := context.WithCancelCause(bounded)
	defer abort(nil)
	defer context.AfterFunc(c.closeCtx, func() { abort(errClosed) })()

	err := c.runInSlot(bounded, call)
	result := ResultOK
	switch {
	case err == nil:
	case ctx.Err() != nil:
		result, err = ResultCanceled, ctx.Err()
	default:
		var e *Error
		result, e = c.classifyError(cmp.Or(context.Cause(bounded), err))
		e.Message = c.describeFailure(e.Message)
		err = e
	}
	if c.observeCall != nil {
		c.observeCall(result, time.Since(began))
	}
	return err
}

func (c *Client) describeFailure(cause string) string {
	if !c.credentials.cfg.IsSource {
		return fmt.Sprintf("upstream Prometheus at %s: %s", c.baseURL, cause)
	}

	asArgument := strings.NewReplacer("--prometheus-upstream ", "the URL ", "--prometheus-upstream,", "the URL,")
	return fmt.Sprintf("source at %s: %s", c.baseURL, asArgument.Replace(cause))
}

func (c *Client) runInSlot(ctx context.Context, call func(context.Context, *credentials) error) error {
	if c.closeCtx.Err() != nil {
		return errClosed
	}
	select {
	case c.queuedOrRunningCallSlots <- struct{}{}:
		defer releaseSlot(c.queuedOrRunningCallSlots)
	default:
		return errOverload
	}
	if err := acquireSlot(ctx, c.runningCallSlots); err != nil {
		return err
	}
	defer releaseSlot(c.runningCallSlots)

	return call(ctx, c.credentials.currentCredentials())
}

func (c *Client) roundTrip(ctx context.Context, creds *credentials, path string, form url.Values) (Response, error) {
	req, err := c.newRequest(ctx, creds.header, path, form)
	if err != nil {
		return Response{}, err
	}
	// Unlike http.Client, a transport follows no redirects and keeps no cookies.
	res, err := creds.transport.RoundTrip(req)
	if err != nil {
		return Response{}, describeTransportError(err, creds.redactSecrets)
	}
	defer func() { _ = res.Body.Close() }() // the body was only read, so a close error does not matter

	limit := int64(smallResponseBytes)
	if res.StatusCode == http.StatusOK {
		limit = maxResponseBytes + 1
	}
	body, err := io.ReadAll(&accountedReader{from: io.LimitReader(res.Body, limit), memory: querymem.From(ctx)})
	switch {
	case errors.As(err, new(*querymem.TooLargeError)):
		return Response{}, err // the upstream is not at fault
	case err != nil:
		return Response{}, describeTransportError(err, creds.redactSecrets)
	case len(body) > maxResponseBytes:
		return Response{}, errTooLarge
	}
	return decodeResponse(res.StatusCode, res.Header, body, creds.redactSecrets)
}

// accountedReader declares the memory for the body that it reads.
type accountedReader struct {
	from      io.Reader
	memory    *querymem.Account
	sizeBytes int
}

func (r *accountedReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	r.sizeBytes += n
	return n, cmp.Or(r.memory.Need(querymem.Upstream, responseCopies, r.sizeBytes), err)
}

func acquireSlot(ctx context.Context, semaphore chan<- struct{}) error {
	select {
	case semaphore <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func releaseSlot(semaphore <-chan struct{}) { <-semaphore }

// postPaths are the endpoints that accept POST in Prometheus 2 and 3. POST keeps long queries out
// of the URL.
var postPaths = []string{"query", "query_range", "query_exemplars", "labels", "series", "format_query"}

func (c *Client) newRequest(ctx context.Context, header http.Header, path string, form url.Values) (*http.Request, error) {
	// A label name is part of the path, and a proxy would resolve ".." in it.
	unescaped, err := url.PathUnescape(path)
	if err != nil || strings.ContainsAny(path, "?#") || slices.Contains(strings.Split(unescaped, "/"), "..") {
		return nil, badDataError(fmt.Sprintf("invalid API path %q", path))
	}
	method, target, body := http.MethodGet, c.baseURL+"/api/v1/"+path, io.Reader(nil)
	if slices.Contains(postPaths, path) {
		method, body = http.MethodPost, strings.NewReader(form.Encode())
	} else if len(form) > 0 {
		target += "?" + form.Encode()
	}
	req, err := http.NewRequestWithContext(ctx, method, target, body)
	if err != nil {
		return nil, badDataError(fmt.Sprintf("invalid API path %q", path))
	}
	req.Header = header.Clone()
	if method == http.MethodPost {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		// With this header, net/http retries the POST if the upstream has closed an idle
		// connection. The nil value keeps the header from being sent.
		req.Header["Idempotency-Key"] = nil
	}
	return req, nil
}

// classifyError converts the error of a call that the caller did not cancel into a Result and an
// *Error.
func (c *Client) classifyError(err error) (Result, *Error) {
	var e *Error
	switch {
	case errors.Is(err, errTooLarge):
		return ResultTooLarge, executionError(fmt.Sprintf(
			"the response exceeds %d MiB; select fewer series, aggregate them, or use a shorter range or a larger step", maxResponseBytes>>20))
	case errors.Is(err, errOverload):
		return ResultOverload, unavailableError(fmt.Sprintf("%d requests are already waiting for it; check its load, and retry", maxConcurrentCalls+maxQueuedCalls))
	case errors.Is(err, errTimeout):
		return ResultTimeout, timeoutError(fmt.Sprintf(
			"no complete response within %v; check its load, narrow the query, or raise --prometheus-upstream-timeout", c.timeout))
	case !errors.As(err, &e): // err must be errClosed: all other errors are handled above or are an *Error
		return ResultUnavailable, unavailableError("the request was aborted because this member is stopping; retry")
	case e.Type == errorTypeTimeout:
		return ResultTimeout, e
	case e.Type == errorTypeUnavailable:
		return ResultUnavailable, e
	}
	return ResultBadQuery, e
}

func describeTransportError(err error, redact func(string) string) *Error {
	advice := "check that it is running, and that --prometheus-upstream is its address"
	var op *net.OpError
	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		advice = "check the host name in --prometheus-upstream, and give its CA with --prometheus-upstream-ca"
	case errors.As(err, new(tls.RecordHeaderError)):
		advice = "if it does not use TLS, begin --prometheus-upstream with http://"
	case errors.As(err, &op) && op.Op == "remote error": // the upstream sent a TLS alert
		advice = "if it requires a client certificate, check --prometheus-upstream-cert"
	}
	return unavailableError(fmt.Sprintf("%s; %s", truncateText(redact(err.Error()), maxMessageBytes), advice))
}
