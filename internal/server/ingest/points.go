package ingest

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// OTLP and remote write requests have no sequence numbers, so they are deduplicated differently.
// The cluster keeps a checkpoint for each metric stream, and package stream uses the checkpoint to
// derive the values that a point adds. The values and the new checkpoint are committed together, on
// the condition that the checkpoint has not changed since it was read. After a conflict, the
// stream's points are processed again.

const (
	// maxCommitBytes is the size at which the streams of a request are split into several log
	// entries. The request size does not bound the entry size, because a small point can have a
	// large checkpoint. Larger entries delay all other writes, and smaller entries cost more
	// fsyncs.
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

// streamUpdate holds the points of one metric stream in one request.
type streamUpdate struct {
	points                   []intake.Point
	singlePointOutcomeBuffer [1]pointOutcome // backing array for the outcomes field in the usual case of a single point

	// prepareBatch sets the fields below for each attempt.
	batch    validate.Batch
	outcomes []pointOutcome // the outcome of each point, which may change until the batch is committed
}

// pointOutcome is the outcome of one point: either a rejection, or the result of comparing the
// point with its stream's checkpoint.
type pointOutcome struct {
	rejection     *intake.Rejection
	verdict       stream.Verdict
	baselineCause stream.Cause
	err           error
}

// pointCommitter holds the state of one request while its points are committed.
type pointCommitter struct {
	ingester *Ingester
	report   Report

	usesLegacyFormat bool // the cluster has not reached storage.ClusterFormat2
	pendingUpdates   []*streamUpdate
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
	if cap(b.updates) > min(intake.MaxReusedPoints, 64+8*len(b.updates)) || len(b.newestPointTimeByStream) > intake.MaxReusedPoints {
		return
	}
	clear(b.newestPointTimeByStream)
	clear(b.updates)
	b.updates = b.updates[:0]
	commitBufferPool.Put(b)
}

// commitPoints stores points on the leader, and passes the outcome of each point to report.
//
// If the sender's token is limited to some metrics or nodes, token is its name; otherwise token is
// empty. The optional map newestByStream gives the time of the newest sample of further streams,
// which have no element in points; see stream.NewSession.
func (in *Ingester) commitPoints(ctx context.Context, token string, points []intake.Point, newestByStream map[stream.Key]int64, report Report) error {
	c := pointCommitter{ingester: in, report: report, usesLegacyFormat: !in.raftNode.FormatEnabled(storage.ClusterFormat2)}
	c.commitBuffers = commitBufferPool.Get().(*commitBuffers)
	defer c.release()
	maps.Copy(c.newestPointTimeByStream, newestByStream)
	if token != "" {
		caller := in.callerByName(token)
		points = slices.DeleteFunc(points, func(p intake.Point) bool {
			denied := caller == nil || caller.CheckWrite(string(p.Metric), p.Node) != nil
			if denied && !p.End {
				report.Reject(p, errOutOfScope)
			}
			return denied
		})
	}
	if !in.raftNode.FormatEnabled(storage.ClusterFormat3) {
		points = flattenPoints(points, report)
	}
	c.enqueueByStream(points)
	for len(c.pendingUpdates) > 0 {
		if c.usesLegacyFormat && in.raftNode.FormatEnabled(storage.ClusterFormat2) {
			c.rekeyAfterFormatUpgrade()
		}
		if err := c.commitNextLogEntry(ctx); err != nil {
			return err
		}
	}
	return nil
}

// checkpointKey returns the key of the checkpoint of p's stream.
func (c *pointCommitter) checkpointKey(p *intake.Point) stream.Key {
	if c.usesLegacyFormat {
		return p.Stream.LegacyKey
	}
	return p.Stream.Key
}

// enqueueByStream groups points by stream, and appends one update per stream to pendingUpdates. It
// sorts the updates by the time of their first point, oldest first. In that order, package stream
// learns that a sender already existed before it sees the sender's later streams, and so recognises
// them as new.
func (c *pointCommitter) enqueueByStream(points []intake.Point) {
	defer clear(c.updatesByStream)
	// Growing c.updates may move it to a new array. That is safe, because the pointers in
	// pendingUpdates keep the old array alive.
	c.updates = slices.Grow(c.updates, len(points))
	c.pendingUpdates = slices.Grow(c.pendingUpdates, len(points))
	for i := range points {
		p := &points[i]
		key := c.checkpointKey(p)
		if u := c.updatesByStream[key]; u != nil {
			u.points, u.outcomes = append(u.points, *p), append(u.outcomes, pointOutcome{})
		} else {
			c.updates = append(c.updates, streamUpdate{points: points[i : i+1 : i+1]})
			u = &c.updates[len(c.updates)-1]
			u.outcomes, c.updatesByStream[key], c.pendingUpdates = u.singlePointOutcomeBuffer[:], u, append(c.pendingUpdates, u)
		}
		if !p.End {
			c.newestPointTimeByStream[key] = max(c.newestPointTimeByStream[key], p.At)
		}
	}
	slices.SortStableFunc(c.pendingUpdates, func(a, b *streamUpdate) int { return cmp.Compare(a.points[0].At, b.points[0].At) })
}

// rekeyAfterFormatUpgrade groups the pending points by stream again. It is needed when the cluster
// reaches storage.ClusterFormat2 during a request, because that format uses different stream keys.
func (c *pointCommitter) rekeyAfterFormatUpgrade() {
	var points []intake.Point
	for _, u := range c.pendingUpdates {
		points = append(points, u.points...)
	}
	c.usesLegacyFormat, c.pendingUpdates = false, nil
	c.enqueueByStream(points)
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
		batches[i] = &u.batch
	}
	outcomes, err := c.ingester.commit(ctx, batches, func(int) string { return "body" })
	if err != nil {
		return err
	}
	var conflicted []*streamUpdate
	var concurrent []intake.Point
	for i, u := range prepared {
		switch outcomes[i].Status {
		case storage.Applied, storage.Duplicate:
			concurrent = append(concurrent, c.reportOutcomes(u)...)
		case storage.Moved:
			conflicted = append(conflicted, u)
		default:
			return errorForOutcome(outcomes[i], "body")
		}
		u.batch = validate.Batch{} // lets the garbage collector free the checkpoint
	}
	if c.pendingUpdates = append(conflicted, c.pendingUpdates...); len(concurrent) > 0 {
		c.enqueueByStream(concurrent)
	}
	return nil
}

