// Package ingest is the write path of dmt's own clients. On any member, it accepts batches of sketches and raw
// values. The leader stores each of them exactly once.
package ingest

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// Config holds the dependencies of an Ingester.
type Config struct {
	Node      *raftfsm.Node
	Forwarder *forward.Forwarder
	Limiter   *validate.Limiter
	Metrics   *metrics.Metrics
	Errors    rpcerr.Mapper
}

// Ingester accepts writes on any member. It is safe for concurrent use.
type Ingester struct {
	Config

	forwardCoalescer *coalescer // groups the requests that a follower forwards to the leader
	commitCoalescer  *coalescer // groups the requests that the leader commits to the Raft log
	sendSpread       spreadEstimator
	producers        producerPool
	requestIDQuota   requestIDQuota
	clockAlarm       atomic.Pointer[clockAlarm] // the latest write that had to wait for the log clock
}

// New returns an Ingester, which the caller must close.
func New(cfg Config) *Ingester {
	in := &Ingester{Config: cfg, producers: producerPool{now: cfg.Node.Now}}
	in.forwardCoalescer = newCoalescer(in.withRecover(in.forwardRequests), 0)
	in.commitCoalescer = newCoalescer(in.withRecover(in.commitRequests), lingerTime)
	return in
}

// Close cancels coalesced calls, and waits for them.
func (in *Ingester) Close() {
	in.forwardCoalescer.close()
	in.commitCoalescer.close()
}

// SendSpread returns the time over which this member, as the leader, asks clients to spread their
// batches. It is 0 unless the cluster is busy.
func (in *Ingester) SendSpread() time.Duration { return in.sendSpread.spread() }

// CheckNotSplit returns an error if a restore or recovery keeps this member from accepting values. Every
// member checks that before it forwards a request, because the leader may not know of the restore.
func (in *Ingester) CheckNotSplit() error {
	if err := in.Node.Admits(); errors.Is(err, raftfsm.ErrSplitCluster) {
		return in.Errors.Map(err)
	}
	return nil
}

// NewValidator returns a Validator for the current settings and log clock.
func (in *Ingester) NewValidator() (validate.Validator, error) {
	cluster, ok := in.Node.Store().Cluster()
	if !ok {
		return validate.Validator{}, rpcerr.ErrNotLeader
	}
	// Check whether the log clock is synchronised before reading it. A synchronised clock stays
	// synchronised for the rest of the Raft term, so the reading that follows is valid.
	unsynced := !in.Node.ClockSettled()
	validator := validate.NewValidator(cluster, in.Node.ClockMs())

	// A jump of the log clock expires nothing, so it must not make values too old either. But keep rejecting writes
	// to expired buckets, even after the retention has grown or the clock was set back.
	expiryMs, _ := in.Node.Store().ClockHeld()
	validator.OldestStart = max(cluster.Tiers.MaxPast(expiryMs/1000), in.Node.Store().KeptFrom())
	validator.RetentionRules = in.Node.Store().RetentionRules()
	validator.ClockUnsynced = unsynced
	return validator, nil
}
