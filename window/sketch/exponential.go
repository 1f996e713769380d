package sketch

import (
	"fmt"
	"math"
)

// Exponential is a histogram whose bins grow by a factor of 2^(1/2^Scale). OpenTelemetry calls it
// an exponential histogram, and Prometheus a native one. It counts the magnitudes of each sign, and
// a bin includes its upper bound.
type Exponential struct {
	// Scale must be between -11 and 20. Bins finer than the sketch's are merged.
	Scale int

	// Zeros is the number of values with a magnitude of at most ZeroThreshold.
	Zeros uint64

	// Negative and Positive are the bins of either sign, in any order.
	Negative, Positive []ExponentialBin

	// Min and Max are the smallest and largest value, or nil if unknown. Each is ignored if it lies
	// outside the outermost bin.
	Min, Max *float64

	// Bounds is true if Min and Max only bound the values, and need not be values themselves. Set
	// it if they were measured over a longer period than the counts.
	Bounds bool

	// ZeroThreshold is the largest magnitude that the histogram counts as zero. It must be finite
	// and not negative.
	ZeroThreshold float64

	// Sum is the sum of the values, nil if unknown. It sets the estimates of sums and
	// means, not their intervals. It is ignored if it contradicts the bins.
	Sum *float64
}

// ExponentialBin counts the values with a magnitude in (2^(Index/2^Scale), 2^((Index+1)/2^Scale)].
// This is OpenTelemetry's numbering; in Prometheus the same bin has the number Index+1.
type ExponentialBin struct {
	Index int32
	Count uint64
}

// maxImportedScale is the finest scale that OpenTelemetry allows.
const maxImportedScale = 20

var errTooManyValues = fmt.Errorf("sketch: more than %d values", uint64(MaxCount))

// Sketch converts the histogram to a sketch of the given precision. The sketch's bins are no finer
// than the histogram's; see Sketch.Cap. Its intervals contain the true quantiles, provided that the
// histogram's counts are right.
//
// The sketch is layered if the histogram has a Sum, or values below a ZeroThreshold. Call Separate
// on an unlayered result before merging it with finer sketches, so that it does not coarsen them. A
// cluster does that itself.
//
// It returns an error for a scale or threshold out of range, for a bin that contains no float64,
// and for more than MaxCount values. It panics if the precision is not between 5 and 8.
func (h Exponential) Sketch(precision int) (*Sketch, error) {
	if h.Scale < minScale || h.Scale > maxImportedScale {
		return nil, fmt.Errorf("sketch: scale %d is not in %d..%d", h.Scale, minScale, maxImportedScale)
	}
	if !isFinite(h.ZeroThreshold) || h.ZeroThreshold < 0 {
		return nil, fmt.Errorf("sketch: zero threshold %v is negative or not finite", h.ZeroThreshold)
	}
	nearZero, binned := h.splitZeroBucket()
	var bins Sketch
	if err := binned.fillUnlayeredSketch(&bins); err != nil {
		return nil, err
	}
	if nearZero.count > MaxCount-bins.count {
		return nil, errTooManyValues
	}
	switch {
	case nearZero.count == 0 && bins.count == bins.zeroCount:
		s := New(precision)
		s.AddIntN(0, bins.zeroCount) // zeros are exact at any scale, so the histogram's scale does not matter
		return s, nil
	case nearZero.count == 0 && h.Sum == nil:
		bins.Coarsen(precision)
		return new(bins), nil
	}
	// A server builds such a sketch for every histogram sample, so allocate its components
	// together.
	parts := new(struct {
		base     Sketch
		layerSet layerSet
		layers   [1]Sketch
	})
	s := &parts.base
	s.Coarsen(precision)
	s.layerSet, parts.layerSet.ranges = &parts.layerSet, nearZero
	if bins.count > 0 {
		parts.layers[0], parts.layerSet.layers = bins, parts.layers[:]
	}
	s.layerSet.setSum(h.Sum)
	s.layerSet.setPrecision(precision)
	return s, nil
}

