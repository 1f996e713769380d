package storage

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/window"
)

// These methods answer the questions of "dmt import" from the applied state.

// SeamsOf returns the seam of each series. It waits for the deletes and quarantines of their names.
func (db *DB) SeamsOf(ctx context.Context, series []replay.SeriesID) (seams []replay.Seam, err error) {
	err = db.withSeams(ctx, series, func(v *view, read []replay.Seam) error {
		seams = read
		return v.addDeletedSpans(ctx, seams, series)
	})
	return seams, err
}

// RunsOf returns the runs of each series in time order. Between them, the series has no values.
func (db *DB) RunsOf(ctx context.Context, series []replay.SeriesID) ([][]replay.Run, error) {
	runs := make([][]replay.Run, len(series))
	return runs, db.withSeams(ctx, series, func(v *view, seams []replay.Seam) (err error) {
		s := newScanner(ctx, v, defaultQueryLimits.withoutRowLimit())
		for i := 0; i < len(series) && err == nil; i++ {
			runs[i], err = s.readRuns(series[i], seams[i])
		}
		return err
	})
}

func (db *DB) withSeams(ctx context.Context, series []replay.SeriesID, use func(*view, []replay.Seam) error) error {
	if len(series) == 0 {
		return nil
	}
	names := lists.Map(series, func(s replay.SeriesID) string { return s.Metric.Name() })

	v, _, err := db.openListingView(ctx, slices.Compact(names), nil)
	if err != nil {
		return err
	}
	defer v.close()

	return v.guard(func() error {
		seams, err := v.readSeams(ctx, series)
		if err != nil {
			return err
		}
		return use(v, seams)
	})
}

// EachPastSeries visits the series of a name that have values in a span, or are live in it between two
// values. It also passes the time of the first value. onNode selects nodes, unless it is nil.
func (db *DB) EachPastSeries(ctx context.Context, name string, span window.Span, onNode func(string) bool, visit func(replay.SeriesID, int64)) error {
	return db.eachFamily(ctx, Filter{Names: []string{name}, Span: span, Node: onNode}, nil, func(l *familyLister) error {
		return l.eachSeriesIn(ctx, span, visit)
	})
}

// IsArchivingBehind reports whether too many past label sets are waiting to leave memory.
func (db *DB) IsArchivingBehind() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()

	isPossible := !db.keepsLayout || db.catalogue.archiveVersion > 0
	return isPossible && db.isArchivingBehind(db.archivePolicy)
}
