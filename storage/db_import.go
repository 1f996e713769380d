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

func (p pastReader) Seams(ctx context.Context, series []storagehook.Series) ([]storagehook.Seam, error) {
	if len(series) == 0 {
		return nil, nil
	}
	names := lists.Map(series, func(s storagehook.Series) string { return s.Metric.Name() })

	v, _, err := p.db.openListingView(ctx, slices.Compact(names), nil)
	if err != nil {
		return nil, err
	}
	defer v.close()

	var seams []storagehook.Seam
	err = v.guard(func() (err error) {
		seams, err = v.readSeams(ctx, series)
		return err
	})
	if err != nil {
		return nil, err
	}
	return seams, addDeletedSpans(seams, series, v.snapshotState.pastDeletes)
}

func (p pastReader) EachSeries(ctx context.Context, name string, span window.Span, visit func(storagehook.Series, int64)) error {
	return p.db.eachFamily(ctx, Filter{Names: []string{name}, Span: span}, nil, func(l *familyLister) error {
		return l.eachSeriesIn(ctx, span, visit)
	})
}

func (p pastReader) Archiving() (isPossible, isBehind bool) {
	p.db.mu.RLock()
	defer p.db.mu.RUnlock()

	isPossible = !p.db.holdsLayout || p.db.catalogue.archiveVersion > 0
	return isPossible, isPossible && p.db.isArchivingBehind(p.db.archivePolicy)
}
