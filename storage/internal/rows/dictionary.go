package rows

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The rows of classic histograms consist mostly of bucket edges and node sets that their neighbours
// repeat. Dictionary compression stores these once per block. Unlike zstd, it can expand a single row.
//
//	body:   u8 dictionaryTag . per field: u8 bits . uvarint size . sets . uvarint size . edges . plain body
//	value:  fields . counts . zero bits up to a whole byte . extremes . digits of the sum
//
// Fields and counts are a bit stream, least significant bit first. Sets, edges, extremes and digits have
// the bytes that they have in the row. Count i belongs to the bucket between edges i and i+1, counted from
// the row's first edge, and is 0 if the sketch lacks that bucket. Any other kind of sketch has no counts,
// and follows the fields unchanged.
const dictionaryTag = 1 // a zstd frame begins with 0x28

// The fields of a value. Together they have at most 64 bits.
const (
	fieldSetOffset = iota
	fieldEdgeOffset
	fieldNumCounts
	fieldCountBits
	fieldPrecision
	fieldSumPosition
	fieldRangeFlags
	fieldExtremesBytes
	numFields
)

// These constants describe a compact sketch that has only explicit buckets. Package sketch defines it:
//
//	explicitTag . explicitFlags + precision . digits . position, unless digits is 0 . digits of the sum . 0 .
//	range flags . extremes . per bucket: uvarint count * 2 + adjacent . low edge, unless adjacent . high edge
const (
	explicitTag   = 0x42
	explicitFlags = 0x04
	precisionMask = 0x03

	extremeFlags  = 0x0c // each of these range flags announces an extreme, which is encoded like an edge
	maxRangeFlags = 0x0f // greater flags mean rounded edges, which are not worth sharing

	floatEdge    = 14
	infiniteEdge = 15
	maxEdgeBytes = 9
)

const (
	maxCountBits = 56 // so that one load reads a count at any bit position

	// dictionaryRatio is the typical compression of explicit buckets. It sets the number of rows in a block.
	dictionaryRatio = 3
)

// splitRow splits a row into its node set, including the size, and its sketch. Both are nil for a malformed row.
func splitRow(value []byte, hasSet bool) (set, sketch []byte) {
	if !hasSet {
		return nil, value
	}
	row, err := ParseFleetRow(value)
	if err != nil {
		return nil, nil
	}
	return value[:len(value)-len(row.Sketch)], row.Sketch
}

func isExplicit(sketch []byte) bool {
	return len(sketch) > 3 && sketch[0] == explicitTag && sketch[1]&^precisionMask == explicitFlags
}

// loadWord returns the 8 bytes at an offset, little endian. Bytes past the end are 0.
func loadWord(b []byte, at int) (word uint64) {
	if at+8 <= len(b) {
		return binary.LittleEndian.Uint64(b[at:])
	}
	for i := len(b) - 1; i >= at; i-- {
		word = word<<8 | uint64(b[i])
	}
	return word
}

// edgeSize returns the size of the encoded edge that begins with the bytes of word.
func edgeSize(word uint64) int {
	if byte(word) == floatEdge {
		return maxEdgeBytes
	}
	return bits.TrailingZeros64(^word&0x8080808080808080)>>3 + 1
}

// dictionary holds the shared parts of a block's rows. It aliases the block.
type dictionary struct {
	fieldBits   [numFields]uint8
	sets, edges []byte
}

// parseDictionary parses a body that begins with dictionaryTag. It returns nil if the body is malformed.
func parseDictionary(body []byte) (d *dictionary, plainBody []byte) {
	d = new(dictionary)
	body = body[1+copy(d.fieldBits[:], body[1:]):]
	for _, part := range []*[]byte{&d.sets, &d.edges} {
		size, rest := decodeUvarint(body)
		if size > uint64(len(rest)) {
			return nil, nil
		}
		*part, body = rest[:size], rest[size:]
	}
	if !d.fieldsFit() {
		return nil, nil
	}
	return d, body
}

// fieldsFit reports whether all fields fit a word, and sizes that are computed from them fit an int32.
func (d *dictionary) fieldsFit() bool {
	sum := 0
	for _, n := range d.fieldBits {
		sum += int(n)
	}
	return sum <= 64 && slices.Max(d.fieldBits[:]) <= 24
}

