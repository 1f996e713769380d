package upstream

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"
)

// A slow call does not show whether the upstream hangs or the query is heavy. This file tells them apart
// with a trivial query, the ping, so that callers who can do without the upstream stop waiting for it.

const (
	// pingAfter is how long an optional call runs before a ping is sent. A larger value notices a hang
	// later, and a smaller one pings a healthy upstream more often.
	pingAfter = time.Second

	// minPatience is the time without a response to a ping after which a fast upstream counts as hanging.
	// A larger value delays the first queries of a hang for longer. A smaller one aborts calls when the
	// upstream becomes busy.
	minPatience = 5 * time.Second

	// pingTimeout is how long a ping waits for a late response, and equals the wait for forwarded steps.
	// A larger value notices later that lost connections work again. A smaller one gives up on an upstream
	// that is only slow.
	pingTimeout = 20 * time.Second

	// pingQuery selects no series, but passes through the upstream's query queue and storage.
	pingQuery = "dmt_upstream_ping"
)

// ErrHanging is wrapped by the error of an optional call that was skipped or aborted.
var ErrHanging = errors.New("has not answered a trivial query")

// watchdog tracks whether the upstream hangs.
type watchdog struct {
	pings sync.WaitGroup

	mu         sync.Mutex
	pingPath   string          // the endpoint that is being pinged, or ""
	hasSuccess bool            // an optional call of that endpoint has succeeded during the current ping
	lastDelay  time.Duration   // of the last ping that was answered
	responsive context.Context // ends when a hang begins, and is replaced when it ends
	markHang   context.CancelFunc
}

// CallOptional is Call for a caller who can do without the response. While the upstream hangs, it fails at
// once with ErrHanging. Pings in the background find out when the hang ends.
func (c *Client) CallOptional(ctx context.Context, path string, form url.Values) (Response, error) {
	w := &c.watchdog
	w.mu.Lock()
	responsive := w.responsive
	w.mu.Unlock()

	if responsive.Err() == nil {
		bounded, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(responsive, cancel)()

		// A caller may give up before pingAfter, so that must not stop the timer.
		timer := time.AfterFunc(pingAfter, func() { c.startPings(path) })
		res, err := c.Call(bounded, path, form)
		if !errors.Is(err, context.DeadlineExceeded) {
			timer.Stop()
		}
		if err == nil {
			w.recordSuccess(path)
		}

		if err == nil || responsive.Err() == nil {
			return res, err
		}
	}
	return Response{}, fmt.Errorf("upstream Prometheus at %s %w in time; check its load", c.baseURL, ErrHanging)
}

// startPings pings the upstream in the background until it responds in time, unless that is under way.
// Instant and range queries may take different routes, so the endpoint follows that of the slow call.
func (c *Client) startPings(slowPath string) {
	w := &c.watchdog
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.pingPath != "" || c.closeCtx.Err() != nil {
		return
	}
	path := "query_range"
	if slowPath == "query" {
		path = slowPath
	}
	w.pingPath = path

	w.pings.Go(func() {
		for isSettled := false; !isSettled; {
			isSettled = c.checkUpstream(path)
		}

		w.mu.Lock()
		defer w.mu.Unlock()
		w.pingPath = ""
	})
}

// checkUpstream sends one ping, and begins or ends a hang. It reports whether the ping returned in time.
// If not, another must follow, because a late response may be the end of a hang or the usual delay.
func (c *Client) checkUpstream(path string) (isSettled bool) {
	w := &c.watchdog
	w.mu.Lock()
	w.hasSuccess = false
	patience := min(max(minPatience, 2*w.lastDelay), pingTimeout)
	w.mu.Unlock()

	began := time.Now()
	answered := make(chan bool, 1)
	go func() { answered <- c.ping(path) }()

	var isAnswered bool
	select {
	case isAnswered = <-answered:
	case <-time.After(patience):
		w.beginHang()
		isAnswered = <-answered
	}
	delay := time.Since(began)

	// A quick failure delays no caller. A slow one does, such as the timeout of a proxy.
	if !isAnswered && delay >= pingAfter {
		w.beginHang()
		return false
	}
	w.endHang(delay)
	return delay < patience
}

// ping reports whether the upstream has evaluated or rejected the trivial query. It needs no slot, since
// heavy queries may hold them all.
func (c *Client) ping(path string) bool {
	ctx, cancel := context.WithTimeout(c.closeCtx, pingTimeout)
	defer cancel()

	form := url.Values{"query": {pingQuery}}
	if path == "query_range" {
		now := strconv.FormatInt(time.Now().Unix(), 10)
		form.Set("start", now)
		form.Set("end", now)
		form.Set("step", "1")
	}

	_, err := c.roundTrip(ctx, c.credentials.currentCredentials(), path, form)
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Status != http.StatusServiceUnavailable
	}
	return err == nil
}

func (w *watchdog) recordSuccess(path string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if path == w.pingPath {
		w.hasSuccess = true
	}
}

// beginHang aborts the optional calls, unless one has overtaken the ping.
func (w *watchdog) beginHang() {
	w.mu.Lock()
	defer w.mu.Unlock()

	if !w.hasSuccess {
		w.markHang()
	}
}

func (w *watchdog) endHang(delay time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.lastDelay = delay
	if w.responsive.Err() != nil {
		w.responsive, w.markHang = context.WithCancel(context.Background())
	}
}
