// Package sketch summarises a multiset of numbers in a few hundred bytes. It estimates any
// quantile, with an interval that is certain to contain the true value.
//
//	s := sketch.New(sketch.DefaultPrecision)
//	s.AddInt(42)
//	s.Merge(other)
//	e := s.Quantile(0.99) // e.Lower ≤ true p99 ≤ e.Upper
//
// A sketch is canonical: its encoding depends only on the multiset of values and the precision.
// Values may be added in any order, split over any number of sketches, and merged in any order, and
// the bytes are the same. So sketches can be compared by their bytes.
//
// A value is any int64 or any finite float64. The count, minimum, maximum, number of zeros and sum
// of integers are exact. Values are otherwise counted in bins whose bounds grow by a factor of
// 2^(1/2^s). The scale s equals the precision, unless that would need more than [MaxBins] bins; it
// is then the finest scale that fits.
//
// [Exponential] and [Explicit] convert the histograms of other systems. A layered sketch keeps data
// of different resolutions side by side, so an interval is only as wide as the data near its rank
// requires.
//
// Use a [Recorder] to add values quickly, and an [Accumulator] to merge many sketches.
//
// The package imports only the standard library. It uses no clock, randomness or goroutines, and
// merging does no floating-point addition, so every machine computes the same bytes. DESIGN.md has
// the proofs and formats.
package sketch

import (
	"errors"
	"math/big"
	"slices"
)

const (
	// MaxBins is the maximum number of bins in one layer of a sketch, for both signs together. A
	// larger limit would keep widely spread data at a finer scale, for more bytes. It is part of
	// encoding version 1, and cannot change without a new version.
	MaxBins = 4096

	// MinPrecision is the coarsest precision. Intervals are up to 2.19 %, 1.09 %, 0.543 % and
	// 0.271 % wide for the precisions 5 to 8, if the values have one sign, fit into MaxBins bins,
	// and include no coarser histogram.
	MinPrecision = 5
	// MaxPrecision is the finest precision, which a Recorder uses.
	MaxPrecision = maxScale
	// DefaultPrecision is the default precision of a cluster.
	DefaultPrecision = 7

	// MaxEncodedSize is the maximum size in bytes of an encoded sketch of one layer, and of any
	// sketch that a cluster accepts. TestEncodedSize_Worst shows that no layer comes near it.
	MaxEncodedSize = 256 << 10

	// MaxCount is the maximum number of values in a sketch that a cluster accepts. Merge does not
	// check this limit, so code that accepts sketches must. It must also keep the total of all
	// accepted values within 2^62.
	MaxCount = 1 << 40
)

var (
	// ErrCorrupt is returned for bytes that are not a valid encoding of a sketch.
	ErrCorrupt = errors.New("sketch: corrupt encoding")

	// ErrPrecision is returned for a sketch whose precision differs from the expected one.
	ErrPrecision = errors.New("sketch: wrong precision")

	// ErrNotFinite is returned for NaN and for the infinities.
	ErrNotFinite = errors.New("sketch: value is not finite")
)

// Sketch summarises a multiset of numbers. The zero value is an empty sketch of precision 8, ready
// for use. It is not safe for concurrent use.
//
// A sketch can hold up to 2^62 values.
type Sketch struct {
	layerSet *layerSet // nil unless the sketch is layered

	// The remaining fields describe only the values outside layers and explicit buckets. In an
	// unlayered sketch, those are all values.
	negative, positive []bin // non-empty bins of each sign, by ascending magnitude

	count           uint64
	zeroCount       uint64
	min, max        Number
	sum             int128 // sum of all values; zero once hasFloats is set
	hasFloats       bool   // at least one value is not an integer
	inexactExtremes bool   // min and max are only bounds, because a merged histogram had no extremes

	// Each of the three scales below is stored as a shift: 8 minus the scale. A shift is the number
	// of bits to drop from a bin index at scale 8, so the zero value means the finest scale.
	precisionShift uint8 // 8 minus the precision
	// 8 minus the coarsest scale of any source of the values, such as an external histogram
	coarsestSourceShift uint8
	binShift            uint8 // 8 minus the scale that the bins have now
}

// bin is the number of values of one sign that have one bin index.
type bin struct {
	index int32
	count uint64
}

// New returns an empty sketch. It panics if the precision is not between 5 and 8.
func New(precision int) *Sketch {
	s := new(Sketch)
	s.Coarsen(precision)
	return s
}

