package sketch

import (
	"cmp"
	"math"
	"slices"
)

// MaxRanges is the number of distinct non-empty explicit buckets that a sketch keeps with exact
// edges. Beyond it, all edges are rounded outwards until the buckets fit. A larger limit would
// allow more layouts in one metric, and larger sketches. It is part of the encoding.
const MaxRanges = 1024

// maxRoundingBits is the number of bits in the magnitude of a float64. Rounding them all away
// leaves only 0 and the infinities as edges, so rounding always ends.
const maxRoundingBits = 63

// valueRange counts values in (low, high]. The edges may be infinite.
type valueRange struct {
	low, high float64
	count     uint64
}

func (r valueRange) sortsBefore(o valueRange) bool {
	return r.low < o.low || r.low == o.low && r.high < o.high
}

// zeroBucketRange returns the range of a zero bucket, which holds the magnitudes up to threshold.
func zeroBucketRange(threshold float64, count uint64) valueRange {
	return valueRange{math.Nextafter(-threshold, math.Inf(-1)), threshold, count}
}

func (r valueRange) isZeroBucket() bool {
	return r.low < 0 && r.high > 0 && isFinite(r.high) && r == zeroBucketRange(r.high, r.count)
}

// rounded widens r by rounding both edges outwards. bits is the number of low bits that become zero
// in each float64. Rounding in stages gives the same result as applying only the coarsest rounding.
func (r valueRange) rounded(bits uint8) valueRange {
	if bits > 0 {
		r.low, r.high = 0-roundUp(-r.low, bits), roundUp(r.high, bits)
	}
	return r
}

func roundUp(x float64, bits uint8) float64 {
	mask, magnitude := uint64(1)<<bits-1, math.Float64bits(math.Abs(x))
	if x < 0 {
		return 0 - math.Float64frombits(magnitude&^mask) // subtracting from 0 avoids -0
	}
	return math.Float64frombits(min((magnitude+mask)&^mask, math.Float64bits(math.Inf(1))))
}

// rangeExtreme is the minimum or maximum of the values in explicit buckets. Unless isExact is set,
// it is only a bound, and may be infinite.
type rangeExtreme struct {
	value   float64
	isExact bool
}

// moreExtreme returns the smaller of e and o for direction -1, and the larger for +1. Of two equal
// extremes, it prefers the exact one.
func (e rangeExtreme) moreExtreme(o rangeExtreme, direction int) rangeExtreme {
	switch cmp.Compare(o.value, e.value) {
	case 0:
		e.isExact = e.isExact || o.isExact
	case direction:
		return o
	}
	return e
}

// rangeSet holds the buckets of one or more explicit histograms. The buckets may overlap.
type rangeSet struct {
	ranges   []valueRange // sorted and distinct; each has a non-zero count
	count    uint64
	min, max rangeExtreme
	// number of low bits rounded off each float64 edge, so that at most MaxRanges distinct buckets
	// remain
	edgeRoundingBits uint8
}

// newRangeSet builds a rangeSet from the explicit buckets of one histogram, which must be sorted
// and not empty. It uses the sender's minimum only if it lies in the first bucket, and the maximum
// only if it lies in the last.
func newRangeSet(list []valueRange, least, greatest *float64, bounds bool) rangeSet {
	first, last := list[0], list[len(list)-1]
	r := rangeSet{ranges: list, min: rangeExtreme{value: first.low}, max: rangeExtreme{value: last.high}}
	for _, x := range list {
		r.count += x.count
	}
	within := func(v *float64, x valueRange) bool { return v != nil && isFinite(*v) && x.low < *v && *v <= x.high }
	minKnown, maxKnown := within(least, first), within(greatest, last)
	if minKnown && maxKnown && (*greatest < *least || !bounds && r.count == 1 && *least != *greatest) {
		minKnown, maxKnown = false, false
	}
	if minKnown {
		r.min = rangeExtreme{*least + 0, !bounds} // adding 0 normalises a negative zero
	}
	if maxKnown {
		r.max = rangeExtreme{*greatest + 0, !bounds}
	}
	r.fitToMaxRanges()
	return r
}

// merge adds o, which may be r itself.
func (r *rangeSet) merge(o *rangeSet) {
	if o.count == 0 {
		return
	}
	if r.count == 0 {
		r.min, r.max = o.min, o.max
	}
	r.min, r.max = r.min.moreExtreme(o.min, -1), r.max.moreExtreme(o.max, +1)
	r.count += o.count
	if o.edgeRoundingBits > r.edgeRoundingBits {
		r.roundEdges(o.edgeRoundingBits)
	}
	known, at := len(r.ranges), 0
	for _, x := range o.ranges {
		x = x.rounded(r.edgeRoundingBits)
		for at < known && r.ranges[at].sortsBefore(x) {
			at++
		}
		if at < known && !x.sortsBefore(r.ranges[at]) {
			r.ranges[at].count += x.count
		} else {
			r.ranges = append(r.ranges, x) // roundEdges below sorts the new range into place
		}
	}
	if len(r.ranges) > known {
		r.roundEdges(r.edgeRoundingBits)
		r.fitToMaxRanges()
	}
}

func (r *rangeSet) fitToMaxRanges() {
	for len(r.ranges) > MaxRanges {
		r.roundEdges(r.edgeRoundingBits + 1)
	}
}

// roundEdges rounds all edges outwards, sorts the ranges and merges equal ones.
func (r *rangeSet) roundEdges(bits uint8) {
	r.edgeRoundingBits = bits
	for i, x := range r.ranges {
		r.ranges[i] = x.rounded(bits)
	}
	slices.SortFunc(r.ranges, func(a, b valueRange) int { return boolToInt(b.sortsBefore(a)) - boolToInt(a.sortsBefore(b)) })
	joined := r.ranges[:0]
	for _, x := range r.ranges {
		if last := len(joined) - 1; last >= 0 && !joined[last].sortsBefore(x) {
			joined[last].count += x.count
		} else {
			joined = append(joined, x)
		}
	}
	r.ranges = joined
}

// reset empties r and keeps its memory.
func (r *rangeSet) reset() { *r = rangeSet{ranges: r.ranges[:0]} }

// clip narrows the explicit bucket x to the set's minimum and maximum, and returns its ends. It
// also reports whether the lower end is exclusive.
func (r *rangeSet) clip(x valueRange) (low, high float64, exclusive bool) {
	low, exclusive = x.low, true
	if x.isZeroBucket() {
		low, exclusive = -x.high, false
	}
	if r.min.value > low {
		low, exclusive = r.min.value, false
	}
	return low, min(x.high, r.max.value), exclusive
}

// edgeToNumber converts an edge to a Number, replacing an infinity by ±math.MaxFloat64.
func edgeToNumber(x float64) Number {
	return finiteNumber(min(max(x, -math.MaxFloat64), math.MaxFloat64))
}
