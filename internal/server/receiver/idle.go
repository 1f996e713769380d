package receiver

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
)

const (
	// seriesTableDivisor gives the memory for native series as a share of that for classic histograms.
	// With a larger one, fewer series have their idle points skipped.
	seriesTableDivisor = 8

	// seriesTableLifetime is the time after which the table is emptied. With a longer one, ended series keep
	// new ones out for longer. With a shorter one, more points take the full comparison.
	seriesTableLifetime = 15 * time.Minute
)

// prepareIdleBatch is prepareBatch for a point that is known to have no effect on the current checkpoint,
// which it therefore does not read. For any other update, it returns false.
func (u *streamUpdate) prepareIdleBatch(rc *Receiver, v *validate.Validator, now time.Time) bool {
	p := &u.points[0]
	if len(u.points) > 1 || p.LastIdle == nil {
		return false
	}
	idle := p.LastIdle.Load()
	if idle == nil || idle.ContentHash != p.ContentHash || !idle.Covers(&p.Point, now) {
		return false
	}

	// Another replica, another leader, a delete or a restore may have changed the checkpoint.
	store := rc.Node.Store()
	if store.CurrentMarkHash(p.Stream.Key) != idle.CheckpointHash || !rc.knowsScrape(p, idle.LastMs) {
		return false
	}

	u.reset()
	u.outcomes[0] = pointOutcome{verdict: stream.Repeated, observation: idle.Observation()}

	// Few reports are needed, so only those are allocated.
	var buffer [1]storage.SeriesReport
	u.batch.StreamFields.Reports = append([]storage.SeriesReport(nil), store.NeededReports(appendReport(buffer[:0], v, p))...)
	return true
}

// appendReport appends the liveness report of a point, unless its time has expired.
func appendReport(reports []storage.SeriesReport, v *validate.Validator, p *intake.Point) []storage.SeriesReport {
	start := bucketStartOf(v, *p)
	if start < v.OldestStart {
		return reports
	}
	return append(reports, storage.SeriesReport{Metric: string(p.Metric), Node: p.Node, At: start, Ended: p.End})
}

// runTableExpiryLoop empties the table of native series regularly, until ctx ends.
func (rc *Receiver) runTableExpiryLoop(ctx context.Context) {
	for range throttle.Ticks(ctx, seriesTableLifetime) {
		rc.seriesTable.Reset()
	}
}
