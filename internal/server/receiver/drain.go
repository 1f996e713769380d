package receiver

import (
	"cmp"
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
)

const (
	// drainTimeout limits Drain. The wait for missing samples takes at most drainWaitPercent of that
	// time, or of the caller's shorter deadline. The wait should exceed the 5 s for which Prometheus
	// buffers samples, or more scrapes lack buckets. A longer wait delays transfers and shutdowns.
	drainTimeout     = 10 * time.Second
	drainWaitPercent = 60

	// drainPollInterval is the time between two checks of a drain's progress.
	drainPollInterval = 20 * time.Millisecond
)

// Drain makes all acknowledged samples durable before this member gives up its leadership. A failure is
// only logged, because a leader that cannot commit must still be able to step down.
//
// A cluster that holds the upgrade has no pending list. Drain then commits the waiting scrapes, and
// settles the held jumps. Further samples get a retryable error until resume is called.
func (rc *Receiver) Drain(ctx context.Context) (resume func()) {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()

	rc.pending.numDrains.Add(1)
	resume = func() { rc.pending.numDrains.Add(-1) }
	session := rc.pending.session.Load()

	var err error
	switch {
	case session == nil || !rc.Node.IsLeader():
	case rc.hasPendingList():
		err = rc.syncPending(ctx, session, false) // the format may only just have risen
	default:
		session.BeginDrain()
		resume = func() {
			session.EndDrain()
			rc.pending.numDrains.Add(-1)
		}
		err = rc.commitAllScrapes(ctx, session)
	}

	switch {
	case err != nil || !rc.Node.IsLeader():
	case rc.hasPendingList():
		err = rc.nameHeldValues(ctx)
	default:
		err = rc.commitRechecks(ctx, 0) // the next leader would not find them
	}
	if err != nil {
		rc.Errors.Log.Warn("pending scrapes of classic histograms not committed before stepping down", "error", err)
	}
	return resume
}

func (rc *Receiver) commitAllScrapes(ctx context.Context, session *assemblySession) error {
	deadline, _ := ctx.Deadline()
	sealAt := time.Now().Add(time.Until(deadline) * drainWaitPercent / 100)
	for ctx.Err() == nil && time.Now().Before(sealAt) && rc.Node.IsLeader() && session.AwaitsSamples(time.Now()) {
		time.Sleep(drainPollInterval)
	}

	var logLimiter throttle.Limiter[string]
	for !session.Seal() && rc.Node.IsLeader() {
		err := rc.commitDueScrapes(ctx, session, &logLimiter)
		if ctx.Err() != nil || err != nil && !rpcerr.Retryable(err) {
			return cmp.Or(err, ctx.Err())
		}
		time.Sleep(drainPollInterval) // requests may still be committing their batches
	}
	return nil
}
