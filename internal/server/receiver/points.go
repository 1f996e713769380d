package receiver

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
)

// OTLP and remote write requests have no sequence numbers, so they are deduplicated differently.
// The cluster keeps a checkpoint for each metric stream, and package stream uses the checkpoint to
// derive the values that a point adds. The values and the new checkpoint are committed together, on
// the condition that the checkpoint has not changed since it was read. After a conflict, the
// stream's points are processed again.

const (
	// maxCommitBytes is the target size of a log entry. A request with more data is split into
	// several entries. Even a small request can exceed it, because a small point can have a large
	// checkpoint. Larger entries delay all other writes, and smaller entries cost more fsyncs.
	maxCommitBytes = 2 << 20

	// streamOverheadBytes is the approximate size of a stream's batch in the log, excluding its
	// checkpoint and deltas.
	streamOverheadBytes = 64

	// checkpointsPerRead bounds the checkpoints that are read at once, because their size is
	// unknown until they are read.
	checkpointsPerRead = 64
)

var (
	errOutOfScope = intake.NewRejection(api.ReasonLimited, "the sender's token may not write this metric or node")

	// errCheckpointTooLarge rejects a single stream whose checkpoint is too large. Without this
	// check, the Raft log would reject the whole request.
	errCheckpointTooLarge = intake.NewRejection("too_many_buckets",
		"the histograms have more buckets than fit into a stream's checkpoint; set a smaller maximum size or scale, or fewer boundaries")
)

// pointCommitter holds the state of one request while its points are committed.
type pointCommitter struct {
	receiver *Receiver
	report   Report

	pendingUpdates []*streamUpdate
	*commitBuffers
}

// commitBuffers holds the memory of a pointCommitter that is pooled for reuse by later requests.
type commitBuffers struct {
	newestPointTimeByStream map[stream.Key]int64 // time of each stream's newest point in the request, for stream.NewSession
	updatesByStream         map[stream.Key]*streamUpdate
	updates                 []streamUpdate
}

var commitBufferPool = sync.Pool{New: func() any {
	return &commitBuffers{newestPointTimeByStream: make(map[stream.Key]int64), updatesByStream: make(map[stream.Key]*streamUpdate)}
}}

func (b *commitBuffers) release() {
	// Do not pool oversized buffers. Clearing their maps would dominate the cost of later small
	// requests.
	if cap(b.updates) > min(intake.MaxReusedPoints, 1024+8*len(b.updates)) || len(b.newestPointTimeByStream) > intake.MaxReusedPoints {
		return
	}
	clear(b.newestPointTimeByStream)
	clear(b.updates)
	b.updates = b.updates[:0]
	commitBufferPool.Put(b)
}

// commitPoints stores points on the leader, and records the outcome of each point in the Report.
//
// The argument token names the sender's token if that token is limited to some metrics or nodes.
// Otherwise it is empty.
//
// A request may also have samples of streams that have no point yet. The optional map
// newestByStream holds the time of each such stream's newest sample.
func (rc *Receiver) commitPoints(ctx context.Context, token string, points []intake.Point, newestByStream map[stream.Key]int64, report Report) error {
	// The assembly loop often has no points. Its call would discard the pooled buffers as oversized.
	if len(points) == 0 {
		return nil
	}

	c := pointCommitter{receiver: rc, report: report}
	c.commitBuffers = commitBufferPool.Get().(*commitBuffers)
	defer c.release()
	maps.Copy(c.newestPointTimeByStream, newestByStream)
	if token != "" {
		caller := rc.CallerByName(token)
		points = slices.DeleteFunc(points, func(p intake.Point) bool {
			denied := caller == nil || caller.CheckWrite(string(p.Metric), p.Node) != nil
			if denied && !p.End {
				report.Reject(p, errOutOfScope)
			}
			return denied
		})
	}
	if _, isOTLP := report.(*otlpReport); isOTLP {
		if err := rc.checkBootClock(points); err != nil {
			return err
		}
	}

	rc.recordArrivals(points)
	c.enqueueByStream(points)
	for len(c.pendingUpdates) > 0 {
		if err := c.commitNextLogEntry(ctx); err != nil {
			return err
		}
	}
	return nil
}

