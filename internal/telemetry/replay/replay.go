// Package replay computes the values and liveness reports that remote write would have stored for a slice of
// past scrapes. It applies the rules of package stream to checkpoints that last for one call. See DESIGN.md.
//
// The package uses no clock, disk or network.
package replay

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// Alignment is the width at whose multiples slices should be cut. Slice.trimCountedBirth recognises by it the
	// stored data that an import has begun, so it must not change.
	Alignment window.Width = 600

	// QueueDelay is the age below which a series without stored data is left out, because its first points
	// may still be queued for remote write. A longer delay tolerates a longer queue, and leaves a longer hole.
	QueueDelay = 5 * time.Minute

	// maxBirthDelaySeconds is how long after its first scrape a new series may first count by remote write,
	// from another replica or after an incomplete scrape. A larger value loses more values at a seam that
	// only looks like that.
	maxBirthDelaySeconds = 150
)

// These are the reasons for leaving out a point, besides those of the counting rules.
var (
	ReasonPresent = outcome.Reason{Kind: outcome.Duplicate, Code: "after_first_data",
		Remedy: "dmt has these values, from their sender or from an import, or expects them with the sender's next point"}
	ReasonRecent = outcome.Reason{Kind: outcome.Ignored, Code: "too_recent",
		Remedy: "the last 5 minutes of a series that dmt does not know are left to remote write"}
	ReasonDeleted = outcome.Reason{Kind: outcome.Ignored, Code: "deleted",
		Remedy: "this time was deleted from the series; see --include-deleted"}
	ReasonExpired = outcome.Reason{Kind: outcome.Ignored, Code: "too_old",
		Remedy: "this time is beyond the retention"}
)

// Event is something to store for a series: values, its end, or else a liveness report.
type Event struct {
	Point  *intake.Point
	Start  int64          // of the base bucket
	Values *sketch.Sketch // may be nil
	Since  int64          // see stream.Result

	isFromZero bool           // the point counts in full
	reason     outcome.Reason // zero for an end marker
	isLive     bool           // the point counts as a liveness report if it has no values
}

// Series holds the events of one metric on one node, in time order.
type Series struct {
	SeriesID

	// The caller sets these before Slice.Replay.
	Seam     Seam
	KeptFrom int64 // retention cutoff
	// IsExamined is set if the request lists the series. It is then filled wherever it is neither stored nor Taken.
	// Otherwise its runs were not compared with the source, so it is filled only before its first data.
	IsExamined bool
	Taken      spanset.Set

	// Events must be committed atomically. LeadIn holds earlier events, which only show the gaps.
	LeadIn, Events []Event
	// GoesOn is true if the slice ends between the last event and a further scrape.
	GoesOn bool

	wanted spanset.Set // the time that the slice fills
	points []*intake.Point
}

// StreamKeys returns the keys of the series' streams.
func (s *Series) StreamKeys() []stream.Key {
	return slices.Compact(lists.Map(s.points, func(p *intake.Point) stream.Key { return p.Stream.Key }))
}

// TakeFrom leaves out all time from t on.
func (s *Series) TakeFrom(t int64) {
	s.Taken = spanset.Add(s.Taken, window.Span{From: t, To: window.MaxTime})
}

// Slice holds scraped points in and around a span of time.
type Slice struct {
	Series []*Series

	span     window.Span
	base     window.Width
	outcomes *outcome.Tally
}

// NewSlice groups points by series, and retains them. The span must consist of whole base buckets.
func NewSlice(points []intake.Point, span window.Span, base window.Width) *Slice {
	s := &Slice{span: span, base: base}
	byKey := make(map[SeriesID]*Series)
	var series *Series
	for i := range points {
		key := SeriesID{Metric: points[i].Metric, Node: points[i].Node}
		if series == nil || series.SeriesID != key {
			series = byKey[key]
		}
		if series == nil {
			series = &Series{SeriesID: key, Seam: Seam{At: window.MaxTime}}
			byKey[key] = series
			s.Series = append(s.Series, series)
		}
		series.points = append(series.points, &points[i])
	}
	return s
}

func (s *Slice) bucketOf(at int64) int64 { return s.base.Floor((at - 1) / int64(time.Second)) }

