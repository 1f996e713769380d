package changes

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
)

// minSevere is the least factor of an outage. With a lower one, a long window would list every burst that the short
// windows within it have.
const minSevere = 4

// IsSevere reports whether a shift is a rise that is large enough to be called an outage.
func (s Shift) IsSevere() bool { return s.Kind != LastingFall && s.size >= math.Log(minSevere) }

// Includes reports whether a reader who is told of s needs no row for other. The shifts may be of different
// statistics, or of a name and one of its groups.
func (s Shift) Includes(other Shift) bool {
	switch {
	case s.Kind != LastingFall && other.Kind == LastingFall:
		// Time-outs and fast failures often come together, but the end of a rise must not hide the failures.
		return other.undoes(s) || s.Kind == LastingRise && s.beginsWith(other)
	case s.Kind == LastingFall && other.Kind != LastingFall, s.Kind == EndedRise && other.Kind == LastingRise:
		return false
	}

	shared := s.After.Intersect(other.After)
	coversHalf := !shared.Empty() && 2*shared.Seconds() >= other.After.Seconds()
	return coversHalf && (s.beginsWith(other) || 2*s.size >= other.size)
}

// beginsWith reports whether two shifts begin at the same time, as far as the finer steps can tell.
func (s Shift) beginsWith(other Shift) bool {
	distance := s.After.From - other.After.From
	return max(distance, -distance) <= 2*min(s.stepSeconds, other.stepSeconds)
}

// undoes reports whether a fall only takes back a rise: it starts from the time of the rise, and returns to about
// the level before that.
func (s Shift) undoes(rise Shift) bool {
	if !s.Before.Overlaps(rise.After) {
		return false
	}

	var earlier, later []float64
	for i, level := range s.track.levels {
		switch span := s.track.span(i, i+1); {
		case span.Overlaps(s.After):
			later = append(later, level)
		case span.Overlaps(rise.Before):
			earlier = append(earlier, level)
		}
	}
	return len(earlier) == 0 || median(earlier)-median(later) < min(s.size/2, math.Log(maxRemainder))
}

// IsWidespread reports whether the shifts of some groups, out of a number of judged ones, are better described by one
// shift of the whole name: three quarters of the groups have changed, and none stands out.
func IsWidespread(shifts []Shift, judged int) bool {
	if len(shifts) < 2 || 4*len(shifts) < 3*judged {
		return false
	}

	sizes := lists.Map(shifts, func(s Shift) float64 { return s.size })
	slices.Sort(sizes)
	return sizes[len(sizes)-1] <= 2*sizes[(len(sizes)-1)/2]
}
