package sketch

import (
	"math"
	"math/bits"
)

// Bin i at scale s holds the magnitudes in (2^(i/2^s), 2^((i+1)/2^s)]. Every
// index is computed at scale 8; the index at a coarser scale is i >> (8-s).
const (
	maxScale = 8
	minScale = -11 // at this scale all of float64 fits in two bins per sign, so coarsening always ends

	// indexTableShift reduces the fraction bits of a mantissa to an index into indexTable.
	indexTableShift = 63 - maxScale
)

// indexTable maps a mantissa to its bin with one load, one add and one shift. Each element covers
// 1/512 of the range of mantissas. That is narrower than any bin, so an element covers at most one
// bin bound.
//
// The high bits of an element hold the bin at which the element starts. The lookup adds the
// mantissa's fraction to the element. The low bits are chosen so that the addition carries into the
// next bin if the mantissa is above the bound.
var indexTable = makeMantissaToBinTable()

func makeMantissaToBinTable() (t [2 << maxScale]uint64) {
	const low = uint64(1)<<indexTableShift - 1
	below := 0 // the bin in which table element j starts
	for j := range t {
		start := uint64(j) << indexTableShift
		entry := uint64(below) << indexTableShift
		if j == 0 {
			// A bin includes its upper bound, so an exact power of two belongs to the bin below.
			entry = math.MaxUint64
		} else if below+1 < len(thresholds) {
			// Shift out the threshold's leading 1, because the table uses only fraction bits.
			if bound := thresholds[below+1] << 1; bound <= start|low {
				entry += low - (bound - start)
				below++
			}
		}
		t[j] = entry - start
	}
	return t
}

// binIndexOf returns the index at scale 8 of a magnitude u > 0.
func binIndexOf(u uint64) int32 { return int32(binIndexOfInt(u)) }

// binIndexOfInt returns the index at scale 8 of a magnitude u > 0. Returning an int instead of an
// int32 saves the Recorder two instructions.
func binIndexOfInt(u uint64) int {
	lz := bits.LeadingZeros64(u)
	f := u << (lz & 63) << 1
	return (63-lz)<<maxScale + int(int64(indexTable[f>>indexTableShift]+f)>>indexTableShift)
}

// binIndexOfFloat returns the index at scale 8 of a finite magnitude x > 0, including subnormals.
func binIndexOfFloat(x float64) int32 {
	b := math.Float64bits(x)
	exponent := int32(b>>52) & 0x7ff
	if exponent == 0 {
		return binIndexOf(b) - 1074<<maxScale
	}
	f := b << 12
	return (exponent-1023)<<maxScale + int32(int64(indexTable[f>>indexTableShift]+f)>>indexTableShift)
}

// binIndex returns the bin index at scale 8 of |n|, and whether n is negative. n must not be zero.
func (n Number) binIndex() (i int32, negative bool) {
	if n.isFloat {
		f := math.Float64frombits(n.bits)
		return binIndexOfFloat(math.Abs(f)), f < 0
	}
	return binIndexOf(magnitude(int64(n.bits))), int64(n.bits) < 0
}

// magnitude returns |v|. It is also correct for math.MinInt64.
func magnitude(v int64) uint64 {
	sign := uint64(v >> 63)
	return (uint64(v) ^ sign) - sign
}

// binLowerBound returns the lower bound of bin i as mantissa·2^(exponent-63), with the mantissa
// rounded down. shift is 8 minus the scale.
func binLowerBound(i int32, shift uint8) (mantissa uint64, exponent int32) {
	i <<= shift
	return thresholds[i&(1<<maxScale-1)], i >> maxScale
}

// binLowerBoundInt returns the greatest integer at or below the lower bound of bin i.
func binLowerBoundInt(i int32, shift uint8) uint64 {
	m, e := binLowerBound(i, shift)
	switch {
	case e < 0:
		return 0
	case e > 63:
		return math.MaxUint64
	}
	return m >> (63 - e)
}

// binLowerBoundFloat returns the greatest float64 at or below the lower bound of bin i.
func binLowerBoundFloat(i int32, shift uint8) float64 {
	m, e := binLowerBound(i, shift)
	switch {
	case e > 1023:
		return math.MaxFloat64
	case e >= -1022:
		return math.Float64frombits(uint64(e+1023)<<52 | m<<1>>12)
	case e >= -1074:
		return math.Float64frombits(m >> (-1011 - e))
	}
	return 0
}

// numberRangeOfBin returns the smallest and largest number that bin i can hold. It considers only
// integers unless floats is set. If the bin can hold no number, lower > upper.
func numberRangeOfBin(i int32, shift uint8, negative, floats bool) (lower, upper Number) {
	lower, upper = firstNumberInBin(i, shift, floats), lastNumberBeforeBin(i+1, shift, negative, floats)
	if negative {
		return upper.neg(), lower.neg()
	}
	return lower, upper
}

// firstNumberInBin returns the smallest number that exceeds the lower bound of bin i. It considers
// only integers unless floats is set.
func firstNumberInBin(i int32, shift uint8, floats bool) Number {
	if _, e := binLowerBound(i, shift); !floats || e >= 53 && e < 63 {
		// Beyond 2^53, integers lie closer together than floats.
		return numberFromMagnitude(binLowerBoundInt(i, shift) + 1)
	}
	return finiteNumber(math.Float64frombits(math.Float64bits(binLowerBoundFloat(i, shift)) + 1))
}

// lastNumberBeforeBin returns the largest number at or below the lower bound of bin i.
func lastNumberBeforeBin(i int32, shift uint8, negative, floats bool) Number {
	if _, e := binLowerBound(i, shift); !floats || e >= 53 && e < 63 {
		u := binLowerBoundInt(i, shift)
		if !negative {
			u = min(u, math.MaxInt64)
		}
		return numberFromMagnitude(u)
	}
	return finiteNumber(binLowerBoundFloat(i, shift))
}