// AddInt adds v.
func (s *Sketch) AddInt(v int64) { s.AddIntN(v, 1) }

// AddIntN adds v n times. Adding it zero times does nothing.
func (s *Sketch) AddIntN(v int64, n uint64) {
	if n == 0 {
		return
	}
	if !s.hasFloats {
		s.sum = s.sum.add(signedProduct(v, n))
	}
	s.addNumber(Int(v), n)
}

// Add adds v. It returns ErrNotFinite, and adds nothing, for NaN and ±Inf.
func (s *Sketch) Add(v float64) error { return s.AddN(v, 1) }

// AddN adds v n times. Adding it zero times does nothing. It returns
// ErrNotFinite, and adds nothing, for NaN and ±Inf.
func (s *Sketch) AddN(v float64, n uint64) error {
	if !isFinite(v) {
		return ErrNotFinite
	}
	if i, ok := asInt(v); ok {
		s.AddIntN(i, n)
	} else if n > 0 {
		s.hasFloats, s.sum = true, int128{}
		s.addNumber(finiteNumber(v), n)
	}
	return nil
}

func (s *Sketch) addNumber(v Number, n uint64) {
	if s.count == 0 || v.less(s.min) {
		s.min = v
	}
	if s.count == 0 || s.max.less(v) {
		s.max = v
	}
	s.count += n
	if v == (Number{}) {
		s.zeroCount += n
		return
	}
	i, negative := v.binIndex()
	bins := &s.positive
	if negative {
		bins = &s.negative
	}
	at, found := findBin(*bins, i>>s.binShift)
	if found {
		(*bins)[at].count += n
		return
	}
	*bins = slices.Insert(*bins, at, bin{i >> s.binShift, n})
	s.fitToMaxBins()
}

// Merge adds all values of o, which is not modified. Merging a sketch with itself doubles its
// counts.
//
// The result has the lower Precision and the lower Cap of the two sketches. Bins in layers keep
// their scale, up to that precision. All other bins are coarsened to a common scale; Separate
// prevents that.
func (s *Sketch) Merge(o *Sketch) {
	s.coarsenBins(s.mergeMetadata(o))
	s.negative = mergeBins(s.negative, o.negative, s.binShift-min(s.binShift, o.binShift))
	s.positive = mergeBins(s.positive, o.positive, s.binShift-min(s.binShift, o.binShift))
	s.fitToMaxBins()
	if o.layerSet != nil {
		if s.layerSet == nil {
			s.layerSet = new(layerSet)
		}
		s.layerSet.merge(o.layerSet)
	}
	s.layerSet.setPrecision(s.Precision())
}

// mergeMetadata merges all fields of o except its bins. The caller must then coarsen the bins of
// both sketches to the returned shift, which is 8 minus the scale.
func (s *Sketch) mergeMetadata(o *Sketch) (shift uint8) {
	s.precisionShift = max(s.precisionShift, o.precisionShift)
	if o.count == 0 {
		s.coarsestSourceShift = max(s.coarsestSourceShift, s.precisionShift)
		return max(s.binShift, s.coarsestSourceShift)
	}
	if s.count == 0 || o.min.less(s.min) {
		s.min = o.min
	}
	if s.count == 0 || s.max.less(o.max) {
		s.max = o.max
	}
	s.count += o.count
	s.zeroCount += o.zeroCount
	s.inexactExtremes = s.inexactExtremes || o.inexactExtremes
	s.hasFloats = s.hasFloats || o.hasFloats
	s.sum = s.sum.add(o.sum)
	if s.hasFloats {
		s.sum = int128{}
	}
	s.coarsestSourceShift = max(s.coarsestSourceShift, o.coarsestSourceShift, s.precisionShift)
	return max(s.binShift, o.binShift, s.coarsestSourceShift)
}

// Coarsen lowers the precision. The result is byte for byte the sketch that the lower precision
// would have produced from the start. Coarsen does nothing if the precision is not lower, and
// panics if it is not between 5 and 8.
func (s *Sketch) Coarsen(precision int) {
	c := shiftOfPrecision(precision)
	if c <= s.precisionShift {
		return
	}
	s.precisionShift = c
	s.coarsestSourceShift = max(s.coarsestSourceShift, c)
	s.coarsenBins(max(s.binShift, c))
	s.layerSet.setPrecision(precision)
}

