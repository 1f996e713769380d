package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/window"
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

// attemptKey is the context key of an attemptInfo. Connect has no other way from a call to its HTTP request.
type attemptKey struct{}

// attemptInfo tells httpTransport about the attempt that a request belongs to.
type attemptInfo struct {
	attempt.Options
	firstAttemptAt time.Time // zero unless the attempt retries a query or command
	isCommand      bool      // the request has side effects; no streaming RPC has any
	isBackground   bool      // the attempt delivers recorded values, and no caller waits for it
	isReleaseCheck bool      // the request only tests whether the member states a supported release
}

// attemptFor returns the attempt of ctx, adapted to its request.
func attemptFor(ctx context.Context, request any) (info attemptInfo, ok bool) {
	info, ok = ctx.Value(attemptKey{}).(attemptInfo)
	if read, isRead := request.(interface{ GetRead() string }); isRead && read.GetRead() == window.Stale.String() {
		info.Kind = attempt.StaleRead
	}
	return info, ok
}

// adaptAttempt is an interceptor that applies attemptFor to unary RPCs, and marks the commands.
func adaptAttempt(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		if info, ok := attemptFor(ctx, r.Any()); ok {
			info.isCommand = r.Spec().IdempotencyLevel != connect.IdempotencyNoSideEffects
			ctx = context.WithValue(ctx, attemptKey{}, info)
		}
		return next(ctx, r)
	}
}

// errOutcomeUnknown is returned when the context ends before a call has succeeded or been rejected.
var errOutcomeUnknown = errors.New("gave up")

// errWithdrawn is returned when retryPolicy.shouldWithdraw or shouldRebuild ends a call.
var errWithdrawn = errors.New("withdrawn")

// retryPolicy controls how a call is retried. By default it is a background request, which is
// retried until they succeed or are rejected.
type retryPolicy struct {
	// isForeground marks a query or command, whose caller is waiting. Such a call has a short back-off.
	isForeground             bool
	retryPermanentRejections bool // keep retrying even if the cluster rejects the request permanently

	batchBytes int64      // if not 0, the call uploads a batch of this size, and waits for the uploadWindow
	clock      *waitClock // stands still during the call's long attempts

	// shouldWithdraw, if not nil, can end the call before an attempt, unless an earlier one has sent the whole request.
	shouldWithdraw func() bool
	// shouldRebuild, if not nil, can end the call likewise after the error clocks_differ.
	shouldRebuild func() bool
}

// callWithRetries calls f on one member after another until it succeeds, is permanently rejected,
// or ctx ends. In the last case the error wraps errOutcomeUnknown and the error of the last
// attempt.
func callWithRetries[R any](ctx context.Context, c *clusterConn, p retryPolicy, f func(context.Context, *member) (R, error)) (R, error) {
	var zero R
	r := retrier{conn: c, policy: p, firstAttemptAt: time.Now()}
	for try := 0; ctx.Err() == nil; try++ {
		upload, ok := c.uploads.acquire(ctx, p.batchBytes)
		if !ok {
			break
		}
		if r.isWithdrawn() {
			upload.end(errWithdrawn)
			return zero, errWithdrawn
		}

		m, turn, preferred := r.pickMember(try)
		attemptCtx, end := r.beginAttempt(ctx, turn, try, upload)
		res, err := f(attemptCtx, m)
		end()

		decision := classifyError(err)
		if r.authErrorCount > 0 && !p.isForeground && (err == nil || decision.kind == failureRejected) {
			c.clearAuthError()
		}
		if err == nil {
			upload.end(nil)
			c.recordRequestSuccess()
			if preferred {
				c.members.switchTo(m)
			}
			return res, nil
		}

		// Fail over before the next upload picks its member.
		next := r.handleFailure(ctx, turn, m, err, decision)
		upload.end(err)

		switch next {
		case stopRetrying:
			return zero, err
		case retryAfterBackoff:
			c.backOff(ctx, p, try, decision)
		}
	}
	return zero, contextEndedError(ctx, r.lastErr)
}

// retryStep is the step after a failed attempt.
type retryStep int

const (
	retryAtOnce retryStep = iota // unless the call's context has ended
	retryAfterBackoff
	stopRetrying
)

// retrier holds the state of one call across its attempts.
type retrier struct {
	conn           *clusterConn
	policy         retryPolicy
	firstAttemptAt time.Time // start of the first attempt
	lastAttemptAt  time.Time
	lastErr        error       // explains the failure if the call gives up
	wasSent        atomic.Bool // an attempt has written the whole of an upload

	// Numbers of failed attempts, by cause.
	memberErrorCount, timeoutCount, connectErrorCount, authErrorCount int

	redirectCount int // number of redirects to the leader since the last back-off

	// learnedLeader, if not nil, gets the next attempt. Later calls begin at a configured member again.
	learnedLeader *member
}

