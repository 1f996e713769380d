package sketch

import (
	"encoding/binary"
	"math"
	"slices"
)

// The negative and the positive bins are encoded separately, each by ascending magnitude.
// encoded_index.go defines the indexes that are written.
//
//	+---------------+- - - - - -+- - - - -
//	| highest index | u8 format | payload
//	| minus lowest  |           |
//	+---------------+- - - - - -+- - - - -
//
// The highest bin follows from the sketch's extremes. So does the lowest bin if all values have the
// same sign. The first field is omitted in that case, and for a single value.
//
// The lowest and the highest bin each hold at least one value, so the payload leaves out those two
// values. Format and payload are omitted if no values remain, or if all are in one bin. payload.go
// chooses the format.
const (
	formatEliasFano = 0
	formatRice      = 1
	formatFrames    = 2
)

// decodedSignBins holds the decoded bins of either the positive or the negative values of a sketch.
// The bins keep the indexes used in the encoding. If encodedIndexSpan is 0, all values are in one
// bin.
type decodedSignBins struct {
	indexMap                             binIndexMap
	isNegative                           bool
	valueCount                           uint64
	lowestEncodedIndex, encodedIndexSpan uint32
	// The bins in ascending order. Like the payload, they leave out one value of the lowest bin and
	// one of the highest.
	bins []bin

	// When decoding for a merge, grouping the values into bins would waste time. So the values may
	// be left in one of two other forms: a sorted list with one bin index per value, or the
	// undecoded Elias-Fano bitmap.
	encodedIndexPerValue    []uint32
	eliasFanoBitmap         []byte
	bitmapFirstEncodedIndex uint32
	bitmapBinCount          uint32
	// one count per bin, including empty bins; set only if the payload has the frames format
	consecutiveBinCounts []uint64
	// likewise, for values of a Rice payload that are not in bins
	smallCounts          []uint8
	firstSmallCountIndex uint32

	payloadFormat byte
	payload       []byte // the encoded payload, including its format byte
}

// scratchBuffers holds reusable buffers for encoding and decoding.
type scratchBuffers struct {
	encodedIndexes []uint32
	bins           []bin
	smallCounts    []uint8
	wordBuffer     []uint64 // holds an Elias-Fano bitmap during encoding, or bin counts during decoding

	framesPayload  []byte
	encodedSection []byte // the encoding of one layer, or of the explicit buckets
}

// resize returns n elements of a reused buffer, with arbitrary contents.
func resize[T any](buffer *[]T, n int) []T {
	if cap(*buffer) < n {
		*buffer = make([]T, n)
	}
	return (*buffer)[:n]
}

// extremesOfSign returns two values of the given sign: outer is the farthest from zero, and inner
// the nearest. inner is valid only if the sketch has no values of another sign, which the last
// result reports.
func (s *Sketch) extremesOfSign(negative bool) (outer, inner Number, known bool) {
	if negative {
		return s.min, s.max, s.max.sign() < 0
	}
	return s.max, s.min, s.min.sign() > 0
}

// appendBinsOfSign encodes either the negative or the positive bins. Their counts must add up to
// numValues. source may alias tmp.bins.
func (s *Sketch) appendBinsOfSign(b []byte, negative bool, source []bin, numValues uint64, tmp *scratchBuffers) []byte {
	if numValues <= 1 {
		return b
	}
	c := binIndexMapOf(s.binShift, s.hasFloats)
	bins := resize(&tmp.bins, len(source))
	c.encodeBinIndexes(bins, source)
	last := len(bins) - 1
	low, high := uint32(bins[0].index), uint32(bins[last].index)
	if _, _, known := s.extremesOfSign(negative); !known {
		b = binary.AppendUvarint(b, uint64(high-low))
	}
	if numValues == 2 || low == high {
		return b
	}
	if bins[last].count--; bins[last].count == 0 {
		bins = bins[:last]
	}
	if bins[0].count--; bins[0].count == 0 {
		bins = bins[1:]
	}
	return appendPayload(b, bins, numValues-2, low, high-low, tmp)
}