// prepareNextLogEntry takes updates from pendingUpdates and builds their batches from the current
// checkpoints, until the batches reach maxCommitBytes.
func (c *pointCommitter) prepareNextLogEntry(ctx context.Context) (prepared []*streamUpdate, err error) {
	if err := c.ingester.raftNode.Admits(); err != nil {
		return nil, err // fail early if commit would reject the write anyway
	}
	validator, err := c.ingester.newValidator()
	if err != nil {
		return nil, err
	}
	now := c.ingester.raftNode.Now()
	session := stream.NewSession(streamStore{ctx, c.ingester.raftNode.Store()}, now, c.newestPointTimeByStream)
	prepared = make([]*streamUpdate, 0, len(c.pendingUpdates))
	var deferred []*streamUpdate
	var values uint64
	for size := 0; size < maxCommitBytes && len(c.pendingUpdates) > 0; {
		group := c.pendingUpdates[:min(len(c.pendingUpdates), checkpointsPerRead)]
		c.pendingUpdates = c.pendingUpdates[len(group):]
		keys := make([]storage.MarkKey, len(group))
		for i, u := range group {
			keys[i] = c.checkpointKey(&u.points[0])
		}
		checkpoints, err := c.ingester.raftNode.Store().CurrentMarks(ctx, keys)
		if err != nil {
			return nil, err
		}
		for i, u := range group {
			if c.usesLegacyFormat {
				err = u.prepareFormat1Batch(c.ingester, &validator, checkpoints[i], now)
			} else {
				err = u.prepareBatch(c.ingester, &validator, checkpoints[i], session)
			}
			switch {
			case errors.Is(err, stream.ErrDeferred):
				deferred = append(deferred, u)
			case err != nil:
				return nil, err
			default:
				prepared = append(prepared, u)
				values += u.batch.ValueCount()
				size += u.estimateLogBytes()
			}
		}
	}
	c.pendingUpdates = append(deferred, c.pendingUpdates...)
	// If the log entry holds too many values, fail with a permanent error. Such an entry might
	// never pass the rate limit on values, and its sender would retry forever.
	return prepared, validate.CheckValueCount(values, "body")
}

// prepareBatch builds the update's batch: the values that its points add to the stored checkpoint,
// and the new checkpoint.
func (u *streamUpdate) prepareBatch(in *Ingester, v *validate.Validator, stored storage.Mark, session *stream.Session) error {
	u.reset()
	st, err := session.Open(u.points[0].Stream, stored.Value, u.points[0].Point)
	if err != nil {
		return err
	}
	var reports []storage.SeriesReport
	for i, p := range u.points {
		r, err := st.Next(p.Point)
		if err != nil {
			return err
		}
		if ok, err := u.addPointResult(v, i, p.Metric, r); err != nil {
			return err
		} else if !ok {
			continue
		}
		st.Accept(r)
		if start := bucketStartOf(v, p); isLivenessReport(p, r.Verdict) && start >= v.OldestStart {
			reports = append(reports, storage.SeriesReport{Metric: string(p.Metric), Node: p.Node, At: start, Ended: p.End})
		}
	}
	change, err := st.Change()
	if err != nil {
		return err
	}
	u.batch.StreamFields = storage.Marked{Sender: streamWriteToMark(change.Sender), Family: change.Family, FamilySize: uint32(change.FamilySize)}
	if len(reports) > 0 {
		u.batch.StreamFields.Reports = in.raftNode.Store().NeededReports(reports)
	}
	u.setCheckpoints(stored, change.Writes...)
	return nil
}

// isLivenessReport reports whether a point adds no values but shows that its series is live or has
// ended.
func isLivenessReport(p intake.Point, verdict stream.Verdict) bool {
	if p.End {
		return verdict == stream.Ended
	}
	return verdict == stream.Repeated || verdict == stream.Baseline || verdict == stream.Superseded
}