// split divides the value in data[:size] into its node set, including the size, and its sketch. Further
// bytes in data only make loads faster. For another kind of sketch, s.Counts is empty and s.Sum has the whole sketch.
func (d *dictionary) split(s *sketch.Split, data []byte, size int) (set []byte, ok bool) {
	var f [numFields]int
	word, bit := loadWord(data, 0), 0
	for i, n := range &d.fieldBits {
		f[i], word, bit = int(word&(1<<(n&63)-1)), word>>(n&63), bit+int(n)
	}
	numCounts, countBits := f[fieldNumCounts], f[fieldCountBits]
	extremesAt := (bit + numCounts*countBits + 7) >> 3
	sumAt := extremesAt + f[fieldExtremesBytes]
	if countBits > maxCountBits || sumAt > size || f[fieldEdgeOffset]+numCounts > len(d.edges) || f[fieldSetOffset] > len(d.sets) {
		return nil, false
	}
	if len(d.sets) > 0 {
		set = d.sets[f[fieldSetOffset]:]
		n, rest := decodeUvarint(set)
		if n > uint64(len(rest)) {
			return nil, false
		}
		set = set[:len(set)-len(rest)+int(n)]
	}
	s.PrecisionShift, s.RangeFlags, s.SumPosition = uint8(f[fieldPrecision]), uint8(f[fieldRangeFlags]), uint64(f[fieldSumPosition])
	s.Sum, s.Extremes, s.Edges = data[sumAt:size], data[extremesAt:sumAt], d.edges[f[fieldEdgeOffset]:]
	s.Counts = slices.Grow(s.Counts[:0], numCounts)[:numCounts]
	for i := range s.Counts {
		s.Counts[i], bit = loadWord(data, bit>>3)>>(bit&7)&(1<<(countBits&63)-1), bit+countBits
	}
	return set, true
}

// appendRow expands a value, and returns nil if it is malformed. s is scratch space.
func (d *dictionary) appendRow(b []byte, s *sketch.Split, data []byte, size int) []byte {
	set, ok := d.split(s, data, size)
	if !ok {
		return nil
	}
	b = append(b, set...)
	if len(s.Counts) == 0 {
		return append(b, s.Sum...)
	}
	b = append(b, explicitTag, explicitFlags|s.PrecisionShift, byte(len(s.Sum)))
	if len(s.Sum) > 0 {
		b = append(append(b, byte(s.SumPosition)), s.Sum...)
	}
	b = append(b, 0, s.RangeFlags)
	if len(s.Extremes) > 0 {
		b = append(b, s.Extremes...)
	}

	edges, low := s.Edges, 0
	high := low + edgeSize(loadWord(edges, low))
	lastHigh, lastEnd := 0, 0 // the high edge of the last bucket that had values
	for _, count := range s.Counts {
		word := loadWord(edges, high)
		end := high + edgeSize(word)
		if end > len(edges) {
			return nil
		}
		if count > 0 {
			switch {
			case lastEnd == high && end-high <= 8: // the usual case needs no call
				b = binary.AppendUvarint(b, 2*count+1)
				b = binary.LittleEndian.AppendUint64(b, word)[:len(b)+end-high]
			case bytes.Equal(edges[lastHigh:lastEnd], edges[low:high]):
				b = append(binary.AppendUvarint(b, 2*count+1), edges[high:end]...)
			default:
				b = append(binary.AppendUvarint(b, 2*count), edges[low:end]...)
			}
			lastHigh, lastEnd = high, end
		}
		low, high = high, end
	}
	return b
}

// edge is a bucket edge. Two edges are equal exactly if their encodings are.
type edge struct {
	code  uint64  // the uvarint with which the encoding begins
	value float64 // exact for a floatEdge; otherwise good enough for sorting
}

var edgeUnits = [16]float64{1, 1e-1, 1e-2, 1e-3, 1e-4, 1e-5, 1e-6, 1e-7, 1e-8, 1e-9, 1e-10, 1e-11, 1e-12, 1e-13}

// readShortUvarint reads a uvarint of up to 8 bytes in its shortest form. For other input, next exceeds len(b).
func readShortUvarint(b []byte, at int) (v uint64, next int) {
	for shift := 0; at < len(b) && shift < maxCountBits && (shift == 0 || b[at] != 0); at, shift = at+1, shift+7 {
		v |= uint64(b[at]&0x7f) << (shift & 63)
		if b[at] < 0x80 {
			return v, at + 1
		}
	}
	return 0, len(b) + 1
}

// readEdge reads the edge at an offset. If edge.append could not reproduce it, next exceeds len(b).
func readEdge(b []byte, at int) (e edge, next int) {
	e.code, next = readShortUvarint(b, at)
	digits := int64(e.code>>5) ^ -int64(e.code>>4&1)
	switch {
	case e.code == floatEdge:
		e.value = math.Float64frombits(loadWord(b, next))
		next += 8
		if e.value == 0 || math.IsNaN(e.value) {
			next = len(b) + 1
		}
	case e.code%16 == infiniteEdge:
		e.value = math.Inf(int(digits))
	default:
		e.value = float64(digits) * edgeUnits[e.code%16]
	}
	return e, next
}

