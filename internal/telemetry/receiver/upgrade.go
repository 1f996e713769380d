package receiver

import (
	"bytes"
	"cmp"
	"errors"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/ingest"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/storage"
)

// checkSalvagedSupported checks that all members can read the checkpoints and sketches of salvaged
// streams. It returns a retryable error while some member's release is too old.
func (rc *Receiver) checkSalvagedSupported(req *dmtv1.HandInStreamsRequest) error {
	for _, s := range req.GetStreams() {
		err := rc.Node.CheckCheckpoint(s.GetMemory())
		for _, e := range s.GetEntries() {
			err = cmp.Or(err, rc.Node.CheckSketch(e.GetSketch()))
		}
		if err != nil {
			return ingest.MakeFormatErrorRetryable(err)
		}
	}
	return nil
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
func (u *streamUpdate) prepareFormat1Batch(rc *Receiver, v *entryLimits, stored storage.Mark, now time.Time) error {
	u.reset()
	checkpoint := stored.Value
	for i, p := range u.points {
		if p.End {
			continue
		}
		metric := p.Metric.WithoutResource()
		if rc.Node.CheckMetric(string(metric)) != nil {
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
