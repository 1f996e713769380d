package storage

import (
	"context"

	"github.com/distributed-median-tracker/dmt/window"
)

// SomeNodeIDs returns up to limit of the ids that NodeIDs lists, in no order, and without the
// nodes that were only live. It stops reading when it has found them.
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

// FirstValue returns a time before which the metrics of f.Names and f.Labels have no value that
// is still kept, or window.MaxTime if they never had one. Unless values were deleted, it is the
// start of their first bucket.
func (db *DB) FirstValue(ctx context.Context, f Filter) (int64, error) {
	first := window.MaxTime
	err := db.eachFamily(ctx, f, func(l *familyLister) error {
		var metrics []*metric
		for p, m := range l.metrics {
			if l.isSelectedAndVisible(p) {
				metrics = append(metrics, m)
			}
		}
		db.mu.RLock()
		defer db.mu.RUnlock()
		for _, m := range metrics {
			if !m.valueSpan.Empty() {
				first = min(first, max(m.valueSpan.From, l.visibleState.oldestRetainedTime(true)))
			}
		}
		return nil
	})
	return first, err
}
