// Package ingest is the write path. On any member, it accepts batches of sketches, raw values, and
// the points of OTLP and remote write. The leader stores each of them exactly once.
package ingest

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// Config holds the dependencies of an Ingester.
type Config struct {
	Node      *raftfsm.Node
	Forwarder *forward.Forwarder
	Limiter   *validate.Limiter
	Metrics   *metrics.Metrics
	Errors    rpcerr.Mapper

	// AssemblyBytes limits the memory for classic histograms. Zero means assembly.DefaultMaxBytes.
	AssemblyBytes int

	// MergeRules and IgnoreRules are those of the protocols. Series that they replace may be ended.
	MergeRules  intake.MergeRules
	IgnoreRules intake.IgnoreRules

	// CallerByName returns the holder of the named token, or nil.
	CallerByName func(name string) *auth.Caller

	// RecordOutcomes receives the outcomes of histogram points on the leader. It may be nil.
	RecordOutcomes func(*outcome.Tally)
}

// Ingester accepts writes on any member. It is safe for concurrent use.
type Ingester struct {
	raftNode           *raftfsm.Node
	forwarder          *forward.Forwarder
	cardinalityLimiter *validate.Limiter
	metrics            *metrics.Metrics
	errMapper          rpcerr.Mapper
	callerByName       func(name string) *auth.Caller
	recordOutcomes     func(*outcome.Tally)
	protocolsByName    map[string]Protocol // read-only once requests are served

	forwardCoalescer *coalescer // groups the requests that a follower forwards to the leader
	commitCoalescer  *coalescer // groups the requests that the leader commits to the Raft log
	sendSpread       spreadEstimator
	producers        producerPool
	layouts          layoutCache
	monitor          stream.Monitor
	heldPoints       heldPoints
	requestIDQuota   requestIDQuota
	assembler        assembly.Assembler // rebuilds classic histograms from their series; used only on the leader
	seriesTable      remotewrite.SeriesTable

	mergeRules   intake.MergeRules
	ignoreRules  intake.IgnoreRules
	retiredUnder atomic.Pointer[forward.Leader] // the leadership in which retireSeries has last returned

	// evictionLock is held while streams are selected and evicted. It is a channel so that waiting
	// for it can be cancelled.
	evictionLock    chan struct{}
	stopBackground  context.CancelFunc
	backgroundTasks sync.WaitGroup
}

// New returns an Ingester, which the caller must close.
func New(cfg Config) *Ingester {
	in := &Ingester{
		raftNode: cfg.Node, forwarder: cfg.Forwarder, cardinalityLimiter: cfg.Limiter, metrics: cfg.Metrics, errMapper: cfg.Errors, callerByName: cfg.CallerByName,
		protocolsByName: make(map[string]Protocol),
		producers:       producerPool{now: cfg.Node.Now},
		assembler:       assembly.Assembler{MaxBytes: cfg.AssemblyBytes},
		seriesTable:     remotewrite.SeriesTable{MaxBytes: cmp.Or(cfg.AssemblyBytes, assembly.DefaultMaxBytes) / seriesTableDivisor},
		mergeRules:      cfg.MergeRules,
		ignoreRules:     cfg.IgnoreRules,
		evictionLock:    make(chan struct{}, 1),
	}
	if in.recordOutcomes = cfg.RecordOutcomes; in.recordOutcomes == nil {
		in.recordOutcomes = func(*outcome.Tally) {}
	}
	in.forwardCoalescer = newCoalescer(in.withRecover(in.forwardRequests), 0)
	in.commitCoalescer = newCoalescer(in.withRecover(in.commitRequests), lingerTime)
	cfg.Node.BeforeStepDown(in.Drain)
	var ctx context.Context
	ctx, in.stopBackground = context.WithCancel(context.Background())
	in.backgroundTasks.Go(func() { in.runStreamExpiryLoop(ctx) })
	in.backgroundTasks.Go(func() { in.runAssemblyLoop(ctx) })
	in.backgroundTasks.Go(func() { in.runRecheckLoop(ctx) })
	in.backgroundTasks.Go(func() { in.runTableExpiryLoop(ctx) })
	if in.hasImportRules() {
		in.backgroundTasks.Go(func() { in.runRetirementLoop(ctx) })
	}
	return in
}

// Close cancels coalesced calls and background work, and waits for them.
func (in *Ingester) Close() {
	in.stopBackground()
	in.backgroundTasks.Wait()
	in.forwardCoalescer.close()
	in.commitCoalescer.close()
}

// SendSpread returns the time over which this member, as the leader, asks clients to spread their
// batches. It is 0 unless the cluster is busy.
func (in *Ingester) SendSpread() time.Duration { return in.sendSpread.spread() }

// checkNotSplit returns an error if a restore or recovery keeps this member from accepting values. Every
// member checks that before it forwards a request, because the leader may not know of the restore.
func (in *Ingester) checkNotSplit() error {
	if err := in.raftNode.Admits(); errors.Is(err, raftfsm.ErrSplitCluster) {
		return in.errMapper.Map(err)
	}
	return nil
}

// newValidator returns a Validator for the current settings and log clock.
func (in *Ingester) newValidator() (validate.Validator, error) {
	cluster, ok := in.raftNode.Store().Cluster()
	if !ok {
		return validate.Validator{}, rpcerr.ErrNotLeader
	}
	// Check whether the log clock is synchronised before reading it. A synchronised clock stays
	// synchronised for the rest of the Raft term, so the reading that follows is valid.
	unsynced := !in.raftNode.ClockSettled()
	validator := validate.NewValidator(cluster, in.raftNode.ClockMs())
	// Keep rejecting writes to expired buckets, even after the retention has grown or the clock was
	// set back.
	validator.OldestStart = max(validator.OldestStart, in.raftNode.Store().KeptFrom())
	validator.RetentionRules = in.raftNode.Store().RetentionRules()
	validator.ClockUnsynced = unsynced
	return validator, nil
}
