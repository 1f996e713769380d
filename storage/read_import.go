package storage

import (
	"context"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/base/storagehook"
	"github.com/distributed-median-tracker/dmt/internal/query/arrival"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

func (v *view) readSeams(ctx context.Context, series []storagehook.Series) ([]storagehook.Seam, error) {
	seams := make([]storagehook.Seam, len(series))
	byIndex := make(map[int]Series)
	indexByNodeByMetric := make(map[string]map[uint32]int)
	for i, s := range series {
		seams[i].At = window.MaxTime
		nodes, err := v.lookUpNodes(s.Node)
		if err != nil {
			return nil, err
		}
		if len(nodes) == 0 {
			continue
		}

		byIndex[i] = Series(s)
		if indexByNodeByMetric[string(s.Metric)] == nil {
			indexByNodeByMetric[string(s.Metric)] = make(map[uint32]int)
		}
		indexByNodeByMetric[string(s.Metric)][nodes[0]] = i
	}

	live, err := v.readLiveSpans(ctx, byIndex)
	if err != nil {
		return nil, err
	}
	for i, spans := range live {
		seams[i].At = spans[0].First
	}

	// Values have no live span if they are older than cluster format 2, or were quarantined from the start.
	for name, indexByNode := range indexByNodeByMetric {
		choice := seriesChoice{listed: slices.Sorted(maps.Keys(indexByNode))}
		lowerSeam := func(node uint32, values window.Span) {
			if i, ok := indexByNode[node]; ok && values.From <= seams[i].At {
				seams[i] = storagehook.Seam{At: values.From, HasValues: true}
			}
		}

		for _, prefix := range []string{"", rows.ShadowMark} {
			m, err := v.findMetric(prefix + name)
			if m != nil {
				err = v.eachValueSpan(ctx, m, choice, lowerSeam)
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return seams, nil
}

func addDeletedSpans(seams []storagehook.Seam, series []storagehook.Series, history deleteHistory) error {
	for _, d := range history {
		selector, err := window.ParseSelector(d.Metric)
		if err != nil {
			return err
		}
		nodes, err := window.CompileNodes(d.Nodes)
		if err != nil {
			return err
		}

		for i, s := range series {
			if nodes.Match(s.Node) && selector.Match(s.Metric) {
				seams[i].Deleted = spanset.Add(seams[i].Deleted, d.Span)
			}
		}
	}
	return nil
}

// eachSeriesIn implements storagehook.Past.EachSeries for one part of a name.
func (l *familyLister) eachSeriesIn(ctx context.Context, span window.Span, visit func(storagehook.Series, int64)) error {
	metrics, err := metricsAt(l.sets, l.selected)
	if err != nil {
		return err
	}

	// A series whose first and last values enclose the span may have been absent in it.
	enclosing := make(map[int]Series)
	var firsts []int64
	for _, m := range metrics {
		valuesByNode, err := l.valueSpansOf(m)
		if err != nil {
			return err
		}

		for node, values := range valuesByNode {
			s := Series{m.nameWithLabels(), l.nodes.ID(node)}
			if span.Contains(values.From) || span.Contains(values.To-1) {
				visit(storagehook.Series(s), values.From)
			} else if values.Overlaps(span) {
				enclosing[len(firsts)] = s
				firsts = append(firsts, values.From)
			}
		}
	}

	live, err := l.readLiveSpans(ctx, enclosing)
	for i, spans := range live {
		if len(spans) == rows.MaxLiveSpans { // the older ones may have been joined
			spans = spans[len(spans)-arrival.ExactLiveSpans:]
		}
		if slices.ContainsFunc(spans, func(s rows.LiveSpan) bool { return s.First < span.To && span.From <= s.Last }) {
			visit(storagehook.Series(enclosing[i]), firsts[i])
		}
	}
	return err
}
