// Package receiver is the write path of Prometheus and OpenTelemetry: the handlers of remote write and OTLP, and the
// leader's side of "dmt import". It turns points into batches of streams, which share the validation, the limits and
// the Raft log of package ingest.
package receiver

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// Config holds the dependencies of a Receiver.
type Config struct {
	ingest.Config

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

// Receiver accepts points on any member. It is safe for concurrent use.
type Receiver struct {
	Config
	core            *ingest.Ingester
	protocolsByName map[string]Protocol // read-only once requests are served
	startedAt       time.Time

	layouts     layoutCache
	monitor     stream.Monitor
	heldPoints  heldPoints
	pending     pendingList
	seriesTable remotewrite.SeriesTable

	retiredUnder atomic.Pointer[forward.Leader] // the leadership in which retireSeries has last returned

	// evictionLock is held while streams are selected and evicted. It is a channel so that waiting
	// for it can be cancelled.
	evictionLock    chan struct{}
	stopBackground  context.CancelFunc
	backgroundTasks sync.WaitGroup
}

// New returns a Receiver, which the caller must close. core must have been created with cfg.Config.
func New(core *ingest.Ingester, cfg Config) *Receiver {
	rc := &Receiver{
		Config:          cfg,
		core:            core,
		startedAt:       time.Now(),
		protocolsByName: make(map[string]Protocol),
		pending:         pendingList{sessionLock: make(chan struct{}, 1), syncs: make(chan pendingSync)},
		seriesTable:     remotewrite.SeriesTable{MaxBytes: cmp.Or(cfg.AssemblyBytes, assembly.DefaultMaxBytes) / seriesTableDivisor},
		evictionLock:    make(chan struct{}, 1),
	}
	if rc.RecordOutcomes == nil {
		rc.RecordOutcomes = func(*outcome.Tally) {}
	}
	var ctx context.Context
	ctx, rc.stopBackground = context.WithCancel(context.Background())
	rc.pending.closed = ctx.Done()
	rc.backgroundTasks.Go(func() { rc.runPendingWriter(ctx) })
	rc.backgroundTasks.Go(func() { rc.runStreamExpiryLoop(ctx) })
	rc.backgroundTasks.Go(func() { rc.runAssemblyLoop(ctx) })
	rc.backgroundTasks.Go(func() { rc.runRecheckLoop(ctx) })
	rc.backgroundTasks.Go(func() { rc.runTableExpiryLoop(ctx) })
	if rc.hasImportRules() {
		rc.backgroundTasks.Go(func() { rc.runRetirementLoop(ctx) })
	}
	cfg.Node.BeforeDelete(rc.prepareDelete)
	return rc
}

// Close cancels background work, and waits for it.
func (rc *Receiver) Close() {
	rc.stopBackground()
	rc.backgroundTasks.Wait()
}
