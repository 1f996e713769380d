package sketch

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"
)

// Accumulator merges many sketches, straight from their bytes, into counters
// that lie side by side. It allocates nothing once it has seen the range of the
// values. What it holds equals the merge of the same sketches by Sketch.Merge,
// byte for byte. It is not safe for concurrent use.
type Accumulator struct {
	head  Sketch // all but the bins
	sides [2]counters
	in    decoded    // what MergeBinary reads
	tmp   [2]scratch // by side: both parts are read before either is added

	extra *extraAccumulator // nil until a layered sketch is merged

	profile Profile // the last one that was asked for
}

// counters counts the bins base, base+1 … of one sign.
type counters struct {
	base   int32
	counts []uint64

	from, to int32 // the bins that may be other than zero, half open
}

// NewAccumulator returns an empty accumulator for sketches of the given
// precision. It panics if the precision is none of 5 to 8.
func NewAccumulator(precision int) *Accumulator {
	a := new(Accumulator)
	a.Reset(precision)
	return a
}

// Reset empties the accumulator and sets its precision. It keeps the memory.
func (a *Accumulator) Reset(precision int) {
	a.head = *New(precision)
	for i := range a.sides {
		a.sides[i].clear()
	}
	if a.layered() {
		a.extra.reset()
	}
}

// Count returns how many values were merged.
func (a *Accumulator) Count() uint64 {
	if a.extra != nil {
		return a.head.count + a.extra.count
	}
	return a.head.count
}

// MergeBinary merges an encoded sketch of the accumulator's precision, and
// returns ErrPrecision for one of another. It verifies checksum and structure and
// returns ErrCorrupt where they are wrong, but does not look whether the payload
// is the one preferred and the sum one that the bins allow, as UnmarshalBinary
// does. The accumulator is unchanged on error, and keeps no reference to b.
func (a *Accumulator) MergeBinary(b []byte) error {
	body, err := unseal(b)
	if err != nil {
		return err
	}
	return a.mergeBody(b[0], body)
}

// mergeBody is MergeBinary for the body of an encoding of version v.
func (a *Accumulator) mergeBody(v byte, body []byte) error {
	if v == layeredVersion {
		_, err := a.mergeLayered(body, false)
		return err
	}
	err := a.mergeFlat(body)
	a.in.release()
	return err
}

func (a *Accumulator) mergeFlat(body []byte) error {
	in := &a.in
	if err := in.read(body, &a.tmp, true); err != nil {
		return err
	}
	if in.head.coarseness != a.head.coarseness {
		return fmt.Errorf("%w: %d, want %d", ErrPrecision, in.head.Precision(), a.head.Precision())
	}
	a.add(in)
	return nil
}

func (a *Accumulator) add(in *decoded) {
	a.absorb(&in.head)
	for side := range in.parts {
		if in.parts[side].count > 0 {
			a.sides[side].addPart(&in.parts[side], a.head.shift-in.head.shift)
		}
	}
}

// Check is the function Check, and merges a sketch of the accumulator's precision
// that it accepts: whoever does both reads it once.
func (a *Accumulator) Check(b []byte) (Header, error) {
	if isLayered(b) {
		body, err := unseal(b)
		if err != nil {
			return Header{}, err
		}
		return a.mergeLayered(body, true)
	}
	if err := a.in.unsealAndCheck(b, &a.tmp); err != nil {
		return Header{}, err
	}
	if a.in.head.coarseness == a.head.coarseness {
		a.add(&a.in)
	}
	return a.in.head.header(), nil
}

// Merge merges a sketch. The precision becomes the smaller of both.
func (a *Accumulator) Merge(s *Sketch) {
	a.absorb(s)
	d := a.head.shift - min(a.head.shift, s.shift)
	a.sides[negativeSide].addBins(s.negative, d)
	a.sides[positiveSide].addBins(s.positive, d)
	if s.extra != nil {
		a.changeExtra().merge(s.extra)
	}
	a.alignLayers()
}

// MergeAccumulator merges what another accumulator holds, and leaves that alone. The
// precision becomes the smaller of both.
func (a *Accumulator) MergeAccumulator(o *Accumulator) {
	a.absorb(&o.head)
	d := a.head.shift - min(a.head.shift, o.head.shift)
	for i := range a.sides {
		a.sides[i].addCounters(&o.sides[i], d)
	}
	if o.layered() {
		a.changeExtra().mergeAccumulator(o.extra)
	}
	a.alignLayers()
}

