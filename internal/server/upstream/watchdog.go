package upstream

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"time"
)

// A slow call does not show whether the upstream hangs or the query is heavy. This file tells them apart
// with a trivial query, the ping, so that callers who can do without the upstream stop waiting for it.

const (
	// pingAfter is how long an optional call runs before a ping is sent. A larger value notices a hang
	// later, and a smaller one pings a healthy upstream more often.
	pingAfter = time.Second

	// pingTimeout is the time without a response to a ping after which the upstream counts as hanging.
	// A larger value delays the first queries of a hang for longer. A smaller one gives up on an upstream
	// that is only busy.
	pingTimeout = 5 * time.Second

	// pingQuery selects no series, but passes through the upstream's query queue and storage.
	pingQuery = "dmt_upstream_ping"
)

// ErrHanging is wrapped by the error of an optional call that was skipped or aborted.
var ErrHanging = errors.New("has not answered a trivial query")

// watchdog tracks whether the upstream hangs.
type watchdog struct {
	pings sync.WaitGroup

	mu         sync.Mutex
	isPinging  bool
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
		timer := time.AfterFunc(pingAfter, c.startPings)
		res, err := c.Call(bounded, path, form)
		if !errors.Is(err, context.DeadlineExceeded) {
			timer.Stop()
		}

		if err == nil || responsive.Err() == nil {
			return res, err
		}
	}
	return Response{}, fmt.Errorf("upstream Prometheus at %s %w within %v; check its load", c.baseURL, ErrHanging, pingTimeout)
}

// startPings pings the upstream in the background until it responds, unless that is under way.
func (c *Client) startPings() {
	w := &c.watchdog
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.isPinging || c.closeCtx.Err() != nil {
		return
	}
	w.isPinging = true
	markHang := w.markHang

	w.pings.Go(func() {
		for c.pingTimesOut() {
			markHang()
		}

		w.mu.Lock()
		defer w.mu.Unlock()

		w.isPinging = false
		if w.responsive.Err() != nil {
			w.responsive, w.markHang = context.WithCancel(context.Background())
		}
	})
}

// pingTimesOut sends one ping. An error in time is no hang, because it delays no caller. The ping needs
// no slot, since heavy queries may hold them all.
func (c *Client) pingTimesOut() bool {
	ctx, cancel := context.WithTimeout(c.closeCtx, pingTimeout)
	defer cancel()

	_, err := c.roundTrip(ctx, c.credentials.currentCredentials(), "query", url.Values{"query": {pingQuery}})
	return err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded)
}
