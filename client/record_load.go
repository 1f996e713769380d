package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// LoadOptions configure a Load. The zero value suits most uses.
type LoadOptions struct {
	// Timeout is how long the Load waits for the next acknowledgement before it fails. An
	// acknowledgement of any batch restarts the timeout. If a busy cluster requests retry delays,
	// the longest one extends the timeout. An upload that keeps progressing counts for at most
	// Options.Timeout. The default is 30 s.
	Timeout time.Duration

	// OnWait, if not nil, is called at most once a second while a method of the Load waits for a
	// cluster that is busy or does not respond. It runs on the goroutine of that method.
	OnWait func(LoadWait)

	// OnRefused, if not nil, is called when the cluster rejects values. It receives a reason, such
	// as "too_old", and the positions of those values in the input. Positions start at 0, and each
	// added value or sketch takes one. It is called from within the methods of the Load.
	//
	// For a batch that counts as LoadStats.InDoubt, the reason is ReasonRefused and there are no
	// positions. If a run ends before a call has returned, the run that resumes it gets such a call.
	OnRefused func(reason string, positions []uint64)
}

// LoadStats counts the outcomes of the values of a Load.
type LoadStats struct {
	Counted uint64            // values that this Load sent and the cluster acknowledged
	Known   uint64            // values skipped because an earlier run had already sent them
	Refused map[string]uint64 // values that the cluster rejected, by reason

	// InDoubt counts the values of batches that the cluster had already processed and partly or
	// wholly rejected. Only the first response identifies the rejected values. A resumed Load finds
	// such batches only among the last eight of the earlier run; older ones count as Known.
	InDoubt uint64

	Sketches, Batches uint64 // sketches and batches that this Load sent and the cluster acknowledged
}

// Load is an idempotent, resumable import of a fixed sequence of values, such as the rows of a
// file. The values are ingested once, however often the import runs.
//
// The caller gives each load an ID. A hash of the values, metrics and nodes is a good choice. To
// resume an interrupted load, create a Load with the same ID and add the same values in the same
// order. Values that the cluster has already ingested or rejected are not ingested again. The
// cluster remembers a load for a week after its last batch.
//
// A Load is not safe for concurrent use.
type Load struct {
	client     *Client
	options    LoadOptions
	producerID [16]byte

	clusterID      string
	precision      int // the cluster's sketch precision
	baseWidth      window.Width
	clusterClockMs int64
	maxChunkValues int // see loadChunk
	// an earlier run sent the batches up to this sequence number
	resumeAfterSeq uint64
	onlyChecks     bool // see clienthook.PinLoad

	chunk loadChunk

	lastSeq         uint64
	batchesInFlight []*loadBatch // batches being sent, oldest first
	stats           LoadStats
	err             error

	watchdog         *loadWatchdog
	nextWaitReportAt time.Time // earliest time of the next call of LoadOptions.OnWait
}

// loadBatch is a batch of a Load. It is in flight until done is closed.
type loadBatch struct {
	message     *dmtv1.Batch
	valueCounts []uint64 // number of values in each entry of the batch
	lastInputs  []int32  // for each entry, the index of its last input in inputs
	inputs      inputChain

	// an earlier run sent the batch; it is sent again only to learn whether it had rejections
	isRecheck bool

	done   chan struct{}
	result *dmtv1.BatchResult
	err    error
}

func (b *loadBatch) countValues() (values uint64) {
	for _, n := range b.valueCounts {
		values += n
	}
	return values
}

// Load starts or resumes the import that id identifies.
func (c *Client) Load(ctx context.Context, id [16]byte, o LoadOptions) (*Load, error) {
	began := time.Now()
	st, err := c.WriteStatus(ctx)
	if err != nil {
		return nil, err
	}
	c.conn.uploads.observeResponse(time.Since(began))

	if st.ClusterID == "" || len(st.Tiers) == 0 {
		return nil, fmt.Errorf("%w: the cluster has not formed yet", ErrUnavailable)
	}
	width, err := window.ParseDuration(st.Tiers[0].Width)
	if err != nil {
		return nil, fmt.Errorf("parse the width of the cluster's finest tier: %w", err)
	}
	l := &Load{
		client: c, options: o, producerID: id, clusterID: st.ClusterID, precision: st.Precision,
		baseWidth: window.Width(width / time.Second), clusterClockMs: st.Clock.UnixMilli(), maxChunkValues: clienthook.LoadChunkValues,
		stats: LoadStats{Refused: make(map[string]uint64)},
	}
	l.watchdog = newLoadWatchdog(cmp.Or(o.Timeout, callTimeout))
	l.resumeAfterSeq, err = l.fetchProcessedSeq(ctx)
	return l, err
}

// fetchProcessedSeq returns the sequence number up to which the cluster has processed all
// batches of the load.
func (l *Load) fetchProcessedSeq(ctx context.Context) (uint64, error) {
	res, err := internalClient{l.client}.Settled(ctx, [][16]byte{l.producerID})
	if len(res.GetProducers()) == 0 {
		return 0, err
	}
	return res.GetProducers()[0].GetLow(), err
}