// Replay sets the events of each series. It adds the outcome of each point within the span to outcomes.
func (s *Slice) Replay(ctx context.Context, now time.Time, outcomes *outcome.Tally) error {
	s.outcomes = outcomes
	pointsBySender := make(map[uint64][]scrapedPoint)
	var senders []uint64
	for _, series := range s.Series {
		series.Taken = spanset.AddAll(series.Taken, series.Seam.Stored)
		if !series.IsExamined {
			series.TakeFrom(series.Seam.At)
		}

		// Points after the last stored one may still be queued.
		end := s.base.Floor(now.Add(-QueueDelay).Unix())
		if n := len(series.Seam.Stored); n > 0 {
			end = max(end, series.Seam.Stored[n-1].To)
		}
		series.wanted = spanset.Subtract(spanset.Add(nil, window.Span{From: s.span.From, To: min(s.span.To, end)}), series.Taken)

		// The rules hold pointers into Events, so it must not grow afterwards.
		series.Events = make([]Event, len(series.points))
		for i, p := range series.points {
			series.Events[i] = Event{Point: p, Start: s.bucketOf(p.At)}
			id := p.Stream.Sender.ID
			if pointsBySender[id] == nil {
				senders = append(senders, id)
			}
			pointsBySender[id] = append(pointsBySender[id], scrapedPoint{&series.Events[i], spanset.Contains(series.wanted, series.Events[i].Start)})
		}
	}

	for _, id := range senders {
		// A repeated import mostly finds nothing to fill.
		points := pointsBySender[id]
		if !slices.ContainsFunc(points, func(p scrapedPoint) bool { return p.isWanted }) {
			continue
		}
		if err := replaySender(ctx, points, now); err != nil {
			return err
		}
	}

	for _, series := range s.Series {
		slices.SortStableFunc(series.Events, func(a, b Event) int { return cmp.Compare(a.Point.At, b.Point.At) })
		s.trimCountedBirth(series)
		s.selectEvents(series)
	}
	return nil
}

// trimCountedBirth moves the end of a series back if its first stored values include earlier scrapes.
// Remote write begins a series with values only if it counts a point in full, and that need not have been
// the source's first one. An import begins a series with values too, but only right after a cut.
//
// The guess serves a caller of the HTTP API that does not list the series, whose values would otherwise count
// twice. "dmt import" examines the stored runs instead.
func (s *Slice) trimCountedBirth(series *Series) {
	seam := series.Seam.At
	n, _ := slices.BinarySearchFunc(series.Events, seam, func(e Event, t int64) int { return cmp.Compare(e.Start, t) })
	if series.IsExamined || !series.Seam.HasValues || n == 0 {
		return
	}

	last := series.Events[n-1].Start
	if last < Alignment.Floor(seam) || last < s.span.To && s.span.To <= seam {
		return
	}

	for _, e := range slices.Backward(series.Events[:n]) {
		if e.Point.End || e.Start < seam-maxBirthDelaySeconds {
			return
		}
		if e.isFromZero {
			series.TakeFrom(e.Start)
			return
		}
	}
}

// selectEvents keeps the events of a series that may be stored, and records the outcomes.
func (s *Slice) selectEvents(series *Series) {
	all := series.Events
	series.Events = all[:0]
	followsKept := false
	for _, e := range all {
		isSignal := e.Values != nil || e.isLive
		if e.Start < s.span.From {
			if isSignal {
				series.LeadIn = append(series.LeadIn, e)
			}
			continue
		}

		// Storage ignores the end of an unknown series, so an end belongs to the slice of the point before it.
		if e.Point.End {
			if isSignal && followsKept && !spanset.Contains(series.Taken, e.Start) {
				series.Events = append(series.Events, e)
			}
			continue
		}
		if e.Start >= s.span.To {
			series.GoesOn = followsKept
			return
		}

		reason, isExcluded := series.excludes(e.Start)
		if !isExcluded {
			reason = e.reason
		}

		// The first point after a stored run may repeat values that the run has from another scrape.
		if !isExcluded && e.Values != nil && spanset.Overlaps(series.Taken, window.Span{From: s.bucketOf(e.Since), To: e.Start + 1}) {
			e.Values, reason = nil, ReasonPresent
		}
		s.outcomes.Add(reason, e.Point.Describe(0))

		followsKept = !isExcluded && (isSignal || followsKept)
		if isSignal && !isExcluded {
			series.Events = append(series.Events, e)
		}
	}
}

// excludes reports whether, and why, the series gets nothing in a base bucket of the slice.
func (s *Series) excludes(start int64) (outcome.Reason, bool) {
	switch {
	case spanset.Contains(s.Taken, start):
		return ReasonPresent, true
	case !spanset.Contains(s.wanted, start):
		return ReasonRecent, true
	case start < s.KeptFrom:
		return ReasonExpired, true
	}
	return ReasonDeleted, spanset.Overlaps(s.Seam.Deleted, window.Span{From: start, To: start + 1})
}
