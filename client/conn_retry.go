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
	// Retries use exponential back-off with full jitter. The longest possible delay starts at
	// backoffMin and doubles up to backoffMax. The jitter spreads out clients that lost the cluster
	// at the same moment.
	backoffMin = 100 * time.Millisecond
	backoffMax = 10 * time.Second

	// backoffMaxDenied bounds the back-off of a batch while the cluster rejects the client's token.
	// A larger value reduces the load from clients with stale tokens; a smaller one delivers sooner
	// once the token is fixed.
	backoffMaxDenied = time.Minute

	// backoffMaxForeground bounds the back-off of a call whose caller is waiting.
	backoffMaxForeground = time.Second

	// backoffMaxShortened bounds the remaining wait of a retry whose back-off is cut short. That
	// happens on Flush, and when another request succeeds.
	backoffMaxShortened = 250 * time.Millisecond
)

// firstAttemptTimeKey is the context key for the start time of a call's first attempt.
// Retries send the elapsed time to the member in a header.
type firstAttemptTimeKey struct{}

// longAttemptsKey is the context key that marks a call which does less, or nothing, if its attempt has less time.
type longAttemptsKey struct{}

// errOutcomeUnknown is returned when the context ends before a call has succeeded or been rejected.
var errOutcomeUnknown = errors.New("gave up")

// retryPolicy controls how a call is retried. The zero value suits background requests, which are
// retried until they succeed or are rejected.
type retryPolicy struct {
	// isForeground marks a query or command, whose caller is waiting. Such a call has a short
	// back-off, and allows more time per attempt after a timeout.
	isForeground             bool
	retryPermanentRejections bool  // keep retrying even if the cluster rejects the request permanently
	maybeApplied             *bool // if not nil, set when a failed attempt may have taken effect
}

// callWithRetries calls f on one member after another until it succeeds, is permanently rejected,
// or ctx ends. In the last case the error wraps errOutcomeUnknown and the error of the last
// attempt.
func callWithRetries[R any](ctx context.Context, c *clusterConn, p retryPolicy, f func(context.Context, *member) (R, error)) (R, error) {
	var zero R
	r := retrier{conn: c, policy: p, firstAttemptAt: time.Now()}
	var last error
	for try := 0; ; try++ {
		if ctx.Err() != nil {
			return zero, contextEndedError(ctx, last)
		}
		m, turn := c.pickMember()
		if r.learnedLeader != nil && !m.isLearned {
			m = r.learnedLeader
		}
		r.learnedLeader = nil

		preferred := false
		if !p.isForeground && try == 0 && !m.isLearned {
			m, preferred = c.members.pickPreferredMemberIfDue(m)
		}
		attemptCtx, cancel := r.attemptContext(ctx, try)
		stop := context.AfterFunc(turn, cancel)
		res, err := f(attemptCtx, m)
		stop()
		cancel()
		decision := classifyError(err)
		if r.authErrorCount > 0 && !p.isForeground && (err == nil || decision.kind == failureRejected) {
			c.clearAuthError()
		}
		if err == nil {
			c.recordRequestSuccess()
			if preferred {
				c.members.switchTo(m)
			}
			return res, nil
		}
		if turn.Err() != nil && decision.kind == failureRetryable {
			// The client itself may have aborted the attempt, so its error says nothing about the cluster.
			p.recordMaybeApplied(decision)
			continue
		}
		// A gateway takes seconds to give up on a cluster, so the last attempt is often cut short. Its
		// error would hide the name of that cluster.
		cutShort := ctx.Err() != nil || connect.CodeOf(err) == connect.CodeDeadlineExceeded
		if !cutShort || classifyError(last).reason != api.ReasonClusterUnavailable {
			last = err
		}
		if ctx.Err() != nil {
			p.recordMaybeApplied(decision)
			return zero, contextEndedError(ctx, last)
		}
		if r.shouldStop(err, decision) {
			return zero, err
		}
		r.recordFailure(err, decision)
		if retryNow := r.failOver(m, err, decision); !retryNow {
			c.backOff(ctx, p, try, decision)
		}
	}
}

// retrier holds the state of one call across its attempts.
type retrier struct {
	conn           *clusterConn
	policy         retryPolicy
	firstAttemptAt time.Time // start of the first attempt

	// Numbers of failed attempts, by cause.
	memberErrorCount, timeoutCount, connectErrorCount, authErrorCount int

	redirectCount int // number of redirects to the leader since the last back-off

	// learnedLeader, if not nil, gets the next attempt. Later calls begin at a configured member again.
	learnedLeader *member
}

