package changes

import (
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// minSevere is the least factor of a surge. With a lower one, a long window would list every burst that the short
// windows within it have.
const minSevere = 4

// IsSevere reports whether a shift is a rise that is large enough to be called a surge.
func (s Shift) IsSevere() bool { return s.Kind != LastingFall && s.size >= math.Log(minSevere) }

// SurgeIn returns the surge with which a rise begins, if there is one. It leaves out a milder remainder, such as the
// time in which a queue drains, because the average of both can be small.
func (search Search) SurgeIn(rise Shift) (Shift, bool) {
	t, s := rise.track, rise.segment
	if s.easedFrom == s.to || s.easedFrom-s.from < minEnded {
		return rise, rise.IsSevere()
	}

	s.kind = EndedRise
	s.to = s.easedFrom
	s.size = t.mean(s.from, s.to) - t.mean(s.base, s.from)

	surge := t.shiftOf(s, t.score(s), search.Span)
	surge.Score = max(surge.Score, rise.Score)
	return surge, surge.IsSevere()
}

// ContinueIn extends a surge that lasts until the end of its steps over longer ones, which must not be empty. It has
// ended unless it comes within a step of end.
func (s Shift) ContinueIn(longer []Step, end int64) Shift {
	s.Kind = EndedRise

	// The tail of a longer step is higher, so the base comes from those too.
	var earlier []float64
	for _, step := range longer {
		value := s.track.statistic.of(&step)
		if math.IsNaN(value) {
			continue
		}
		if step.Span.To <= s.After.From {
			earlier = append(earlier, value)
		}
		if step.Span.From < s.After.To || len(earlier) == 0 {
			continue
		}

		size := changeOfLevel(median(earlier[max(0, len(earlier)-MinLength):]), value)
		if size < min(s.size/2, math.Log(minSevere)) {
			return s
		}

		s.After.To = step.Span.To
		share := float64(step.Span.Seconds()) / float64(s.After.Seconds())
		s.setSize(s.size + share*(size-s.size))
	}

	// The newest step may have no values yet.
	if end-s.After.To <= longer[len(longer)-1].Span.Seconds() {
		s.Kind = LastingRise
	}
	return s
}

// SpansWithout returns the spans in which s must still show if it is more than some surges that shorter steps have found.
// For a rise, after is the longest part of its time without them, or the last part if it lasts; it may be empty. For a
// fall, before precedes the surges that have raised its base.
func (s Shift) SpansWithout(surges []Shift) (before, after window.Span) {
	before = s.Before
	rest := spanset.Set{s.After}

	for _, o := range surges {
		switch {
		case o.Kind == LastingFall || o.stepSeconds >= s.stepSeconds:
		case s.Kind != LastingFall:
			// The step on each side of a surge may have some of its values.
			rest = spanset.Subtract(rest, spanset.Set{{From: o.After.From - o.stepSeconds, To: o.After.To + o.stepSeconds}})
		case o.After.Overlaps(s.Before) && o.Before.To < before.To:
			before = o.Before
		}
	}

	for _, part := range rest {
		if s.Kind == LastingRise || part.Seconds() > after.Seconds() {
			after = part
		}
	}
	return before, after
}
