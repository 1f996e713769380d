package attempt

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"strconv"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

// maxEarnedPause bounds the pause that a long attempt may make. A larger value survives more lost packets in a row,
// and a smaller one leaves a dead server sooner.
const maxEarnedPause = 30 * time.Second

// maxReadBytes bounds one read of a response, because net/http fills the whole buffer from a chunked body. A larger
// value hides progress on a narrow link, and a smaller one needs more system calls.
const maxReadBytes = 16 << 10

// HTTPClient sends HTTP requests.
type HTTPClient interface {
	Do(*http.Request) (*http.Response, error)
}

// Kind determines which signs of progress Do accepts for a request.
type Kind uint8

// The kinds of requests.
const (
	Call      Kind = iota // a query or command, which may keep the server busy for long
	StaleRead             // a Call that needs no leader
	Upload                // a write, whose time is mostly that of its transfer
	Watch                 // a stream with its own keep-alive messages, which needs neither reports nor probes
)

// Options describe an attempt.
type Options struct {
	Kind Kind

	// Limit is how long the attempt may go without progress. It must be positive. Except for a Watch, it grows
	// to half of the time for which the attempt has progressed, up to 30 s, since a retry would lose that work.
	Limit time.Duration

	// BodyLimit replaces a shorter Limit once the response has begun.
	BodyLimit time.Duration

	// Delays is shared by the attempts of a client. If it is nil, a distant server looks like a busy link.
	Delays *DelayMeter

	// OnConn, if not nil, is called with the attempt's connection, beneath any TLS.
	OnConn func(net.Conn)

	// OnDeadConn, if not nil, is called when the attempt stalls, or fails on a connection that was idle for longer
	// than Limit. A firewall may then have forgotten other connections too. It is called before the error is returned.
	OnDeadConn func()

	// OnSent, if not nil, is called on any goroutine when the whole request has been written. Until then, no server can
	// have executed it.
	OnSent func()

	// OnProgress, if not nil, is called on any goroutine for each sign of progress.
	OnProgress func()

	// OnRate, if not nil, is called on any goroutine with the speed at which the request arrives. That is 0 once it
	// has arrived.
	OnRate func(progress.Rate)

	// QueueMovedAt, if not nil, returns the latest progress of the requests that precede this one on its link. To
	// wait behind them is no stall.
	QueueMovedAt func() time.Time
}

// Do sends an RPC's request. If it stalls, Do or a read of the response's body fails with a *progress.StallError.
// The time between two reads of that body does not count. The caller must close it.
func Do(client HTTPClient, r *http.Request, o Options) (*http.Response, error) {
	a := &attempt{Options: o, began: time.Now()}
	a.lastProgressAt = a.began
	a.ctx, a.cancel = context.WithCancelCause(r.Context())

	a.mu.Lock() // abandon uses the timer, and may run before it is assigned
	a.timer = time.AfterFunc(o.Limit, a.abandon)
	a.mu.Unlock()

	stopProbes := func() {}
	if o.Kind != Watch {
		var id string
		id, stopProbes = a.startProbes(client, r)
		r.Header.Set(attemptHeader, formatHeader(o.Limit, id))
		r.Header.Set(directHeader, directValue)
	}

	pollInterval := max(o.Limit/reportsPerLimit, minReportInterval)
	if progress.MinClientRate.TimeFor(r.ContentLength) >= pollInterval {
		defer progress.Every(pollInterval, a.newAckPoller(SendQueueBytes))()
	}

	res, _, err := o.Delays.send(client, r.WithContext(httptrace.WithClientTrace(a.ctx, a.newTrace())))
	stopProbes()
	a.endRequest()

	if err != nil {
		defer a.cancel(nil)
		if stall := a.stallError(); stall != nil {
			err = &url.Error{Op: "Post", URL: r.URL.String(), Err: stall}
		}
		a.reportDeadConn(err)
		return nil, err
	}

	res.Body = responseBody{res.Body, a}
	return res, nil
}

// attempt is the state of one call of Do.
type attempt struct {
	Options
	began  time.Time
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer // calls abandon

	mu             sync.Mutex // guards the fields below, and orders the changes of timer
	lastProgressAt time.Time
	conn           net.Conn // nil until there is one
	wasConnIdle    bool     // conn was unused for longer than Limit
	hasReports     bool
	hasResponse    bool
}

