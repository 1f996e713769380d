package storage

import (
	"context"

	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// metricOutline tells when each node of a metric has had values. Most archived metrics have a single node, and their
// entry in the index then says that too. It is read many times faster than their record.
type metricOutline struct {
	view   *view
	number uint32

	// Exactly one of these is set.
	metric *metric
	entry  *archive.Entry
}

// eachOutline calls fn for the selected metrics that may have values in a span.
func (v *view) eachOutline(span window.Span, fn func(metricOutline) error) error {
	return v.selection.selected.eachIn(span, nil, func(sets labelSets, positions *rows.NodeSet) (err error) {
		chunk, isArchived := sets.(*archivedSets)
		for position := range positions.All {
			o := metricOutline{view: v, number: sets.numberAt(position)}
			if isArchived && isWholeOutline(&chunk.Entries[position], span) {
				o.entry = &chunk.Entries[position]
			} else if o.metric, err = sets.metricAt(position); err != nil {
				return err
			}

			if err := fn(o); err != nil {
				return err
			}
		}
		return nil
	})
}

func isWholeOutline(e *archive.Entry, span window.Span) bool {
	return e.NodeCount == 1 && !e.LowResolution.Overlaps(span)
}

// eachValueSpan is view.eachValueSpan for all nodes of the metric.
func (o metricOutline) eachValueSpan(ctx context.Context, add func(node uint32, values window.Span)) error {
	if o.entry != nil {
		add(o.entry.NewestNode, o.entry.Values.Outward(o.view.cluster.Tiers.Base()))
		return nil
	}
	return o.view.eachValueSpan(ctx, o.metric, seriesChoice{scan: true}, add)
}

// lowResolutionSpans returns those of the metric. It may omit the ones outside the span of eachOutline.
func (o metricOutline) lowResolutionSpans() ([]rows.LowResolutionSpan, error) {
	if o.entry != nil {
		return nil, nil
	}
	row, err := o.view.metricRow(o.metric)
	return row.LowResolutionSpans, err
}
