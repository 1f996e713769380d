package sketch

import (
	"bytes"
	"encoding/binary"
	"math"
)

// Version 2 of the encoding holds a layered sketch. Numbers are uvarints in their shortest form
// unless noted.
//
//	0         1         2
//	+---------+---------+-----+------+--------+- - - - -+---------+
//	| version | flags   | sum | base | layers | ranges  | CRC-32C |
//	|   = 2   |         |     |      |        |         |         |
//	+---------+---------+-----+------+--------+- - - - -+---------+
//
// Flags: bits 0-1 are 8 minus the precision; bit 2 means that there are ranges; bits 3-7 are the
// number of layers. There must be layers or ranges.
//
// The sum is the bytes of an exactSum, little endian, without low zero bytes and without high bytes
// that only extend the sign. It is written as the number of bytes and, unless that is 0, the zigzag
// of the first byte's position minus sumUnitsByteIndex, and the bytes.
//
// The base and each layer, finest first, are a length and a version 1 encoding without its version
// byte and checksum. An empty base has length 0.
//
//	ranges:  u8 flags | u8 rounding | min | max | range | range | …
//	range:   count·2 + (1 if low equals the previous high) | low | high
//
// Flags of the ranges: bits 0 and 1 mean that min and max are exact; bits 2 and 3 that min and max
// are written, because they differ from the outermost edges; bit 4 that rounding is written,
// because it is above 0.
//
// An edge or extreme is zigzag(m)·16 + k for the decimal m/10^k with the smallest k up to 13.
// Otherwise it is 14 and a float64 of 8 bytes, little endian, or 15 for +Inf and 31 for -Inf.
const (
	layeredVersion = 2

	// maxLayeredSize is the maximum size in bytes of an encoded layered sketch. Each layer is
	// smaller than half of MaxEncodedSize, and the layers below scale 0 have few bins.
	maxLayeredSize = 2 << 20

	flagRanges      = 1 << 2
	flagLayersShift = 3

	rangesMinExact   = 1 << 0
	rangesMaxExact   = 1 << 1
	rangesMinWritten = 1 << 2
	rangesMaxWritten = 1 << 3
	rangesRounded    = 1 << 4

	// sumUnitsByteIndex is the byte of an exactSum in which the integer part begins.
	sumUnitsByteIndex = -unitExponent / 8

	edgeKindBits = 4
	edgeFloat    = 14
	edgeInfinite = 15
	maxDecimal   = 1e13 // longer decimals would take more bytes than a float64
)

func isLayeredEncoding(b []byte) bool { return len(b) > 0 && b[0] == layeredVersion }

// appendLayered appends the body of a version 2 encoding, without the version byte and checksum.
func (s *Sketch) appendLayered(b []byte, tmp *scratchBuffers) []byte {
	e := s.layerSet
	flags := s.precisionShift | byte(len(e.layers))<<flagLayersShift
	if e.ranges.count > 0 {
		flags |= flagRanges
	}
	b = e.sum.appendTo(append(b, flags))
	if s.count == 0 {
		b = append(b, 0)
	}
	for part := range s.baseAndLayers() {
		tmp.encodedSection = part.appendBody(tmp.encodedSection[:0], tmp)
		b = append(binary.AppendUvarint(b, uint64(len(tmp.encodedSection))), tmp.encodedSection...)
	}
	if e.ranges.count > 0 {
		b = e.ranges.appendTo(b)
	}
	return b
}

func (l *exactSum) appendTo(b []byte) []byte {
	if *l == (exactSum{}) {
		return append(b, 0)
	}
	at := func(i int) byte { return byte(l[i/8] >> (i % 8 * 8)) }
	first, last := 0, 8*len(l)-1
	for l[first/8] == 0 {
		first += 8
	}
	for at(first) == 0 {
		first++
	}
	for fill := uint64(int64(l[len(l)-1]) >> 63); last/8 > first/8+1 && l[last/8] == fill && l[last/8-1] == fill; {
		last -= 8
	}
	for last > first && at(last) == signExtensionByte(at(last-1)) {
		last--
	}
	b = binary.AppendVarint(binary.AppendUvarint(b, uint64(last-first+1)), int64(first-sumUnitsByteIndex))
	for i := first; i <= last; i++ {
		b = append(b, at(i))
	}
	return b
}

