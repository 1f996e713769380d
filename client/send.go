package client

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/distributed-median-tracker/dmt/window"
)

// sender delivers recorded values to the cluster exactly once, in bounded memory. It owns the
// client's background goroutines. Values pass through these steps:
//
//  1. The ticker or a flush takes the values from each source (a Recorder or MedianTracker), and
//     encodes them as deltas (send_flush.go).
//  2. The deltas wait until the source's next flush, and then move to the send queue (send_source.go,
//     send_queue.go). An overfull queue is merged into wider buckets (send_backlog.go).
//  3. Queued deltas are grouped into batches with sequence numbers (send_batch.go, send_producer.go).
//  4. The spool, if there is one, commits each batch before it is sent (send_spool.go).
//  5. A goroutine per batch sends it until the cluster acknowledges or rejects it (send_ack.go).
//     One that a former cluster may have waits for that cluster (send_set_aside.go).
//  6. Losses go to the logger and the callbacks (send_report.go), and to the cluster (send_losses.go).
//
// Every delta ends in exactly one way: it is acknowledged, lost, or merged into another delta.
// Until then the delta is pending. The Client type documents the lock order.
type sender struct {
	options     Options
	log         *slog.Logger
	conn        *clusterConn
	randomFloat func() float64   // returns a random number in [0, 1)
	now         func() time.Time // reads the clock that decides the current bucket
	burst       burstDetector
	metrics     metricTable
	clock       *waitClock // restarted by each completed batch

	ctx          context.Context // cancelled by Close to stop background work
	cancel       context.CancelFunc
	wg           sync.WaitGroup // counts all background goroutines
	tickerWakeup chan struct{}  // signals the ticker goroutine that a recorder or tracker was added

	drainMu     sync.Mutex // held while values move from recorders and trackers to the send queue
	spoolOpenMu sync.Mutex // held while the spool is being opened

	recoveredSource sourceState // owns the deltas that an earlier process left in the spool

	lockFreeOpenBucketStart atomic.Int64 // copy of openBucketStart for readers that do not hold mu
	// Unix time from which a recording call starts the next bucket instead of relying on the ticker
	rotationDeadlineNanos atomic.Int64
	// number of open buckets of values with explicit timestamps, summed over all handles
	timestampedBucketCount atomic.Int64

	mu               sync.Mutex // guards the fields below
	sources          map[*sourceState]struct{}
	losses           lossIndex
	lossReport       lossReport
	sendsLossesAlone bool  // a batch of values with a report was too large
	openBucketStart  int64 // start of the current bucket, in Unix seconds
	// random factor in [0, 1) for the delay of periodic flushes; drawn anew for each bucket
	flushJitter           float64
	requestedSpread       time.Duration // the send spread in the cluster's latest response
	sendSpread            time.Duration // the send spread in use; it follows requestedSpread when a bucket ends
	tickerStarted         bool
	closed                bool // Close was called; new recorders are rejected
	queue                 sendQueue
	spool                 *spoolWriter // nil if no spool is configured
	clusterInfo           clusterInfo
	producer              *producer
	batchesInFlight       map[*batch]struct{}
	isFetchingClusterInfo bool
	// set if backpressure has blocked a caller for backpressureTimeout; it disables backpressure
	// until a batch completes
	backpressureTimedOut bool
	batchDone            chan struct{} // closed and replaced whenever a batch completes
	pendingDropReports   []Dropped     // losses that have not been passed to OnDrop and the logger yet
	// reports of values moved to wider buckets, waiting for OnCoarsen and the logger
	pendingCoarsenReports []Coarsened
	reporterRunning       bool // a goroutine is running deliverReports
	reportingStopped      bool // Close has made the last calls of OnDrop and OnCoarsen
	warnedAfterClose      bool // the warning about values added after Close was logged
	nodeClock             nodeClock
	stats                 Stats
}

func newSender(conn *clusterConn, o Options) *sender {
	s := &sender{
		options:      o,
		log:          o.Logger,
		conn:         conn,
		randomFloat:  rand.Float64,
		now:          time.Now,
		clock:        newWaitClock(),
		tickerWakeup: make(chan struct{}, 1),
		sources:      make(map[*sourceState]struct{}),
		losses:       lossIndex{bySource: make(map[weak.Pointer[sourceState]]*lostValueTotals)},
		producer:     newProducer(),
		nodeClock:    nodeClock{steps: stepDetector{origin: time.Now()}, skippedSteps: make(map[*delta]time.Duration)},
		batchDone:    make(chan struct{}),

		queue:           sendQueue{setAsideBatches: make(map[*batch]*setAsideState)},
		batchesInFlight: make(map[*batch]struct{}),
	}
	s.nodeClock.steps.last = s.readClocks()
	s.burst.init()
	s.metrics = metricTable{limit: o.MaxMetrics, log: o.Logger, useByMetric: make(map[window.Metric]*metricUse)}
	s.recoveredSource = sourceState{sender: s, source: emptyValueSource{}, flushEvery: o.FlushEvery}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// goUnlessClosed runs f on a goroutine that shutdown waits for. It returns false without running f
// if the sender is closed.
func (s *sender) goUnlessClosed(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.wg.Go(f)
	return true
}

// onShutdown arranges for f to run when shutdown stops the background work. Calling stop cancels
// the arrangement.
func (s *sender) onShutdown(f func()) (stop func() bool) {
	return context.AfterFunc(s.ctx, f)
}

func (s *sender) isClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closed
}

// markClosed stops new recorders and trackers from registering, and returns the registered ones. ok
// is false if the sender was already closed.
func (s *sender) markClosed() (sources []*sourceState, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, false
	}
	s.closed = true
	return s.listSources(), true
}

// shutdown flushes the recorders and trackers that markClosed returned, stops all goroutines and
// closes the spool. It returns the error that Client.Close documents.
func (s *sender) shutdown(ctx context.Context, sources []*sourceState) error {
	for _, a := range sources {
		a.source.rejectNewValues()
	}
	unsent := s.sendAndWait(ctx, sources)
	if unsent == nil {
		s.retrySetAsideBatches()
		s.awaitLossReport(ctx) // it also waits for those attempts
	}
	lost := s.takeAllUnreportedLosses(sources)
	for _, a := range sources {
		if r, ok := a.source.(*Recorder); ok {
			lost = joinErrors(lost, r.unclosedBuffersError())
		}
	}
	s.mu.Lock()
	s.cancel() // cancel under the lock, so that no goroutine starts afterwards
	s.mu.Unlock()
	s.wg.Wait()
	if unsent == nil {
		unsent = s.leftoverError()
	}
	spoolErr := s.closeSpool()
	values, batches, spooled := s.abandonUnsent(unsent)
	s.deliverReports()
	s.mu.Lock()
	s.reportingStopped = true
	s.mu.Unlock()
	if unsent == nil || values == 0 {
		return joinErrors(lost, spoolErr)
	}
	unsent.Values, unsent.Batches = values, batches
	unsent.Spooled = spooled
	return joinErrors(unsent, lost, spoolErr)
}

// snapshotStats returns the counters of values, sketches and batches.
func (s *sender) snapshotStats() Stats {
	s.drainMu.Lock() // without this lock, values on their way from a recorder to the queue would be missed
	defer s.drainMu.Unlock()
	s.mu.Lock()
	sources := s.listSources()
	stats := s.stats.clone()
	stats.PendingBytes = s.queue.pendingBytes
	s.mu.Unlock()
	for _, a := range sources {
		a.source.countUnqueuedValues(&stats)
	}
	stats.RawBytes = 8 * stats.Values
	return stats
}
