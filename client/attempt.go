package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

const (
	// The delay between attempts is random, from zero to a bound that doubles from backoffMin to
	// backoffMax. The jitter spreads out the retries of clients that lost the cluster at the same
	// moment.
	backoffMin = 100 * time.Millisecond
	backoffMax = 10 * time.Second

	// backoffMaxDenied bounds the back-off of a batch while the cluster rejects the client's token.
	// A larger value reduces the load from clients with stale tokens; a smaller one delivers sooner
	// once the token is fixed.
	backoffMaxDenied = time.Minute

	// backoffMaxForeground bounds the back-off of a call whose caller is waiting.
	backoffMaxForeground = time.Second

	// backoffMaxWoken bounds the rest of a back-off that was shortened by Flush or by the success
	// of another request.
	backoffMaxWoken = 250 * time.Millisecond
)

// firstAttemptKey is the context key for the start time of a call's first attempt. Retries send the
// elapsed time to the member in a header.
type firstAttemptKey struct{}

// errGaveUp is returned when the context ends before the outcome of a call is known.
var errGaveUp = errors.New("gave up")

// retryPolicy controls how a call is retried. The zero value suits background requests, which are
// retried until they succeed or are rejected.
type retryPolicy struct {
	foreground    bool  // a caller is waiting: back off briefly, and raise the timeout after a timeout
	retryRejected bool  // retry permanent rejections too
	maybeApplied  *bool // if not nil, set when a failed attempt may have taken effect
}

// attempt calls f on one member after another until it succeeds, is permanently rejected, or ctx
// ends. In the last case the error wraps errGaveUp and the error of the last attempt.
func attempt[R any](ctx context.Context, c *conn, p retryPolicy, f func(context.Context, *member) (R, error)) (R, error) {
	var zero R
	strange, slow, redirects, unheard, denials := 0, 0, 0, 0, 0
	began := time.Now()
	var last error
	for try := 0; ; try++ {
		if ctx.Err() != nil {
			return zero, gaveUpError(ctx, last)
		}
		m, preferred := c.members.pick(), false
		if !p.foreground && try == 0 {
			m, preferred = c.members.pickPreferred(m)
		}
		timeout := c.timeout
		if p.foreground {
			timeout <<= min(slow, 3)
		}
		attemptCtx, cancel := context.WithTimeout(ctx, timeout)
		if p.foreground && try > 0 {
			attemptCtx = context.WithValue(attemptCtx, firstAttemptKey{}, began)
		}
		res, err := f(attemptCtx, m)
		cancel()
		j := classify(err)
		if denials > 0 && !p.foreground && (err == nil || j.outcome == outcomeRejected) {
			c.clearDenial()
		}
		if err == nil {
			c.recordSuccess()
			if preferred {
				c.members.switchTo(m)
			}
			return res, nil
		}
		if ctx.Err() != nil {
			p.noteOutcome(j)
			return zero, gaveUpError(ctx, err)
		}
		last = err
		// A single member may belong to another cluster, run another version or hold a corrupt
		// record. Such an error is final only after as many attempts as there are members.
		ownFault := j.reason == api.ReasonClusterID || p.foreground && isMemberSpecific(err)
		if ownFault {
			strange++
		}
		if (ownFault && strange >= len(c.members.list) || !ownFault && j.outcome == outcomeRejected) && !p.retryRejected {
			return zero, err
		}
		p.noteOutcome(j)
		c.recordFailure(err, p)
		if j.outcome == outcomeDenied {
			denials++
			c.reportDenial(err, p, denials)
		}
		if connect.CodeOf(err) == connect.CodeDeadlineExceeded {
			slow++
		}
		if j.leader != "" && c.members.followLeader(m, j.leader) {
			if redirects++; redirects <= 2 {
				continue // follow a leader hint without back-off
			}
			redirects = 0
		} else if connect.CodeOf(err) != connect.CodeResourceExhausted || j.reason == api.ReasonTooMany {
			c.members.markFailed(m)
			if isConnectError(err) {
				if unheard++; unheard%len(c.members.list) != 0 {
					continue // one member is down, so try the next without back-off
				}
			}
		}
		c.backOff(ctx, p, try, j)
	}
}

// gaveUpError returns the error for a call whose context has ended. It wraps last, the error of the
// last attempt, unless that is nil.
func gaveUpError(ctx context.Context, last error) error {
	if last == nil {
		return fmt.Errorf("%w: %w", errGaveUp, context.Cause(ctx))
	}
	return fmt.Errorf("%w: %w; last try: %w", errGaveUp, context.Cause(ctx), last)
}

// isMemberSpecific reports whether err may be specific to one member, so that another member could
// succeed.
func isMemberSpecific(err error) bool {
	switch connect.CodeOf(err) {
	case connect.CodeUnimplemented, connect.CodeInternal, connect.CodeDataLoss,
		connect.CodeUnauthenticated, connect.CodePermissionDenied:
		return true
	}
	d, _ := api.FromError(err)
	return d.GetReason() == api.ReasonMemberTooOld
}

// noteOutcome sets *p.maybeApplied if the failed attempt may have taken effect.
func (p retryPolicy) noteOutcome(j retryDecision) {
	if p.maybeApplied != nil && j.outcome == outcomeRetry {
		*p.maybeApplied = true
	}
}

// backOff sleeps after the failed attempt number try, for at least the delay that the cluster
// requested.
func (c *conn) backOff(ctx context.Context, p retryPolicy, try int, j retryDecision) {
	most, least := backoffMax, j.retryAfter
	switch {
	case p.foreground:
		most = backoffMaxForeground
	case j.outcome == outcomeDenied:
		most = backoffMaxDenied
	}
	bound := min(most, backoffMin<<min(try, 20))
	timer := time.NewTimer(least + time.Duration(c.random()*float64(bound)))
	defer timer.Stop()

	c.mu.Lock()
	wake := c.wakeRetries
	c.mu.Unlock()
	if least > 0 {
		wake = nil // never shorten a delay that the cluster requested
	}
	select {
	case <-timer.C:
		return
	case <-ctx.Done():
		return
	case <-wake:
	}
	short := time.NewTimer(time.Duration(c.random() * float64(backoffMaxWoken)))
	defer short.Stop()
	select {
	case <-timer.C:
	case <-short.C:
	case <-ctx.Done():
	}
}
