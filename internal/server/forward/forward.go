// Package forward runs requests on the leader and retries them through an
// election, so that clients may send any request to any member.
//
// A request is forwarded at most once. Only the member that received it from
// the client retries it.
package forward

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

const (
	// RetryTimeout is how long a request waits for a leader. It covers several elections, and stays
	// well below the 10 s after which OpenTelemetry SDKs drop an export.
	RetryTimeout = 5 * time.Second

	// AttemptTimeout bounds the time without progress in one attempt, so that an unresponsive leader
	// does not use up the caller's deadline.
	AttemptTimeout = 4 * time.Second

	// ProbeTimeout bounds the duration of a call to Probe.
	ProbeTimeout = time.Second

	minBackoff = 5 * time.Millisecond
	maxBackoff = 200 * time.Millisecond
)

// Node is the part of a raftfsm.Node that a Forwarder uses.
type Node interface {
	ID() string
	Address() string
	IsLeader() bool
	Leader() (id, address string)
	Changed() <-chan struct{}
	SlowReplicationAt() time.Time
}

// Forwarder tracks the leader and sends requests to it.
type Forwarder struct {
	raftNode      Node
	peers         *peer.Pool
	errMapper     rpcerr.Mapper
	onForward     func()
	leaderTracker *leaderTracker
	workTime      time.Duration // see WithWorkTime
}

// New starts tracking the leader of node. onForward is called for each
// attempt that goes to another member.
func New(node Node, pool *peer.Pool, errMapper rpcerr.Mapper, onForward func()) *Forwarder {
	return &Forwarder{raftNode: node, peers: pool, errMapper: errMapper, onForward: onForward, leaderTracker: startLeaderTracker(node.Leader, node.Changed)}
}

// Close stops tracking the leader and wakes all waiting requests.
func (f *Forwarder) Close() { f.leaderTracker.close() }

// Leader returns the current view of the leader.
func (f *Forwarder) Leader() *Leader { return f.leaderTracker.currentLeader() }

// TrackerMethod is a method expression such as dmtv1connect.TrackerClient.Status.
type TrackerMethod[Req, Res any] = func(dmtv1connect.TrackerClient, context.Context, *Req) (*Res, error)

// AtLeader runs a request on the leader. On the leader itself, it calls the function local. On a
// follower, it forwards the request with the RPC method remote. It retries during an election, and
// returns errors as *connect.Error.
//
// The request must be safe to repeat. A retry carries a flag, so that the leader can report the
// effect of an earlier attempt.
func AtLeader[Req, Res any](
	ctx context.Context, f *Forwarder, req *Req,
	local func(context.Context, *Req) (*Res, error),
	remote TrackerMethod[Req, Res],
) (*Res, error) {
	received := api.RequestHeader(ctx)
	forwarded := api.IsForwarded(received)
	since, repeated := api.RetryAge(received)
	began := time.Now()
	send := func(ctx context.Context, c *peer.Clients, req *Req) (*Res, error) {
		if repeated {
			header := f.forwardedHeader(ctx)
			api.SetRepeated(header, since+time.Since(began))
			ctx = api.WithHeader(ctx, header)
		}
		return remote(c.Tracker, ctx, req)
	}
	res, err := Retry(ctx, f, forwarded, func(ctx context.Context) (*Res, error) {
		if repeated {
			ctx = raftfsm.Repeated(ctx, since+time.Since(began))
		}
		res, err := Attempt(ctx, f, forwarded, req, local, send)
		repeated = true
		return res, err
	})
	if err != nil {
		return nil, f.errMapper.Map(err)
	}
	return res, nil
}

// WithCommandID returns a context for AtLeader that gives all attempts of a request the same ID. That is the
// ID in the request's header h, or else a new one.
func WithCommandID(ctx context.Context, h http.Header) context.Context {
	id := api.CommandID(h)

	// A new ID would hide the earlier attempts of a client that sends none.
	if _, isRetry := api.RetryAge(h); id == commandid.None && !isRetry {
		id = commandid.New()
	}
	return commandid.NewContext(ctx, id)
}

