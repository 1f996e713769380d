package storage

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/layout"
	"github.com/distributed-median-tracker/dmt/window"
)

// layoutsPerRead is the number of layout records that share a read transaction. More need more memory.
const layoutsPerRead = 256

// BucketEdges calls fn for each selected series, with the ascending edges of the explicit buckets
// that it sent in f.Span, or nil if none are recorded. If f.Node is nil, it calls fn once for each
// metric, with window.AllNodes. f.Span must be set.
func (db *DB) BucketEdges(ctx context.Context, f Filter, fn func(s Series, edges []float64)) error {
	var metrics []window.Metric
	var nodes [][]string
	err := db.eachFamily(ctx, f, func(l *familyLister) error {
		allNodes := []string{window.AllNodes}
		for _, m := range l.matchingInFamily() {
			values, live := l.catalogue.timeBounds(m)
			ids, active := allNodes, l.timeFilter(true).acceptsSpan(values) || live.Overlaps(f.Span)
			if active && f.Node != nil {
				numbers, err := l.activeNodesOf(m)
				if err != nil {
					return err
				}
				ids = make([]string, len(numbers))
				for i, n := range numbers {
					ids[i] = l.nodes.ID(n)
				}
			}
			if active && len(ids) > 0 {
				metrics, nodes = append(metrics, m.nameWithLabels()), append(nodes, ids)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for chunk := range slices.Chunk(metrics, layoutsPerRead) {
		keys := make([]MarkKey, len(chunk))
		for i, m := range chunk {
			keys[i] = layout.Key(m)
		}
		marks, err := db.CurrentMarks(ctx, keys)
		if err != nil {
			return err
		}
		for i, m := range chunk {
			record := layout.Decode(marks[i].Value)
			for _, node := range nodes[i] {
				fn(Series{m, node}, record.Edges(node, f.Span))
			}
		}
		nodes = nodes[len(chunk):]
	}
	return ctx.Err()
}
