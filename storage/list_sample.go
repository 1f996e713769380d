package storage

import (
	"context"

	"github.com/distributed-median-tracker/dmt/window"
)

// SomeNodeIDs returns the IDs of up to limit selected nodes that have unexpired rows, in no order.
// Unlike NodeIDs, it omits nodes that were live without values, and stops reading at the limit.
func (db *DB) SomeNodeIDs(ctx context.Context, f Filter, limit int) ([]string, error) {
	var ids []string
	err := db.eachFamily(ctx, f, func(l *familyLister) (err error) {
		ids, err = l.appendIDsWithValues(ids, limit)
		return err
	})
	if err != nil {
		return nil, err
	}
	return ids, nil
}

// FirstValue returns a lower bound on the time of the oldest unexpired value. It considers the
// metrics that f.Names and f.Labels select. The bound is the start of their first bucket, unless
// values were deleted. It is window.MaxTime if the metrics never had a value.
func (db *DB) FirstValue(ctx context.Context, f Filter) (int64, error) {
	first := window.MaxTime
	err := db.eachFamily(ctx, f, func(l *familyLister) error {
		if values, _ := l.catalogue.timeBounds(l.matchingInFamily()...); !values.Empty() {
			first = min(first, max(values.From, l.snapshotState.oldestRetainedTime(true)))
		}
		return nil
	})
	return first, err
}
