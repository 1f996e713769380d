// Package ingest is the write path. It accepts batches of sketches, raw values
// and the points of other protocols on any member, and has the leader store
// each of them exactly once.
package ingest

import (
	"context"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/assembly"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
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

	// MemoryScale multiplies the memory for the assembly of classic histograms. Zero means 1.
	MemoryScale float64

	// CallerByName returns the holder of the named token, or nil.
	CallerByName func(name string) *auth.Caller
}

// Ingester accepts writes on any member. It is safe for concurrent use.
type Ingester struct {
	node         *raftfsm.Node
	forwarder    *forward.Forwarder
	limiter      *validate.Limiter
	metrics      *metrics.Metrics
	errs         rpcerr.Mapper
	callerByName func(name string) *auth.Caller
	protocols    map[string]Protocol // by name; read-only while serving

	toLeader  *coalescer // used while following
	toLog     *coalescer // used while leading
	producers producerPool
	quota     nodeQuota
	assembler assembly.Assembler // used while leading

	forgetting chan struct{} // holds a token while streams are chosen and forgotten
	stop       context.CancelFunc
	background sync.WaitGroup
}

// New returns an Ingester, which the caller must close.
func New(cfg Config) *Ingester {
	in := &Ingester{
		node: cfg.Node, forwarder: cfg.Forwarder, limiter: cfg.Limiter, metrics: cfg.Metrics, errs: cfg.Errors, callerByName: cfg.CallerByName,
		protocols:  make(map[string]Protocol),
		producers:  producerPool{now: cfg.Node.Now},
		assembler:  assembly.Assembler{MaxBytes: int(cfg.MemoryScale * assembly.DefaultMaxBytes)},
		forgetting: make(chan struct{}, 1),
	}
	in.toLeader = newCoalescer(in.withRecover(in.forwardRequests), 0)
	in.toLog = newCoalescer(in.withRecover(in.commitRequests), lingerTime)
	var ctx context.Context
	ctx, in.stop = context.WithCancel(context.Background())
	in.background.Go(func() { in.expireStreams(ctx) })
	in.background.Go(func() { in.assembleClassic(ctx) })
	return in
}

// Close cancels coalesced calls and background work, and waits for them.
func (in *Ingester) Close() {
	in.stop()
	in.background.Wait()
	in.toLeader.close()
	in.toLog.close()
}

// newValidator returns a Validator for the current settings and log clock.
func (in *Ingester) newValidator() (validate.Validator, error) {
	cluster, ok := in.node.Store().Cluster()
	if !ok {
		return validate.Validator{}, rpcerr.ErrNotLeader
	}
	// Check this before reading the clock: once synchronized, it stays so for the term.
	unsynced := !in.node.ClockSettled()
	validator := validate.NewValidator(cluster, in.node.ClockMs())
	// Expired buckets stay closed after the retention grows or the clock is set back.
	validator.Oldest = max(validator.Oldest, in.node.Store().KeptFrom())
	validator.ClockUnsynced = unsynced
	return validator, nil
}