// enqueueByStream groups points by stream, and appends one update per stream to pendingUpdates.
func (c *pointCommitter) enqueueByStream(points []intake.Point) {
	defer clear(c.updatesByStream)
	// pendingUpdates points into the array of c.updates, which Grow may replace. Those pointers
	// stay valid, because they keep the old array alive.
	c.updates = slices.Grow(c.updates, len(points))
	c.pendingUpdates = slices.Grow(c.pendingUpdates, len(points))
	for i := range points {
		p := &points[i]
		key := p.Stream.Key
		if u := c.updatesByStream[key]; u != nil {
			u.points, u.outcomes = append(u.points, *p), append(u.outcomes, pointOutcome{})
		} else {
			c.updates = append(c.updates, streamUpdate{points: points[i : i+1 : i+1]})
			u = &c.updates[len(c.updates)-1]
			u.outcomes = u.outcomesBuffer[:]
			c.updatesByStream[key] = u
			c.pendingUpdates = append(c.pendingUpdates, u)
		}
		if !p.End && !p.Recheck {
			c.newestPointTimeByStream[key] = max(c.newestPointTimeByStream[key], p.At)
		}
	}
	// Process the oldest streams first. Package stream then already knows a sender when it sees that
	// sender's later streams, and so recognises them as new.
	slices.SortStableFunc(c.pendingUpdates, func(a, b *streamUpdate) int { return cmp.Compare(a.points[0].At, b.points[0].At) })
}

// commitNextLogEntry commits as many pending updates as fit into one log entry. The other updates
// stay pending, as do updates whose checkpoint a concurrent request has changed.
func (c *pointCommitter) commitNextLogEntry(ctx context.Context) error {
	prepared, err := c.prepareNextLogEntry(ctx)
	if err != nil {
		return err
	}
	batches := make([]*validate.Batch, len(prepared))
	for i, u := range prepared {
		u.batch.StreamKey = u.points[0].Stream.Key
		u.batch.MetricName = u.points[0].Metric.Name()
		batches[i] = &u.batch
	}
	if err := c.receiver.confirmGaps(ctx, prepared); err != nil {
		return err
	}
	outcomes, err := c.receiver.commit(ctx, batches, func(int) string { return "body" })
	if err != nil {
		return err
	}
	c.receiver.recordLayouts(ctx, prepared)
	var conflicted []*streamUpdate
	var followUps []intake.Point
	for i, u := range prepared {
		switch outcomes[i].Status {
		case storage.TotalOverflow: // waiting would not help, so the sender must not retry
			u.batch.RejectAll(api.ReasonTotalOverflow, "the cluster would hold more than 2^62 values")
			fallthrough
		case storage.Applied, storage.Duplicate:
			followUps = append(followUps, c.reportOutcomes(u)...)
		case storage.Moved:
			conflicted = append(conflicted, u)
		default:
			return ingest.ErrorForOutcome(outcomes[i], "body")
		}
		u.batch = validate.Batch{} // lets the garbage collector free the checkpoint
	}
	c.pendingUpdates = append(conflicted, c.pendingUpdates...)
	if len(followUps) > 0 {
		c.enqueueByStream(followUps)
	}
	return nil
}

// prepareNextLogEntry removes as many updates from pendingUpdates as fit into one log entry, and
// returns them. It builds the batch of each update from the stream's current checkpoint.
func (c *pointCommitter) prepareNextLogEntry(ctx context.Context) (prepared []*streamUpdate, err error) {
	if err := c.receiver.Node.AdmitsRequest(ctx); err != nil {
		return nil, err // the member accepts no writes now, so skip the work of building the batches
	}
	validator, err := c.receiver.core.NewValidator()
	if err != nil {
		return nil, err
	}
	now := c.receiver.Node.Now()
	session := stream.NewSession(streamStore{ctx, c.receiver.Node.Store()}, now, c.newestPointTimeByStream)
	session.HasArrived = c.receiver.monitor.HasArrived
	session.ScrapedUntil = c.receiver.monitor.ScrapedUntil
	session.WasScraped = c.receiver.monitor.WasScraped
	session.DownSince = c.receiver.monitor.DownSince
	session.FirstWaitingScrape = func(s stream.Source) (int64, uint64, error) { return c.receiver.firstWaitingScrape(ctx, s) }
	limits := entryLimits{&validator, c.receiver.Limiter.SpareValues()}
	prepared = make([]*streamUpdate, 0, len(c.pendingUpdates))
	var deferred []*streamUpdate
	for size := 0; size < maxCommitBytes && len(c.pendingUpdates) > 0; {
		group := c.pendingUpdates[:min(len(c.pendingUpdates), checkpointsPerRead)]
		c.pendingUpdates = c.pendingUpdates[len(group):]

		var isIdle [checkpointsPerRead]bool
		compared := make([]*streamUpdate, 0, checkpointsPerRead)
		keys := make([]storage.MarkKey, 0, checkpointsPerRead)
		for i, u := range group {
			if isIdle[i] = u.prepareIdleBatch(c.receiver, &validator, now); !isIdle[i] {
				compared = append(compared, u)
				keys = append(keys, u.points[0].Stream.Key)
			}
		}
		checkpoints, err := c.receiver.Node.Store().CurrentMarks(ctx, keys)
		if err != nil {
			return nil, err
		}
		c.receiver.recoverScrapes(validator.Tiers.Base(), compared, checkpoints)

		for i, u := range group {
			var err error
			if !isIdle[i] {
				err = u.prepareBatch(c.receiver, &limits, checkpoints[0], session)
				checkpoints = checkpoints[1:]
			}
			switch {
			case errors.Is(err, stream.ErrDeferred):
				deferred = append(deferred, u)
			case err != nil:
				return nil, err
			default:
				prepared = append(prepared, u)
				size += u.estimateLogBytes()
			}
		}
	}
	c.pendingUpdates = append(deferred, c.pendingUpdates...)
	return prepared, nil
}

