package sketch

import (
	"encoding/binary"
	"math"
	"slices"
)

// The bins of one sign are encoded by ascending magnitude. They are identified by cell numbers,
// which skip the bins that can hold no value (see cells.go). The minimum and maximum of the sketch
// determine the highest cell, and also the lowest if all values have this sign. One value in each
// of those two cells is implied, and the payload holds all other values.
//
//	+---------------+- - - - - -+- - - - -
//	| highest cell  | u8 format | payload
//	| minus lowest  |           |
//	+---------------+- - - - - -+- - - - -
//
// The first field is omitted if the minimum and maximum determine it, or if there is only one
// value. Format and payload are omitted if there are at most two values, or all are in one cell.
// payload.go chooses the format.
const (
	formatEliasFano = 0
	formatRice      = 1
	formatFrames    = 2
)

// decodedSignBins holds the decoded positive or negative values of a sketch. Bins are identified by
// their cell number in the encoding (see cells.go). One value is implied in cell lowestCell and one
// in cell lowestCell+cellSpan, and the field bins holds all other values. If cellSpan is 0, all
// values are in lowestCell.
type decodedSignBins struct {
	indexMap             binIndexMap
	isNegative           bool
	valueCount           uint64
	lowestCell, cellSpan uint32
	bins                 []bin // ascending bins, whose index field holds the cell number of the encoding

	// A decoder that only merges need not group all values into bins. It may leave values in
	// ungroupedCells, as one sorted cell number per value, or in eliasFanoBitmap, which covers
	// bitmapCellCount cells from firstBitmapCell on.
	ungroupedCells  []uint32
	eliasFanoBitmap []byte
	firstBitmapCell uint32
	bitmapCellCount uint32
	frameCounts     []uint64 // counts of consecutive bins from lowestCell on, if the payload has the frames format

	payloadFormat byte
	payload       []byte // the encoded payload, including its format byte
}

// scratchBuffers holds reusable buffers for encoding and decoding.
type scratchBuffers struct {
	cellNumbers []uint32
	bins        []bin
	wordBuffer  []uint64 // an Elias-Fano bitmap being written, or the counts decoded from frames

	framesPayload  []byte
	encodedSection []byte // the encoding of one layer, or of the explicit buckets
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

// extremesOfSign returns, as outer, the negative or positive value of largest magnitude. If all
// values have that sign, known is true and inner is the value of smallest magnitude.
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
	*p = decodedSignBins{indexMap: binIndexMapOf(s.binShift, s.hasFloats), isNegative: negative, valueCount: count}
	outer, inner, known := s.extremesOfSign(negative)
	high := p.indexMap.cellOfValue(outer)
	r := byteReader{unread: b}
	switch {
	case known:
		p.lowestCell = p.indexMap.cellOfValue(inner)
		p.cellSpan = high - p.lowestCell
	case count > 1:
		span := r.readUvarint()
		if span > uint64(high-p.indexMap.cellOfValue(smallestPositiveValue(s.hasFloats))) {
			r.fail("lowest bin out of range")
		}
		p.cellSpan = uint32(span)
		p.lowestCell = high - p.cellSpan
	default:
		p.lowestCell = high
	}
	if count == 1 && p.cellSpan > 0 {
		r.fail("one value in two bins")
	}
	if count > 2 && p.cellSpan > 0 {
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
		p.bins, r.unread, ok = readRice(tmp, r.unread, count, p.lowestCell, p.cellSpan)
	case p.payloadFormat == formatFrames:
		if p.frameCounts, r.unread, ok = readFrames(tmp, r.unread, count, p.cellSpan); ok && !merging {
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
	bins := tmp.sizedBins(MaxBins + 1)
	used := uint64(0)
	for k, n := range p.frameCounts {
		bins[used] = bin{int32(p.lowestCell) + int32(k), n} // an empty bin is overwritten by the next one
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

// splitOutermostCells returns the count of the lowest bin, the bins in between, and the count of
// the highest bin. If there is only one bin, low counts all values.
func (p *decodedSignBins) splitOutermostCells() (low uint64, between []bin, high uint64) {
	if p.cellSpan == 0 {
		return p.valueCount, nil, 0
	}
	low, between, high = 1, p.bins, 1
	if len(between) > 0 && uint32(between[0].index) == p.lowestCell {
		low += between[0].count
		between = between[1:]
	}
	if last := len(between) - 1; last >= 0 && uint32(between[last].index) == p.lowestCell+p.cellSpan {
		high += between[last].count
		between = between[:last]
	}
	return low, between, high
}

// appendTo appends the decoded bins, converted from the cell numbers of the encoding to bin
// indexes.
func (p *decodedSignBins) appendTo(bins []bin) []bin {
	if p.valueCount == 0 {
		return bins
	}
	low, between, high := p.splitOutermostCells()
	bins = append(bins, bin{p.indexMap.indexOfCell(p.lowestCell), low})
	at := len(bins)
	bins = slices.Grow(bins, len(between)+1)[:at+len(between)]
	p.indexMap.cellsToIndexes(bins[at:], between)
	if high > 0 {
		bins = append(bins, bin{p.indexMap.indexOfCell(p.lowestCell + p.cellSpan), high})
	}
	return bins
}