// isWithdrawn reports whether the policy ends the call before its next attempt.
func (r *retrier) isWithdrawn() bool {
	p := r.policy
	if p.shouldRebuild != nil && classifyError(r.lastErr).reason == api.ReasonClocksDiffer {
		return p.shouldRebuild()
	}
	return p.shouldWithdraw != nil && !r.wasSent.Load() && p.shouldWithdraw()
}

// pickMember returns the member for an attempt, and the turn of clusterConn.pickMember. preferred is true if the
// attempt tests whether the client's preferred member is back.
func (r *retrier) pickMember(try int) (m *member, turn context.Context, preferred bool) {
	m, turn = r.conn.pickMember()
	if r.learnedLeader != nil && !m.isLearned {
		m = r.learnedLeader
	}
	r.learnedLeader = nil

	if !r.policy.isForeground && try == 0 && !m.isLearned {
		m, preferred = r.conn.members.pickPreferredMemberIfDue(m)
	}
	return m, turn, preferred
}

// beginAttempt returns the context for one attempt, which also ends with turn.
func (r *retrier) beginAttempt(ctx, turn context.Context, try int, u *upload) (_ context.Context, end func()) {
	r.lastAttemptAt = time.Now()
	onProgress, resumeClock := r.policy.clock.beginAttempt(r.conn.stallLimit)

	info := attemptInfo{Options: attempt.Options{Limit: r.stallLimit(), Delays: &r.conn.transport.delays, OnProgress: onProgress}}
	info.isBackground = !r.policy.isForeground
	if u != nil {
		info.Kind = attempt.Upload
		info.OnProgress = func() {
			onProgress()
			u.recordProgress()
		}
		info.OnSent = func() { r.wasSent.Store(true) }
		info.OnRate = u.setRate
		info.QueueMovedAt = u.loadQueueMovedAt
	}
	if r.policy.isForeground && try > 0 {
		info.firstAttemptAt = r.firstAttemptAt
	}

	ctx, cancel := context.WithCancel(context.WithValue(ctx, attemptKey{}, info))
	stop := context.AfterFunc(turn, cancel)
	return ctx, func() {
		stop()
		cancel()
		resumeClock()
	}
}

// stallLimit returns how long the next attempt may go without progress. Each stall doubles the limit, as in TCP,
// because a congested link also delays the signs of progress.
func (r *retrier) stallLimit() time.Duration {
	const maxDoublings = 3

	limit := r.conn.stallLimit << min(r.timeoutCount, maxDoublings)
	if r.policy.isForeground {
		return limit
	}

	// A background request outlasts any outage, and must notice its end. So it allows only for its own bytes.
	return min(limit, r.conn.stallLimit+progress.MinClientRate.TimeFor(r.policy.batchBytes).Truncate(time.Second))
}

// handleFailure records a failed attempt on m, and prepares the next.
func (r *retrier) handleFailure(ctx, turn context.Context, m *member, err error, decision retryDecision) retryStep {
	if turn.Err() != nil && decision.kind == failureRetryable {
		// The client itself may have aborted the attempt, so its error says nothing about the cluster.
		return retryAtOnce
	}

	// The limit of a waitClock is a deadline, although it cancels the context.
	if cause := context.Cause(ctx); errors.Is(cause, context.DeadlineExceeded) && errors.Is(err, context.Canceled) {
		err = connect.NewError(connect.CodeDeadlineExceeded, cause)
	}

	// The error of an attempt that is cut short must not hide the cause. A gateway takes seconds to name its
	// unavailable cluster, and a member states its cause in time only if it knows the deadline.
	_, hasDeadline := ctx.Deadline()
	cutShort := ctx.Err() != nil || connect.CodeOf(err) == connect.CodeDeadlineExceeded
	hidesCluster := cutShort && classifyError(r.lastErr).reason == api.ReasonClusterUnavailable
	hidesCause := errors.Is(context.Cause(ctx), context.DeadlineExceeded) && !hasDeadline && connect.IsWireError(r.lastErr)
	hasStalled := time.Since(r.lastAttemptAt) >= r.conn.stallLimit
	hidesRejection := cutShort && !hasStalled && connect.CodeOf(r.lastErr) == connect.CodeResourceExhausted
	if !hidesCluster && !hidesCause && !hidesRejection {
		r.lastErr = err
	}

	if ctx.Err() != nil {
		// A member can hang and still report progress. It must not use up the time of every later call too.
		if time.Since(r.lastAttemptAt) > r.conn.stallLimit {
			r.conn.markFailed(m)
		}
		return retryAtOnce
	}
	if r.shouldStop(err, decision) {
		return stopRetrying
	}

	r.recordFailure(err, decision)
	if r.failOver(m, err, decision) {
		return retryAtOnce
	}
	return retryAfterBackoff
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
