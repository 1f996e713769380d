package storage

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/storagehook"
	"github.com/distributed-median-tracker/dmt/window"
)

func init() {
	storagehook.PastOf = func(db any) storagehook.Past { return pastReader{db.(*DB)} }
	storagehook.SetHeadGrowth = func(db any, bytes int64) { db.(*DB).setHeadGrowth(bytes) }
}

// pastReader implements storagehook.Past. Its methods are those of DB that only this module may call.
type pastReader struct{ db *DB }

func (p pastReader) Seams(ctx context.Context, series []storagehook.Series) (seams []storagehook.Seam, err error) {
	err = p.withSeams(ctx, series, func(v *view, read []storagehook.Seam) error {
		seams = read
		return addDeletedSpans(seams, series, v.snapshotState.pastDeletes)
	})
	return seams, err
}

func (p pastReader) Runs(ctx context.Context, series []storagehook.Series) ([][]storagehook.Run, error) {
	runs := make([][]storagehook.Run, len(series))
	return runs, p.withSeams(ctx, series, func(v *view, seams []storagehook.Seam) (err error) {
		s := newScanner(ctx, v, defaultQueryLimits.withoutRowLimit())
		for i := 0; i < len(series) && err == nil; i++ {
			runs[i], err = s.readRuns(series[i], seams[i])
		}
		return err
	})
}

func (p pastReader) withSeams(ctx context.Context, series []storagehook.Series, use func(*view, []storagehook.Seam) error) error {
	if len(series) == 0 {
		return nil
	}
	names := lists.Map(series, func(s storagehook.Series) string { return s.Metric.Name() })

	v, _, err := p.db.openListingView(ctx, slices.Compact(names), nil)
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

func (p pastReader) EachSeries(ctx context.Context, name string, span window.Span, onNode func(string) bool, visit func(storagehook.Series, int64)) error {
	return p.db.eachFamily(ctx, Filter{Names: []string{name}, Span: span, Node: onNode}, nil, func(l *familyLister) error {
		return l.eachSeriesIn(ctx, span, visit)
	})
}

func (p pastReader) Archiving() (isPossible, isBehind bool) {
	p.db.mu.RLock()
	defer p.db.mu.RUnlock()

	isPossible = !p.db.holdsLayout || p.db.catalogue.archiveVersion > 0
	return isPossible, isPossible && p.db.isArchivingBehind(p.db.archivePolicy)
}
