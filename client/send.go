package client

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// sender delivers recorded values to the cluster exactly once, in bounded memory. It owns the
// client's background goroutines. Values pass through these steps:
//
//  1. The ticker or a flush drains each source into deltas (send_flush.go).
//  2. The source's account holds the deltas until its flush is due, and then moves them to the
//     queue (send_account.go, send_queue.go). An overfull queue is coarsened (send_backlog.go).
//  3. dispatch groups queued deltas into batches and numbers them (send_batch.go, send_producer.go).
//  4. The spool, if there is one, commits each batch before it is sent (send_spool.go).
//  5. A goroutine per batch sends it until the cluster acknowledges or rejects it (send_ack.go).
//  6. Losses go to the logger and the callbacks (send_report.go).
//
// Every delta is resolved exactly once: it is acknowledged, lost, or merged into another delta.
// The Client type documents the lock order.
type sender struct {
	options     Options
	log         *slog.Logger
	conn        *clusterConn
	randomFloat func() float64 // returns a random number in [0, 1)

	ctx        context.Context // cancelled by Close to stop background work
	cancel     context.CancelFunc
	wg         sync.WaitGroup // counts all background goroutines
	wakeTicker chan struct{}  // signals the ticker goroutine that a source was added

	drainMu     sync.Mutex // held while values move from recorders to the queue
	spoolOpenMu sync.Mutex // held while the spool is being opened

	spoolRecoveryState sourceState // owns the deltas that an earlier process left in the spool

	openBucketStartAtomic  atomic.Int64 // copy of openBucketStart for readers that do not hold mu
	timestampedBucketCount atomic.Int64 // number of explicit-time buckets open in all handles

	mu                    sync.Mutex // guards the fields below
	sources               map[*sourceState]struct{}
	openBucketStart       int64   // start of the current bucket, in Unix seconds
	flushJitter           float64 // random factor in [0, 1) that delays this bucket's flushes
	tickerStarted         bool    // the ticker goroutine has been started
	closed                bool    // Close was called; new recorders are rejected
	queue                 sendQueue
	spool                 *spoolWriter // nil if no spool is configured
	cluster               clusterInfo
	producer              *producer
	batchesInFlight       int           // number of batches being sent
	fetchingClusterInfo   bool          // a goroutine is fetching the cluster's settings
	backpressureTimedOut  bool          // backpressure timed out; cleared when a batch completes
	batchDone             chan struct{} // closed and replaced whenever a batch completes
	skewWarnedAt          time.Time     // time of the last warning about clock skew
	pendingDropReports    []Dropped     // losses waiting for OnDrop and the logger
	pendingCoarsenReports []Coarsened   // events waiting for OnCoarsen and the logger
	reporterRunning       bool          // a goroutine is running deliverReports
	reportsClosed         bool          // Close has delivered the final reports
	warnedAfterClose      bool          // the warning about values added after Close was logged
	stats                 Stats
}

func newSender(conn *clusterConn, o Options) *sender {
	s := &sender{
		options:     o,
		log:         o.Logger,
		conn:        conn,
		randomFloat: rand.Float64,
		wakeTicker:  make(chan struct{}, 1),
		sources:     make(map[*sourceState]struct{}),
		producer:    newProducer(),
		batchDone:   make(chan struct{}),
	}
	s.spoolRecoveryState = sourceState{sender: s, source: spoolRecoverySource{}, flushEvery: o.FlushEvery}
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
// the arrangement, as for context.AfterFunc.
func (s *sender) onShutdown(f func()) (stop func() bool) {
	return context.AfterFunc(s.ctx, f)
}

func (s *sender) isClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closed
}

// markClosed stops new sources from registering and returns the existing accounts. ok is false if
// the sender was already closed.
func (s *sender) markClosed() (accounts []*sourceState, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, false
	}
	s.closed = true
	return s.listSources(), true
}

// shutdown flushes the accounts from markClosed, stops all goroutines and closes the spool. It
// returns the error that Client.Close documents.
func (s *sender) shutdown(ctx context.Context, accounts []*sourceState) error {
	for _, a := range accounts {
		a.source.rejectNewValues()
	}
	unsent := s.sendAndWait(ctx, accounts)
	lost := s.takeUnreportedLosses(accounts)
	for _, a := range accounts {
		if r, ok := a.source.(*Recorder); ok {
			lost = joinErrors(lost, r.unclosedLocalsError())
		}
	}
	s.mu.Lock()
	s.cancel() // cancel under the lock, so that no goroutine starts afterwards
	s.mu.Unlock()
	s.wg.Wait()
	spooled, spoolErr := s.closeSpool()
	values, batches := s.abandonUnsent(spooled, unsent)
	s.deliverReports()
	s.mu.Lock()
	s.reportsClosed = true
	s.mu.Unlock()
	if unsent == nil || values == 0 {
		return joinErrors(lost, spoolErr)
	}
	unsent.Values, unsent.Batches = values, batches
	if spooled {
		unsent.Spooled = values
	}
	return joinErrors(unsent, lost, spoolErr)
}

// snapshotStats returns the counters of values, sketches and batches.
func (s *sender) snapshotStats() Stats {
	s.drainMu.Lock() // otherwise values between a recorder and the queue would be missed
	defer s.drainMu.Unlock()
	s.mu.Lock()
	accounts := s.listSources()
	stats := s.stats.clone()
	stats.PendingBytes = s.queue.pendingBytes
	s.mu.Unlock()
	for _, a := range accounts {
		a.source.addUndrainedToStats(&stats)
	}
	stats.RawBytes = 8 * stats.Values
	return stats
}