// Resumed reports whether an earlier run had already sent part of the load.
func (l *Load) Resumed() bool { return l.resumeAfterSeq > 0 }

// Stats returns the outcomes so far. It excludes values that are still buffered or in flight.
func (l *Load) Stats() LoadStats { return l.stats }

// AddInt adds an integer with its timestamp. It sometimes blocks to wait for the cluster. If
// sending fails, the Load is unusable and the most recent values may not be ingested; resume with a
// new Load with the same ID.
func (l *Load) AddInt(ctx context.Context, metric, node string, at time.Time, v int64) error {
	return l.add(ctx, metric, node, at, sketch.Int(v))
}

// Add adds a finite float with its timestamp. It blocks and fails in the same way as AddInt.
func (l *Load) Add(ctx context.Context, metric, node string, at time.Time, v float64) error {
	n, err := sketch.Float(v)
	if err != nil {
		return err
	}
	return l.add(ctx, metric, node, at, n)
}

func (l *Load) add(ctx context.Context, metric, node string, at time.Time, v sketch.Number) error {
	e, err := l.findEntry(ctx, loadRowKey{metric: metric, node: node, start: at.Unix()})
	if err != nil {
		return err
	}

	l.chunk.addValue(e, v)
	if l.chunk.size < l.maxChunkValues {
		return nil
	}
	return l.sendChunk(ctx)
}

// AddSketch adds all values of s, which were measured in [at, at+width). It blocks and fails in the
// same way as AddInt. It accepts the sketches that Client.Sketches returns, and neither modifies
// nor retains s.
//
// If the bucket receives no other values and s has the cluster's precision, the cluster normally
// stores s byte for byte. A more precise sketch is reduced to that precision. A less precise sketch
// may be stored as a layered sketch.
func (l *Load) AddSketch(ctx context.Context, metric, node string, at time.Time, width time.Duration, s *sketch.Sketch) error {
	row := loadRowKey{metric: metric, node: node, start: at.Unix(), width: int64(width / time.Second)}
	if row.width <= int64(l.baseWidth) {
		row.width = 0
	}
	e, err := l.findEntry(ctx, row)
	if err != nil {
		return err
	}
	if exceedsMaxCount(s.Count(), e.count) {
		return maxCountError(s.Count())
	}

	l.chunk.addSketch(e, s)
	if l.chunk.size < clienthook.LoadChunkValues {
		return nil
	}
	return l.sendChunk(ctx)
}

// findEntry returns the entry of l.chunk for a series and bucket, which is valid until the next call. row.start may be any
// time within the bucket.
func (l *Load) findEntry(ctx context.Context, row loadRowKey) (*loadEntry, error) {
	if l.err != nil {
		return nil, l.err
	}
	at := row.start
	if at < window.MinTime || at >= window.MaxTime {
		return nil, &RefusedError{Reason: ReasonRange, Field: "time", Message: fmt.Sprintf("%v is outside the years 1 to 9999", time.Unix(at, 0))}
	}

	row.start = l.baseWidth.Floor(at)
	if row.start != l.chunk.lastStart && l.chunk.size >= clienthook.LoadChunkValues {
		if err := l.sendChunk(ctx); err != nil {
			return nil, err
		}
	}
	return l.chunk.findEntry(row)
}

// Finish sends the remaining values and waits until the cluster has acknowledged all batches. Call
// it only after the complete input was added. If the input ends early, abandon the Load instead, so
// that it can be resumed.
func (l *Load) Finish(ctx context.Context) error {
	if l.err != nil {
		return l.err
	}
	if err := l.sendChunk(ctx); err != nil {
		return err
	}
	return l.awaitBatches(0)
}

// sendChunk encodes all unsent input, and sends it in one or more batches.
func (l *Load) sendChunk(ctx context.Context) error {
	if l.err = context.Cause(ctx); l.err != nil {
		return l.awaitBatches(0)
	}
	for b := range l.chunk.batches(l.precision) {
		if err := l.sendBatch(ctx, b); err != nil {
			return err
		}
	}
	l.chunk.beginNext()
	return nil
}

func (l *Load) sendBatch(ctx context.Context, b *loadBatch) error {
	l.lastSeq++
	if l.onlyChecks && l.lastSeq > l.resumeAfterSeq {
		return clienthook.ErrLoadUnfinished
	}

	// The earlier run may have ended without the results of its last seqWindow batches. The cluster
	// keeps that many results, and repeats them for a duplicate.
	if l.lastSeq+seqWindow <= l.resumeAfterSeq {
		l.stats.Known += b.countValues()
		return nil
	}

	maxInFlight := seqWindow - 1
	if l.lastSeq == l.resumeAfterSeq+1 {
		maxInFlight = 0 // a new batch displaces the oldest of those results
	}
	if err := l.awaitBatches(maxInFlight); err != nil {
		return err
	}
	// OnRefused may have cancelled the load.
	if l.err = context.Cause(ctx); l.err != nil {
		return l.awaitBatches(0)
	}

	b.message.Producer, b.message.Seq = l.producerID[:], l.lastSeq
	b.message.ClusterId = l.clusterID
	b.message.SeenMs = l.clusterClockMs
	if l.lastSeq <= l.resumeAfterSeq {
		b.isRecheck = true
		b.message.SeenMs = 0 // if the producer has just expired, the batch must not count as new
	}
	return l.startBatch(ctx, b)
}

