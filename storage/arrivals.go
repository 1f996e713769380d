package storage

import (
	"context"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// An imported series sends one point in each scrape or export interval. This file predicts the bucket
// of its next point, so that a query can read the newest buckets as soon as no point is outstanding.
// The prediction is part of recentSeriesIndex, and so is neither stored nor replicated.

// unknownDistance stands for the distances before a series' first point, and for any longer distance.
const unknownDistance = math.MaxUint8

// pointDistances holds the distances between the last five points of a series, in base buckets and
// newest first. A point every 15 s gives 1, 2, 1, 2, and a point every 5 s gives 0, 1, 0, 1.
type pointDistances [4]uint8

var noDistances = pointDistances{unknownDistance, unknownDistance, unknownDistance, unknownDistance}

func (d pointDistances) add(distance int64) pointDistances {
	return pointDistances{uint8(min(distance, unknownDistance)), d[0], d[1], d[2]}
}

// next predicts the distance to the next point. Without a pattern, it errs on the early side.
func (d pointDistances) next() int64 {
	if d[0] == d[2] && d[1] == d[3] {
		return int64(d[1])
	}
	return int64(slices.Min(d[:]))
}

// recordPoint records a value, report or end in the bucket at. It must precede the update of s.Last.
func (s *recentSeries) recordPoint(at int64, base window.Width) {
	if at >= s.Last {
		s.distances = s.distances.add((at - s.Last) / int64(base))
	}
}

// arrivedUntil is DB.ArrivedUntil for one series.
func (s *recentSeries) arrivedUntil(span window.Span, base window.Width) int64 {
	distances := s.distances
	due := s.Last + distances.next()*int64(base)
	isGone := due < span.From && !isWithinLiveGap(s.Last, span.From, base)

	switch {
	case !s.hasNotEnded(), isGone:
		return window.MaxTime
	case s.Signal == rows.SignalReport:
		// The leader drops most reports, so an idle series cannot be awaited. It has no rate that could sag.
		return span.To
	case !s.isImported:
		return span.From
	}

	// An overdue series has either ended or is behind. It holds up only the buckets of its later points.
	for due < span.From {
		distances = distances.add(distances.next())
		if distances.next() == 0 {
			return span.From
		}
		due += distances.next() * int64(base)
	}
	return min(due, span.To)
}

// ArrivedUntil returns the start of the first base bucket in f.Span for which a selected series is
// still expected to send a point, or else the end of f.Span. Only imported series are predictable, so
// any other live series gives the start of f.Span. Without a live series, the result is window.MaxTime.
//
// f.Span must consist of whole base buckets. Like LiveUntil, ArrivedUntil reads only memory. After
// Open, a series counts as imported from its next point on.
func (db *DB) ArrivedUntil(ctx context.Context, f Filter) (int64, error) {
	span := f.Span
	f.Span = window.Span{} // a series may be due in a span in which it is not live yet

	until := window.MaxTime
	err := db.eachRecentFamily(ctx, f, func(l *familyLister, metrics []*metric) error {
		base := l.catalogue.recentSeries.baseWidth
		groups := make(map[uint32]*[rows.GroupSize]int64)
		l.catalogue.eachRecentGroup(metrics, func(g *nodeGroupRecentSeries) {
			byNode := groups[g.number]
			if byNode == nil {
				byNode = (*[rows.GroupSize]int64)(slices.Repeat([]int64{window.MaxTime}, rows.GroupSize))
				groups[g.number] = byNode
			}
			for slot := range rows.SetBits(g.nodeMask) {
				s := &g.series[g.indexOfNode(uint32(slot))]
				byNode[slot] = min(byNode[slot], s.arrivedUntil(span, base))
			}
		})

		for number, byNode := range groups {
			for slot, t := range byNode {
				if t < until && l.selectsNode(number*rows.GroupSize+uint32(slot)) {
					until = t
				}
			}
		}
		return ctx.Err()
	})
	return until, err
}
