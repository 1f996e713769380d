package storage

import (
	"context"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// mergeNow is how many deltas of a bucket a query merges itself before it lets
// the bucket's fleet sketch be brought up to date for all.
const mergeNow = 16

// fleetView takes a view for fleet rows, with the fleet sketches of the head that
// lie in the merged span brought up to it: so that a delta is decoded for the
// fleet once, however many ask, and at the latest by the flush. Who takes several
// metrics takes them in the order of their numbers. Those that are named meanwhile
// are left as they are.
func (db *DB) fleetView(ctx context.Context, c *selection, r, merged spanFor) (*view, error) {
	locked := c.metrics
	for _, m := range locked {
		m.fleetMu.Lock()
	}
	defer func() {
		for _, m := range locked {
			m.fleetMu.Unlock()
		}
	}()
	v, err := db.tryBegin(c, r) // a flush would wait for fleetMu
	if err != nil {
		return nil, err
	}
	acc := db.accumulator(v.cluster.Precision)
	defer db.accumulators.Put(acc)
	span := everything
	if merged != nil {
		span = merged(&v.live)
	}
	var y yielder
	for len(locked) > 0 {
		if err := v.advance(ctx, locked[0], span, acc, &y); err != nil {
			v.close()
			return nil, err
		}
		locked[0].fleetMu.Unlock()
		locked = locked[1:]
	}
	return v, nil
}

// advance brings the fleet sketches of a metric that lie in a span up to the view.
// metric.fleetMu is held.
func (v *view) advance(ctx context.Context, m *metric, span window.Span, acc *sketch.Accumulator, y *yielder) error {
	for h := range v.heads {
		cells := v.heads[h].buckets[m.number]
		for i := range cells {
			c := &cells[i]
			if span.Contains(c.start) && len(c.deltas)-c.bucket.merged > mergeNow {
				if err := v.alive(ctx); err != nil {
					return err
				}
				if err := c.bucket.merge(c.deltas, acc, v.cluster.Precision, y); err != nil {
					return err
				}
			}
			c.merged, c.fleet = c.bucket.merged, c.bucket.fleet
		}
	}
	return nil
}