func (a *attempt) newTrace() *httptrace.ClientTrace {
	return &httptrace.ClientTrace{
		// A TCP connection alone is no progress, because the kernel accepts it for a frozen server too.
		TLSHandshakeDone: func(_ tls.ConnectionState, err error) {
			if err == nil {
				a.restartTimer()
			}
		},
		GotConn: func(info httptrace.GotConnInfo) {
			conn := info.Conn
			if secure, ok := conn.(*tls.Conn); ok {
				conn = secure.NetConn()
			}
			if a.OnSent != nil {
				limitUnsentBytes(conn)
			}
			if a.OnConn != nil {
				a.OnConn(conn)
			}

			a.mu.Lock()
			defer a.mu.Unlock()
			a.conn = conn
			a.wasConnIdle = info.IdleTime > a.Limit
		},
		WroteRequest: func(info httptrace.WroteRequestInfo) {
			if info.Err == nil && a.OnSent != nil {
				a.OnSent()
			}
		},
		Got1xxResponse: func(_ int, header textproto.MIMEHeader) error {
			a.advance()
			if a.OnRate != nil {
				rate, _ := strconv.ParseInt(header.Get(attemptHeader), 10, 64) // 0 without the header
				a.OnRate(progress.Rate(rate))
			}

			a.mu.Lock()
			defer a.mu.Unlock()
			a.hasReports = true
			return nil
		},
	}
}

// SendQueueBytes returns the bytes in a socket that its peer has not acknowledged, or 0 if they are unknown.
func SendQueueBytes(conn net.Conn) int {
	sizeBytes, _ := readSendQueue(conn)
	return sizeBytes
}

// newAckPoller returns a function that records progress if TCP has delivered more of a large request since the
// previous call. That stands in for the reports that a proxy prevents, because on a narrow link a probe waits
// behind the upload.
func (a *attempt) newAckPoller(queueBytes func(net.Conn) int) (poll func()) {
	var previous int
	return func() {
		a.mu.Lock()
		conn, hasReports := a.conn, a.hasReports
		a.mu.Unlock()

		// The first bytes do not count: on a fast link they fill the buffer of a frozen server.
		// From then on, the queue changes only when the peer acknowledges bytes.
		queued := queueBytes(conn)
		if !hasReports && previous > 0 && queued != previous {
			a.advance()
		}
		previous = queued
	}
}

// advance records progress of the request or its response.
func (a *attempt) advance() {
	a.restartTimer()
	if a.OnProgress != nil {
		a.OnProgress()
	}
}

func (a *attempt) restartTimer() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lastProgressAt = time.Now()
	if !a.hasResponse { // from then on, the timer runs only during a read
		a.timer.Reset(a.allowedPause())
	}
}

// allowedPause returns how long the attempt may now go without progress. The caller holds a.mu.
func (a *attempt) allowedPause() time.Duration {
	pause := a.Limit
	if a.Kind != Watch {
		pause = max(pause, min(a.lastProgressAt.Sub(a.began)/2, maxEarnedPause))
	}
	if a.hasResponse {
		pause = max(pause, a.BodyLimit)
	}
	return pause
}

func (a *attempt) endRequest() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.hasResponse = true
	a.timer.Stop()
}

// abandon ends an attempt that has stalled.
func (a *attempt) abandon() {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.QueueMovedAt != nil && !a.hasResponse {
		if left := a.Limit - time.Since(a.QueueMovedAt()); left > 0 {
			a.timer.Reset(left)
			return
		}
	}

	// After an ordinary close, the kernel would still send the rest of the request, in competition with the retry.
	if tcp, ok := a.conn.(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(0) // fails only if the connection is closed
	}

	a.cancel(&progress.StallError{Limit: a.allowedPause().Round(time.Millisecond)})
}

// stallError returns nil unless the attempt has stalled. An HTTPClient may report only that it was cancelled.
func (a *attempt) stallError() error {
	if stall, ok := errors.AsType[*progress.StallError](context.Cause(a.ctx)); ok {
		return stall
	}
	return nil
}

// reportDeadConn calls OnDeadConn if err, which may be nil, casts doubt on the connection.
func (a *attempt) reportDeadConn(err error) {
	a.mu.Lock()
	isDead := a.wasConnIdle && !errors.Is(err, context.Canceled) || errors.As(err, new(*progress.StallError))
	a.mu.Unlock()

	if err != nil && isDead && a.OnDeadConn != nil {
		a.OnDeadConn()
	}
}

// responseBody abandons its attempt if a read gets no bytes in time.
type responseBody struct {
	body    io.ReadCloser
	attempt *attempt
}

func (b responseBody) Read(p []byte) (int, error) {
	a := b.attempt
	a.mu.Lock()
	a.timer.Reset(a.allowedPause())
	a.mu.Unlock()

	n, err := b.body.Read(p[:min(len(p), maxReadBytes)])
	a.timer.Stop()

	if n > 0 {
		a.advance()
	}
	if err != nil && !errors.Is(err, io.EOF) {
		err = cmp.Or(a.stallError(), err)
		a.reportDeadConn(a.stallError())
	}
	return n, err
}

func (b responseBody) Close() error {
	defer b.attempt.cancel(nil)
	return b.body.Close()
}
