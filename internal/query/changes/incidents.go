package changes

import "math"

// maxSpread is the factor by which two changes may differ and still be alike. With a higher one, the row of a name would
// hide the service that is worst off. With a lower one, noise would give one incident a row for each service.
const maxSpread = 2

// Includes reports whether a reader who is told of s needs no row for other. The shifts may be of different
// statistics, or of a name and one of its groups.
func (s Shift) Includes(other Shift) bool {
	switch {
	case s.Kind != LastingFall && other.Kind == LastingFall:
		// Time-outs and fast failures often come together, but the end of a rise must not hide the failures.
		return other.undoes(s) || s.Kind == LastingRise && s.beginsWith(other)
	case s.Kind == LastingFall && other.Kind != LastingFall, s.Kind == EndedRise && other.Kind == LastingRise, other.Escalates(s):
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

// Escalates reports whether s is a sudden rise on top of an earlier one of the same statistic and series.
func (s Shift) Escalates(rise Shift) bool {
	from := s.segment.from
	if s.track != rise.track || s.Kind == LastingFall || from < rise.segment.from+minBefore || from >= rise.segment.to {
		return false
	}

	// In a steep but gradual rise, the steps before have risen as much.
	narrow := jump{before: 1, after: 1}
	height := narrow.height(s.track, from)
	return height >= math.Log(maxRemainder) && height >= 2*narrow.height(s.track, from-2)
}

// undoes reports whether a fall only takes back a rise: it starts from the time of the rise, and returns to about
// the level before that.
func (s Shift) undoes(rise Shift) bool {
	return s.Beyond(rise).size < min(s.size/2, math.Log(maxRemainder))
}

// Beyond returns the part of a fall that goes below the level before a rise, if that has raised its base. Otherwise the
// end of a surge could look like a collapse. Other shifts are returned as they are.
func (s Shift) Beyond(rise Shift) Shift {
	if s.Kind != LastingFall || rise.Kind == LastingFall || !s.Before.Overlaps(rise.After) {
		return s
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

	size := 0.0
	if len(earlier) > 0 {
		size = median(earlier) - median(later)
	}
	if size < s.size {
		s.Before = rise.Before
		s.Score *= size / s.size
		s.setSize(size)
	}
	return s
}

// coincides reports whether two shifts have the same direction, and share at least half of the time of each.
func (s Shift) coincides(other Shift) bool {
	shared := s.After.Intersect(other.After)
	return s.Kind.Change() == other.Kind.Change() && !shared.Empty() &&
		2*shared.Seconds() >= max(s.After.Seconds(), other.After.Seconds())
}

// StandsOutFrom reports whether the factor of s is clearly larger than that of other.
func (s Shift) StandsOutFrom(other Shift) bool { return s.size > other.size+math.Log(maxSpread) }

// Exceeds reports whether a whole name has changed by more than a group can have made it, in factor or in amount. Both
// shifts are from WithPeriods.
func (s Shift) Exceeds(group Shift) bool {
	return s.StandsOutFrom(group) || s.changePerValue > group.changePerValue
}

// Likeness is the way in which most groups of a name have changed alike.
type Likeness int

// These are the values of Likeness.
const (
	Unlike     Likeness = iota
	SameFactor          // as under an overload
	SameAmount          // as behind a slow proxy
)

// LikenessOf returns the way in which three quarters of a number of judged groups have changed like their whole name s.
// All shifts are from WithPeriods.
func (s Shift) LikenessOf(groups []Shift, judged int) Likeness {
	for _, likeness := range []Likeness{SameFactor, SameAmount} {
		alike := 0
		for _, group := range groups {
			if s.Absorbs(group, likeness) && group.Absorbs(s, likeness) {
				alike++
			}
		}
		if alike > 1 && 4*alike >= 3*judged {
			return likeness
		}
	}
	return Unlike
}

// Absorbs reports whether the row of a whole name s, whose groups have a likeness, replaces that of a group.
func (s Shift) Absorbs(group Shift, likeness Likeness) bool {
	switch {
	case likeness == Unlike, !s.coincides(group), s.Kind == EndedRise && group.Kind == LastingRise:
		return false
	case likeness == SameAmount:
		return group.changePerValue <= maxSpread*s.changePerValue
	}
	return !group.StandsOutFrom(s)
}