// Attempt runs a request on the leader, without retries. A request is never forwarded twice: if
// forwarded is true and this member is not the leader, Attempt returns rpcerr.ErrNotLeader.
func Attempt[Req, Res any](
	ctx context.Context, f *Forwarder, forwarded bool, req *Req,
	local func(context.Context, *Req) (*Res, error),
	remote func(context.Context, *peer.Clients, *Req) (*Res, error),
) (*Res, error) {
	if f.raftNode.IsLeader() {
		ctx, cancel := f.enforceStallLimit(ctx)
		defer cancel()
		return local(ctx, req)
	}
	v := f.Leader()
	if forwarded || v.Address == "" || v.Address == f.raftNode.Address() {
		return nil, rpcerr.ErrNotLeader
	}
	client, err := f.peers.Clients(v.Address)
	if err != nil {
		return nil, err
	}
	f.onForward()
	ctx, cancel := f.LimitAttempt(ctx)
	defer cancel()

	// A deposed leader cannot commit, so stop waiting when the leader changes. But a large request may
	// itself have delayed the heartbeats, and so would its retry.
	message, _ := any(req).(proto.Message)
	mayCongest := proto.Size(message) >= minCongestingBytes
	defer context.AfterFunc(v.Changed, func() {
		if mayCongest {
			f.waitUntilDeposed(ctx, v)
		}
		cancel()
	})()

	res, err := remote(api.WithHeader(ctx, f.forwardedHeader(ctx)), client, req)
	if err != nil {
		if d, _ := api.FromError(err); d.GetReason() == api.ReasonNotMember || d.GetReason() == api.ReasonNeedsTLS {
			// The leader has rejected this member's credentials. Return a retryable error, because
			// the client is not at fault and would drop its data after a denial.
			err = api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader, RetryAfterMs: api.ShortRetryMs}, "the leader rejects this member: %v", err)
		}
		return nil, rpcerr.Remote(err)
	}
	return res, nil
}

// Probe calls the member at address once, with a short timeout. Use it for optional information.
func Probe[Req, Res any](ctx context.Context, f *Forwarder, address string, req *Req, remote TrackerMethod[Req, Res]) (*Res, error) {
	c, err := f.peers.Clients(address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, ProbeTimeout)
	defer cancel()
	return remote(c.Tracker, api.WithHeader(ctx, f.forwardedHeader(ctx)), req)
}

type anonymousContextKey struct{}

// WithAnonymous marks a request that was admitted without credentials, so that
// it is forwarded with api.AnonymousHeader.
func WithAnonymous(ctx context.Context) context.Context {
	return context.WithValue(ctx, anonymousContextKey{}, true)
}

// IsAnonymous reports whether ctx was marked by WithAnonymous.
func IsAnonymous(ctx context.Context) bool { return ctx.Value(anonymousContextKey{}) != nil }

// forwardedHeader returns the header with which the request of ctx is forwarded.
func (f *Forwarder) forwardedHeader(ctx context.Context) http.Header {
	h := http.Header{}
	h.Set(api.ForwardedHeader, f.raftNode.ID())
	api.SetCommandID(h, commandid.FromContext(ctx))
	if IsAnonymous(ctx) {
		h.Set(api.AnonymousHeader, "1")
	}
	return h
}

// Retry calls try until it succeeds, fails permanently, or RetryTimeout has passed. A forwarded
// request is tried once, because the forwarding member retries it.
//
// The context of try has the rest of the stall limit, which try must apply to its waits for other members.
func Retry[Res any](ctx context.Context, f *Forwarder, forwarded bool, try func(context.Context) (Res, error)) (Res, error) {
	// End the attempts shortly before the client gives up, so that the client receives the
	// cause of the failure.
	shorten := func(d time.Duration) time.Duration { return d - min(d/10, time.Second) }

	began := time.Now()
	until := began.Add(RetryTimeout)
	if limit, ok := progress.WaitLimit(ctx); ok {
		until = began.Add(min(RetryTimeout, shorten(limit)))
	}
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, shorten(time.Until(deadline)))
		defer cancel()
	}
	stallLimit, hasStallLimit := progress.StallLimit(ctx)
	stallsAt := began.Add(shorten(stallLimit))

	backoff := minBackoff
	for {
		tryCtx := ctx
		if hasStallLimit {
			tryCtx = progress.WithStallLimit(ctx, time.Until(stallsAt))
		}

		view := f.Leader()
		res, err := try(tryCtx)
		if err == nil || forwarded || !rpcerr.Retryable(err) || !time.Now().Add(backoff).Before(until) {
			return res, err
		}
		// Jitter spreads out the retries of the requests that an election has delayed.
		wait := min(backoff/2+rand.N(backoff), time.Until(until))
		if errors.Is(err, rpcerr.ErrNotLeader) {
			// A retry is useless until there is a new leader, so wait for the longest backoff. A
			// leader change ends the wait early.
			wait = min(maxBackoff, time.Until(until))
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-view.Changed.Done():
		case <-ctx.Done():
		}
		timer.Stop()
		if ctx.Err() != nil {
			return res, errors.Join(err, ctx.Err())
		}
		if hasStallLimit && !time.Now().Before(stallsAt) {
			return res, errors.Join(err, context.DeadlineExceeded)
		}
		backoff = min(2*backoff, maxBackoff)
	}
}