// absorb merges all but the bins, and brings the counters to the scale that the
// merged bins will have at most.
func (a *Accumulator) absorb(s *Sketch) {
	if a.extra != nil {
		a.extra.invalidate()
	}
	shift := a.head.absorb(s)
	if d := shift - a.head.shift; d > 0 {
		for i := range a.sides {
			a.sides[i].shrink(d)
		}
		a.head.shift = shift
	}
}

// Sketch returns what was merged as a sketch of its own.
func (a *Accumulator) Sketch() *Sketch {
	s := new(Sketch) // on the caller's stack if it stays there
	a.CopyTo(s)
	return s
}

// CopyTo makes s a sketch of what was merged, whatever it was before, in the memory that
// it has.
func (a *Accumulator) CopyTo(s *Sketch) {
	negative, positive, extra := s.negative[:0], s.positive[:0], s.extra
	*s = a.head
	s.negative = a.sides[negativeSide].appendTo(negative)
	s.positive = a.sides[positiveSide].appendTo(positive)
	s.fit()
	if a.layered() {
		s.extra = a.extra.copyTo(extra)
	}
}

// AppendBinary appends what was merged as an encoded sketch. The error is always
// nil.
func (a *Accumulator) AppendBinary(b []byte) ([]byte, error) {
	if a.layered() {
		return seal(a.whole().appendLayered(append(b, layeredVersion), &a.tmp[0]), len(b)), nil
	}
	return seal(a.appendBody(append(b, version)), len(b)), nil
}

// appendBody appends the base in version 1, without version and checksum.
func (a *Accumulator) appendBody(b []byte) []byte {
	s := a.head
	for i, c := range a.sides {
		a.tmp[i].bins = c.appendTo(slices.Grow(a.tmp[i].bins[:0], len(c.used())))
	}
	s.negative, s.positive = a.tmp[negativeSide].bins, a.tmp[positiveSide].bins
	s.fit()
	negatives := total(s.negative)
	b = s.appendHeader(b, negatives)
	b = s.appendPart(b, true, s.negative, negatives, &a.tmp[negativeSide])
	return s.appendPart(b, false, s.positive, s.count-s.zeros-negatives, &a.tmp[positiveSide])
}

// reserve makes room for the bins from first to last.
func (c *counters) reserve(first, last int32) {
	if c.from == c.to {
		c.from, c.to = first, first
	}
	c.from, c.to = min(c.from, first), max(c.to, last+1)
	if c.from >= c.base && int(c.to-c.base) <= len(c.counts) {
		return
	}
	// Two octaves more on each side, so that growing is rare.
	const slack = 2 << maxScale
	base, end := c.from, c.to
	if len(c.counts) > 0 {
		base, end = min(base, c.base), max(end, c.base+int32(len(c.counts)))
	}
	counts := make([]uint64, int(end-base)+2*slack)
	if len(c.counts) > 0 {
		copy(counts[c.base-base+slack:], c.counts)
	}
	c.base, c.counts = base-slack, counts
}

// addPart adds the bins of a part, whose indexes lose d bits on the way.
func (c *counters) addPart(p *part, d uint8) {
	low, high := p.cells.bin(p.low)>>d, p.cells.bin(p.low+p.span)>>d
	c.reserve(low, high)
	counts := c.counts
	if p.span == 0 {
		counts[low-c.base] += p.count
		return
	}
	counts[low-c.base]++
	counts[high-c.base]++
	bins, values := p.bins, p.values
	for len(bins) > 0 && (d > 0 || uint32(bins[0].index) < p.cells.rank) {
		counts[p.cells.bin(uint32(bins[0].index))>>d-c.base] += bins[0].count
		bins = bins[1:]
	}
	for len(values) > 0 && (d > 0 || values[0] < p.cells.rank) {
		counts[p.cells.bin(values[0])>>d-c.base]++
		values = values[1:]
	}
	// From here on cells run on with the index.
	offset := uint32(p.cells.index-c.base) - p.cells.rank
	for k := range bins {
		counts[uint32(bins[k].index)+offset] += bins[k].count
	}
	for _, x := range values {
		counts[x+offset]++
	}
	c.addBitmap(p, d)
	c.addCounts(p, d)
}

