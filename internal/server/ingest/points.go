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

// Other systems do not number their requests. Instead the cluster keeps a
// checkpoint for each metric stream, and package stream derives from it the
// values that a point adds. Values and checkpoint are committed together, on the
// condition that the checkpoint has not changed since it was read.

const (
	// maxCommitBytes is the size at which the streams of a request are split into several
	// log entries. The request does not bound it: a small point can have a large
	// checkpoint. Larger entries delay all other writes, and smaller ones cost fsyncs.
	maxCommitBytes = 2 << 20

	// streamOverheadBytes is about the size of a stream in the log without its
	// checkpoint and deltas.
	streamOverheadBytes = 64

	// checkpointsPerRead bounds the checkpoints that are read before their size is known.
	checkpointsPerRead = 64
)

var (
	errOutOfScope = intake.NewRefusal(api.ReasonLimited, "the token that the sender has is not for this metric or node")

	// errLargeCheckpoint rejects one stream, where the log would reject the whole request.
	errLargeCheckpoint = intake.NewRefusal("too_many_buckets",
		"the histograms have more buckets than the cluster remembers of a stream; set a smaller maximum size or scale, or fewer boundaries")
)

// streamUpdate holds the points of one metric stream in one request.
type streamUpdate struct {
	points []intake.Point
	first  [1]pointOutcome // backs outcomes for the usual single point

	// prepare sets these for each attempt.
	batch    validate.Batch
	outcomes []pointOutcome // by point; final once batch is committed
}

// pointOutcome is either a refusal or a stream.Result.
type pointOutcome struct {
	refusal  *intake.Refusal
	verdict  stream.Verdict
	baseline stream.Cause
	err      error
}

// pointCommit is the state of one request while its points are committed.
type pointCommit struct {
	in     *Ingester
	report Report

	legacy  bool // the cluster has not reached storage.ClusterFormat2
	pending []*streamUpdate
	*commitBuffers
}

// commitBuffers is the memory that a pointCommit leaves to a later request, like intake.Buffers.
type commitBuffers struct {
	heard    map[stream.Key]int64 // see stream.NewSession
	byStream map[stream.Key]*streamUpdate
	updates  []streamUpdate
}

var commitBufferPool = sync.Pool{New: func() any {
	return &commitBuffers{heard: make(map[stream.Key]int64), byStream: make(map[stream.Key]*streamUpdate)}
}}

func (b *commitBuffers) release() {
	// Clearing the maps of a large request would dominate the small ones that follow it.
	if cap(b.updates) > min(intake.MaxReusedPoints, 64+8*len(b.updates)) || len(b.heard) > intake.MaxReusedPoints {
		return
	}
	clear(b.heard)
	clear(b.updates)
	b.updates = b.updates[:0]
	commitBufferPool.Put(b)
}

// commitPoints stores points on the leader and reports the outcome of each.
// token names the sender's token if that is scoped. heard may add streams to those of the
// points; see stream.NewSession.
func (in *Ingester) commitPoints(ctx context.Context, token string, points []intake.Point, heard map[stream.Key]int64, report Report) error {
	c := pointCommit{in: in, report: report, legacy: !in.node.FormatEnabled(storage.ClusterFormat2)}
	c.commitBuffers = commitBufferPool.Get().(*commitBuffers)
	defer c.release()
	maps.Copy(c.heard, heard)
	if token != "" {
		sender := in.callerByName(token)
		points = slices.DeleteFunc(points, func(p intake.Point) bool {
			denied := sender == nil || sender.CheckWrite(string(p.Metric), p.Node) != nil
			if denied && !p.End {
				report.Refuse(p, errOutOfScope)
			}
			return denied
		})
	}
	if !in.node.FormatEnabled(storage.ClusterFormat3) {
		points = flattenPoints(points, report)
	}
	c.enqueue(points)
	for len(c.pending) > 0 {
		if c.legacy && in.node.FormatEnabled(storage.ClusterFormat2) {
			c.leaveLegacy()
		}
		if err := c.commitEntry(ctx); err != nil {
			return err
		}
	}
	return nil
}

// key returns the key of a point's checkpoint.
func (c *pointCommit) key(p *intake.Point) stream.Key {
	if c.legacy {
		return p.Stream.Legacy
	}
	return p.Stream.Key
}