// signExtensionByte returns the byte that extends the sign of b.
func signExtensionByte(b byte) byte { return byte(int8(b) >> 7) }

// readFrom decodes a sum into l, which must be zero.
func (l *exactSum) readFrom(r *byteReader) {
	n := r.readUvarint()
	if n == 0 {
		return
	}
	first := r.readVarint()
	digits := r.readBytes(n)
	if first < -sumUnitsByteIndex || first > int64(8*len(l)-sumUnitsByteIndex-len(digits)) || r.firstError != "" {
		r.fail("sum out of range")
		return
	}
	top := digits[n-1]
	if digits[0] == 0 || n > 1 && top == signExtensionByte(digits[n-2]) {
		r.fail("sum not in its shortest form")
	}
	at := int(first) + sumUnitsByteIndex
	for i, d := range digits {
		l[(at+i)/8] |= uint64(d) << ((at + i) % 8 * 8)
	}
	if end := at + len(digits); top >= 0x80 && end < 8*len(l) {
		l[end/8] |= math.MaxUint64 << (end % 8 * 8)
		for i := end/8 + 1; i < len(l); i++ {
			l[i] = math.MaxUint64
		}
	}
}

// outermostEdges returns the smallest and largest edge. r must not be empty.
func (r *rangeSet) outermostEdges() (low, high float64) {
	low, high = r.ranges[0].low, r.ranges[0].high
	for _, x := range r.ranges {
		if x.high > high {
			high = x.high
		}
	}
	return low, high
}

func (r *rangeSet) appendTo(b []byte) []byte {
	low, high := r.outermostEdges()
	flags := boolToInt(r.min.isExact)*rangesMinExact | boolToInt(r.max.isExact)*rangesMaxExact | boolToInt(r.edgeRoundingBits > 0)*rangesRounded |
		boolToInt(r.min.value != low)*rangesMinWritten | boolToInt(r.max.value != high)*rangesMaxWritten
	b = append(b, byte(flags))
	if flags&rangesRounded != 0 {
		b = append(b, r.edgeRoundingBits)
	}
	if flags&rangesMinWritten != 0 {
		b = appendEdge(b, r.min.value)
	}
	if flags&rangesMaxWritten != 0 {
		b = appendEdge(b, r.max.value)
	}
	for i, x := range r.ranges {
		adjacent := i > 0 && x.low == r.ranges[i-1].high
		b = binary.AppendUvarint(b, x.count<<1|uint64(boolToInt(adjacent)))
		if !adjacent {
			b = appendEdge(b, x.low)
		}
		b = appendEdge(b, x.high)
	}
	return b
}

// decode replaces r with the ranges in b. It checks that they are consistent, but not that b is
// canonical.
func (r *rangeSet) decode(b []byte) error {
	r.reset()
	in := byteReader{unread: b}
	flags := in.readByte()
	if flags&rangesRounded != 0 {
		r.edgeRoundingBits = in.readByte()
	}
	r.min.isExact, r.max.isExact = flags&rangesMinExact != 0, flags&rangesMaxExact != 0
	if flags&rangesMinWritten != 0 {
		r.min.value = in.readEdge()
	}
	if flags&rangesMaxWritten != 0 {
		r.max.value = in.readEdge()
	}
	for last := (valueRange{}); len(in.unread) > 0 || len(r.ranges) == 0; {
		first := in.readUvarint()
		x := valueRange{low: last.high, count: first >> 1}
		if first&1 == 0 {
			x.low = in.readEdge()
		}
		x.high = in.readEdge()
		r.count += x.count
		if x.count == 0 || r.count > maxTotalCount || x.low >= x.high || len(r.ranges) == MaxRanges || len(r.ranges) > 0 && !last.sortsBefore(x) {
			in.fail("explicit buckets are empty, too many or out of order")
		}
		r.ranges, last = append(r.ranges, x), x
	}
	if in.firstError != "" {
		return in.err()
	}
	low, high := r.outermostEdges()
	if flags&rangesMinWritten == 0 {
		r.min.value = low
	}
	if flags&rangesMaxWritten == 0 {
		r.max.value = high
	}
	return r.checkConsistency(low, high)
}