// readBinsOfSign decodes either the negative or the positive bins into p, and returns the rest of
// b. Their counts must add up to numValues.
func (s *Sketch) readBinsOfSign(p *decodedSignBins, b []byte, negative bool, numValues uint64, tmp *scratchBuffers, forMerge bool) ([]byte, error) {
	*p = decodedSignBins{indexMap: binIndexMapOf(s.binShift, s.hasFloats), isNegative: negative, valueCount: numValues}
	outer, inner, known := s.extremesOfSign(negative)
	high := p.indexMap.encodedBinIndexOf(outer)
	r := byteReader{unread: b}
	switch {
	case known:
		p.lowestEncodedIndex = p.indexMap.encodedBinIndexOf(inner)
		p.encodedIndexSpan = high - p.lowestEncodedIndex
	case numValues > 1:
		span := r.readUvarint()
		if span > uint64(high-p.indexMap.encodedBinIndexOf(smallestPositiveValue(s.hasFloats))) {
			r.fail("lowest bin out of range")
		}
		p.encodedIndexSpan = uint32(span)
		p.lowestEncodedIndex = high - p.encodedIndexSpan
	default:
		p.lowestEncodedIndex = high
	}
	if numValues == 1 && p.encodedIndexSpan > 0 {
		r.fail("one value in two bins")
	}
	if numValues > 2 && p.encodedIndexSpan > 0 {
		p.readPayload(&r, tmp, forMerge)
	}
	return r.unread, r.err()
}

// readPayload decodes the format byte and the payload.
func (p *decodedSignBins) readPayload(r *byteReader, tmp *scratchBuffers, forMerge bool) {
	count := p.valueCount - 2
	p.payload = r.unread
	p.payloadFormat = r.readByte()
	var ok bool
	switch {
	case r.firstError != "":
		return
	case p.payloadFormat == formatEliasFano && count <= maxEliasFanoValues:
		r.unread, ok = p.readEliasFano(tmp, r.unread, forMerge)
	case p.payloadFormat == formatRice:
		r.unread, ok = p.readRice(tmp, r.unread, forMerge)
	case p.payloadFormat == formatFrames:
		if p.consecutiveBinCounts, r.unread, ok = readFrames(tmp, r.unread, count, p.encodedIndexSpan); ok && !forMerge {
			bins := resize(&tmp.bins, MaxBins+1)
			p.bins = bins[:listBins(bins, p.consecutiveBinCounts, int32(p.lowestEncodedIndex))]
			p.consecutiveBinCounts = nil
		}
	}
	p.payload = p.payload[:len(p.payload)-len(r.unread)]
	if !ok {
		r.fail("malformed or unknown payload")
	}
}

// listBins puts the non-zero counts of consecutive bins in bins, and returns their number. If the last count is zero,
// bins needs a spare element.
func listBins[T uint8 | uint64](bins []bin, counts []T, firstIndex int32) (used int) {
	for k, count := range counts {
		n := uint64(count)
		bins[used] = bin{firstIndex + int32(k), n} // an empty bin is overwritten by the next one
		used += int((n | -n) >> 63)
	}
	return used
}

// smallestPositiveValue returns the smallest positive number that a sketch with or without floats
// can hold.
func smallestPositiveValue(floats bool) Number {
	if floats {
		return finiteNumber(math.SmallestNonzeroFloat64)
	}
	return Int(1)
}

// totalCount returns the number of values in bins.
func totalCount(bins []bin) (n uint64) {
	for _, b := range bins {
		n += b.count
	}
	return n
}

// splitOutermostBins returns the count of the lowest bin, the bins in between, and the count of the
// highest bin. If there is only one bin, low counts all values.
func (p *decodedSignBins) splitOutermostBins() (low uint64, between []bin, high uint64) {
	if p.encodedIndexSpan == 0 {
		return p.valueCount, nil, 0
	}
	low, between, high = 1, p.bins, 1
	if len(between) > 0 && uint32(between[0].index) == p.lowestEncodedIndex {
		low += between[0].count
		between = between[1:]
	}
	if last := len(between) - 1; last >= 0 && uint32(between[last].index) == p.lowestEncodedIndex+p.encodedIndexSpan {
		high += between[last].count
		between = between[:last]
	}
	return low, between, high
}

// appendTo appends the decoded bins, with their encoded indexes converted to bin indexes.
func (p *decodedSignBins) appendTo(bins []bin) []bin {
	if p.valueCount == 0 {
		return bins
	}
	low, between, high := p.splitOutermostBins()
	bins = append(bins, bin{p.indexMap.decodeBinIndex(p.lowestEncodedIndex), low})
	at := len(bins)
	bins = slices.Grow(bins, len(between)+1)[:at+len(between)]
	p.indexMap.decodeBinIndexes(bins[at:], between)
	if high > 0 {
		bins = append(bins, bin{p.indexMap.decodeBinIndex(p.lowestEncodedIndex + p.encodedIndexSpan), high})
	}
	return bins
}