// attemptContext returns the context for one attempt, with its timeout. For a query or command,
// each attempt that times out doubles the timeout, at most three times.
func (r *retrier) attemptContext(ctx context.Context, try int) (context.Context, context.CancelFunc) {
	const maxDoublings = 3

	timeout := r.conn.attemptTimeout
	if r.policy.isForeground {
		timeout <<= min(r.timeoutCount, maxDoublings)
	}

	// Such a query would never time out and earn more. A third of its time is kept for another member.
	if deadline, ok := ctx.Deadline(); ok && ctx.Value(longAttemptsKey{}) != nil {
		timeout = min(max(timeout, time.Until(deadline)/3*2), r.conn.attemptTimeout<<maxDoublings)
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	if r.policy.isForeground && try > 0 {
		ctx = context.WithValue(ctx, firstAttemptTimeKey{}, r.firstAttemptAt)
	}
	return ctx, cancel
}

// shouldStop reports whether the call should return err instead of retrying.
func (r *retrier) shouldStop(err error, decision retryDecision) bool {
	final := decision.kind == failureRejected
	// This error may affect only one member, which could belong to another cluster, run another
	// version or hold a corrupt record. So allow as many such errors as there are members.
	if decision.reason == api.ReasonClusterID || r.policy.isForeground && isMemberSpecificError(err) {
		r.memberErrorCount++
		final = r.memberErrorCount >= len(r.conn.members.members)
	}
	return final && !r.policy.retryPermanentRejections
}

// recordFailure counts and reports a failed attempt that will be retried.
func (r *retrier) recordFailure(err error, decision retryDecision) {
	r.policy.recordMaybeApplied(decision)
	r.conn.recordFailure(err, r.policy)
	if decision.kind == failureDenied {
		r.authErrorCount++
		r.conn.reportAuthError(err, r.policy, r.authErrorCount)
	}
	if connect.CodeOf(err) == connect.CodeDeadlineExceeded {
		r.timeoutCount++
	}
}

// failOver chooses the member for the next attempt after an attempt on m has failed. It reports
// whether the next attempt should start without a back-off.
func (r *retrier) failOver(m *member, err error, decision retryDecision) (retryNow bool) {
	members := r.conn.members
	if decision.leaderAddress != "" && r.followLeader(m, decision.leaderAddress) {
		// Back off after every third redirect, in case members name each other as leader.
		if r.redirectCount++; r.redirectCount <= 2 {
			return true
		}
		r.redirectCount = 0
		return false
	}
	if connect.CodeOf(err) == connect.CodeResourceExhausted && decision.reason != api.ReasonTooMany {
		return false // the cluster is overloaded, so another member would not help
	}
	r.conn.markFailed(m)
	if !isConnectError(err) {
		return false
	}
	// Another member may be up, so back off only after all members have been tried.
	r.connectErrorCount++
	return r.connectErrorCount%len(members.members) != 0
}

// followLeader directs the next attempt to the leader that m has named, and reports whether it may go there.
func (r *retrier) followLeader(m *member, address string) bool {
	if r.conn.members.followLeader(m, address) {
		return true
	}

	r.learnedLeader = r.conn.discovery.findLeader(m, address)
	if r.learnedLeader == nil {
		return false
	}

	// Another configured member may work, so do not begin every call at this one.
	r.conn.markFailed(m)
	return true
}

// contextEndedError returns the error for a call whose context has ended. The result wraps last,
// the error of the last attempt, unless last is nil.
func contextEndedError(ctx context.Context, last error) error {
	if last == nil {
		return fmt.Errorf("%w: %w", errOutcomeUnknown, context.Cause(ctx))
	}
	return fmt.Errorf("%w: %w; last try: %w", errOutcomeUnknown, context.Cause(ctx), last)
}

// isMemberSpecificError reports whether err may be specific to one member, so that another member could
// succeed.
func isMemberSpecificError(err error) bool {
	switch connect.CodeOf(err) {
	case connect.CodeUnimplemented, connect.CodeInternal, connect.CodeDataLoss,
		connect.CodeUnauthenticated, connect.CodePermissionDenied:
		return true
	}
	d, _ := api.FromError(err)
	return d.GetReason() == api.ReasonMemberTooOld
}

// recordMaybeApplied sets *p.maybeApplied if the failed attempt may have taken effect.
func (p retryPolicy) recordMaybeApplied(decision retryDecision) {
	if p.maybeApplied != nil && decision.kind == failureRetryable {
		*p.maybeApplied = true
	}
}

// backOff sleeps between two attempts. The sleep grows with the number of attempts, and lasts at
// least as long as the cluster requested.
func (c *clusterConn) backOff(ctx context.Context, p retryPolicy, try int, decision retryDecision) {
	most, least := backoffMax, decision.retryAfter
	switch {
	case p.isForeground:
		most = backoffMaxForeground
	case decision.kind == failureDenied:
		most = backoffMaxDenied
	}
	bound := min(most, backoffMin<<min(try, 20))
	timer := time.NewTimer(least + time.Duration(c.randomFloat()*float64(bound)))
	defer timer.Stop()

	c.mu.Lock()
	wake := c.backoffInterrupt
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
	short := time.NewTimer(time.Duration(c.randomFloat() * float64(backoffMaxShortened)))
	defer short.Stop()
	select {
	case <-timer.C:
	case <-short.C:
	case <-ctx.Done():
	}
}
