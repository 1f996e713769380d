package forward

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

// minCongestingBytes is the size from which a request can delay the heartbeats on the narrowest link by a timeout.
const minCongestingBytes = 16 << 10

// WithWorkTime returns a Forwarder for requests that may keep the leader busy for d, whatever their stall limit.
// It needs no Close.
func (f *Forwarder) WithWorkTime(d time.Duration) *Forwarder {
	patient := *f
	patient.workTime = d
	return &patient
}

// LimitAttempt returns a context that times out after AttemptTimeout without progress, or after the stall limit
// of ctx if that is shorter.
func (f *Forwarder) LimitAttempt(ctx context.Context) (context.Context, context.CancelFunc) {
	if limit, ok := progress.StallLimit(ctx); !ok || limit > AttemptTimeout {
		ctx = progress.WithStallLimit(ctx, AttemptTimeout)
	}
	return f.enforceStallLimit(ctx)
}

// enforceStallLimit returns a context that times out after the stall limit of ctx, if any, without progress.
func (f *Forwarder) enforceStallLimit(ctx context.Context) (context.Context, context.CancelFunc) {
	limit, ok := progress.StallLimit(ctx)
	if !ok {
		return ctx, func() {}
	}
	return progress.WithTimeout(ctx, max(limit, f.workTime), f.progressAt)
}

// progressAt returns when a write last advanced over a slow link. That is progress for all requests, because they
// share the link and the log.
func (f *Forwarder) progressAt() time.Time {
	replicated, forwarded := f.raftNode.SlowReplicationAt(), f.peers.SlowCallAt()
	if replicated.After(forwarded) {
		return replicated
	}
	return forwarded
}

// waitUntilDeposed is called when this member has lost contact with leader. It returns when another member leads,
// progress stops or ctx ends.
func (f *Forwarder) waitUntilDeposed(ctx context.Context, leader *Leader) {
	ctx, cancel := progress.WithTimeout(ctx, AttemptTimeout, f.progressAt)
	defer cancel()

	for seen := leader; ctx.Err() == nil; {
		current := f.Leader()
		isClosed := current == seen
		if isClosed || current.Address != "" && current.Address != leader.Address {
			return
		}

		seen = current
		select {
		case <-current.Changed.Done():
		case <-ctx.Done():
		}
	}
}
