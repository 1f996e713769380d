package sketch

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
)

func referenceDecode(b []byte) (*Sketch, bool) {
	s := new(Sketch)
	if len(b) > MaxEncodedSize || len(b) < 3+checksumSize || b[0] != version {
		return nil, false
	}
	end := len(b) - checksumSize
	if crc32.Checksum(b[:end], castagnoli) != binary.LittleEndian.Uint32(b[end:]) {
		return nil, false
	}
	r := byteReader{unread: b[1:end]}
	if !s.referenceFlags(&r) {
		return nil, false
	}
	s.count = r.readUvarint()
	if s.count > maxTotalCount {
		return nil, false
	}
	negatives := uint64(0)
	if s.count > 0 {
		if !s.referenceExtremes(&r) {
			return nil, false
		}
		if !s.hasFloats {
			s.readSum(&r)
		}
		negatives = s.readZeroAndNegativeCounts(&r)
	}
	ok := s.referenceReadBins(&r, true, negatives) && s.referenceReadBins(&r, false, s.count-s.zeroCount-negatives)
	return s, ok && r.firstError == "" && len(r.unread) == 0
}

func (s *Sketch) referenceFlags(r *byteReader) bool {
	flags := r.readByte()
	s.precisionShift = flags & flagPrecisionShift
	s.hasFloats = flags&flagFloats != 0
	s.inexactExtremes = flags&flagBounds != 0
	s.coarsestSourceShift, s.binShift = s.precisionShift, s.precisionShift
	if flags&flagScaled != 0 {
		highest, scale := int(int8(r.readByte())), int(int8(r.readByte()))
		if scale < minScale || scale > highest || highest > s.Precision() {
			return false
		}
		s.coarsestSourceShift, s.binShift = uint8(maxScale-highest), uint8(maxScale-scale)
	}
	return flags&^flagsKnown == 0
}

func (s *Sketch) referenceExtremes(r *byteReader) bool {
	if !s.hasFloats {
		s.readExtremes(r)
		return r.firstError == ""
	}
	kinds := r.readByte()
	s.min = r.readNumber(kinds&kindMinFloat != 0)
	s.max = s.min
	if kinds&kindEqual == 0 {
		s.max = r.readNumber(kinds&kindMaxFloat != 0)
	}
	return r.firstError == "" && !s.max.less(s.min) && (s.inexactExtremes || s.count > 1 || s.min == s.max)
}

// referenceReadBins decodes the bins of one sign.
func (s *Sketch) referenceReadBins(r *byteReader, negative bool, count uint64) bool {
	if count == 0 || r.firstError != "" {
		return r.firstError == ""
	}
	c := binIndexMapOf(s.binShift, s.hasFloats)
	outer, inner, known := s.extremesOfSign(negative)
	high := c.encodedBinIndexOf(outer)
	low := high
	if known {
		low = c.encodedBinIndexOf(inner)
	} else if count > 1 {
		span := r.readUvarint()
		if span > uint64(high-c.encodedBinIndexOf(smallestPositiveValue(s.hasFloats))) {
			return false
		}
		low = high - uint32(span)
	}
	bins := []bin{{int32(low), count}}
	if low != high {
		if count == 1 {
			return false
		}
		var between []bin
		if count > 2 {
			format := r.readByte()
			p := referenceBitsOf(r.unread)
			ok := false
			if format == formatEliasFano && count-2 <= maxEliasFanoValues {
				between, ok = p.readEliasFano(int(count-2), low, high-low)
			} else if format == formatRice {
				between, ok = p.readBins(count-2, low, high-low)
			} else if format == formatFrames {
				between, ok = p.readFrames(count-2, low, high-low)
			}
			p.skipToByteBoundary()
			if !ok || p.overran || p.readPos > len(p.bits) {
				return false
			}
			r.unread = r.unread[p.readPos/8:]
		}
		bins = []bin{{int32(low), 1}}
		for _, x := range append(between, bin{int32(high), 1}) {
			bins = addBin(bins, x)
		}
	}
	for k := range bins {
		bins[k].index = c.decodeBinIndex(uint32(bins[k].index))
	}
	if negative {
		s.negative = bins
	} else {
		s.positive = bins
	}
	return true
}

// referenceIsConsistent reports whether some values could produce the sketch.
func referenceIsConsistent(s *Sketch) bool {
	n := s.NumBins()
	switch {
	case n > MaxBins, s.binShift > s.coarsestSourceShift && (2*n <= MaxBins || s.count <= MaxBins):
		return false
	case s.count == 0:
		return !s.hasFloats && !s.inexactExtremes && s.binShift == s.precisionShift
	case s.hasFloats && s.isKnownToBeIntegers():
		return false
	case !s.hasFloats:
		least, greatest := referenceSumBounds(s)
		return s.sum.cmp(least) >= 0 && s.sum.cmp(greatest) <= 0
	}
	for _, b := range slices.Concat(s.negative, s.positive) {
		if lower, upper := numberRangeOfBin(b.index, s.binShift, false, true); upper.less(lower) {
			return false
		}
	}
	return true
}

// referenceSumBounds returns the least and the greatest sum of integers that the bins
// and the extremes allow.
func referenceSumBounds(s *Sketch) (least, greatest int128) {
	for _, negative := range [2]bool{true, false} {
		bins := s.positive
		if negative {
			bins = s.negative
		}
		for _, b := range bins {
			lower, upper := s.binBounds(b.index, negative)
			least = least.add(signedProduct(int64(lower.bits), b.count))
			greatest = greatest.add(signedProduct(int64(upper.bits), b.count))
		}
	}
	if s.inexactExtremes || s.count == 0 {
		return least, greatest
	}
	// One value equals the maximum and one the minimum, wherever the other values of their bins
	// lie.
	if s.max.sign() != 0 {
		i, negative := s.max.binIndex()
		lower, _ := s.binBounds(i>>s.binShift, negative)
		least = least.add(int128{0, s.max.bits - lower.bits})
	}
	if s.min.sign() != 0 && s.min != s.max {
		i, negative := s.min.binIndex()
		_, upper := s.binBounds(i>>s.binShift, negative)
		greatest = greatest.sub(int128{0, upper.bits - s.min.bits})
	}
	return least, greatest
}
