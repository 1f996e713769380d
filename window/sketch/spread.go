package sketch

import (
	"math"
	"math/big"
)

// Estimates inside the intervals of a layered sketch assume how the values of each bin and
// range are spread. Nothing here affects an interval. Every product is rounded before it is
// added, and no function of package math is used whose last bit differs between machines.

// spread is count values between from and to, or all at one point if those are equal.
type spread struct {
	from, to float64
	count    uint64

	// Values are spread evenly, or over the logarithm if logWidth is not 0, with a density
	// that rises from 1-slope to 1+slope.
	logFrom, logWidth, slope float64
}

// assumedEnds returns finite ends for a range, as Prometheus assumes them: one that is open
// below begins at 0, and the values of one that is open above are at its edge.
func assumedEnds(low, high float64) (from, to float64) {
	if !finite(low) {
		low = min(0, high)
	}
	if !finite(high) {
		high = low
	}
	return low, high
}

// spreadOf returns the spread of a bin by the rules of inBin, given the counts of its
// neighbours of smaller and of greater magnitude.
func (s *Sketch) spreadOf(l, u float64, count uint64, negative bool, before, after uint64) spread {
	x := spread{from: l, to: u, count: count}
	switch {
	case l == u:
	case s.wide():
		x.makeGeometric()
		x.slope = slopeOf(count, negative, before, after)
	case isolated(count, before, after):
		x.from = min(max(centre(l, u), l), u)
		x.to = x.from
	}
	return x
}

// spreadOf returns the spread of a range. negative says whether the sketch has negative values.
func (e *extra) spreadOf(r valueRange, negative bool) spread {
	low, high, exclusive := e.ranges.clip(r)
	x := spread{count: r.count}
	switch {
	case !finite(low) && !finite(high): // only the sum says anything
		n, exponent := e.sum.big()
		mean, _ := quotient(n, exponent, new(big.Int).SetUint64((&Sketch{extra: e}).Count()))
		low = edgeNumber(mean.Float64()).Float64()
		high = low
	case r.isAroundZero() && !negative && high > 0:
		low = max(low, 0) // as Prometheus assumes
	case !finite(r.high) && exclusive && finite(low):
		high = low // a maximum may be far from all other values
	}
	if x.from, x.to = assumedEnds(low, high); !finite(r.high) && x.from > 0 {
		x.makeGeometric() // between the sender's extremes
	}
	return x
}

// makeGeometric spreads values of one sign over the logarithm.
func (x *spread) makeGeometric() {
	x.logFrom = logarithm(x.from)
	if width := logarithm(x.to) - x.logFrom; math.Abs(width) > 0x1p-20 { // else it makes no difference
		x.logWidth = width
	}
}

// countUpTo returns how many values are at or below v, for from < v < to. logV is the
// logarithm of v, or NaN until that is needed.
func (x *spread) countUpTo(v float64, logV *float64) float64 {
	var t float64
	switch width := x.to - x.from; {
	case x.logWidth != 0:
		if math.IsNaN(*logV) {
			*logV = logarithm(v)
		}
		t = (*logV - x.logFrom) / x.logWidth
	case finite(width):
		t = (v - x.from) / width
	default:
		t = (v/2 - x.from/2) / (x.to/2 - x.from/2)
	}
	return float64((t + float64(x.slope*float64(t*(t-1)))) * float64(x.count))
}

// logarithm returns ln |x| for a finite x other than 0, to about 1e-13.
func logarithm(x float64) float64 {
	m, exponent := math.Frexp(math.Abs(x))
	if m < math.Sqrt2/2 {
		m, exponent = 2*m, exponent-1
	}
	z := (m - 1) / (m + 1) // ln m = 2·(z + z³/3 + z⁵/5 + …)
	square, series := float64(z*z), 0.0
	for _, c := range [...]float64{1. / 15, 1. / 13, 1. / 11, 1. / 9, 1. / 7, 1. / 5, 1. / 3, 1} {
		series = float64(series*square) + c
	}
	return float64(2*z*series) + float64(float64(exponent)*math.Ln2)
}

// spreads is the assumed distribution of all values.
type spreads struct {
	list     []spread
	below    uint64   // values that are not listed, all below those that are asked for
	from, to float64  // the outermost ends
	active   []spread // memory for invert
}

func (s *spreads) add(x spread) {
	if len(s.list) == 0 || x.from < s.from {
		s.from = x.from
	}
	if len(s.list) == 0 || x.to > s.to {
		s.to = x.to
	}
	s.list = append(s.list, x)
}

// countUpTo returns how many values are at or below v, or below it if strict is set.
func (s *spreads) countUpTo(v float64, strict bool) float64 {
	whole, part := sumUpTo(s.list, v, strict)
	return float64(whole) + part
}

func sumUpTo(list []spread, v float64, strict bool) (whole uint64, part float64) {
	logV := math.NaN()
	for i := range list {
		switch x := &list[i]; {
		case v < x.from, v == x.from && (strict || x.from < x.to):
		case v >= x.to:
			whole += x.count
		default:
			part += x.countUpTo(v, &logV)
		}
	}
	return whole, part
}

// invert returns the least number from low to high with at least rank values at or below
// it, or high. It bisects the float64s between the two. Each step drops the spreads that
// lie outside what is left, so the time is linear in their number.
func (s *spreads) invert(rank, low, high float64) float64 {
	low, high = max(low, min(s.from, high)), min(high, max(s.to, low))
	first, last := floatOrdinal(low), floatOrdinal(high)
	below, active := s.below, s.list
	for first < last {
		low, high = floatAt(first), floatAt(last)
		kept := s.active[:0]
		for i := range active {
			if x := &active[i]; x.to <= low {
				below += x.count
			} else if x.from <= high {
				kept = append(kept, *x)
			}
		}
		s.active, active = kept, kept
		middle := first + (last-first)/2
		if whole, part := sumUpTo(active, floatAt(middle), false); float64(below+whole)+part >= rank {
			last = middle
		} else {
			first = middle + 1
		}
	}
	return floatAt(first)
}

// floatOrdinal numbers the float64s in ascending order.
func floatOrdinal(x float64) uint64 {
	if x < 0 {
		return 1<<63 - math.Float64bits(-x)
	}
	return 1<<63 + math.Float64bits(x+0)
}

func floatAt(ordinal uint64) float64 {
	if ordinal < 1<<63 {
		return -math.Float64frombits(1<<63 - ordinal)
	}
	return math.Float64frombits(ordinal - 1<<63)
}