func (u *streamUpdate) reset() {
	u.batch = validate.Batch{Stream: true, Atomic: true}
	clear(u.outcomes)
}

// bucketStartOf returns the start of the last base bucket that overlaps the interval (p.Start,
// p.At].
func bucketStartOf(v *validate.Validator, p intake.Point) int64 {
	return v.Tiers.Base().Floor((p.At - 1) / int64(time.Second))
}

// addPointResult records the result of point i, and adds its values to the batch. It returns false
// if the point is rejected and must leave the checkpoint unchanged.
func (u *streamUpdate) addPointResult(v *validate.Validator, i int, metric window.Metric, r stream.Result) (bool, error) {
	p := u.points[i]
	u.outcomes[i] = pointOutcome{verdict: r.Verdict, baselineCause: r.Baseline, err: r.Invalid}
	switch {
	case p.End:
		return r.Invalid == nil, nil
	case r.Invalid != nil:
		u.batch.CountRejected(intake.ReasonBadPoint)
		return false, nil
	case r.Verdict == stream.Conflict:
		u.batch.CountRejected(intake.ReasonSharedStream)
		return false, nil
	case r.NewValues == nil:
		return true, nil
	}
	start := bucketStartOf(v, p)
	rejection, err := v.CheckTime(start)
	if err != nil {
		return false, err
	}
	if rejection != nil {
		u.rejectPoint(i, intake.NewRejection(rejection.Reason, rejection.Message))
		return false, nil
	}
	encoded, err := v.Encode(r.NewValues)
	if err != nil {
		return false, err
	}
	u.batch.Data.Deltas = append(u.batch.Data.Deltas, storage.Delta{Metric: string(metric), Node: p.Node, Start: start, Sketch: encoded, Count: r.NewValues.Count()})
	return true, nil
}

func (u *streamUpdate) rejectPoint(i int, rejection *intake.Rejection) {
	u.outcomes[i].rejection = rejection
	u.batch.CountRejected(rejection.Reason)
}

// setCheckpoints adds the given checkpoint writes to the batch, or rejects the batch if a
// checkpoint is too large. The argument stored is the stream's current checkpoint, which the first
// write replaces. Passing it avoids hashing that checkpoint again.
func (u *streamUpdate) setCheckpoints(stored storage.Mark, writes ...stream.Write) {
	for i := range writes {
		if len(writes[i].After) > storage.MaxMarkBytes {
			u.batch.Checkpoints = nil
			u.batch.RejectAll(errCheckpointTooLarge.Reason, errCheckpointTooLarge.Message)
			return
		}
		if i == 0 {
			stored.Value = writes[i].After
			u.batch.Checkpoints = append(u.batch.Checkpoints, stored)
		} else {
			u.batch.Checkpoints = append(u.batch.Checkpoints, *streamWriteToMark(&writes[i]))
		}
	}
}

// streamWriteToMark converts a stream.Write to a storage.Mark. It returns nil if w is nil.
func streamWriteToMark(w *stream.Write) *storage.Mark {
	if w == nil {
		return nil
	}
	return &storage.Mark{Key: w.Key, Before: storage.MarkHash(w.Before), Value: w.After}
}

// estimateLogBytes estimates the size of the prepared batch in the log.
func (u *streamUpdate) estimateLogBytes() int {
	size := streamOverheadBytes
	for _, c := range u.batch.Checkpoints {
		size += len(c.Value)
	}
	for _, d := range u.batch.Data.Deltas {
		size += len(d.Metric) + len(d.Node) + len(d.Sketch)
	}
	if s := u.batch.StreamFields.Sender; s != nil {
		size += len(s.Value)
	}
	for _, r := range u.batch.StreamFields.Reports {
		size += len(r.Metric) + len(r.Node)
	}
	return size
}

// reportOutcomes reports the outcomes of the points of a committed update. It returns the points
// that come from a concurrent sender of the same stream. Those points must be committed again,
// under a separate stream key.
func (c *pointCommitter) reportOutcomes(u *streamUpdate) (concurrent []intake.Point) {
	var batchRejection *intake.Rejection
	if u.batch.Rejected() {
		batchRejection = intake.NewRejection(u.batch.Rejections[0].Reason, u.batch.Rejections[0].Message)
	}
	for i, p := range u.points {
		o := u.outcomes[i]
		switch rejection := cmp.Or(batchRejection, o.rejection); {
		case p.End:
		case rejection != nil:
			c.report.Reject(p, rejection)
		case o.err == nil && o.verdict == stream.Concurrent:
			p.Stream = p.Stream.SideStream(p.Start)
			concurrent = append(concurrent, p)
		default:
			if c.report.RecordVerdict(p, o.verdict, o.err); o.err == nil && o.verdict == stream.Baseline {
				c.ingester.metrics.ObserveBaseline(o.baselineCause)
			}
		}
	}
	return concurrent
}

// streamStore implements stream.Store with the context of one request.
type streamStore struct {
	ctx context.Context
	*storage.DB
}

func (s streamStore) Read(keys []stream.Key) ([][]byte, error) { return s.Marks(s.ctx, keys) }
