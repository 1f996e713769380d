package sketch

import (
	"encoding/binary"
	"math"
	"slices"
)

// The bins of one sign are encoded by ascending magnitude. Their encoded indexes skip the bins that
// can hold no value (see encoded_index.go). The minimum and maximum of the sketch determine the
// highest bin, and also the lowest bin if all values have this sign. One value in each of those two
// bins is implied, and the payload holds all other values.
//
//	+---------------+- - - - - -+- - - - -
//	| highest index | u8 format | payload
//	| minus lowest  |           |
//	+---------------+- - - - - -+- - - - -
//
// The first field is omitted if the minimum and maximum determine it, or if there is only one
// value. Format and payload are omitted if there are at most two values, or all are in one bin.
// payload.go chooses the format.
const (
	formatEliasFano = 0
	formatRice      = 1
	formatFrames    = 2
)

// decodedSignBins holds the decoded positive or negative values of a sketch. Its bins still have
// the indexes used in the encoding (see encoded_index.go). The field bins omits one value of the
// lowest bin and one of the highest, because the encoding implies them. If encodedIndexSpan is 0,
// all values are in the lowest bin.
type decodedSignBins struct {
	indexMap                             binIndexMap
	isNegative                           bool
	valueCount                           uint64
	lowestEncodedIndex, encodedIndexSpan uint32
	bins                                 []bin // bins in ascending order, with the indexes used in the encoding

	// For a merge, the decoder saves time by not grouping all values into bins. It may leave them
	// in encodedIndexPerValue, which has each value's bin in ascending order. Or it may leave them
	// in eliasFanoBitmap, which covers bitmapBinCount bins from bitmapFirstEncodedIndex on.
	encodedIndexPerValue    []uint32
	eliasFanoBitmap         []byte
	bitmapFirstEncodedIndex uint32
	bitmapBinCount          uint32
	// count of every bin from the lowest on, including empty bins; set only for the frames format
	frameCounts []uint64

	payloadFormat byte
	payload       []byte // the encoded payload, including its format byte
}

// scratchBuffers holds reusable buffers for encoding and decoding.
type scratchBuffers struct {
	encodedIndexes []uint32
	bins           []bin
	wordBuffer     []uint64 // holds an Elias-Fano bitmap during encoding, or bin counts during decoding

	framesPayload  []byte
	encodedSection []byte // the encoding of one layer, or of the explicit buckets
}

// resizeBins returns a reused slice of n bins with arbitrary contents.
func (tmp *scratchBuffers) resizeBins(n int) []bin {
	if cap(tmp.bins) < n {
		tmp.bins = make([]bin, n)
	}
	return tmp.bins[:n]
}

// resizeValues returns a reused slice of n values with arbitrary contents.
func resizeValues(values *[]uint32, n int) []uint32 {
	if cap(*values) < n {
		*values = make([]uint32, n)
	}
	return (*values)[:n]
}

// extremesOfSign returns the extremes among the negative or the positive values. outer is the value
// of largest magnitude. inner is the value of smallest magnitude, and is known only if all values
// have this sign.
func (s *Sketch) extremesOfSign(negative bool) (outer, inner Number, known bool) {
	if negative {
		return s.min, s.max, s.max.sign() < 0
	}
	return s.max, s.min, s.min.sign() > 0
}

// appendBinsOfSign encodes the bins of one sign, which hold count values. source may alias
// tmp.bins.
func (s *Sketch) appendBinsOfSign(b []byte, negative bool, source []bin, count uint64, tmp *scratchBuffers) []byte {
	if count <= 1 {
		return b
	}
	c := binIndexMapOf(s.binShift, s.hasFloats)
	bins := tmp.resizeBins(len(source))
	c.encodeBinIndexes(bins, source)
	last := len(bins) - 1
	low, high := uint32(bins[0].index), uint32(bins[last].index)
	if _, _, known := s.extremesOfSign(negative); !known {
		b = binary.AppendUvarint(b, uint64(high-low))
	}
	if count == 2 || low == high {
		return b
	}
	if bins[last].count--; bins[last].count == 0 {
		bins = bins[:last]
	}
	if bins[0].count--; bins[0].count == 0 {
		bins = bins[1:]
	}
	return appendPayload(b, bins, count-2, low, high-low, tmp)
}

// readBinsOfSign decodes the count values of one sign into p, and returns the rest of b.
func (s *Sketch) readBinsOfSign(p *decodedSignBins, b []byte, negative bool, count uint64, tmp *scratchBuffers, merging bool) ([]byte, error) {
	*p = decodedSignBins{indexMap: binIndexMapOf(s.binShift, s.hasFloats), isNegative: negative, valueCount: count}
	outer, inner, known := s.extremesOfSign(negative)
	high := p.indexMap.encodedBinIndexOf(outer)
	r := byteReader{unread: b}
	switch {
	case known:
		p.lowestEncodedIndex = p.indexMap.encodedBinIndexOf(inner)
		p.encodedIndexSpan = high - p.lowestEncodedIndex
	case count > 1:
		span := r.readUvarint()
		if span > uint64(high-p.indexMap.encodedBinIndexOf(smallestPositiveValue(s.hasFloats))) {
			r.fail("lowest bin out of range")
		}
		p.encodedIndexSpan = uint32(span)
		p.lowestEncodedIndex = high - p.encodedIndexSpan
	default:
		p.lowestEncodedIndex = high
	}
	if count == 1 && p.encodedIndexSpan > 0 {
		r.fail("one value in two bins")
	}
	if count > 2 && p.encodedIndexSpan > 0 {
		p.readPayload(&r, tmp, merging)
	}
	return r.unread, r.err()
}

// readPayload decodes the format byte and the payload.
func (p *decodedSignBins) readPayload(r *byteReader, tmp *scratchBuffers, merging bool) {
	count := p.valueCount - 2
	p.payload = r.unread
	p.payloadFormat = r.readByte()
	var ok bool
	switch {
	case r.firstError != "":
		return
	case p.payloadFormat == formatEliasFano && count <= maxEliasFanoValues:
		r.unread, ok = p.readEliasFano(tmp, r.unread, merging)
	case p.payloadFormat == formatRice:
		p.bins, r.unread, ok = readRice(tmp, r.unread, count, p.lowestEncodedIndex, p.encodedIndexSpan)
	case p.payloadFormat == formatFrames:
		if p.frameCounts, r.unread, ok = readFrames(tmp, r.unread, count, p.encodedIndexSpan); ok && !merging {
			p.countsToBins(tmp)
		}
	}
	p.payload = p.payload[:len(p.payload)-len(r.unread)]
	if !ok {
		r.fail("malformed or unknown payload")
	}
}

// countsToBins converts p.frameCounts, which include zeros, to a list of at most MaxBins non-empty
// bins.
func (p *decodedSignBins) countsToBins(tmp *scratchBuffers) {
	bins := tmp.resizeBins(MaxBins + 1)
	used := uint64(0)
	for k, n := range p.frameCounts {
		bins[used] = bin{int32(p.lowestEncodedIndex) + int32(k), n} // an empty bin is overwritten by the next one
		used += (n | -n) >> 63
	}
	p.bins, p.frameCounts = bins[:used], nil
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