// splitZeroBucket converts the zero bucket to an explicit bucket, and returns it together with the
// rest of the histogram. If ZeroThreshold is 0, the zeros are exact and stay in the histogram.
func (h Exponential) splitZeroBucket() (rangeSet, Exponential) {
	if h.Zeros == 0 || h.ZeroThreshold == 0 {
		return rangeSet{}, h
	}
	r := newRangeSet([]valueRange{zeroBucketRange(h.ZeroThreshold, h.Zeros)}, h.Min, h.Max, h.Bounds)
	// An extreme inside the zero bucket does not describe the remaining bins.
	for _, v := range []**float64{&h.Min, &h.Max} {
		if *v != nil && math.Abs(**v) <= h.ZeroThreshold {
			*v = nil
		}
	}
	h.Zeros = 0
	return r, h
}

// fillUnlayeredSketch copies the histogram's zeros and bins into s. s must be the zero value of
// Sketch, and keeps its precision of 8.
func (h *Exponential) fillUnlayeredSketch(s *Sketch) error {
	s.coarsestSourceShift = uint8(maxScale - min(h.Scale, maxScale))
	s.binShift = s.coarsestSourceShift
	if err := s.addImportedCount(h.Zeros); err != nil {
		return err
	}
	s.zeroCount = h.Zeros
	var err error
	if s.negative, err = s.importBins(h.Negative, h.Scale); err != nil {
		return err
	}
	if s.positive, err = s.importBins(h.Positive, h.Scale); err != nil {
		return err
	}
	if s.count == 0 {
		*s = Sketch{}
		return nil
	}
	s.setExtremes(h.Min, h.Max, h.Bounds)
	s.fitToMaxBins()
	return nil
}

// addImportedCount adds n to the count, or fails if that would exceed MaxCount.
func (s *Sketch) addImportedCount(n uint64) error {
	if n > MaxCount || s.count+n > MaxCount {
		return errTooManyValues
	}
	s.count += n
	return nil
}

// importBins converts a histogram's bins to the scale of s, and adds their values to its count.
func (s *Sketch) importBins(from []ExponentialBin, scale int) ([]bin, error) {
	bins := make([]bin, 0, len(from))
	for _, b := range from {
		if b.Count == 0 {
			continue
		}
		i := b.Index >> max(0, scale-maxScale)
		if !binContainsAnyFloat(i, s.binShift) {
			return nil, fmt.Errorf("sketch: no float64 falls into bin %d of scale %d", b.Index, scale)
		}
		if err := s.addImportedCount(b.Count); err != nil {
			return nil, err
		}
		bins = append(bins, bin{i, b.Count})
	}
	return sortBins(bins), nil
}

// binContainsAnyFloat reports whether any float64 falls into a bin.
func binContainsAnyFloat(i int32, shift uint8) bool {
	fine := int64(i) << shift
	switch {
	// the bin's lower bound is a normal float64, neither subnormal nor too large
	case -1022<<maxScale <= fine && fine < 1023<<maxScale:
		return true
	case fine != int64(i<<shift): // the bin's bounds would overflow
		return false
	}
	lower, upper := numberRangeOfBin(i, shift, false, true)
	return !upper.less(lower)
}

// setExtremes sets s.min and s.max after a histogram's bins were imported. It uses each extreme
// that the sender reported if it lies in the outermost bin. Otherwise it uses the bound of that
// bin.
func (s *Sketch) setExtremes(least, greatest *float64, bounds bool) {
	s.hasFloats, s.inexactExtremes = true, true
	s.min, s.max = finiteNumber(-math.MaxFloat64), finiteNumber(math.MaxFloat64)
	first, last := s.outermostBins()
	s.min, s.max = first.Lower, last.Upper
	within := func(v *float64, b Bin) bool {
		return v != nil && isFinite(*v) && !finiteNumber(*v).less(b.Lower) && !b.Upper.less(finiteNumber(*v))
	}
	minKnown, maxKnown := within(least, first), within(greatest, last)
	if minKnown && maxKnown && (*greatest < *least || !bounds && s.count == 1 && *least != *greatest) {
		return
	}
	if minKnown {
		s.min = finiteNumber(*least)
	}
	if maxKnown {
		s.max = finiteNumber(*greatest)
	}
	s.inexactExtremes = bounds || !minKnown || !maxKnown
	if s.isKnownToBeIntegers() {
		// Every non-zero value equals the integer minimum or maximum, so the exact sum can be
		// computed.
		s.hasFloats = false
		s.sum = signedProduct(int64(s.min.bits), s.count)
		if s.min != s.max {
			s.sum = signedProduct(int64(s.min.bits), 1).add(signedProduct(int64(s.max.bits), 1))
		}
	}
}
