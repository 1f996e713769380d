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
	"github.com/distributed-median-tracker/dmt/internal/outcome"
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

// streamUpdate holds the points of one metric stream in one request.
type streamUpdate struct {
	points         []intake.Point
	outcomesBuffer [1]pointOutcome // backing array for the outcomes field in the usual case of a single point

	// The fields below are rebuilt for each attempt to commit the points.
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
	reason        outcome.Reason
	values        uint64 // see outcome.Point.Values
}

// pointCommitter holds the state of one request while its points are committed.
type pointCommitter struct {
	ingester *Ingester
	report   Report

	isBelowClusterFormat2 bool // the cluster format is below 2, so streams are stored as in older releases
	pendingUpdates        []*streamUpdate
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

// commitPoints stores points on the leader, and records the outcome of each point in the Report.
//
// The argument token names the sender's token if that token is limited to some metrics or nodes.
// Otherwise it is empty.
//
// A request may also have samples of streams that have no point yet. The optional map
// newestByStream holds the time of each such stream's newest sample.
func (in *Ingester) commitPoints(ctx context.Context, token string, points []intake.Point, newestByStream map[stream.Key]int64, report Report) error {
	c := pointCommitter{ingester: in, report: report, isBelowClusterFormat2: !in.raftNode.FormatEnabled(storage.ClusterFormat2)}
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
		if c.isBelowClusterFormat2 && in.raftNode.FormatEnabled(storage.ClusterFormat2) {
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
	if c.isBelowClusterFormat2 {
		return p.Stream.LegacyKey
	}
	return p.Stream.Key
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
		key := c.checkpointKey(p)
		if u := c.updatesByStream[key]; u != nil {
			u.points, u.outcomes = append(u.points, *p), append(u.outcomes, pointOutcome{})
		} else {
			c.updates = append(c.updates, streamUpdate{points: points[i : i+1 : i+1]})
			u = &c.updates[len(c.updates)-1]
			u.outcomes, c.updatesByStream[key], c.pendingUpdates = u.outcomesBuffer[:], u, append(c.pendingUpdates, u)
		}
		if !p.End {
			c.newestPointTimeByStream[key] = max(c.newestPointTimeByStream[key], p.At)
		}
	}
	// Process the oldest streams first. Package stream then already knows a sender when it sees that
	// sender's later streams, and so recognises them as new.
	slices.SortStableFunc(c.pendingUpdates, func(a, b *streamUpdate) int { return cmp.Compare(a.points[0].At, b.points[0].At) })
}

// rekeyAfterFormatUpgrade groups the pending points by stream again. It is needed when the cluster
// reaches storage.ClusterFormat2 during a request, because that format uses different stream keys.
func (c *pointCommitter) rekeyAfterFormatUpgrade() {
	var points []intake.Point
	for _, u := range c.pendingUpdates {
		points = append(points, u.points...)
	}
	c.isBelowClusterFormat2, c.pendingUpdates = false, nil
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

// prepareNextLogEntry removes as many updates from pendingUpdates as fit into one log entry, and
// returns them. It builds the batch of each update from the stream's current checkpoint.
func (c *pointCommitter) prepareNextLogEntry(ctx context.Context) (prepared []*streamUpdate, err error) {
	if err := c.ingester.raftNode.Admits(); err != nil {
		return nil, err // the member accepts no writes now, so skip the work of building the batches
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
			if c.isBelowClusterFormat2 {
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
	// Reject an entry with too many values permanently. The rate limit on values might never admit
	// it, and the sender would retry forever.
	return prepared, validate.CheckValueCount(values, "body")
}

// prepareBatch builds the batch for one stream. It compares the points with the stored checkpoint
// to find the new values. The batch holds those values and the new checkpoint.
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

// bucketStartOf returns the start of the base bucket that receives a point's values. That is the
// bucket of the last instant before the point's timestamp.
func bucketStartOf(v *validate.Validator, p intake.Point) int64 {
	return v.Tiers.Base().Floor((p.At - 1) / int64(time.Second))
}

// addPointResult adds the new values of point i to the batch, and records the point's outcome. It
// returns false if the point is rejected. The caller must then not advance the checkpoint.
func (u *streamUpdate) addPointResult(v *validate.Validator, i int, metric window.Metric, r stream.Result) (bool, error) {
	p := u.points[i]
	u.outcomes[i] = pointOutcome{verdict: r.Verdict, baselineCause: r.Baseline, err: r.Invalid, reason: r.Reason()}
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
	u.outcomes[i].values = r.NewValues.Count()
	u.batch.Data.Deltas = append(u.batch.Data.Deltas, storage.Delta{Metric: string(metric), Node: p.Node, Start: start, Sketch: encoded, Count: r.NewValues.Count()})
	return true, nil
}

func (u *streamUpdate) rejectPoint(i int, rejection *intake.Rejection) {
	u.outcomes[i].rejection = rejection
	u.batch.CountRejected(rejection.Reason)
}

// setCheckpoints adds checkpoint writes to the batch. It rejects the batch if a checkpoint is too
// large.
func (u *streamUpdate) setCheckpoints(stored storage.Mark, writes ...stream.Write) {
	for i := range writes {
		if len(writes[i].After) > storage.MaxMarkBytes {
			u.batch.Checkpoints = nil
			u.batch.RejectAll(errCheckpointTooLarge.Reason, errCheckpointTooLarge.Message)
			return
		}
		if i == 0 {
			// The first write replaces the stored checkpoint. Reuse its hash instead of computing it.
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

// reportOutcomes records the outcome of each point after a commit. If two senders write to the same
// stream at once, it returns the second sender's points instead. It gives those points a stream of
// their own, and the caller must commit them again.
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
			if o.err == nil && o.verdict != stream.Conflict {
				described := p.Describe()
				described.Values = o.values
				c.report.Outcomes().Add(o.reason, described)
			}
		}
	}
	return concurrent
}

// streamStore adapts a storage.DB to the interface stream.Store. Its reads use the context of one
// request.
type streamStore struct {
	ctx context.Context
	*storage.DB
}

func (s streamStore) Read(keys []stream.Key) ([][]byte, error) { return s.Marks(s.ctx, keys) }