// Refine raises the precision, so that the sketch can be merged and stored with sketches of that
// precision. Its existing bins get no finer, and Cap is unchanged. Refine does nothing if the
// precision is not higher, and panics if it is not between 5 and 8.
func (s *Sketch) Refine(precision int) {
	c := shiftOfPrecision(precision)
	if c >= s.precisionShift {
		return
	}
	s.precisionShift = c
	if s.count == 0 {
		s.coarsestSourceShift, s.binShift = c, c
	}
	s.layerSet.setPrecision(precision)
}

func shiftOfPrecision(precision int) uint8 {
	if precision < MinPrecision || precision > MaxPrecision {
		panic("sketch: precision out of range")
	}
	return uint8(maxScale - precision)
}

// Clone returns an independent copy.
func (s *Sketch) Clone() *Sketch {
	c := *s
	c.negative, c.positive = slices.Clone(s.negative), slices.Clone(s.positive)
	if s.layerSet != nil {
		c.layerSet = new(layerSet)
		c.layerSet.merge(s.layerSet)
	}
	return &c
}

// Reset empties the sketch, and restores its finest scale. It keeps the precision and the allocated
// memory.
func (s *Sketch) Reset() {
	*s = Sketch{
		negative:            s.negative[:0],
		positive:            s.positive[:0],
		precisionShift:      s.precisionShift,
		coarsestSourceShift: s.precisionShift,
		binShift:            s.precisionShift,
	}
}

// Empty reports whether the sketch has no values.
func (s *Sketch) Empty() bool { return s.count == 0 && s.layerSet == nil }

// Count returns the number of values.
func (s *Sketch) Count() uint64 {
	n := s.count
	if s.layerSet != nil {
		n += s.layerSet.ranges.count
		for i := range s.layerSet.layers {
			n += s.layerSet.layers[i].count
		}
	}
	return n
}

// Zeros returns the number of values that are known to be zero.
func (s *Sketch) Zeros() uint64 { return s.overallMetadata().zeroCount }

// Min returns the smallest value, or 0 for an empty sketch. If ExactExtremes is false it is only a
// lower bound, and -math.MaxFloat64 if there is no bound; Quantile(0) distinguishes these cases.
func (s *Sketch) Min() Number { return s.overallMetadata().min }

// Max returns the largest value, or 0 for an empty sketch. If ExactExtremes is false it is only an
// upper bound, and math.MaxFloat64 if there is no bound; Quantile(1) distinguishes these cases.
func (s *Sketch) Max() Number { return s.overallMetadata().max }

// ExactExtremes reports whether Min and Max are actual values. It is false if the sketch includes a
// histogram that came without its extremes.
func (s *Sketch) ExactExtremes() bool { return !s.overallMetadata().inexactExtremes }

// Integers reports whether every value is an integer in the range of int64.
func (s *Sketch) Integers() bool { return !s.overallMetadata().hasFloats }

// Sum returns the exact sum of the values. ok is false unless every value is an integer.
func (s *Sketch) Sum() (sum *big.Int, ok bool) {
	if s = s.overallMetadata(); s.hasFloats {
		return nil, false
	}
	return s.sum.big(), true
}

// Precision returns the finest scale that the sketch may have, 5 to 8.
func (s *Sketch) Precision() int { return maxScale - int(s.precisionShift) }

// Cap returns the coarsest scale at which any of the values was measured. It equals the precision
// if all were recorded by this package. Explicit buckets have no scale; see Resolutions.
func (s *Sketch) Cap() int { return maxScale - int(s.overallMetadata().coarsestSourceShift) }

// Scale returns the scale of the bins: the finest one up to Cap that needs at most MaxBins bins.
// For a layered sketch it returns the scale of the coarsest layer.
func (s *Sketch) Scale() int { return maxScale - int(s.overallMetadata().binShift) }

// NumBins returns the number of non-empty bins and explicit buckets, not counting zeros.
func (s *Sketch) NumBins() int {
	n := s.numUnlayeredBins()
	if s.layerSet != nil {
		n += len(s.layerSet.ranges.ranges)
		for i := range s.layerSet.layers {
			n += s.layerSet.layers[i].numUnlayeredBins()
		}
	}
	return n
}

func (s *Sketch) numUnlayeredBins() int { return len(s.negative) + len(s.positive) }
