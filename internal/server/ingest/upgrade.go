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
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// upgradeRetryAfter is the pause before a sender repeats a write that waits for an
// upgrade. A longer one delays the values; a shorter one causes more futile requests.
const upgradeRetryAfter = 5 * time.Second

// retryAfterUpgrade makes a *raftfsm.FormatError retryable, because senders drop their
// data after a permanent error. It returns other errors unchanged.
func retryAfterUpgrade(err error) error {
	format, ok := errors.AsType[*raftfsm.FormatError](err)
	if !ok {
		return err
	}
	detail := api.ErrorDetail{Reason: api.ReasonMemberTooOld, Field: "members", Limit: format.Member, RetryAfterMs: upgradeRetryAfter.Milliseconds()}
	return api.Error(connect.CodeUnavailable, detail, "%s", rpcerr.Message(err))
}

// checkWidths rejects a request with entries wider than a base bucket while the cluster
// cannot record their width. Followers must check this before they forward, because a
// leader of an older release would store the entries without it.
func (in *Ingester) checkWidths(req *dmtv1.IngestRequest) error {
	err := in.node.CheckCoarsen()
	if err == nil {
		return nil
	}
	cluster, known := in.node.Store().Cluster()
	isWide := func(e *dmtv1.Entry) bool { return known && window.Width(e.GetWidthS()) > cluster.Tiers.Base() }
	for _, b := range req.GetBatches() {
		if slices.ContainsFunc(b.GetEntries(), isWide) {
			return retryAfterUpgrade(err)
		}
	}
	return nil
}

// checkEntries rejects a request with a metric or a sketch that not all members can read
// yet. Followers must check this before they forward, because a leader of an older release
// would reject the entry permanently.
func (in *Ingester) checkEntries(req *dmtv1.IngestRequest) error {
	if in.node.FormatEnabled(storage.ClusterFormat3) {
		return nil
	}
	for _, b := range req.GetBatches() {
		for _, e := range b.GetEntries() {
			if err := cmp.Or(in.node.CheckMetric(e.GetMetric()), in.node.CheckSketch(e.GetSketch())); err != nil {
				return retryAfterUpgrade(err)
			}
		}
	}
	return nil
}

// checkSalvaged is checkEntries for the checkpoints and sketches of salvaged streams.
func (in *Ingester) checkSalvaged(req *dmtv1.HandInStreamsRequest) error {
	for _, s := range req.GetStreams() {
		err := in.node.CheckCheckpoint(s.GetMemory())
		for _, e := range s.GetEntries() {
			err = cmp.Or(err, in.node.CheckSketch(e.GetSketch()))
		}
		if err != nil {
			return retryAfterUpgrade(err)
		}
	}
	return nil
}

// CheckMetric returns a retryable error if not all members can read a metric yet.
func (in *Ingester) CheckMetric(m window.Metric) error {
	return retryAfterUpgrade(in.node.CheckMetric(string(m)))
}

// errExtendedMetric is permanent, as in older releases: a retry would hold up all other
// points of the sender until the upgrade is complete.
var errExtendedMetric = intake.NewRefusal(api.ReasonMemberTooOld, "more than 16 labels or 1,024 bytes are accepted only once all members are upgraded")

// errLayeredPoint is permanent for the same reason.
var errLayeredPoint = intake.NewRefusal(api.ReasonMemberTooOld, "explicit buckets and zero thresholds are accepted only once all members are upgraded")

// flattenPoints returns the points as a cluster below storage.ClusterFormat3 stores them,
// and refuses those that it cannot store. It reuses the slice.
func flattenPoints(points []intake.Point, report Report) []intake.Point {
	kept := points[:0]
	for _, p := range points {
		var ok bool
		if p.Point, ok = p.Flat(); ok || p.End {
			kept = append(kept, p)
		} else {
			report.Refuse(p, errLayeredPoint)
		}
	}
	return kept
}

// prepareLegacy is prepare for a cluster that has not reached storage.ClusterFormat2. It
// stores points as older members do: without resource labels, ends and senders.
func (u *streamUpdate) prepareLegacy(in *Ingester, v *validate.Validator, stored storage.Mark, now time.Time) error {
	u.reset()
	checkpoint := stored.Value
	for i, p := range u.points {
		if p.End {
			continue
		}
		metric := p.Metric.WithoutResource()
		if in.node.CheckMetric(string(metric)) != nil {
			u.reject(i, errExtendedMetric)
			continue
		}
		adds, next, verdict, err := stream.Next(checkpoint, p.Point, now)
		if errors.Is(err, stream.ErrCorrupt) {
			return err
		}
		if ok, err := u.record(v, i, metric, stream.Result{Verdict: verdict, Adds: adds, Invalid: err}); err != nil {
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
