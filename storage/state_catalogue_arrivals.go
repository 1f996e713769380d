package storage

import (
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file keeps an arrivalHistory for each series of recentSeriesIndex. Like that index, it is neither
// stored nor replicated, so it may only decide where a window ends at the present.

// recordPoint adds a signal in the bucket at to the history. It must precede the update of s.LiveSpan.
func (s *recentSeries) recordPoint(at int64, signal rows.Signal, base window.Width) {
	if distance := (at - s.Last) / int64(base); distance >= 0 && signal != rows.SignalEnd {
		s.history.add(distance)
	}
}

// arrivedUntil returns federation.Arrivals.Until for one series, within a span.
func (s *recentSeries) arrivedUntil(span window.Span, base window.Width) int64 {
	due := s.Last + s.history.next()*int64(base)
	isSilent := !isWithinLiveGap(s.Last, span.From, base)
	isGone := isSilent && (due < span.From || s.origin == federation.SenderUnknown)

	switch {
	case s.origin == federation.SenderClient:
		return window.MinTime
	case !s.hasNotEnded(), isGone:
		return window.MaxTime
	case s.Signal == rows.SignalReport: // an idle series cannot be awaited, and has no rate that could sag
		return span.To
	case s.origin == federation.SenderUnknown:
		return window.MinTime
	}

	// An overdue series has either ended or is behind. It holds up only the buckets of its later points.
	history := s.history
	for due < span.From {
		history.add(history.next())
		if history.next() == 0 {
			return span.From
		}
		due += history.next() * int64(base)
	}
	return min(due, span.To)
}
