package storage

import (
	"bytes"
	"fmt"
	"math"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// drop deletes the rows that have expired and are rolled up, the oldest first, as
// many as a flush is allowed.
func (f *flusher) drop() error {
	nodes, fleets := f.end.dropped(false), f.end.dropped(true)
	done := &f.db.durable.dropped
	if done.node == nil {
		*done = horizons{make([]int64, len(f.tiers)), make([]int64, len(f.tiers))}
		for i := range f.tiers {
			done.node[i], done.fleet[i] = math.MinInt64, math.MinInt64
		}
	}
	for tier := range f.tiers {
		w := f.tiers[tier].Width
		if nodes[tier] > max(done.node[tier], window.MinTime) {
			n, err := f.deleteFrom(rows.NodeTable(w), nil, rows.NodeKey{Start: nodes[tier]}.Append(nil), f.work-f.gone)
			if err != nil {
				return err
			}
			if f.gone += n; f.gone >= f.work {
				f.backlog = true
				return nil
			}
			done.node[tier] = nodes[tier]
		}
		if fleets[tier] <= max(done.fleet[tier], window.MinTime) {
			continue
		}
		for number := range f.end.numbers {
			from, to := rows.FleetKey{Metric: number, Start: math.MinInt64}, rows.FleetKey{Metric: number, Start: fleets[tier]}
			n, err := f.deleteFrom(rows.FleetTable(w), from.Append(nil), to.Append(nil), f.work-f.gone)
			if err != nil {
				return err
			}
			if f.gone += n; f.gone >= f.work {
				f.backlog = true
				return nil
			}
		}
		done.fleet[tier] = fleets[tier]
	}
	return nil
}

// deleteFrom deletes at most limit records whose keys lie in [from, to).
func (f *flusher) deleteFrom(table string, from, to []byte, limit int) (int, error) {
	t := f.w.Existing(table)
	if t == nil {
		return 0, f.w.Err
	}
	var keys [][]byte
	cursor := t.Cursor()
	for key, _ := cursor.Seek(from); key != nil && bytes.Compare(key, to) < 0 && len(keys) < limit; key, _ = cursor.Next() {
		keys = append(keys, f.slab.Copy(key))
	}
	for _, key := range keys {
		if err := t.Delete(key); err != nil {
			return 0, fmt.Errorf("drop from %s: %w", table, err)
		}
	}
	return len(keys), nil
}