// reportOutcomes records the outcome of each point after a commit. It returns the points that the
// caller must commit next: those of a second sender that need a stream of their own.
func (c *pointCommitter) reportOutcomes(u *streamUpdate) (followUps []intake.Point) {
	var batchRejection *intake.Rejection
	if u.batch.Rejected() {
		batchRejection = intake.NewRejection(u.batch.Rejections[0].Reason, u.batch.Rejections[0].Message)
	}
	for i := range u.points {
		p, o := &u.points[i], &u.outcomes[i]
		rejection := cmp.Or(batchRejection, o.rejection)
		if rejection == nil && o.confirmedValues > 0 {
			c.reportConfirmation(p, o)
		}

		switch {
		case p.End || p.Recheck:
		case rejection != nil:
			c.report.Reject(*p, rejection)
		case o.err == nil && o.verdict == stream.Concurrent:
			side := *p
			side.Stream = p.Stream.SideStream(o.sideStream)
			followUps = append(followUps, side)
		default:
			c.reportVerdict(p, o)
		}

		if rejection == nil && (o.awaits != nil || p.Recheck) {
			c.receiver.heldPoints.await(p, o.awaits)
		}
	}
	return followUps
}

// reportVerdict records the result of comparing a point with its checkpoint.
func (c *pointCommitter) reportVerdict(p *intake.Point, o *pointOutcome) {
	c.report.RecordVerdict(*p, o.verdict, o.err)
	switch {
	case o.err != nil || isRejectedConflict(p, o.verdict):
		return // the Report has recorded a rejection
	case o.verdict == stream.Baseline:
		c.receiver.Metrics.ObserveBaseline(o.baselineCause)
	}

	reason, keepsRestarting := c.receiver.monitor.Observe(&p.Stream, &p.Point, o.observation)
	switch {
	case o.isHeld:
		c.receiver.heldPoints.add(p, reason, o.values, keepsRestarting)
	case o.exceedsValueRate:
		reason = reasonValueRate
	}

	if reason.Kind == outcome.Counted && reason.Effect == outcome.Expected && intake.ContradictsItself(&p.Point) {
		reason = intake.ReasonContradictory
	}
	c.report.Outcomes().Add(reason, p.Describe(o.values))
}

// reportConfirmation records that a point has shown earlier values to be new.
func (c *pointCommitter) reportConfirmation(p *intake.Point, o *pointOutcome) {
	held := c.receiver.heldPoints.remove(p.Stream.Key)
	if held.reason.Code != "" {
		listed := held.recheck.Describe(min(o.confirmedValues, held.listedValues))
		c.report.Outcomes().Retract(outcome.Retraction{Reason: held.reason, Point: listed})
	}

	reason := c.receiver.monitor.ObserveConfirmation(p.Stream.Key, o.confirmedValues, o.isUnexplained, held.keepsRestarting)
	c.report.Outcomes().Add(reason, p.Describe(o.confirmedValues))
}

// streamStore adapts a storage.DB to the interface stream.Store. Its reads use the context of one
// request.
type streamStore struct {
	ctx context.Context
	*storage.DB
}

func (s streamStore) Read(keys []stream.Key) ([][]byte, error) { return s.Marks(s.ctx, keys) }
