package ingest

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// upgradeRetryDelay is how long a client waits before it retries a write that needs a newer cluster
// format. With a longer delay, the values arrive later once the upgrade is done. A shorter delay
// causes more futile requests.
const upgradeRetryDelay = 5 * time.Second

// makeFormatErrorRetryable converts a *raftfsm.FormatError to a retryable error, because senders
// drop their data after a permanent error. It returns other errors unchanged.
func makeFormatErrorRetryable(err error) error {
	format, ok := errors.AsType[*raftfsm.FormatError](err)
	if !ok {
		return err
	}
	detail := api.ErrorDetail{Reason: api.ReasonMemberTooOld, Field: "members", Limit: format.Member, RetryAfterMs: upgradeRetryDelay.Milliseconds()}
	return api.Error(connect.CodeUnavailable, detail, "%s", rpcerr.Message(err))
}

// checkCoarseEntriesSupported rejects a request with coarse values if the cluster format is too old
// to record their bucket width. A follower must check this before it forwards the request, because
// a leader of an older release would silently drop the width.
func (in *Ingester) checkCoarseEntriesSupported(req *dmtv1.IngestRequest) error {
	err := in.raftNode.CheckCoarsen()
	if err == nil {
		return nil
	}
	cluster, known := in.raftNode.Store().Cluster()
	isWide := func(e *dmtv1.Entry) bool { return known && window.Width(e.GetWidthS()) > cluster.Tiers.Base() }
	for _, b := range req.GetBatches() {
		if slices.ContainsFunc(b.GetEntries(), isWide) {
			return makeFormatErrorRetryable(err)
		}
	}
	return nil
}

// checkEntriesSupported rejects a request with a metric or a sketch that not all members can read
// yet. Followers must check this before they forward, because a leader of an older release would
// reject the entry permanently.
func (in *Ingester) checkEntriesSupported(req *dmtv1.IngestRequest) error {
	if in.raftNode.FormatEnabled(storage.ClusterFormat3) {
		return nil
	}
	for _, b := range req.GetBatches() {
		for _, e := range b.GetEntries() {
			if err := cmp.Or(in.raftNode.CheckMetric(e.GetMetric()), in.raftNode.CheckSketch(e.GetSketch())); err != nil {
				return makeFormatErrorRetryable(err)
			}
		}
	}
	return nil
}

// checkSalvagedSupported checks that all members can read the checkpoints and sketches of salvaged
// streams. It returns a retryable error while some member's release is too old.
func (in *Ingester) checkSalvagedSupported(req *dmtv1.HandInStreamsRequest) error {
	for _, s := range req.GetStreams() {
		err := in.raftNode.CheckCheckpoint(s.GetMemory())
		for _, e := range s.GetEntries() {
			err = cmp.Or(err, in.raftNode.CheckSketch(e.GetSketch()))
		}
		if err != nil {
			return makeFormatErrorRetryable(err)
		}
	}
	return nil
}

// CheckMetric returns a retryable error if some member's release cannot read m yet, because m is
// too long or has a resource label.
func (in *Ingester) CheckMetric(m window.Metric) error {
	return makeFormatErrorRetryable(in.raftNode.CheckMetric(string(m)))
}

// errMetricTooLongForOldMembers rejects a point during an upgrade, if its metric is too long for
// older releases. The rejection is permanent, as in those releases. Retries would block the
// sender's other points until the upgrade is complete.
var errMetricTooLongForOldMembers = intake.NewRejection(api.ReasonMemberTooOld, "metrics with more than 16 labels or 1,024 bytes are accepted only once all members are upgraded")

// errLayeredPointUnsupported rejects a point that needs a layered sketch during an upgrade. The
// rejection is permanent, so that retries do not block the sender's other points.
var errLayeredPointUnsupported = intake.NewRejection(api.ReasonMemberTooOld, "explicit buckets and zero thresholds are accepted only once all members are upgraded")

// flattenPoints converts points to sketches without layers, for a cluster below
// storage.ClusterFormat3. It rejects and removes the points that cannot be converted. It modifies
// the slice in place.
func flattenPoints(points []intake.Point, report Report) []intake.Point {
	kept := points[:0]
	for _, p := range points {
		var ok bool
		if p.Point, ok = p.Flat(); ok || p.End {
			kept = append(kept, p)
		} else {
			report.Reject(p, errLayeredPointUnsupported)
		}
	}
	return kept
}

// prepareFormat1Batch replaces prepareBatch while the cluster is below storage.ClusterFormat2. Like
// older releases, it stores no resource labels, and records neither senders nor the end of a
// stream.
func (u *streamUpdate) prepareFormat1Batch(in *Ingester, v *entryLimits, stored storage.Mark, now time.Time) error {
	u.reset()
	checkpoint := stored.Value
	for i, p := range u.points {
		if p.End {
			continue
		}
		metric := p.Metric.WithoutResource()
		if in.raftNode.CheckMetric(string(metric)) != nil {
			u.rejectPoint(i, errMetricTooLongForOldMembers)
			continue
		}
		adds, next, verdict, err := stream.Next(checkpoint, p.Point, now)
		if errors.Is(err, stream.ErrCorrupt) {
			return err
		}
		if ok, err := u.addPointResult(v, i, metric, stream.Result{Verdict: verdict, NewValues: adds, Invalid: err}); err != nil {
			return err
		} else if ok {
			checkpoint = next
		}
	}
	if !bytes.Equal(checkpoint, stored.Value) {
		u.setCheckpoints(stored, stream.Write{Key: stored.Key, Before: stored.Value, After: checkpoint})
	}
	return nil
}