// addCounts adds the counts of neighbouring cells.
func (c *counters) addCounts(p *part, d uint8) {
	cell, rest := p.low, p.counts
	for ; len(rest) > 0 && (d > 0 || cell < p.cells.rank); cell++ {
		if rest[0] > 0 {
			c.counts[p.cells.bin(cell)>>d-c.base] += rest[0]
		}
		rest = rest[1:]
	}
	if len(rest) == 0 {
		return
	}
	counts := c.counts[uint32(p.cells.index-c.base)-p.cells.rank+cell:][:len(rest)]
	for k, n := range rest {
		counts[k] += n
	}
}

// addBitmap adds the values of a part that are left in a bitmap: the k-th bit that is not
// set ends cell k, and the bits that are set before it are the values in the cell.
func (c *counters) addBitmap(p *part, d uint8) {
	if len(p.bitmap) == 0 {
		return
	}
	if d > 0 || p.first < p.cells.rank {
		c.addBits(p, d)
		return
	}
	counts := c.counts[uint32(p.cells.index-c.base)-p.cells.rank+p.first:][:p.cellsLeft]
	begin := uint64(0) // of the cell at hand, as a bit of the word
	for bitmap := p.bitmap; ; bitmap = bitmap[8:] {
		if len(bitmap) < 8 {
			ends := ^lastWord(bitmap)
			for k := range counts {
				end := uint64(bits.TrailingZeros64(ends))
				counts[k] += end - begin
				begin = end + 1
				ends &= ends - 1
			}
			return
		}
		ends := ^binary.LittleEndian.Uint64(bitmap)
		n := min(bits.OnesCount64(ends), len(counts))
		for k := range counts[:n] {
			end := uint64(bits.TrailingZeros64(ends))
			counts[k] += end - begin
			begin = end + 1
			ends &= ends - 1
		}
		counts = counts[n:]
		begin -= 64
	}
}

// addBits is addBitmap for cells that do not run on with the index of their bins.
func (c *counters) addBits(p *part, d uint8) {
	bitmap := p.bitmap
	for at := p.first; len(bitmap) > 0; at += 64 {
		var word uint64
		word, bitmap = nextWord(bitmap)
		// No cell of the word is below at, which each bit moves one down.
		for ; word != 0; word &= word - 1 {
			c.counts[p.cells.bin(at+uint32(bits.TrailingZeros64(word)))>>d-c.base]++
			at--
		}
	}
}

func (c *counters) addBins(bins []bin, d uint8) {
	if len(bins) == 0 {
		return
	}
	c.reserve(bins[0].index>>d, bins[len(bins)-1].index>>d)
	for _, b := range bins {
		c.counts[b.index>>d-c.base] += b.count
	}
}

func (c *counters) addCounters(o *counters, d uint8) {
	used := o.used()
	if len(used) == 0 {
		return
	}
	c.reserve(o.from>>d, (o.to-1)>>d)
	if d > 0 {
		for k, count := range used {
			c.counts[(o.from+int32(k))>>d-c.base] += count
		}
		return
	}
	counts := c.counts[o.from-c.base:][:len(used)]
	for k, count := range used {
		counts[k] += count
	}
}

// shrink coarsens the scale by d.
func (c *counters) shrink(d uint8) {
	bins := c.appendTo(nil)
	c.clear()
	c.addBins(bins, d)
}

func (c *counters) clear() {
	clear(c.used())
	c.from, c.to = 0, 0
}

func (c *counters) used() []uint64 {
	if c.from == c.to {
		return nil
	}
	return c.counts[c.from-c.base : c.to-c.base]
}

// numBins returns how many counters are not zero.
func (c *counters) numBins() (n int) {
	for _, count := range c.used() {
		if count > 0 {
			n++
		}
	}
	return n
}

func (c *counters) appendTo(bins []bin) []bin {
	used := c.used()
	if cap(bins)-len(bins) < len(used) { // else there is room for all that there may be
		bins = slices.Grow(bins, c.numBins())
	}
	// No processor foresees which counters are zero. So each is written, and the next one
	// over it if it was.
	n, room := len(bins), bins[:cap(bins)]
	for k, count := range used {
		if n == len(room) { // the others are zero
			break
		}
		room[n] = bin{c.from + int32(k), count}
		if count > 0 {
			n++
		}
	}
	return room[:n]
}
