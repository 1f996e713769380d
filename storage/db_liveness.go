package storage

import (
	"cmp"
	"context"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// NeededReports removes the redundant liveness reports from list, in place, and returns the rest. A
// report is redundant if the applied state already implies it. A series without values needs a
// report about every 40 s.
func (db *DB) NeededReports(list []SeriesReport) []SeriesReport {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.dropRedundantReports(list)
}

// ConfirmGaps decides which deltas follow a gap, before the leader proposes them. Each write holds
// one stream's deltas and ascending reports, with GapSeconds reaching back to the stream's
// previous checkpoint. ConfirmGaps shortens GapSeconds in place to the time for which the series
// was silent. It sets 0 if that silence was short or is usual for the series. paces holds the
// pace of each write's stream.
func (db *DB) ConfirmGaps(ctx context.Context, list []Marked, paces []metricstream.Pace) error {
	db.mu.RLock()
	series := db.findSilentSeries(list)
	db.mu.RUnlock()
	if len(series) == 0 {
		return nil
	}
	var stored map[int][]rows.LiveSpan
	var base window.Width
	err := db.readCatalogue(ctx, func(v *view) (err error) {
		base = v.cluster.Tiers.Base()
		stored, err = v.readLiveSpans(ctx, series)
		return err
	})
	if err != nil {
		return err
	}

	for i := range series {
		measureGaps(&list[i], paces[i], stored[i], base)
	}
	return nil
}

// LiveGroups groups the selected series that were live in f.Span by the labels in groupBy, and by
// node if byNode is set. The groups are in no particular order, and an unknown metric name gives no
// groups. More than 524,288 groups give a *window.InputError.
//
// A series is live in each bucket in which it had a value, had a liveness report, or ended. It is
// also live for 30 s after a report, and during gaps of up to 150 s. For the time before
// ClusterFormat2 was enabled, it is live from its first to its last value.
//
// A quarantined series is not live, because its values are hidden rather than absent. A delete of
// all time also deletes the series' liveness. After a delete of a shorter span, the series is still
// live there, without values.
func (db *DB) LiveGroups(ctx context.Context, f Filter, groupBy []string, byNode bool) ([]LiveGroup, error) {
	g := newLiveSeriesGrouper(f, groupBy, byNode, db.queryLimits.maxLiveSeriesGroups)
	if err := db.withListingEvaluator(ctx, f, g.addSelected); err != nil {
		return nil, err
	}
	return g.groups, nil
}

// LiveUntil returns, by node, the time up to which all its selected series are known to be live. A
// sender that keeps up moves this time within one of its intervals. The time is window.MaxTime if
// the series have ended.
//
// Series that fell silent before since do not count, unless the node has none that reported later.
// LiveUntil reads only the in-memory index of the series written in the last hour. It may skip series
// that were not live in f.Span.
func (db *DB) LiveUntil(ctx context.Context, f Filter, since int64) (map[string]int64, error) {
	untilByNode := make(map[string]int64)
	err := db.eachFamily(ctx, f, needsNoArchive, func(l *familyLister) error {
		return cmp.Or(l.addLiveUntil(untilByNode, since), ctx.Err())
	})
	return untilByNode, err
}

// Arrivals tells this module's PromQL evaluation when the selected series report. It looks for outstanding
// points in f.Span, which must consist of whole base buckets, and gives its end if there are none.
//
// Like LiveUntil, it reads only the in-memory index of the series written in the last hour. After Open,
// the origin of a series is unknown until its next point.
func (db *DB) Arrivals(ctx context.Context, f Filter) (federation.Arrivals, error) {
	span := f.Span
	f.Span = window.Span{} // a series may be due in a span in which it is not live yet

	until := window.MaxTime
	err := db.eachFamily(ctx, f, needsNoArchive, func(l *familyLister) error {
		until = min(until, l.arrivedUntil(span))
		return ctx.Err()
	})
	return federation.Arrivals{Until: until}, err
}
