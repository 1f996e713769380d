package overlap

import (
	"math"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// histogram holds the bins of sketches at a common scale. The zero value is empty.
type histogram struct {
	countByBin map[bin]uint64
	count      uint64

	min, max       float64 // bounds of the values
	minBin, maxBin bin
	isInexact      bool // min and max need not be values
}

// bin is an index times four, plus 1 for positive values and 2 for negative ones. A map finds a number faster than a struct.
type bin int64

func binOf(value float64, scale int) bin {
	if value == 0 {
		return 0
	}

	index := bin(math.Ceil(math.Ldexp(math.Log2(math.Abs(value)), scale)))
	if value < 0 {
		return 4*index + 2
	}
	return 4*index + 1
}

func newHistogram(s *sketch.Sketch, scale int) histogram {
	h := histogram{
		countByBin: make(map[bin]uint64, s.NumBins()), count: s.Count(),
		min: s.Min().Float64(), max: s.Max().Float64(), isInexact: !s.ExactExtremes(),
	}
	h.minBin, h.maxBin = binOf(h.min, scale), binOf(h.max, scale)

	// The bounds of a bin depend on the other values of its sketch, but their middle is always within it.
	for b := range s.Bins() {
		h.countByBin[binOf(b.Lower.Float64()/2+b.Upper.Float64()/2, scale)] += b.Count
	}
	return h
}

func (h *histogram) isConstant() bool { return h.min == h.max }

func (h *histogram) add(o histogram) {
	if h.countByBin == nil {
		*h = histogram{countByBin: make(map[bin]uint64, len(o.countByBin)), min: math.Inf(1), max: math.Inf(-1)}
	}
	for b, n := range o.countByBin {
		h.countByBin[b] += n
	}
	h.count += o.count

	if o.min < h.min {
		h.min, h.minBin = o.min, o.minBin
	}
	if o.max > h.max {
		h.max, h.maxBin = o.max, o.maxBin
	}
	h.isInexact = h.isInexact || o.isInexact
}

// subtract removes those values of o that h has.
func (h *histogram) subtract(o histogram) {
	for b, n := range o.countByBin {
		n = min(n, h.countByBin[b])
		if n == 0 {
			continue
		}

		h.count -= n
		h.isInexact = true
		h.countByBin[b] -= n
		if h.countByBin[b] == 0 {
			delete(h.countByBin, b)
		}
	}
}

// sum merges histograms. The result may share its bins with a part.
func sum(parts []histogram) (h histogram) {
	if len(parts) == 1 {
		return parts[0]
	}
	for _, part := range parts {
		h.add(part)
	}
	return h
}

// containsBin reports whether h may include the values that o has in a bin.
func (h *histogram) containsBin(o *histogram, b bin) bool {
	isOutside := b == o.minBin && o.min < h.min || b == o.maxBin && o.max > h.max
	return h.countByBin[b] >= o.countByBin[b] && (o.isInexact || !isOutside)
}

func (h *histogram) hasBinsOf(o *histogram) bool {
	for b, n := range o.countByBin {
		if h.countByBin[b] < n {
			return false
		}
	}
	return true
}

func (h *histogram) countCommon(o *histogram) (common uint64) {
	for b, n := range h.countByBin {
		common += min(n, o.countByBin[b])
	}
	return common
}

// hasOutlierOf reports whether h has a value that is further from those of o than these are from each other.
func (h *histogram) hasOutlierOf(o *histogram) bool {
	spread := o.max - o.min
	if o.isConstant() {
		spread = max(1, math.Abs(o.max)/10) // a flag that flips, or a gauge that moves a step, is no outlier
	}
	return h.max > o.max+spread || h.min < o.min-spread
}

// coverage estimates the chance that one more value would fall into an occupied bin, by the method of Good and Turing.
func (h *histogram) coverage() float64 {
	singles := 0
	for _, n := range h.countByBin {
		if n == 1 {
			singles++
		}
	}
	return 1 - float64(singles)/float64(h.count)
}