// enqueue groups points by stream. The streams with the oldest points go first, because
// they are the evidence that a later one is new.
func (c *pointCommit) enqueue(points []intake.Point) {
	defer clear(c.byStream)
	c.updates = slices.Grow(c.updates, len(points)) // earlier updates stay where they are
	c.pending = slices.Grow(c.pending, len(points))
	for i := range points {
		p := &points[i]
		key := c.key(p)
		if u := c.byStream[key]; u != nil {
			u.points, u.outcomes = append(u.points, *p), append(u.outcomes, pointOutcome{})
		} else {
			c.updates = append(c.updates, streamUpdate{points: points[i : i+1 : i+1]})
			u = &c.updates[len(c.updates)-1]
			u.outcomes, c.byStream[key], c.pending = u.first[:], u, append(c.pending, u)
		}
		if !p.End {
			c.heard[key] = max(c.heard[key], p.At)
		}
	}
	slices.SortStableFunc(c.pending, func(a, b *streamUpdate) int { return cmp.Compare(a.points[0].At, b.points[0].At) })
}

// leaveLegacy regroups the pending points after the cluster format has changed.
func (c *pointCommit) leaveLegacy() {
	var points []intake.Point
	for _, u := range c.pending {
		points = append(points, u.points...)
	}
	c.legacy, c.pending = false, nil
	c.enqueue(points)
}

// commitEntry commits as many updates as fit into one log entry. The rest stay pending,
// as do those whose checkpoint a concurrent request has changed.
func (c *pointCommit) commitEntry(ctx context.Context) error {
	prepared, err := c.prepareEntry(ctx)
	if err != nil {
		return err
	}
	batches := make([]*validate.Batch, len(prepared))
	for i, u := range prepared {
		batches[i] = &u.batch
	}
	outcomes, err := c.in.commit(ctx, batches, func(int) string { return "body" })
	if err != nil {
		return err
	}
	var moved []*streamUpdate
	var concurrent []intake.Point
	for i, u := range prepared {
		switch outcomes[i].Status {
		case storage.Applied, storage.Duplicate:
			concurrent = append(concurrent, c.settle(u)...)
		case storage.Moved:
			moved = append(moved, u)
		default:
			return outcomeError(outcomes[i], "body")
		}
		u.batch = validate.Batch{} // frees the checkpoint
	}
	if c.pending = append(moved, c.pending...); len(concurrent) > 0 {
		c.enqueue(concurrent)
	}
	return nil
}

// prepareEntry reads the current checkpoints, and takes updates from pending until their
// batches reach maxCommitBytes.
func (c *pointCommit) prepareEntry(ctx context.Context) (prepared []*streamUpdate, err error) {
	if err := c.in.node.Admits(); err != nil {
		return nil, err // before the work that commit would discard
	}
	validator, err := c.in.newValidator()
	if err != nil {
		return nil, err
	}
	now := c.in.node.Now()
	session := stream.NewSession(streamStore{ctx, c.in.node.Store()}, now, c.heard)
	prepared = make([]*streamUpdate, 0, len(c.pending))
	var deferred []*streamUpdate
	var values uint64
	for size := 0; size < maxCommitBytes && len(c.pending) > 0; {
		group := c.pending[:min(len(c.pending), checkpointsPerRead)]
		c.pending = c.pending[len(group):]
		keys := make([]storage.MarkKey, len(group))
		for i, u := range group {
			keys[i] = c.key(&u.points[0])
		}
		checkpoints, err := c.in.node.Store().CurrentMarks(ctx, keys)
		if err != nil {
			return nil, err
		}
		for i, u := range group {
			if c.legacy {
				err = u.prepareLegacy(c.in, &validator, checkpoints[i], now)
			} else {
				err = u.prepare(c.in, &validator, checkpoints[i], session)
			}
			switch {
			case errors.Is(err, stream.ErrDeferred):
				deferred = append(deferred, u)
			case err != nil:
				return nil, err
			default:
				prepared = append(prepared, u)
				values += u.batch.ValueCount()
				size += u.sizeBytes()
			}
		}
	}
	c.pending = append(deferred, c.pending...)
	// A larger request might never pass the limit on the rate of values, and
	// its sender would retry it forever.
	return prepared, validate.CheckValueCount(values, "body")
}

// prepare computes the values that the points add after a stored checkpoint.
func (u *streamUpdate) prepare(in *Ingester, v *validate.Validator, stored storage.Mark, session *stream.Session) error {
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
		if ok, err := u.record(v, i, p.Metric, r); err != nil {
			return err
		} else if !ok {
			continue
		}
		st.Accept(r)
		if start := bucketOf(v, p); showsLiveness(p, r.Verdict) && start >= v.Oldest {
			reports = append(reports, storage.SeriesReport{Metric: string(p.Metric), Node: p.Node, At: start, Ended: p.End})
		}
	}
	change, err := st.Change()
	if err != nil {
		return err
	}
	u.batch.StreamFields = storage.Marked{Sender: markOf(change.Sender), Family: change.Family, FamilySize: uint32(change.FamilySize)}
	if len(reports) > 0 {
		u.batch.StreamFields.Reports = in.node.Store().NeededReports(reports)
	}
	u.setCheckpoints(stored, change.Writes...)
	return nil
}

