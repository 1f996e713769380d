package ingest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/storage"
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
		"the histograms have more buckets than the cluster remembers of a stream; set a smaller maximum size, or a smaller scale")
)

// streamUpdate holds the points of one metric stream in one request.
type streamUpdate struct {
	points []intake.Point

	// prepare sets these for each attempt.
	batch    validate.Batch
	outcomes []pointOutcome // by point; final once batch is committed
}

// pointOutcome is either a refusal or the result of stream.Next.
type pointOutcome struct {
	refusal *intake.Refusal
	verdict stream.Verdict
	err     error
}

// commitPoints stores points on the leader and reports the outcome of each.
// token names the sender's token if that is scoped.
func (in *Ingester) commitPoints(ctx context.Context, token string, points []intake.Point, report Report) error {
	var sender *auth.Caller
	if token != "" {
		sender = in.callerByName(token)
	}
	byStream := make(map[storage.MarkKey]*streamUpdate)
	var pending []*streamUpdate
	for _, p := range points {
		if token != "" && (sender == nil || sender.CheckWrite(string(p.Metric), p.Node) != nil) {
			report.Refuse(p, errOutOfScope)
			continue
		}
		u := byStream[p.Stream]
		if u == nil {
			u = &streamUpdate{}
			byStream[p.Stream] = u
			pending = append(pending, u)
		}
		u.points = append(u.points, p)
	}
	for len(pending) > 0 {
		var err error
		if pending, err = in.commitUpdates(ctx, pending, report); err != nil {
			return err
		}
	}
	return nil
}

// commitUpdates commits as many updates as fit into one log entry. It returns the rest,
// and those whose checkpoint a concurrent request has changed.
func (in *Ingester) commitUpdates(ctx context.Context, updates []*streamUpdate, report Report) (pending []*streamUpdate, err error) {
	batches, err := in.prepareUpdates(ctx, updates)
	if err != nil {
		return nil, err
	}
	outcomes, err := in.commit(ctx, batches, func(int) string { return "body" })
	if err != nil {
		return nil, err
	}
	pending = updates[len(batches):]
	for i, u := range updates[:len(batches)] {
		switch outcomes[i].Status {
		case storage.Applied, storage.Duplicate:
			u.reportTo(report)
		case storage.Moved:
			pending = append(pending, u)
		default:
			return nil, outcomeError(outcomes[i], "body")
		}
		u.batch, u.outcomes = validate.Batch{}, nil // frees the checkpoint
	}
	return pending, nil
}

// prepareUpdates reads the current checkpoints and returns one batch for each of the
// first updates, until maxCommitBytes is reached.
func (in *Ingester) prepareUpdates(ctx context.Context, updates []*streamUpdate) ([]*validate.Batch, error) {
	if err := in.node.Admits(); err != nil {
		return nil, err // before the work that commit would discard
	}
	validator, err := in.newValidator()
	if err != nil {
		return nil, err
	}
	var batches []*validate.Batch
	var values uint64
	size, now := 0, in.node.Now()
	for group := range slices.Chunk(updates, checkpointsPerRead) {
		keys := make([]storage.MarkKey, len(group))
		for i, u := range group {
			keys[i] = u.points[0].Stream
		}
		checkpoints, err := in.node.Store().Marks(ctx, keys)
		if err != nil {
			return nil, err
		}
		for i, u := range group {
			if err := u.prepare(&validator, checkpoints[i], now); err != nil {
				return nil, err
			}
			batches = append(batches, &u.batch)
			values += u.batch.ValueCount()
			size += u.sizeBytes()
		}
		if size >= maxCommitBytes {
			break
		}
	}
	// A larger request might never pass the limit on the rate of values, and
	// its sender would retry it forever.
	return batches, validate.CheckValueCount(values, "body")
}

// prepare computes the values that the points add after the checkpoint before.
func (u *streamUpdate) prepare(v *validate.Validator, before []byte, now time.Time) error {
	u.batch, u.outcomes = validate.Batch{Stream: true, Atomic: true}, make([]pointOutcome, len(u.points))
	checkpoint := before
	for i, p := range u.points {
		added, next, verdict, err := stream.Next(checkpoint, p.Point, now)
		if errors.Is(err, stream.ErrCorrupt) {
			return err
		}
		switch {
		case err != nil:
			u.batch.CountRejected(intake.ReasonBadPoint)
		case verdict == stream.Conflict:
			u.batch.CountRejected(intake.ReasonSharedStream)
		case added != nil:
			// The point covers (Start, At], and goes into the last bucket that it touches.
			start := v.Tiers.Base().Floor((p.At - 1) / int64(time.Second))
			refusal, err := v.CheckTime(start)
			if err != nil {
				return err
			}
			if refusal != nil {
				u.outcomes[i].refusal = intake.NewRefusal(refusal.Reason, refusal.Message)
				u.batch.CountRejected(refusal.Reason)
				continue
			}
			added.Coarsen(v.Precision)
			encoded, err := added.MarshalBinary()
			if err != nil {
				return err
			}
			delta := storage.Delta{Metric: string(p.Metric), Node: p.Node, Start: start, Sketch: encoded, Count: added.Count()}
			u.batch.Data.Deltas = append(u.batch.Data.Deltas, delta)
		}
		checkpoint, u.outcomes[i] = next, pointOutcome{verdict: verdict, err: err}
	}
	switch {
	case len(checkpoint) > storage.MaxMarkBytes:
		u.batch.RejectAll(errLargeCheckpoint.Reason, errLargeCheckpoint.Message)
	case !bytes.Equal(checkpoint, before):
		u.batch.Checkpoints = []storage.Mark{{Key: u.points[0].Stream, Before: storage.MarkHash(before), Value: checkpoint}}
	}
	return nil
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
	return size
}

// reportTo reports every point once the batch has been through commit.
func (u *streamUpdate) reportTo(report Report) {
	var all *intake.Refusal
	if u.batch.Rejected() {
		all = intake.NewRefusal(u.batch.Refusals[0].Reason, u.batch.Refusals[0].Message)
	}
	for i, p := range u.points {
		o := u.outcomes[i]
		if refusal := cmp.Or(all, o.refusal); refusal != nil {
			report.Refuse(p, refusal)
		} else {
			report.Say(p, o.verdict, o.err)
		}
	}
}
