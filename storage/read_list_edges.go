package storage

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/ingest/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/window"
)

// layoutsPerRead is the number of layout records that share a read transaction. More need more memory.
const layoutsPerRead = 256

// BucketEdges calls fn for each selected series, with the ascending edges of the explicit buckets
// that it sent in f.Span, or nil if none are recorded. Unless f selects nodes, it calls fn once for
// each metric, with window.AllNodes. f.Span must be set.
func (db *DB) BucketEdges(ctx context.Context, f Filter, fn func(s Series, edges []float64)) error {
	finder := &edgesFinder{seen: make(map[edgesClass]bool)}
	if err := db.eachFamily(ctx, f, nil, finder.addPart); err != nil {
		return err
	}

	for chunk := range slices.Chunk(finder.found, layoutsPerRead) {
		marks, err := db.CurrentMarks(ctx, lists.Map(chunk, func(s seriesOfMetric) MarkKey { return layout.Key(s.metric) }))
		if err != nil {
			return err
		}

		for i, s := range chunk {
			record := layout.Decode(marks[i].Value)
			for _, node := range s.nodes {
				fn(Series{s.metric, node}, record.Edges(node, f.Span))
			}
		}
	}
	return ctx.Err()
}

// edgesFinder collects the series whose edges BucketEdges reports.
type edgesFinder struct {
	found []seriesOfMetric
	seen  map[edgesClass]bool
}

type seriesOfMetric struct {
	metric window.Metric
	nodes  []string
}

// edgesClass identifies the archived metrics of which a filter with DistinctLabels needs only one.
type edgesClass struct{ name, labelValues, edges string }

var allNodesOnly = []string{window.AllNodes}

func (e *edgesFinder) addPart(l *familyLister) error {
	times := l.timeFilter(fleetRows)
	l.catalogue.keepWhere(l.selected, func(p uint32) bool {
		values, live := l.sets.boundsAt(p)
		return times.acceptsSpan(values) || live.Overlaps(l.filter.Span)
	})

	if chunk, ok := l.sets.(*archivedSets); ok && l.filter.DistinctLabels != nil && l.filter.Node == nil {
		if err := e.dropRepetitions(l, chunk); err != nil {
			return err
		}
	}

	return forEachMetric(func(m *metric) error {
		ids := allNodesOnly
		if l.filter.Node != nil {
			numbers, err := l.activeNodesOf(m)
			if err != nil || len(numbers) == 0 {
				return err
			}
			ids = l.idsOf(numbers)
		}

		e.found = append(e.found, seriesOfMetric{m.nameWithLabels(), ids})
		l.textBytes += len(m.name) + len(ids)*nodeIDBytes
		return l.needEntries(len(e.found))
	})(l.sets, l.selected)
}

// dropRepetitions deselects the metrics whose class has been seen, without loading them.
func (e *edgesFinder) dropRepetitions(l *familyLister, chunk *archivedSets) error {
	positions := l.selected.AppendTo(nil)
	groups, err := groupByLabels(chunk, positions, l.filter.DistinctLabels)
	if err != nil {
		return err
	}
	column, err := chunk.Edges()
	if err != nil {
		return err
	}

	keys := lists.Map(groups.labels, labelValuesKey)
	previous := edgesClass{}
	for i, position := range positions {
		class := edgesClass{l.name, keys[groups.Classes[i]], column.ValueOf(int(position))}
		if class.edges == archive.MixedEdges {
			continue
		}
		if chunk.Entries[position].EdgesUntil <= l.filter.Span.From {
			class.edges = ""
		}

		if class == previous || e.seen[class] {
			l.selected.Remove(position)
		} else {
			e.seen[class] = true
		}
		previous = class
	}
	return nil
}
