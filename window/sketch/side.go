package sketch

import (
	"encoding/binary"
	"math"
	"slices"
)

// The bins of one sign are encoded as cells (see cells.go), by ascending magnitude. The extremes of
// the sketch determine the highest cell, and also the lowest if all values have this sign. One
// value in each of those two cells is implied, and the payload holds all others.
//
//	+---------------+- - - - - -+- - - - -
//	| highest cell  | u8 format | payload
//	| minus lowest  |           |
//	+---------------+- - - - - -+- - - - -
//
// The first field is omitted if the extremes determine it, or if there is only one value. Format
// and payload are omitted if there are at most two values, or all are in one cell. payload.go
// chooses the format.
const (
	formatEliasFano = 0
	formatRice      = 1
	formatFrames    = 2
)

// decodedSignBins holds the decoded values of one sign. Of its count values, one is in cell low and one
// in cell low+span, or all are in low if span is 0. The others are in bins.
type decodedSignBins struct {
	indexMap      binIndexMap
	negative      bool
	count         uint64
	low, cellSpan uint32
	bins          []bin // ascending; the index of each is a cell number

	// When decoding only for a merge, values may be left ungrouped in addition to bins: as sorted
	// cell numbers, or as an Elias-Fano bitmap of cellsLeft cells starting at cell first.
	ungroupedCells  []uint32
	eliasFanoBitmap []byte
	firstBitmapCell uint32
	cellsLeft       uint32
	frameCounts     []uint64 // the count of each cell from low on, for a frames payload

	payloadFormat byte
	payload       []byte // the encoded payload, including its format byte
}

// scratchBuffers holds reusable buffers for encoding and decoding.
type scratchBuffers struct {
	values []uint32
	bins   []bin
	words  []uint64

	frames  []byte
	section []byte // one section of a layered encoding
}

// sizedBins returns a reused slice of n bins with arbitrary contents.
func (tmp *scratchBuffers) sizedBins(n int) []bin {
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

// extremesOfSign returns the value of largest magnitude of one sign. If all values have that sign,
// known is true and inner is the value of smallest magnitude.
func (s *Sketch) extremesOfSign(negative bool) (outer, inner Number, known bool) {
	if negative {
		return s.min, s.max, s.max.sign() < 0
	}
	return s.max, s.min, s.min.sign() > 0
}

// appendBinsOfSign encodes the bins of one sign, which hold count values. source may alias tmp.bins.
func (s *Sketch) appendBinsOfSign(b []byte, negative bool, source []bin, count uint64, tmp *scratchBuffers) []byte {
	if count <= 1 {
		return b
	}
	c := binIndexMapOf(s.binShift, s.hasFloats)
	bins := tmp.sizedBins(len(source))
	c.indexesToCells(bins, source)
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
	*p = decodedSignBins{indexMap: binIndexMapOf(s.binShift, s.hasFloats), negative: negative, count: count}
	outer, inner, known := s.extremesOfSign(negative)
	high := p.indexMap.cellOfValue(outer)
	r := byteReader{b: b}
	switch {
	case known:
		p.low = p.indexMap.cellOfValue(inner)
		p.cellSpan = high - p.low
	case count > 1:
		span := r.uvarint()
		if span > uint64(high-p.indexMap.cellOfValue(smallestPositiveValue(s.hasFloats))) {
			r.fail("lowest bin out of range")
		}
		p.cellSpan = uint32(span)
		p.low = high - p.cellSpan
	default:
		p.low = high
	}
	if count == 1 && p.cellSpan > 0 {
		r.fail("one value in two bins")
	}
	if count > 2 && p.cellSpan > 0 {
		p.readPayload(&r, tmp, merging)
	}
	return r.b, r.err()
}

// readPayload decodes the format byte and the payload.
func (p *decodedSignBins) readPayload(r *byteReader, tmp *scratchBuffers, merging bool) {
	count := p.count - 2
	p.payload = r.b
	p.payloadFormat = r.byte()
	var ok bool
	switch {
	case r.firstError != "":
		return
	case p.payloadFormat == formatEliasFano && count <= maxEliasFano:
		r.b, ok = p.readEliasFano(tmp, r.b, merging)
	case p.payloadFormat == formatRice:
		p.bins, r.b, ok = readRice(tmp, r.b, count, p.low, p.cellSpan)
	case p.payloadFormat == formatFrames:
		if p.frameCounts, r.b, ok = readFrames(tmp, r.b, count, p.cellSpan); ok && !merging {
			p.countsToBins(tmp)
		}
	}
	p.payload = p.payload[:len(p.payload)-len(r.b)]
	if !ok {
		r.fail("malformed or unknown payload")
	}
}

// countsToBins converts the per-cell counts to bins, of which there are at most MaxBins.
func (p *decodedSignBins) countsToBins(tmp *scratchBuffers) {
	bins := tmp.sizedBins(MaxBins + 1)
	used := uint64(0)
	for k, n := range p.frameCounts {
		bins[used] = bin{int32(p.low) + int32(k), n} // an empty bin is overwritten by the next one
		used += (n | -n) >> 63
	}
	p.bins, p.frameCounts = bins[:used], nil
}

// smallestPositiveValue returns the smallest positive number that a sketch with or without floats can
// hold.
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

// splitOutermostCells returns the counts of the lowest and the highest cell, and the bins between them.
// If there is only one cell, all values are in low.
func (p *decodedSignBins) splitOutermostCells() (low uint64, between []bin, high uint64) {
	if p.cellSpan == 0 {
		return p.count, nil, 0
	}
	low, between, high = 1, p.bins, 1
	if len(between) > 0 && uint32(between[0].index) == p.low {
		low += between[0].count
		between = between[1:]
	}
	if last := len(between) - 1; last >= 0 && uint32(between[last].index) == p.low+p.cellSpan {
		high += between[last].count
		between = between[:last]
	}
	return low, between, high
}

// appendTo appends the decoded bins, converted from cell numbers to bin indexes.
func (p *decodedSignBins) appendTo(bins []bin) []bin {
	if p.count == 0 {
		return bins
	}
	low, between, high := p.splitOutermostCells()
	bins = append(bins, bin{p.indexMap.bin(p.low), low})
	at := len(bins)
	bins = slices.Grow(bins, len(between)+1)[:at+len(between)]
	p.indexMap.cellsToIndexes(bins[at:], between)
	if high > 0 {
		bins = append(bins, bin{p.indexMap.bin(p.low + p.cellSpan), high})
	}
	return bins
}
