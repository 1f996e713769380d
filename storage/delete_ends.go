package storage

import (
	"errors"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// updateSeriesBounds finds the first and the last bucket that series have left, where they lie
// in the span of the delete: as exactly as the fleet's rows still tell.
func (t *removalPlanner) updateSeriesBounds(left map[uint32]*rows.Counters) error {
	span, base := t.r.span, int64(t.tiers.Base())
	firsts, lasts := make(map[uint32]bool), make(map[uint32]bool)
	for n, c := range left {
		firsts[n] = c.Count > 0 && span.Contains(c.First)
		lasts[n] = c.Count > 0 && span.Contains(c.Last)
	}
	shown := &tierResolver{tiers: t.tiers, cutoffs: t.r.cutoffs.fleet, coarsened: t.row.Coarsened}
	spans := shown.tierSpans()
	err := t.findNearestBuckets(firsts, spans, window.Span{From: span.To, To: window.MaxTime}, false, func(n uint32, b window.Bucket) {
		left[n].First = max(b.Start, span.To)
	})
	if err != nil {
		return err
	}
	err = t.findNearestBuckets(lasts, spans, window.Span{From: window.MinTime, To: span.From}, true, func(n uint32, b window.Bucket) {
		left[n].Last = min(b.End(), span.From) - base
	})
	if err != nil {
		return err
	}
	for n, c := range left {
		if lasts[n] { // all that is left has expired, who knows when
			c.Last = max(c.First, min(span.From, t.r.cutoffs.fleet[len(t.tiers)-1])-base)
		}
		if firsts[n] {
			c.First = c.Last
		}
		c.First = min(c.First, c.Last)
	}
	return nil
}

// findNearestBuckets looks for the nearest bucket of each wanted node in a span, from its start
// or from its end, and crosses off those it finds.
func (t *removalPlanner) findNearestBuckets(want map[uint32]bool, spans []tierSpan, span window.Span, back bool, found func(uint32, window.Bucket)) error {
	var nodes []uint32
	for n, wanted := range want {
		if wanted {
			nodes = append(nodes, n)
		}
	}
	slices.Sort(nodes)
	if back {
		slices.Reverse(spans)
		defer slices.Reverse(spans)
	}
	for _, c := range spans {
		in := window.Span{From: max(c.span.From, span.From), To: min(c.span.To, span.To)}
		if len(nodes) == 0 || in.From >= in.To {
			continue
		}
		w := t.tiers[c.tier].Width
		in.From = w.Floor(in.From) // a bucket that only reaches into the span holds what is left
		read := t.fleetOf(c.tier).Rows
		if back {
			read = t.fleetOf(c.tier).RowsBackward
		}
		for row, err := range read(t.r.metric, t.row.Ends[c.tier].Clip(in)) {
			nodes = slices.DeleteFunc(nodes, func(n uint32) bool {
				if err != nil {
					return false
				}
				var ok bool
				if ok, err = rows.HasNumber(row.Set, n); ok {
					want[n] = false
					found(n, w.Bucket(row.Start))
				}
				return ok
			})
			if err != nil {
				return t.rowError(c.tier, t.m, allNodes, row.Start, err)
			}
			if len(nodes) == 0 {
				return nil
			}
		}
	}
	return nil
}

// updateMetricBounds finds the first and last bucket of the metric, where they lie in the
// span, among those of its series.
func (t *removalPlanner) updateMetricBounds() error {
	row, span := t.row, t.r.span
	if row.Nodes == 0 && row.Count > 0 {
		return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", t.m.name), errors.New("values of no node"))
	}
	if row.Count == 0 || !span.Contains(row.First) && !span.Contains(row.Last) {
		return nil
	}
	first, last := window.MaxTime, window.MinTime
	for s, err := range t.w.Series(t.frozen.endState.nodes).Of(t.r.metric) {
		if err != nil {
			return t.seriesError(s.Node, err)
		}
		first, last = min(first, s.First), max(last, s.Last)
	}
	row.First, row.Last = first, last
	return nil
}
