package receiver

import (
	"cmp"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// largePointValues is the number of new values from which a point must yield to other writes at
// the cluster's limit on the rate of values. Smaller points do not reach that limit in practice.
const largePointValues = 1 << 20

var reasonValueRate = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Loss, Code: "max_value_rate",
	Remedy: "the cluster is at its limit of 17 billion values a second; stop sending histograms whose counts are weights"}

// entryLimits holds the checks that the values of one log entry must pass.
type entryLimits struct {
	*validate.Validator
	spareValues uint64 // number of values that large points may still add
}

// admitValues reports whether a point with n new values fits under the limit on the rate of values.
func (l *entryLimits) admitValues(n uint64) bool {
	if n >= largePointValues && n > l.spareValues {
		return false
	}
	l.spareValues -= min(n, l.spareValues)
	return true
}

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
	values        uint64 // see outcome.Point.Values

	exceedsValueRate bool // the new values are left out, with reasonValueRate

	confirmedValues uint64 // number of earlier values that the point has confirmed
	isUnexplained   bool   // see stream.Confirmed

	// These fields are copied from stream.Result.
	observation stream.Observation
	isHeld      bool
	sideStream  int64
	awaits      *stream.Sibling
}

// prepareBatch builds the batch for one stream. It compares the points with the stored checkpoint
// to find the new values. The batch holds those values and the new checkpoint.
func (u *streamUpdate) prepareBatch(rc *Receiver, v *entryLimits, stored storage.Mark, session *stream.Session) error {
	u.reset()
	st, err := session.Open(u.points[0].Stream, stored.Value, u.points[0].Point)
	if err != nil {
		return err
	}
	st.NameSeries(u.points[0].Metric, u.points[0].Node)

	var reports []storage.SeriesReport
	var r stream.Result
	for i, p := range u.points {
		r, err = st.Next(p.Point)
		if err != nil {
			return err
		}
		if ok, err := u.addPointResult(v, i, r); err != nil {
			return err
		} else if !ok {
			continue
		}
		st.Accept(r)
		if r.Invalid == nil && p.IsLivenessReport(r.Verdict) {
			reports = appendReport(reports, v.Validator, &p)
		}
	}
	change, err := st.Change()
	if err != nil {
		return err
	}

	if p := &u.points[0]; p.LastIdle != nil && len(u.points) == 1 {
		if idle, ok := st.Idle(&p.Point, &r, change); ok {
			p.LastIdle.Store(&intake.IdlePoint{Idle: idle, ContentHash: p.ContentHash, CheckpointHash: stored.Before})
		}
	}

	u.batch.StreamFields = storage.Marked{Sender: streamWriteToMark(change.Sender), Family: change.Family, FamilySize: uint32(change.FamilySize)}
	if len(reports) > 0 {
		u.batch.StreamFields.Reports = rc.Node.Store().NeededReports(reports)
	}
	u.setCheckpoints(stored, change.Writes...)
	return nil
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

// isRejectedConflict reports whether the sender is told of a conflict. Remote write has no partial
// success: after an error, Prometheus would count all samples of the request as failed.
func isRejectedConflict(p *intake.Point, verdict stream.Verdict) bool {
	return verdict == stream.Conflict && p.Replica == 0
}

// addPointResult adds the new values of point i to the batch, and records the point's outcome. It
// returns false if the values are rejected for their time. The caller must then not advance the
// checkpoint, so that a later point can bring them.
func (u *streamUpdate) addPointResult(v *entryLimits, i int, r stream.Result) (bool, error) {
	p, o := u.points[i], &u.outcomes[i]
	*o = pointOutcome{
		verdict: r.Verdict, baselineCause: r.Baseline, err: r.Invalid, values: r.Omitted,
		sideStream: r.SideStream, awaits: r.Awaits,
		isHeld: r.IsHeld, observation: r.Observation(),
	}
	switch {
	case p.End:
	case r.Invalid != nil:
		u.batch.CountRejected(intake.ReasonBadPoint)
	case isRejectedConflict(&p, r.Verdict):
		u.batch.CountRejected(intake.ReasonSharedStream)
	case r.NewValues == nil:
	case !v.admitValues(r.NewValues.Count()):
		o.verdict = stream.Implausible
		o.exceedsValueRate = true
		o.values = r.NewValues.Count()
	default:
		rejection, err := u.addValues(v.Validator, p, r.Since, r.NewValues)
		if err != nil {
			return false, err
		}
		if rejection != nil {
			o.rejection = rejection
			u.batch.CountRejected(rejection.Reason)
			return false, nil
		}
		o.values = r.NewValues.Count()
	}
	if c := r.Confirmed; c != nil && v.admitValues(c.Values.Count()) {
		p.At = c.At
		rejection, err := u.addValues(v.Validator, p, c.Since, c.Values)
		if rejection == nil { // otherwise the values remain the baseline that they were reported as
			o.confirmedValues = c.Values.Count()
			o.isUnexplained = c.IsUnexplained
		}
		// The search for gaps expects the deltas in time order.
		slices.SortStableFunc(u.batch.Data.Deltas, func(a, b storage.Delta) int { return cmp.Compare(a.Start, b.Start) })
		return err == nil, err
	}
	return true, nil
}

// addValues adds values to the batch that were measured between since and the time of p.
func (u *streamUpdate) addValues(v *validate.Validator, p intake.Point, since int64, values *sketch.Sketch) (*intake.Rejection, error) {
	start := bucketStartOf(v, p)
	rejection, err := v.CheckTime(p.Metric, start)
	if err != nil {
		return nil, err
	}
	if rejection != nil {
		return intake.NewRejection(rejection.Reason, rejection.Message), nil
	}
	encoded, err := v.Encode(values)
	if err != nil {
		return nil, err
	}
	u.batch.Data.Deltas = append(u.batch.Data.Deltas, storage.Delta{
		Metric: string(p.Metric), Node: p.Node, Start: start, Sketch: encoded, Count: values.Count(),
		GapSeconds: possibleGapSeconds(v, p, since),
	})
	return nil, nil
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