// checkConsistency rejects ranges that no values could produce. low and high are their outermost
// edges.
func (r *rangeSet) checkConsistency(low, high float64) error {
	least, greatest := r.min, r.max
	switch {
	case least.value < low || greatest.value > high || least.value > greatest.value,
		math.IsInf(least.value, 1) || math.IsInf(greatest.value, -1),
		least.isExact && least.value == low || greatest.isExact && !isFinite(greatest.value),
		least.isExact && greatest.isExact && r.count == 1 && least != greatest:
		return corruptError("min and max do not fit the explicit buckets")
	case r.edgeRoundingBits > maxRoundingBits || r.edgeRoundingBits > 0 && r.count <= MaxRanges:
		return corruptError("explicit buckets are rounded too much, or although they fit MaxRanges")
	}
	for _, x := range r.ranges {
		if x.high < least.value || x.low >= greatest.value || x.rounded(r.edgeRoundingBits) != x {
			return corruptError("explicit bucket lies outside min and max, or its edges are not rounded")
		}
	}
	return nil
}

func appendEdge(b []byte, x float64) []byte {
	if !isFinite(x) {
		return append(b, byte(boolToInt(x < 0)<<edgeKindBits|edgeInfinite))
	}
	for k := range edgeFloat {
		m := math.Round(x * math.Pow10(k))
		if math.Abs(m) >= maxDecimal {
			break
		}
		if m/math.Pow10(k) == x {
			zigzagged := uint64(int64(m)<<1 ^ int64(m)>>63)
			return binary.AppendUvarint(b, zigzagged<<edgeKindBits|uint64(k))
		}
	}
	return binary.LittleEndian.AppendUint64(append(b, edgeFloat), math.Float64bits(x))
}

func (r *byteReader) readEdge() float64 {
	u := r.readUvarint()
	kind, zigzagged := int(u&(1<<edgeKindBits-1)), u>>edgeKindBits
	m := int64(zigzagged>>1) ^ -int64(zigzagged&1)
	switch kind {
	case edgeInfinite:
		return math.Inf(int(m))
	case edgeFloat:
		b := r.readBytes(8)
		if r.firstError == "" {
			if x := math.Float64frombits(binary.LittleEndian.Uint64(b)); isFinite(x) {
				return x + 0
			}
		}
		r.fail("edge is not finite")
		return 0
	}
	return float64(m) / math.Pow10(kind)
}

// layeredSections is the encoding of a layered sketch, split into sections whose bins are not
// decoded yet.
type layeredSections struct {
	precisionShift uint8
	sum            exactSum
	sections       []encodedSection // the values outside layers, if there are any, and then each layer
	ranges         rangeSet
	encodedRanges  []byte
	valueCount     uint64 // number of values in the ranges and in the sections decoded so far
}

type encodedSection struct {
	body                 []byte
	holdsUnlayeredValues bool
	sourceShift          uint8
}

// splitBody decodes the sum and the explicit buckets of a version 2 body, and locates the sections
// that hold bins.
func (x *layeredSections) splitBody(body []byte) (err error) {
	r := byteReader{unread: body}
	flags := r.readByte()
	x.precisionShift, x.sum, x.sections = flags&flagPrecisionShift, exactSum{}, x.sections[:0]
	x.sum.readFrom(&r)
	layers, finest := int(flags>>flagLayersShift), uint8(0)
	for i := 0; i <= layers && r.firstError == ""; i++ {
		part := encodedSection{body: r.readBytes(r.readUvarint()), holdsUnlayeredValues: i == 0}
		if part.holdsUnlayeredValues && len(part.body) == 0 {
			continue
		}
		var head Sketch
		// a malformed section fails later, when it is decoded in full
		head.readFlags(&byteReader{unread: part.body})
		if part.sourceShift = head.coarsestSourceShift; head.precisionShift != x.precisionShift || part.sourceShift < finest {
			r.fail("layers out of order, or of another precision")
		}
		if !part.holdsUnlayeredValues {
			finest = part.sourceShift + 1
		}
		x.sections = append(x.sections, part)
	}
	x.ranges.reset()
	switch x.encodedRanges = r.unread; {
	case r.firstError != "":
		err = r.err()
	case flags&flagRanges != 0:
		err = x.ranges.decode(x.encodedRanges)
	case layers == 0 || len(x.encodedRanges) > 0:
		err = corruptError("no layers, or trailing bytes")
	}
	x.valueCount = x.ranges.count
	return err
}

