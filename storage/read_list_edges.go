package storage

import (
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/window"
)

// layoutsPerRead is the number of layout records that share a read transaction. More need more memory.
const layoutsPerRead = 256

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

	keys := lists.Map(groups.labels, evaluate.GroupKey)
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
