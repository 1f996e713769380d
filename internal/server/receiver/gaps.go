package receiver

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
)

// maxScrapeInterval is the longest time between two points that is never a gap. It only saves
// work, because storage confirms no gap as short as this.
const maxScrapeInterval = 2 * time.Minute

// possibleGapSeconds returns the unconfirmed storage.Delta.GapSeconds of a point, given its
// stream.Result.Since.
func possibleGapSeconds(v *validate.Validator, p intake.Point, since int64) uint32 {
	if !p.Cumulative {
		since = p.Start // also known for the first point of a stream
	}
	if since == 0 || p.At-since <= int64(maxScrapeInterval) {
		return 0
	}
	end := bucketStartOf(v, p) + int64(v.Tiers.Base())
	return uint32(min(end-since/int64(time.Second), math.MaxUint32))
}

// confirmGaps keeps only those gaps of the updates in which the series was really silent.
func (rc *Receiver) confirmGaps(ctx context.Context, updates []*streamUpdate) error {
	var list []storage.Marked
	var paces []stream.Pace
	for _, u := range updates {
		b, p := &u.batch, &u.points[0]
		if slices.ContainsFunc(b.Data.Deltas, func(d storage.Delta) bool { return d.GapSeconds > 0 }) {
			list = append(list, storage.Marked{Deltas: b.Data.Deltas, Reports: b.StreamFields.Reports})
			paces = append(paces, rc.monitor.PaceOf(&p.Stream, p.Replica))
		}
	}
	if len(list) == 0 {
		return nil
	}
	return rc.Node.Store().ConfirmGaps(ctx, list, paces)
}
