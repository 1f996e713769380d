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

// encodedSide holds the decoded values of one sign. Of its count values, one is in cell low and one
// in cell low+span, or all are in low if span is 0. The others are in bins.
type encodedSide struct {
	cells     cellMap
	negative  bool
	count     uint64
	low, span uint32
	bins      []bin // ascending; the index of each is a cell number

	// When decoding only for a merge, values may be left ungrouped in addition to bins: as sorted
	// cell numbers, or as an Elias-Fano bitmap of cellsLeft cells starting at cell first.
	values    []uint32
	bitmap    []byte
	first     uint32
	cellsLeft uint32
	counts    []uint64 // the count of each cell from low on, for a frames payload

	format  byte
	payload []byte // the encoded payload, including its format byte
}

// scratch holds reusable buffers for encoding and decoding.
type scratch struct {
	values []uint32
	bins   []bin
	words  []uint64

	frames  []byte
	section []byte // one section of a layered encoding
}

// sizedBins returns a reused slice of n bins with arbitrary contents.
func (tmp *scratch) sizedBins(n int) []bin {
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

// appendSide encodes the bins of one sign, which hold count values. source may alias tmp.bins.
func (s *Sketch) appendSide(b []byte, negative bool, source []bin, count uint64, tmp *scratch) []byte {
	if count <= 1 {
		return b
	}
	c := cellMapOf(s.binShift, s.hasFloats)
	bins := tmp.sizedBins(len(source))
	c.toCells(bins, source)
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

// readSide decodes the count values of one sign into p, and returns the rest of b.
func (s *Sketch) readSide(p *encodedSide, b []byte, negative bool, count uint64, tmp *scratch, merging bool) ([]byte, error) {
	*p = encodedSide{cells: cellMapOf(s.binShift, s.hasFloats), negative: negative, count: count}
	outer, inner, known := s.extremesOfSign(negative)
	high := p.cells.cellOf(outer)
	r := reader{b: b}
	switch {
	case known:
		p.low = p.cells.cellOf(inner)
		p.span = high - p.low
	case count > 1:
		span := r.uvarint()
		if span > uint64(high-p.cells.cellOf(leastMagnitude(s.hasFloats))) {
			r.fail("lowest bin out of range")
		}
		p.span = uint32(span)
		p.low = high - p.span
	default:
		p.low = high
	}
	if count == 1 && p.span > 0 {
		r.fail("one value in two bins")
	}
	if count > 2 && p.span > 0 {
		p.readPayload(&r, tmp, merging)
	}
	return r.b, r.err()
}

// readPayload decodes the format byte and the payload.
func (p *encodedSide) readPayload(r *reader, tmp *scratch, merging bool) {
	count := p.count - 2
	p.payload = r.b
	p.format = r.byte()
	var ok bool
	switch {
	case r.problem != "":
		return
	case p.format == formatEliasFano && count <= maxEliasFano:
		r.b, ok = p.readEliasFano(tmp, r.b, merging)
	case p.format == formatRice:
		p.bins, r.b, ok = readRice(tmp, r.b, count, p.low, p.span)
	case p.format == formatFrames:
		if p.counts, r.b, ok = readFrames(tmp, r.b, count, p.span); ok && !merging {
			p.countsToBins(tmp)
		}
	}
	p.payload = p.payload[:len(p.payload)-len(r.b)]
	if !ok {
		r.fail("malformed or unknown payload")
	}
}

// countsToBins converts the per-cell counts to bins, of which there are at most MaxBins.
func (p *encodedSide) countsToBins(tmp *scratch) {
	bins := tmp.sizedBins(MaxBins + 1)
	used := uint64(0)
	for k, n := range p.counts {
		bins[used] = bin{int32(p.low) + int32(k), n} // an empty bin is overwritten by the next one
		used += (n | -n) >> 63
	}
	p.bins, p.counts = bins[:used], nil
}

// leastMagnitude returns the smallest positive number that a sketch with or without floats can
// hold.
func leastMagnitude(floats bool) Number {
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

// splitOuterCells returns the counts of the lowest and the highest cell, and the bins between them.
// If there is only one cell, all values are in low.
func (p *encodedSide) splitOuterCells() (low uint64, between []bin, high uint64) {
	if p.span == 0 {
		return p.count, nil, 0
	}
	low, between, high = 1, p.bins, 1
	if len(between) > 0 && uint32(between[0].index) == p.low {
		low += between[0].count
		between = between[1:]
	}
	if last := len(between) - 1; last >= 0 && uint32(between[last].index) == p.low+p.span {
		high += between[last].count
		between = between[:last]
	}
	return low, between, high
}

// appendTo appends the decoded bins, converted from cell numbers to bin indexes.
func (p *encodedSide) appendTo(bins []bin) []bin {
	if p.count == 0 {
		return bins
	}
	low, between, high := p.splitOuterCells()
	bins = append(bins, bin{p.cells.bin(p.low), low})
	at := len(bins)
	bins = slices.Grow(bins, len(between)+1)[:at+len(between)]
	p.cells.toBins(bins[at:], between)
	if high > 0 {
		bins = append(bins, bin{p.cells.bin(p.low + p.span), high})
	}
	return bins
}
