package sketch

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
)

// Version 1 of the encoding. Numbers are uvarints in their shortest form unless noted. Fields that
// can be derived from others are omitted.
//
//	0         1         2
//	+---------+---------+- - - - - -+-------+ - - - - - - - - - - - - -
//	| version | flags   | cap, scale| count | … see below
//	|   = 1   |         |  i8 each  |       |
//	+---------+---------+- - - - - -+-------+ - - - - - - - - - - - - -
//
// The flags are:
//
//	bits 0-1   8 minus the precision
//	bit 2      some value is not an integer
//	bit 3      min and max are only bounds
//	bit 4      Cap and Scale follow; otherwise both equal the precision
//	bits 5-7   zero
//
// An empty sketch ends after the count. The extremes come next. They determine which signs occur,
// and the bins at both ends. A sketch of integers has zigzag(min) and max-min. Other sketches have:
//
//	u8 kinds   bit 0: min is a float64; bit 1: max is a float64; bit 2: max equals min
//	min, max   zigzag of an integer, or a float64 of 8 bytes, little endian; max is
//	           omitted if it equals min
//
// The header ends with these fields:
//
//	sum        the sum minus its smallest possible value, as a uvarint of up to
//	           128 bits; only for integers, and omitted if the extremes imply it
//	zeros      their number, if min ≤ 0 ≤ max and not both are 0
//	negatives  their number, if min < 0 < max
//
// Then follow the bins of the negative and of the positive values, each only if there are any; see
// sign_encoding.go. The last 4 bytes are the CRC-32C of all preceding bytes, little endian.
const (
	version = 1

	flagPrecisionShift = 3
	flagFloats         = 1 << 2
	flagBounds         = 1 << 3
	flagScaled         = 1 << 4
	flagsKnown         = flagPrecisionShift | flagFloats | flagBounds | flagScaled

	kindMinFloat = 1 << 0
	kindMaxFloat = 1 << 1
	kindEqual    = 1 << 2

	checksumSize = 4
	minBodySize  = 2 // the body is everything between the version byte and the checksum

	// maxTotalCount is the largest count that a decoder accepts. It keeps sums within 128 bits, and
	// counts from overflowing.
	maxTotalCount = 1 << 62
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Header holds the properties of an encoded sketch that are available without decoding its bins.
type Header struct {
	Precision, Cap, Scale int

	Count, Zeros  uint64
	Min, Max      Number
	Integers      bool // every value is an integer, and the sum is known
	ExactExtremes bool // Min and Max are values, not bounds
	Layered       bool // the sketch has layers, explicit buckets or a sender's sum
}

// ReadHeader verifies the version, checksum and header of an encoded sketch, and returns the
// header. It does not decode the bins.
func ReadHeader(b []byte) (Header, error) {
	body, err := verifiedBody(b)
	if err != nil {
		return Header{}, err
	}
	return readBodyHeader(b[0], body)
}

// readBodyHeader decodes the header from the body of an encoding of version v: the bytes between
// the version byte and the checksum.
func readBodyHeader(v byte, body []byte) (Header, error) {
	if v == layeredVersion {
		return readLayeredHeader(body)
	}
	var s Sketch
	if _, _, err := s.readHeader(body); err != nil {
		return Header{}, err
	}
	return s.header(), nil
}

func (s *Sketch) header() Header {
	return Header{
		Precision: s.Precision(), Cap: maxScale - int(s.coarsestSourceShift), Scale: maxScale - int(s.binShift),
		Count: s.count, Zeros: s.zeroCount, Min: s.min, Max: s.max,
		Integers: !s.hasFloats, ExactExtremes: !s.inexactExtremes,
	}
}

// appendHeader appends the fields between the version byte and the bins. negatives is the number of
// negative values.
func (s *Sketch) appendHeader(b []byte, negatives uint64) []byte {
	flags := s.precisionShift
	if s.hasFloats {
		flags |= flagFloats
	}
	if s.inexactExtremes {
		flags |= flagBounds
	}
	scaled := s.coarsestSourceShift != s.precisionShift || s.binShift != s.precisionShift
	if scaled {
		flags |= flagScaled
	}
	b = append(b, flags)
	if scaled {
		b = append(b, maxScale-s.coarsestSourceShift, maxScale-s.binShift)
	}
	b = binary.AppendUvarint(b, s.count)
	if s.count == 0 {
		return b
	}
	if s.hasFloats {
		b = s.appendExtremes(b)
	} else {
		b = binary.AppendVarint(b, int64(s.min.bits))
		b = binary.AppendUvarint(b, s.max.bits-s.min.bits)
		if !s.isSumImpliedByExtremes() {
			b = appendUvarint128(b, s.sum.sub(s.minPossibleSum()))
		}
	}
	if s.isZeroCountEncoded() {
		b = binary.AppendUvarint(b, s.zeroCount)
	}
	if s.min.sign() < 0 && s.max.sign() > 0 {
		b = binary.AppendUvarint(b, negatives)
	}
	return b
}

func (s *Sketch) appendExtremes(b []byte) []byte {
	kinds := byte(0)
	if s.min.isFloat {
		kinds |= kindMinFloat
	}
	if s.max.isFloat {
		kinds |= kindMaxFloat
	}
	if s.min == s.max {
		return appendNumber(append(b, kinds|kindEqual), s.min)
	}
	return appendNumber(appendNumber(append(b, kinds), s.min), s.max)
}

func appendNumber(b []byte, n Number) []byte {
	if n.isFloat {
		return binary.LittleEndian.AppendUint64(b, n.bits)
	}
	return binary.AppendVarint(b, int64(n.bits))
}

// isZeroCountEncoded reports whether the header includes the number of zeros. That number is
// omitted if the minimum and maximum determine it.
func (s *Sketch) isZeroCountEncoded() bool {
	return s.min.sign() <= 0 && s.max.sign() >= 0 && s.min != s.max
}

// isSumImpliedByExtremes reports whether the count and the extremes determine the sum, so that it is not
// encoded.
func (s *Sketch) isSumImpliedByExtremes() bool {
	return !s.inexactExtremes && (s.count <= 2 || s.min == s.max)
}

// minPossibleSum returns the smallest sum of integers that the extremes allow.
func (s *Sketch) minPossibleSum() int128 {
	if s.inexactExtremes {
		return signedProduct(int64(s.min.bits), s.count)
	}
	return signedProduct(int64(s.min.bits), s.count-1).add(signedProduct(int64(s.max.bits), 1))
}

// maxPossibleSum returns the largest sum of integers that the extremes allow.
func (s *Sketch) maxPossibleSum() int128 {
	if s.inexactExtremes {
		return signedProduct(int64(s.max.bits), s.count)
	}
	return signedProduct(int64(s.max.bits), s.count-1).add(signedProduct(int64(s.min.bits), 1))
}

func appendUvarint128(b []byte, v int128) []byte {
	for v.high != 0 || v.low >= 0x80 {
		b = append(b, byte(v.low)|0x80)
		v = int128{v.high >> 7, v.low>>7 | v.high<<57}
	}
	return append(b, byte(v.low))
}

func corruptError(problem string) error { return fmt.Errorf("%w: %s", ErrCorrupt, problem) }

// readHeader sets all fields except the bins from the body of an encoding. It returns the encoded
// bins and the number of negative values.
func (s *Sketch) readHeader(b []byte) (encodedBins []byte, negatives uint64, err error) {
	r := byteReader{unread: b}
	s.readFlags(&r)
	s.count = r.readUvarint()
	if s.count > maxTotalCount {
		return nil, 0, corruptError("count too large")
	}
	if s.count > 0 {
		s.readExtremes(&r)
		if !s.hasFloats {
			s.readSum(&r)
		}
		negatives = s.readZeroAndNegativeCounts(&r)
	}
	if r.firstError != "" {
		return nil, 0, corruptError(r.firstError)
	}
	return r.unread, negatives, nil
}

func (s *Sketch) readFlags(r *byteReader) {
	flags := r.readByte()
	if flags&^flagsKnown != 0 {
		r.fail("unknown flag")
	}
	s.precisionShift = flags & flagPrecisionShift
	s.hasFloats = flags&flagFloats != 0
	s.inexactExtremes = flags&flagBounds != 0
	s.coarsestSourceShift, s.binShift = s.precisionShift, s.precisionShift
	if flags&flagScaled == 0 {
		return
	}
	highest, scale := int(int8(r.readByte())), int(int8(r.readByte()))
	if scale < minScale || scale > highest || highest > s.Precision() {
		r.fail("scale out of range")
		return
	}
	s.coarsestSourceShift, s.binShift = uint8(maxScale-highest), uint8(maxScale-scale)
	if s.binShift == s.precisionShift {
		r.fail("scale is encoded although it equals the precision")
	}
}

func (s *Sketch) readExtremes(r *byteReader) {
	if !s.hasFloats {
		least := r.readVarint()
		span := r.readUvarint()
		s.min, s.max = Int(least), Int(int64(uint64(least)+span))
		if span > uint64(math.MaxInt64)-uint64(least) {
			r.fail("max out of range")
		}
	} else {
		kinds := r.readByte()
		if kinds > kindMinFloat|kindMaxFloat|kindEqual || kinds == kindEqual|kindMinFloat || kinds == kindEqual|kindMaxFloat {
			r.fail("invalid type flags of min and max")
		}
		s.min = r.readNumber(kinds&kindMinFloat != 0)
		s.max = s.min
		if kinds&kindEqual == 0 {
			if s.max = r.readNumber(kinds&kindMaxFloat != 0); s.max == s.min {
				r.fail("max is encoded although it equals min")
			}
		}
	}
	if s.max.less(s.min) || !s.inexactExtremes && s.count == 1 && s.min != s.max {
		r.fail("min and max are inconsistent")
	}
}

func (s *Sketch) readSum(r *byteReader) {
	s.sum = s.minPossibleSum()
	if s.isSumImpliedByExtremes() {
		return
	}
	s.sum = s.sum.add(r.readUvarint128())
	if s.maxPossibleSum().cmp(s.sum) < 0 {
		r.fail("sum out of range")
	}
}

// readZeroAndNegativeCounts sets the number of zeros, and returns the number of negative values.
func (s *Sketch) readZeroAndNegativeCounts(r *byteReader) (negatives uint64) {
	low, high := s.min.sign(), s.max.sign()
	s.zeroCount = 0
	if s.isZeroCountEncoded() {
		s.zeroCount = r.readUvarint()
	} else if low == 0 {
		s.zeroCount = s.count
	}
	if low == 0 && s.zeroCount == 0 || high == 0 && s.zeroCount == 0 || s.zeroCount > s.count {
		r.fail("number of zeros out of range")
		return 0
	}
	rest := s.count - s.zeroCount
	switch {
	case low < 0 && high > 0:
		negatives = r.readUvarint()
		if negatives == 0 || negatives >= rest {
			r.fail("number of negative values out of range")
		}
	case low < 0:
		negatives = rest
	}
	if (low != 0 || high != 0) && rest == 0 {
		r.fail("number of zeros out of range")
	}
	return negatives
}