// startBatch sends a batch on a new goroutine.
func (l *Load) startBatch(ctx context.Context, b *loadBatch) error {
	started := l.client.sender.goUnlessClosed(func() {
		defer close(b.done)
		b.result, b.err = l.deliverBatch(ctx, b)
	})
	if !started {
		return ErrClosed
	}
	l.batchesInFlight = append(l.batchesInFlight, b)
	return nil
}

// deliverBatch sends a batch and returns its result. If it fails, the other batches in flight are
// aborted.
func (l *Load) deliverBatch(ctx context.Context, b *loadBatch) (*dmtv1.BatchResult, error) {
	watched, done := l.watchdog.startBatch(ctx)
	defer done()
	stop := l.client.sender.onShutdown(func() { l.watchdog.abort(ErrClosed) })
	defer stop()
	result, err := l.ingest(watched, b)
	if err != nil {
		if watched.Err() != nil && ctx.Err() == nil {
			return nil, context.Cause(l.watchdog.ctx)
		}
		l.watchdog.abort(err)
		return nil, err
	}
	l.watchdog.recordAck(b.countValues())
	return result, nil
}

// ingest sends a batch until it is acknowledged or rejected, or ctx ends.
func (l *Load) ingest(ctx context.Context, b *loadBatch) (*dmtv1.BatchResult, error) {
	try := newIngestAttempt(&dmtv1.IngestRequest{Batches: []*dmtv1.Batch{b.message}})
	policy := retryPolicy{isForeground: true, batchBytes: int64(proto.Size(b.message)), clock: l.watchdog.clock}
	res, err := callWithRetries(ctx, l.client.conn, policy, func(ctx context.Context, m *member) (*dmtv1.IngestResponse, error) {
		res, err := try(ctx, m)
		if err != nil {
			l.watchdog.recordFailedAttempt(err)
		}
		return res, err
	})
	if err == nil {
		return res.GetResults()[0], nil
	}
	err = rpcErrorToClientError(err)
	rejection, isRejection := errors.AsType[*RefusedError](err)
	if !isRejection {
		return nil, err
	}

	// The cluster no longer has the result, or the input's last value was incomplete in the earlier run.
	if b.isRecheck && (rejection.Reason == api.ReasonTooOldToDeduplicate || rejection.Reason == api.ReasonConflict) {
		return &dmtv1.BatchResult{Status: dmtv1.BatchResult_DUPLICATE}, nil
	}
	if rejection.Reason == api.ReasonTooOldToDeduplicate {
		// A concurrent run of the same load may already have sent this batch.
		if low, fetchErr := l.fetchProcessedSeq(ctx); fetchErr == nil && b.message.GetSeq() <= low {
			return &dmtv1.BatchResult{Status: dmtv1.BatchResult_DUPLICATE}, nil
		}
	}
	return nil, err
}

// awaitBatches waits until at most limit batches are in flight. After an error it waits for all of
// them.
func (l *Load) awaitBatches(limit int) error {
	for len(l.batchesInFlight) > limit || l.err != nil && len(l.batchesInFlight) > 0 {
		b := l.batchesInFlight[0]
		l.waitForBatch(b)
		l.batchesInFlight = l.batchesInFlight[1:]
		if b.err != nil {
			l.err = cmp.Or(l.err, b.err)
			continue
		}
		l.recordResult(b)
	}
	return l.err
}

func (l *Load) recordResult(b *loadBatch) {
	if b.result.GetRefusedCount() > uint64(len(b.result.GetRefused())) {
		l.stats.InDoubt += b.countValues()
		if l.options.OnRefused != nil {
			l.options.OnRefused(ReasonRefused, nil)
		}
		return
	}
	if b.isRecheck {
		l.stats.Known += b.countValues()
		return
	}

	refused := make(map[string][]uint64)
	for _, r := range b.result.GetRefused() {
		if i := r.GetEntry(); uint64(i) < uint64(len(b.lastInputs)) {
			refused[r.GetReason()] = b.inputs.appendPositions(refused[r.GetReason()], b.lastInputs[i])
			l.stats.Refused[r.GetReason()] += b.valueCounts[i]
			b.lastInputs[i], b.valueCounts[i] = noInput, 0
		}
	}
	if l.options.OnRefused != nil {
		for reason, positions := range refused {
			l.options.OnRefused(reason, positions)
		}
	}
	l.stats.Batches++
	for _, n := range b.valueCounts {
		l.stats.Counted += n
		if n > 0 {
			l.stats.Sketches++
		}
	}
}
