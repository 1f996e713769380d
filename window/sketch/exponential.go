package sketch

import (
	"fmt"
	"math"
)

// Exponential is a histogram whose bins grow by a factor of 2^(1/2^Scale): what
// OpenTelemetry calls an exponential and Prometheus a native histogram. Of each sign it
// counts magnitudes, and the upper bound of a bin belongs to the bin.
type Exponential struct {
	// Scale is -11 to 20. Bins finer than those of a sketch are merged.
	Scale int

	// Zeros is how many values have a magnitude of at most ZeroThreshold.
	Zeros uint64

	// Negative and Positive are the bins of either sign, in any order.
	Negative, Positive []ExponentialBin

	// Min and Max are the least and the greatest value, nil where they are not known.
	// One that lies outside the outermost bin is ignored.
	Min, Max *float64

	// Bounds says that Min and Max are bounds of the values, and perhaps none of them. So are
	// those of a longer time than the histogram counts.
	Bounds bool

	// ZeroThreshold is finite and not negative.
	ZeroThreshold float64

	// Sum is the sum of the values, nil if unknown. It sets the estimates of sums and
	// means, not their intervals. It is ignored if it contradicts the bins.
	Sum *float64
}

// ExponentialBin counts values with a magnitude in
// (2^(Index/2^Scale), 2^((Index+1)/2^Scale)]. That is how OpenTelemetry numbers bins; in
// Prometheus the same bin has the number Index+1.
type ExponentialBin struct {
	Index int32
	Count uint64
}

// maxForeignScale is the finest scale that OpenTelemetry has.
const maxForeignScale = 20

var errTooManyValues = fmt.Errorf("sketch: more than %d values", uint64(MaxCount))

// Sketch returns the values of the histogram as a sketch of a precision, and never a
// finer one than the bins allow: Cap says so. Its intervals hold the true quantiles as
// certainly as the bins hold their values.
//
// The sketch is layered if the histogram has a Sum, or values below a ZeroThreshold. Call
// Separate on any other before merging it with finer sketches; a cluster does that itself.
//
// It returns an error for a scale or threshold out of range, for a bin that no float64
// falls into, and for more than MaxCount values. It panics if the precision is none of 5
// to 8.
func (h Exponential) Sketch(precision int) (*Sketch, error) {
	if h.Scale < minScale || h.Scale > maxForeignScale {
		return nil, fmt.Errorf("sketch: scale %d is not in %d..%d", h.Scale, minScale, maxForeignScale)
	}
	if !finite(h.ZeroThreshold) || h.ZeroThreshold < 0 {
		return nil, fmt.Errorf("sketch: zero threshold %v is negative or not finite", h.ZeroThreshold)
	}
	nearZero, binned := h.splitZeros()
	var bins Sketch
	if err := binned.setBins(&bins); err != nil {
		return nil, err
	}
	if nearZero.count > MaxCount-bins.count {
		return nil, errTooManyValues
	}
	switch {
	case nearZero.count == 0 && bins.count == bins.zeros:
		s := New(precision)
		s.AddIntN(0, bins.zeros) // exact at any scale
		return s, nil
	case nearZero.count == 0 && h.Sum == nil:
		bins.Coarsen(precision)
		return new(bins), nil
	}
	// A server makes such a sketch for every point, so its parts share one allocation.
	parts := new(struct {
		base   Sketch
		extra  extra
		layers [1]Sketch
	})
	s := &parts.base
	s.Coarsen(precision)
	s.extra, parts.extra.ranges = &parts.extra, nearZero
	if bins.count > 0 {
		parts.layers[0], parts.extra.layers = bins, parts.layers[:]
	}
	s.extra.setSum(h.Sum)
	s.extra.setPrecision(precision)
	return s, nil
}

