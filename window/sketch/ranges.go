package sketch

import (
	"cmp"
	"math"
	"slices"
)

// MaxRanges is how many distinct non-empty buckets of explicit histograms a sketch
// keeps with exact edges. Beyond it, all edges are rounded outwards until the ranges
// fit. More would allow more layouts in one metric, and larger sketches. The figure is
// part of the encoding.
const MaxRanges = 1024

// maxRounding is the number of bits in the magnitude of a float64. Without them only
// 0 and the infinities are left as edges, so rounding always ends.
const maxRounding = 63

// valueRange counts values in (low, high]. The edges may be infinite.
type valueRange struct {
	low, high float64
	count     uint64
}

func (r valueRange) before(o valueRange) bool {
	return r.low < o.low || r.low == o.low && r.high < o.high
}

// aroundZero returns the range of the magnitudes up to a threshold.
func aroundZero(threshold float64, count uint64) valueRange {
	return valueRange{math.Nextafter(-threshold, math.Inf(-1)), threshold, count}
}

func (r valueRange) isAroundZero() bool {
	return r.low < 0 && r.high > 0 && finite(r.high) && r == aroundZero(r.high, r.count)
}

// rounded returns the narrowest range around r whose edges end in so many zero bits.
// Rounding by a few bits and then by more equals rounding by more at once.
func (r valueRange) rounded(bits uint8) valueRange {
	if bits > 0 {
		r.low, r.high = 0-roundUp(-r.low, bits), roundUp(r.high, bits)
	}
	return r
}

func roundUp(x float64, bits uint8) float64 {
	mask, magnitude := uint64(1)<<bits-1, math.Float64bits(math.Abs(x))
	if x < 0 {
		return 0 - math.Float64frombits(magnitude&^mask) // never -0
	}
	return math.Float64frombits(min((magnitude+mask)&^mask, math.Float64bits(math.Inf(1))))
}

// extreme is the least or the greatest value of ranges, or a bound of it, which may be
// infinite.
type extreme struct {
	value float64
	exact bool
}

// outer returns the extreme of a union: the lesser for direction -1, the greater for +1.
func (e extreme) outer(o extreme, direction int) extreme {
	switch cmp.Compare(o.value, e.value) {
	case 0:
		e.exact = e.exact || o.exact
	case direction:
		return o
	}
	return e
}

// ranges holds the buckets of explicit histograms. They may overlap.
type ranges struct {
	list     []valueRange // sorted, distinct and not empty
	count    uint64
	min, max extreme
	rounding uint8 // the fewest bits at which the list fits MaxRanges
}

// newRanges returns the ranges of one histogram, which ascend and are not empty. An
// extreme is ignored unless it lies in the outermost range.
func newRanges(list []valueRange, least, greatest *float64, bounds bool) ranges {
	first, last := list[0], list[len(list)-1]
	r := ranges{list: list, min: extreme{value: first.low}, max: extreme{value: last.high}}
	for _, x := range list {
		r.count += x.count
	}
	within := func(v *float64, x valueRange) bool { return v != nil && finite(*v) && x.low < *v && *v <= x.high }
	minKnown, maxKnown := within(least, first), within(greatest, last)
	if minKnown && maxKnown && (*greatest < *least || !bounds && r.count == 1 && *least != *greatest) {
		minKnown, maxKnown = false, false
	}
	if minKnown {
		r.min = extreme{*least + 0, !bounds} // -0 + 0 is 0
	}
	if maxKnown {
		r.max = extreme{*greatest + 0, !bounds}
	}
	r.fit()
	return r
}

// merge adds o, which may be r itself.
func (r *ranges) merge(o *ranges) {
	if o.count == 0 {
		return
	}
	if r.count == 0 {
		r.min, r.max = o.min, o.max
	}
	r.min, r.max = r.min.outer(o.min, -1), r.max.outer(o.max, +1)
	r.count += o.count
	if o.rounding > r.rounding {
		r.round(o.rounding)
	}
	known, at := len(r.list), 0
	for _, x := range o.list {
		x = x.rounded(r.rounding)
		for at < known && r.list[at].before(x) {
			at++
		}
		if at < known && !x.before(r.list[at]) {
			r.list[at].count += x.count
		} else {
			r.list = append(r.list, x) // new, or out of order after rounding
		}
	}
	if len(r.list) > known {
		r.round(r.rounding)
		r.fit()
	}
}

func (r *ranges) fit() {
	for len(r.list) > MaxRanges {
		r.round(r.rounding + 1)
	}
}

// round rounds all edges outwards, sorts the ranges and joins equal ones.
func (r *ranges) round(bits uint8) {
	r.rounding = bits
	for i, x := range r.list {
		r.list[i] = x.rounded(bits)
	}
	slices.SortFunc(r.list, func(a, b valueRange) int { return one(b.before(a)) - one(a.before(b)) })
	joined := r.list[:0]
	for _, x := range r.list {
		if last := len(joined) - 1; last >= 0 && !joined[last].before(x) {
			joined[last].count += x.count
		} else {
			joined = append(joined, x)
		}
	}
	r.list = joined
}

// reset empties r and keeps its memory.
func (r *ranges) reset() { *r = ranges{list: r.list[:0]} }

// clip returns the ends of a range within the extremes, and whether the lower one is
// excluded.
func (r *ranges) clip(x valueRange) (low, high float64, exclusive bool) {
	low, exclusive = x.low, true
	if x.isAroundZero() {
		low, exclusive = -x.high, false
	}
	if r.min.value > low {
		low, exclusive = r.min.value, false
	}
	return low, min(x.high, r.max.value), exclusive
}

// edgeNumber returns an edge as a Number, with the outermost float64 for an infinity.
func edgeNumber(x float64) Number {
	return number(min(max(x, -math.MaxFloat64), math.MaxFloat64))
}