func (e edge) append(b []byte) []byte {
	if e.code == floatEdge {
		return binary.LittleEndian.AppendUint64(append(b, floatEdge), math.Float64bits(e.value))
	}
	return binary.AppendUvarint(b, e.code)
}

type bucketEdges struct{ low, high edge }

func (b *bucketEdges) sortsBefore(o *bucketEdges) bool {
	return b.low.value < o.low.value || b.low.value == o.low.value && b.high.value < o.high.value
}

// rowBucket is a bucket of one row.
type rowBucket struct {
	bucketEdges
	count    uint64
	position int // among the row's counts
}

// bucketLayout is the union of the buckets of similar rows. A sketch omits its empty buckets, so the layout
// of its sender has to be inferred. A wrong guess costs only space: every row is a subsequence of its layout.
type bucketLayout []layoutBucket

type layoutBucket struct {
	bucketEdges
	edgeIndex, edgeOffset int // of the low edge in the dictionary
}

// match reports whether a row contradicts the layout in few enough buckets to join it, and whether it adds none.
func (l bucketLayout) match(row []rowBucket) (isSimilar, isSubset bool) {
	at, shared, conflicts := 0, 0, 0
	for i := 0; i < len(row) && 3*conflicts <= len(row); i++ {
		b := &row[i].bucketEdges
		switch at = l.seek(at, b); {
		case at < len(l) && l[at].bucketEdges == *b:
			at, shared = at+1, shared+1
		case at < len(l) && l[at].low.value < b.high.value, at > 0 && l[at-1].high.value > b.low.value:
			conflicts++
		}
	}
	return 2*conflicts <= shared, shared == len(row)
}

func (l bucketLayout) seek(at int, b *bucketEdges) int {
	for at < len(l) && l[at].sortsBefore(b) {
		at++
	}
	return at
}

func (l bucketLayout) with(row []rowBucket) bucketLayout {
	for i, at := 0, 0; i < len(row); i, at = i+1, at+1 {
		b := &row[i].bucketEdges
		if at = l.seek(at, b); at == len(l) || l[at].bucketEdges != *b {
			l = slices.Insert(l, at, layoutBucket{bucketEdges: *b})
		}
	}
	return l
}

// parsedRow is a row on its way into a block.
type parsedRow struct {
	fields         [numFields]int
	buckets        []rowBucket
	layout         int
	extremes, tail []byte // tail is the digits of the sum, or a whole sketch of another kind
}

// dictionaryEncoder compresses the rows of a block. It reuses its buffers from block to block.
type dictionaryEncoder struct {
	dictionary
	setOffsets map[string]int
	layouts    []bucketLayout
	lastLayout int
	rows       []parsedRow
	buckets    []rowBucket

	// The compressed values.
	records []recordLocation
	data    []byte
}

// compress fills the dictionary, e.records and e.data. It returns false if the rows do not allow that.
func (e *dictionaryEncoder) compress(records []recordLocation, data []byte, hasSets bool) bool {
	e.sets, e.layouts, e.rows, e.buckets = e.sets[:0], e.layouts[:0], e.rows[:0], e.buckets[:0]
	e.setOffsets = make(map[string]int, len(e.setOffsets))
	for _, r := range records {
		set, sketch := splitRow(data[r.offset:][:r.sizeBytes], hasSets)
		if sketch == nil {
			return false
		}
		e.rows = append(e.rows, parsedRow{tail: sketch})
		row := &e.rows[len(e.rows)-1]
		if isExplicit(sketch) && e.parseExplicit(row, sketch) {
			row.layout = e.addToLayout(row.buckets)
		}
		offset, ok := e.setOffsets[string(set)]
		if !ok {
			offset = len(e.sets)
			e.setOffsets[string(set)], e.sets = offset, append(e.sets, set...)
		}
		row.fields[fieldSetOffset] = offset
	}
	e.writeEdges()
	var union [numFields]int
	for i := range e.rows {
		e.placeCounts(&e.rows[i])
		for k, v := range &e.rows[i].fields {
			union[k] |= v
		}
	}
	for k, v := range union {
		e.fieldBits[k] = uint8(bits.Len(uint(v)))
	}
	if !e.fieldsFit() {
		return false
	}
	e.records, e.data = e.records[:0], e.data[:0]
	for i, r := range records {
		at := len(e.data)
		e.data = e.appendValue(e.data, &e.rows[i])
		e.records = append(e.records, recordLocation{r.id, uint32(at), uint32(len(e.data) - at)})
	}
	return true
}