// showsLiveness reports whether a point tells of the life of its series without adding values.
func showsLiveness(p intake.Point, what stream.Verdict) bool {
	if p.End {
		return what == stream.Ended
	}
	return what == stream.Repeated || what == stream.Baseline || what == stream.Unheard
}

func (u *streamUpdate) reset() {
	u.batch = validate.Batch{Stream: true, Atomic: true}
	clear(u.outcomes)
}

// bucketOf returns the start of the last base bucket that a point, (Start, At], touches.
func bucketOf(v *validate.Validator, p intake.Point) int64 {
	return v.Tiers.Base().Floor((p.At - 1) / int64(time.Second))
}

// record notes the result of point i, and adds its values to the batch. It returns false
// if the point is rejected and must leave the checkpoint unchanged.
func (u *streamUpdate) record(v *validate.Validator, i int, metric window.Metric, r stream.Result) (bool, error) {
	p := u.points[i]
	u.outcomes[i] = pointOutcome{verdict: r.Verdict, baseline: r.Baseline, err: r.Invalid}
	switch {
	case p.End:
		return r.Invalid == nil, nil
	case r.Invalid != nil:
		u.batch.CountRejected(intake.ReasonBadPoint)
		return false, nil
	case r.Verdict == stream.Conflict:
		u.batch.CountRejected(intake.ReasonSharedStream)
		return false, nil
	case r.Adds == nil:
		return true, nil
	}
	start := bucketOf(v, p)
	refusal, err := v.CheckTime(start)
	if err != nil {
		return false, err
	}
	if refusal != nil {
		u.reject(i, intake.NewRefusal(refusal.Reason, refusal.Message))
		return false, nil
	}
	encoded, err := v.Encode(r.Adds)
	if err != nil {
		return false, err
	}
	u.batch.Data.Deltas = append(u.batch.Data.Deltas, storage.Delta{Metric: string(metric), Node: p.Node, Start: start, Sketch: encoded, Count: r.Adds.Count()})
	return true, nil
}

func (u *streamUpdate) reject(i int, why *intake.Refusal) {
	u.outcomes[i].refusal = why
	u.batch.CountRejected(why.Reason)
}

// setCheckpoints adds writes to the batch, or rejects it if one is too large. The first one
// replaces the stream's own checkpoint, whose hash is known.
func (u *streamUpdate) setCheckpoints(own storage.Mark, writes ...stream.Write) {
	for i := range writes {
		if len(writes[i].After) > storage.MaxMarkBytes {
			u.batch.Checkpoints = nil
			u.batch.RejectAll(errLargeCheckpoint.Reason, errLargeCheckpoint.Message)
			return
		}
		if i == 0 {
			own.Value = writes[i].After
			u.batch.Checkpoints = append(u.batch.Checkpoints, own)
		} else {
			u.batch.Checkpoints = append(u.batch.Checkpoints, *markOf(&writes[i]))
		}
	}
}

// markOf converts a write, which may be nil.
func markOf(w *stream.Write) *storage.Mark {
	if w == nil {
		return nil
	}
	return &storage.Mark{Key: w.Key, Before: storage.MarkHash(w.Before), Value: w.After}
}

// sizeBytes estimates the size of the prepared batch in the log.
func (u *streamUpdate) sizeBytes() int {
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

// settle reports the points of an update that has been through commit. It returns those
// that must be committed again, to a side stream.
func (c *pointCommit) settle(u *streamUpdate) (concurrent []intake.Point) {
	var all *intake.Refusal
	if u.batch.Rejected() {
		all = intake.NewRefusal(u.batch.Refusals[0].Reason, u.batch.Refusals[0].Message)
	}
	for i, p := range u.points {
		o := u.outcomes[i]
		switch refusal := cmp.Or(all, o.refusal); {
		case p.End:
		case refusal != nil:
			c.report.Refuse(p, refusal)
		case o.err == nil && o.verdict == stream.Concurrent:
			p.Stream = p.Stream.Side(p.Start)
			concurrent = append(concurrent, p)
		default:
			if c.report.Say(p, o.verdict, o.err); o.err == nil && o.verdict == stream.Baseline {
				c.in.metrics.ObserveBaseline(o.baseline)
			}
		}
	}
	return concurrent
}

// streamStore is the stream.Store of one request.
type streamStore struct {
	ctx context.Context
	*storage.DB
}

func (s streamStore) Read(keys []stream.Key) ([][]byte, error) { return s.Marks(s.ctx, keys) }