// splitZeros returns the values below a zero threshold above 0, and all others. Each
// extreme goes to the part that holds it.
func (h Exponential) splitZeros() (ranges, Exponential) {
	if h.Zeros == 0 || h.ZeroThreshold == 0 {
		return ranges{}, h
	}
	r := newRanges([]valueRange{aroundZero(h.ZeroThreshold, h.Zeros)}, h.Min, h.Max, h.Bounds)
	for _, v := range []**float64{&h.Min, &h.Max} {
		if *v != nil && math.Abs(**v) <= h.ZeroThreshold {
			*v = nil
		}
	}
	h.Zeros = 0
	return r, h
}

// setBins sets s, which must be zero, to the zeros and bins as a sketch of the highest
// precision that is not layered.
func (h *Exponential) setBins(s *Sketch) error {
	s.ceiling = uint8(maxScale - min(h.Scale, maxScale))
	s.shift = s.ceiling
	if err := s.addForeign(h.Zeros); err != nil {
		return err
	}
	s.zeros = h.Zeros
	var err error
	if s.negative, err = s.foreignBins(h.Negative, h.Scale); err != nil {
		return err
	}
	if s.positive, err = s.foreignBins(h.Positive, h.Scale); err != nil {
		return err
	}
	if s.count == 0 {
		*s = Sketch{}
		return nil
	}
	s.setExtremes(h.Min, h.Max, h.Bounds)
	s.fit()
	return nil
}

// addForeign counts n values.
func (s *Sketch) addForeign(n uint64) error {
	if n > MaxCount || s.count+n > MaxCount {
		return errTooManyValues
	}
	s.count += n
	return nil
}

// foreignBins returns bins at the scale of the sketch, and counts their values.
func (s *Sketch) foreignBins(from []ExponentialBin, scale int) ([]bin, error) {
	bins := make([]bin, 0, len(from))
	for _, b := range from {
		if b.Count == 0 {
			continue
		}
		i := b.Index >> max(0, scale-maxScale)
		if !holdsFloat(i, s.shift) {
			return nil, fmt.Errorf("sketch: no float64 falls into bin %d of scale %d", b.Index, scale)
		}
		if err := s.addForeign(b.Count); err != nil {
			return nil, err
		}
		bins = append(bins, bin{i, b.Count})
	}
	return sortBins(bins), nil
}

// holdsFloat reports whether any float64 falls into a bin.
func holdsFloat(i int32, shift uint8) bool {
	fine := int64(i) << shift
	switch {
	case -1022<<maxScale <= fine && fine < 1023<<maxScale: // it begins among the normal numbers
		return true
	case fine != int64(i<<shift): // its bounds would overflow
		return false
	}
	lower, upper := binRange(i, shift, false, true)
	return !upper.less(lower)
}

// setExtremes sets the extremes of a sketch that has its bins, from those that are known
// and lie in the outermost ones.
func (s *Sketch) setExtremes(least, greatest *float64, bounds bool) {
	s.floats, s.bounds = true, true
	s.min, s.max = number(-math.MaxFloat64), number(math.MaxFloat64)
	first, last := s.outermostBins()
	s.min, s.max = first.Lower, last.Upper
	within := func(v *float64, b Bin) bool {
		return v != nil && finite(*v) && !number(*v).less(b.Lower) && !b.Upper.less(number(*v))
	}
	minKnown, maxKnown := within(least, first), within(greatest, last)
	if minKnown && maxKnown && (*greatest < *least || !bounds && s.count == 1 && *least != *greatest) {
		return
	}
	if minKnown {
		s.min = number(*least)
	}
	if maxKnown {
		s.max = number(*greatest)
	}
	s.bounds = bounds || !minKnown || !maxKnown
	if s.onlyIntegers() {
		// Zeros, and one value at either end or many equal ones.
		s.floats = false
		s.sum = product(int64(s.min.bits), s.count)
		if s.min != s.max {
			s.sum = product(int64(s.min.bits), 1).add(product(int64(s.max.bits), 1))
		}
	}
}