// parseExplicit fills in a row, unless appendRow could not reproduce the sketch.
func (e *dictionaryEncoder) parseExplicit(row *parsedRow, b []byte) bool {
	digits, position, sumAt := int(b[2]), 0, 3
	if digits > 0 {
		position, sumAt = int(b[3]), 4
	}
	extremesAt := sumAt + digits + 2
	if digits|position >= 0x80 || extremesAt >= len(b) || b[extremesAt-2] != 0 || b[extremesAt-1] > maxRangeFlags {
		return false
	}
	flags, at := b[extremesAt-1], extremesAt
	for range bits.OnesCount8(flags & extremeFlags) {
		at += edgeSize(loadWord(b, at))
	}
	bucketsAt, first := at, len(e.buckets)
	var allCounts, head uint64
	for high := (edge{value: math.NaN()}); at < len(b); {
		low := high
		if head, at = readShortUvarint(b, at); head%2 == 0 {
			low, at = readEdge(b, at)
		}
		if head < 2 || (low == high) != (head%2 == 1) {
			return false
		}
		high, at = readEdge(b, at)
		e.buckets, allCounts = append(e.buckets, rowBucket{bucketEdges: bucketEdges{low, high}, count: head / 2}), allCounts|head/2
	}
	if at > len(b) || allCounts == 0 {
		return false
	}
	row.buckets, row.extremes, row.tail = e.buckets[first:], b[extremesAt:bucketsAt], b[sumAt:][:digits]
	row.fields = [numFields]int{
		fieldCountBits: bits.Len64(allCounts), fieldPrecision: int(b[1] & precisionMask), fieldSumPosition: position,
		fieldRangeFlags: int(flags), fieldExtremesBytes: len(row.extremes),
	}
	return true
}

// addToLayout adds a row's buckets to a similar layout or a new one, and returns its index.
func (e *dictionaryEncoder) addToLayout(row []rowBucket) int {
	n := len(e.layouts)
	chosen := n
	for range n {
		if e.lastLayout >= n {
			e.lastLayout = 0
		}
		isSimilar, isSubset := e.layouts[e.lastLayout].match(row)
		if isSubset {
			return e.lastLayout
		}
		if isSimilar && chosen == n {
			chosen = e.lastLayout
		}
		e.lastLayout++
	}
	if chosen == n {
		e.layouts = slices.Grow(e.layouts, 1)[:n+1]
		e.layouts[n] = e.layouts[n][:0]
	}
	e.layouts[chosen], e.lastLayout = e.layouts[chosen].with(row), chosen
	return chosen
}

// writeEdges lists the edges of all layouts. Adjacent buckets share an edge.
func (e *dictionaryEncoder) writeEdges() {
	e.edges = e.edges[:0]
	index, offset := 0, 0 // of the last edge
	add := func(x edge) { index, offset, e.edges = index+1, len(e.edges), x.append(e.edges) }
	for _, l := range e.layouts {
		for i := range l {
			if i == 0 || l[i-1].high != l[i].low {
				add(l[i].low)
			}
			l[i].edgeIndex, l[i].edgeOffset = index, offset
			add(l[i].high)
		}
	}
}

// placeCounts finds a row's buckets among the edges.
func (e *dictionaryEncoder) placeCounts(row *parsedRow) {
	for i, at, first := 0, 0, 0; i < len(row.buckets); i, at = i+1, at+1 {
		l, b := e.layouts[row.layout], &row.buckets[i]
		for l[at].bucketEdges != b.bucketEdges {
			at++
		}
		if i == 0 {
			first, row.fields[fieldEdgeOffset] = l[at].edgeIndex, l[at].edgeOffset
		}
		b.position = l[at].edgeIndex - first
		row.fields[fieldNumCounts] = b.position + 1
	}
}

func (d *dictionary) appendValue(b []byte, row *parsedRow) []byte {
	word, fieldBits := uint64(0), 0
	for i, n := range &d.fieldBits {
		word, fieldBits = word|uint64(row.fields[i])<<fieldBits, fieldBits+int(n)
	}
	at, countBits := len(b), row.fields[fieldCountBits]
	size := (fieldBits + row.fields[fieldNumCounts]*countBits + 7) / 8
	b = append(binary.LittleEndian.AppendUint64(b, word), make([]byte, size)...)
	for i := range row.buckets {
		bit := fieldBits + row.buckets[i].position*countBits
		for k, v := at+bit>>3, row.buckets[i].count<<(bit&7); v != 0; k, v = k+1, v>>8 {
			b[k] |= byte(v)
		}
	}
	return append(append(b[:at+size], row.extremes...), row.tail...)
}

// append appends the part of a block's body that precedes the plain body.
func (d *dictionary) append(b []byte) []byte {
	return binread.AppendBytes(binread.AppendBytes(append(append(b, dictionaryTag), d.fieldBits[:]...), d.sets), d.edges)
}