// addCount adds the count of a decoded section, and rejects an empty section or an overflow.
func (x *layeredSections) addCount(head *Sketch) error {
	if x.valueCount += head.count; head.count == 0 || x.valueCount > maxTotalCount {
		return corruptError("empty layer, or count too large")
	}
	return nil
}

// checkRanges rejects ranges whose encoding is not canonical.
func (x *layeredSections) checkRanges(tmp *scratchBuffers) error {
	if x.ranges.count > 0 {
		if tmp.encodedSection = x.ranges.appendTo(tmp.encodedSection[:0]); !bytes.Equal(tmp.encodedSection, x.encodedRanges) {
			return corruptError("explicit buckets are not encoded in their shortest form")
		}
	}
	return nil
}

// releaseInput drops the references to the encoded bytes.
func (x *layeredSections) releaseInput() {
	clear(x.sections)
	x.encodedRanges = nil
}

// readLayered decodes the body of a layered sketch, and returns its header. It passes each section
// of bins to the callback read, which must decode the section and return its metadata.
func (x *layeredSections) readLayered(body []byte, read func(encodedSection) (*Sketch, error)) (Header, error) {
	if err := x.splitBody(body); err != nil {
		return Header{}, err
	}
	t := combinedMetadata{metadata: Sketch{precisionShift: x.precisionShift}}
	for _, part := range x.sections {
		head, err := read(part)
		if err == nil {
			err = x.addCount(head)
		}
		if err != nil {
			return Header{}, err
		}
		t.add(head)
	}
	t.addRanges(&x.ranges)
	h := t.metadata.header()
	h.Layered = true
	return h, nil
}

// checkLayered validates an encoded layered sketch. It decodes each section of bins into
// buf.decodedSketch, and then calls visit.
func (buf *codecBuffers) checkLayered(b []byte, visit func(encodedSection)) (Header, error) {
	body, err := verifiedBody(b)
	if err != nil {
		return Header{}, err
	}
	defer buf.sections.releaseInput()
	h, err := buf.sections.readLayered(body, func(part encodedSection) (*Sketch, error) {
		err := buf.decodeAndValidate(part.body, &buf.scratch)
		if err == nil {
			visit(part)
		}
		return &buf.metadata, err
	})
	if err == nil {
		err = buf.sections.checkRanges(&buf.scratch[0])
	}
	if err != nil {
		return Header{}, err
	}
	return h, nil
}

func (s *Sketch) unmarshalLayered(b []byte, buf *codecBuffers) error {
	var base Sketch
	e := new(layerSet)
	h, err := buf.checkLayered(b, func(part encodedSection) {
		if part.holdsUnlayeredValues {
			buf.copyTo(&base)
		} else {
			e.layers = append(e.layers, Sketch{})
			buf.copyTo(&e.layers[len(e.layers)-1])
		}
	})
	if err != nil {
		return err
	}
	base.Coarsen(h.Precision) // Set the precision: base is still the zero value if all values are in layers.
	e.sum = buf.sections.sum
	e.ranges.merge(&buf.sections.ranges)
	*s = base
	s.layerSet = e
	return nil
}

func readLayeredHeader(body []byte) (Header, error) {
	buf := codecBufferPool.Get().(*codecBuffers)
	defer codecBufferPool.Put(buf)
	defer buf.sections.releaseInput()
	return buf.sections.readLayered(body, func(part encodedSection) (*Sketch, error) {
		buf.metadata = Sketch{}
		_, _, err := buf.metadata.readHeader(part.body)
		return &buf.metadata, err
	})
}
