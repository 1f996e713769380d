package sketch

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"
)

// Accumulator merges many sketches, directly from their encodings, into dense arrays of counters.
// It allocates nothing once it has seen the range of the values. Its result is byte for byte the
// same as that of Sketch.Merge. It is not safe for concurrent use.
type Accumulator struct {
	meta    Sketch // count, extremes, sum and scales; its bins are unused
	sides   [2]denseBins
	decoded decodedSketch // the sketch that MergeBinary is decoding
	scratch [2]scratch    // one buffer per sign, because both signs are decoded before either is added

	layerAcc *layerAccumulator // nil until a layered sketch is merged

	profile Profile // the result of the last Profile call, reused
}

// denseBins holds the counts of the bins base, base+1, … of one sign.
type denseBins struct {
	base   int32
	counts []uint64

	from, to int32 // the half-open range of bin indexes that may be non-zero
}

// NewAccumulator returns an empty accumulator for sketches of the given precision. It panics if the
// precision is not between 5 and 8.
func NewAccumulator(precision int) *Accumulator {
	a := new(Accumulator)
	a.Reset(precision)
	return a
}

// Reset empties the accumulator and sets its precision. It keeps the memory.
func (a *Accumulator) Reset(precision int) {
	a.meta = *New(precision)
	for i := range a.sides {
		a.sides[i].clear()
	}
	if a.isLayered() {
		a.layerAcc.reset()
	}
}

// Count returns the number of merged values.
func (a *Accumulator) Count() uint64 {
	if a.layerAcc != nil {
		return a.meta.count + a.layerAcc.count
	}
	return a.meta.count
}

// MergeBinary merges an encoded sketch. It returns ErrPrecision if the sketch's precision differs
// from the accumulator's, and ErrCorrupt for a wrong checksum or structure. Unlike UnmarshalBinary,
// it does not check that the encoding is canonical or that the sum fits the bins. On error the
// accumulator is unchanged. It keeps no reference to b.
func (a *Accumulator) MergeBinary(b []byte) error {
	body, err := verifiedBody(b)
	if err != nil {
		return err
	}
	return a.mergeBody(b[0], body)
}

// mergeBody is like MergeBinary for the body of an encoding of version v.
func (a *Accumulator) mergeBody(v byte, body []byte) error {
	if v == layeredVersion {
		_, err := a.mergeLayered(body, false)
		return err
	}
	err := a.mergeFlat(body)
	a.decoded.release()
	return err
}

func (a *Accumulator) mergeFlat(body []byte) error {
	in := &a.decoded
	if err := in.read(body, &a.scratch, true); err != nil {
		return err
	}
	if in.meta.precisionShift != a.meta.precisionShift {
		return fmt.Errorf("%w: %d, want %d", ErrPrecision, in.meta.Precision(), a.meta.Precision())
	}
	a.addDecoded(in)
	return nil
}

func (a *Accumulator) addDecoded(in *decodedSketch) {
	a.mergeMeta(&in.meta)
	for side := range in.sides {
		if in.sides[side].count > 0 {
			a.sides[side].addSide(&in.sides[side], a.meta.binShift-in.meta.binShift)
		}
	}
}

// Check validates an encoded sketch like the function Check. If the sketch is valid and has the
// accumulator's precision, Check also merges it, which saves decoding it twice.
func (a *Accumulator) Check(b []byte) (Header, error) {
	if isLayered(b) {
		body, err := verifiedBody(b)
		if err != nil {
			return Header{}, err
		}
		return a.mergeLayered(body, true)
	}
	if err := a.decoded.verifyAndCheck(b, &a.scratch); err != nil {
		return Header{}, err
	}
	if a.decoded.meta.precisionShift == a.meta.precisionShift {
		a.addDecoded(&a.decoded)
	}
	return a.decoded.meta.header(), nil
}

// Merge merges a sketch. The accumulator takes the smaller of the two precisions.
func (a *Accumulator) Merge(s *Sketch) {
	a.mergeMeta(s)
	d := a.meta.binShift - min(a.meta.binShift, s.binShift)
	a.sides[negativeSide].addBins(s.negative, d)
	a.sides[positiveSide].addBins(s.positive, d)
	if s.layerSet != nil {
		a.mutableLayers().merge(s.layerSet)
	}
	a.alignLayers()
}

// MergeAccumulator merges the contents of o, which is not modified. The accumulator takes the
// smaller of the two precisions.
func (a *Accumulator) MergeAccumulator(o *Accumulator) {
	a.mergeMeta(&o.meta)
	d := a.meta.binShift - min(a.meta.binShift, o.meta.binShift)
	for i := range a.sides {
		a.sides[i].addCounters(&o.sides[i], d)
	}
	if o.isLayered() {
		a.mutableLayers().mergeAccumulator(o.layerAcc)
	}
	a.alignLayers()
}

// mergeMeta merges all fields of s except its bins, and coarsens the counters to the resulting
// scale.
func (a *Accumulator) mergeMeta(s *Sketch) {
	if a.layerAcc != nil {
		a.layerAcc.invalidate()
	}
	shift := a.meta.mergeMeta(s)
	if d := shift - a.meta.binShift; d > 0 {
		for i := range a.sides {
			a.sides[i].coarsenBy(d)
		}
		a.meta.binShift = shift
	}
}

// Sketch returns the merged values as an independent sketch.
func (a *Accumulator) Sketch() *Sketch {
	s := new(Sketch) // stays on the caller's stack if it does not escape there
	a.CopyTo(s)
	return s
}

// CopyTo overwrites s with the merged values, and reuses the memory of s.
func (a *Accumulator) CopyTo(s *Sketch) {
	negative, positive, extra := s.negative[:0], s.positive[:0], s.layerSet
	*s = a.meta
	s.negative = a.sides[negativeSide].appendTo(negative)
	s.positive = a.sides[positiveSide].appendTo(positive)
	s.fitToMaxBins()
	if a.isLayered() {
		s.layerSet = a.layerAcc.copyTo(extra)
	}
}

// AppendBinary appends the encoding of the merged values to b. The error is always nil.
func (a *Accumulator) AppendBinary(b []byte) ([]byte, error) {
	if a.isLayered() {
		return appendChecksum(a.asSketch().appendLayered(append(b, layeredVersion), &a.scratch[0]), len(b)), nil
	}
	return appendChecksum(a.appendBody(append(b, version)), len(b)), nil
}

// appendBody appends the base in encoding version 1, without the version byte and checksum.
func (a *Accumulator) appendBody(b []byte) []byte {
	s := a.meta
	for i, c := range a.sides {
		a.scratch[i].bins = c.appendTo(slices.Grow(a.scratch[i].bins[:0], len(c.usedRange())))
	}
	s.negative, s.positive = a.scratch[negativeSide].bins, a.scratch[positiveSide].bins
	s.fitToMaxBins()
	negatives := totalCount(s.negative)
	b = s.appendHeader(b, negatives)
	b = s.appendSide(b, true, s.negative, negatives, &a.scratch[negativeSide])
	return s.appendSide(b, false, s.positive, s.count-s.zeros-negatives, &a.scratch[positiveSide])
}

// reserve grows the counters to include the bins from first to last.
func (c *denseBins) reserve(first, last int32) {
	if c.from == c.to {
		c.from, c.to = first, first
	}
	c.from, c.to = min(c.from, first), max(c.to, last+1)
	if c.from >= c.base && int(c.to-c.base) <= len(c.counts) {
		return
	}
	// Allocate two spare octaves on each side, so that growing is rare.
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

// addSide adds the decoded bins of one sign, with their indexes shifted right by d.
func (c *denseBins) addSide(p *encodedSide, d uint8) {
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
	for len(bins) > 0 && (d > 0 || uint32(bins[0].index) < p.cells.firstCell) {
		counts[p.cells.bin(uint32(bins[0].index))>>d-c.base] += bins[0].count
		bins = bins[1:]
	}
	for len(values) > 0 && (d > 0 || values[0] < p.cells.firstCell) {
		counts[p.cells.bin(values[0])>>d-c.base]++
		values = values[1:]
	}
	// From here on, a cell number and its bin index differ by a constant.
	offset := uint32(p.cells.firstIndex-c.base) - p.cells.firstCell
	for k := range bins {
		counts[uint32(bins[k].index)+offset] += bins[k].count
	}
	for _, x := range values {
		counts[x+offset]++
	}
	c.addBitmap(p, d)
	c.addCounts(p, d)
}

// addCounts adds the counts of consecutive cells that were decoded from frames.
func (c *denseBins) addCounts(p *encodedSide, d uint8) {
	cell, rest := p.low, p.counts
	for ; len(rest) > 0 && (d > 0 || cell < p.cells.firstCell); cell++ {
		if rest[0] > 0 {
			c.counts[p.cells.bin(cell)>>d-c.base] += rest[0]
		}
		rest = rest[1:]
	}
	if len(rest) == 0 {
		return
	}
	counts := c.counts[uint32(p.cells.firstIndex-c.base)-p.cells.firstCell+cell:][:len(rest)]
	for k, n := range rest {
		counts[k] += n
	}
}

// addBitmap adds the values that were left in an Elias-Fano bitmap. The k-th zero bit ends cell k,
// and each one bit before it is a value in that cell.
func (c *denseBins) addBitmap(p *encodedSide, d uint8) {
	if len(p.bitmap) == 0 {
		return
	}
	if d > 0 || p.first < p.cells.firstCell {
		c.addBitmapSlow(p, d)
		return
	}
	counts := c.counts[uint32(p.cells.firstIndex-c.base)-p.cells.firstCell+p.first:][:p.cellsLeft]
	begin := uint64(0) // bit position in the word at which the current cell starts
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

// addBitmapSlow is like addBitmap for cells whose bin index is not a constant offset away.
func (c *denseBins) addBitmapSlow(p *encodedSide, d uint8) {
	bitmap := p.bitmap
	for at := p.first; len(bitmap) > 0; at += 64 {
		var word uint64
		word, bitmap = nextWord(bitmap)
		// A one bit's cell is its position minus the number of one bits before it.
		for ; word != 0; word &= word - 1 {
			c.counts[p.cells.bin(at+uint32(bits.TrailingZeros64(word)))>>d-c.base]++
			at--
		}
	}
}

func (c *denseBins) addBins(bins []bin, d uint8) {
	if len(bins) == 0 {
		return
	}
	c.reserve(bins[0].index>>d, bins[len(bins)-1].index>>d)
	for _, b := range bins {
		c.counts[b.index>>d-c.base] += b.count
	}
}

func (c *denseBins) addCounters(o *denseBins, d uint8) {
	used := o.usedRange()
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

// coarsenBy lowers the scale of the counters by d.
func (c *denseBins) coarsenBy(d uint8) {
	bins := c.appendTo(nil)
	c.clear()
	c.addBins(bins, d)
}

func (c *denseBins) clear() {
	clear(c.usedRange())
	c.from, c.to = 0, 0
}

func (c *denseBins) usedRange() []uint64 {
	if c.from == c.to {
		return nil
	}
	return c.counts[c.from-c.base : c.to-c.base]
}

// numBins returns the number of non-zero counters.
func (c *denseBins) numBins() (n int) {
	for _, count := range c.usedRange() {
		if count > 0 {
			n++
		}
	}
	return n
}

func (c *denseBins) appendTo(bins []bin) []bin {
	used := c.usedRange()
	if cap(bins)-len(bins) < len(used) { // count the bins only if the capacity might not suffice
		bins = slices.Grow(bins, c.numBins())
	}
	// A branch on zero counters would be unpredictable. So write every counter, and let the next
	// one overwrite it if it was zero.
	n, buffer := len(bins), bins[:cap(bins)]
	for k, count := range used {
		if n == len(buffer) { // all remaining counters are zero
			break
		}
		buffer[n] = bin{c.from + int32(k), count}
		if count > 0 {
			n++
		}
	}
	return buffer[:n]
}

// The methods below compute estimates directly from the counters, which saves building a Sketch for
// each query result.

// Min returns the smallest value, or 0 if there is none. See Sketch.Min.
func (a *Accumulator) Min() Number { return a.summary().min }

// Max returns the largest value, or 0 if there is none. See Sketch.Max.
func (a *Accumulator) Max() Number { return a.summary().max }

// ExactExtremes reports whether Min and Max are actual values. See Sketch.ExactExtremes.
func (a *Accumulator) ExactExtremes() bool { return !a.summary().inexactExtremes }

// Median is equivalent to Sketch().Median().
func (a *Accumulator) Median() Estimate { return a.Quantile(0.5) }

// Quantile is equivalent to Sketch().Quantile(q), but does not build the sketch. It panics for q
// outside [0, 1].
func (a *Accumulator) Quantile(q float64) Estimate { return quantile(a.orderStats(), a.Count(), q) }

// fitToMaxBins coarsens the counters if they have more than MaxBins bins. This does not affect the
// result of later merges, because more values can only make the scale coarser.
func (a *Accumulator) fitToMaxBins() {
	if !a.exceedsMaxBins() {
		return
	}
	shift := a.Sketch().binShift
	for i := range a.sides {
		a.sides[i].coarsenBy(shift - a.meta.binShift)
	}
	a.meta.binShift = shift
}

// exceedsMaxBins reports whether more than MaxBins bins are non-empty.
func (a *Accumulator) exceedsMaxBins() bool {
	negative, positive := &a.sides[negativeSide], &a.sides[positiveSide]
	if len(negative.usedRange())+len(positive.usedRange()) <= MaxBins {
		return false
	}
	return negative.numBins()+positive.numBins() > MaxBins
}

// orderStat returns the r-th smallest value, like Sketch.orderStat.
func (a *Accumulator) orderStat(r uint64) orderStat {
	s := &a.meta
	if !s.inexactExtremes && r == 1 {
		return exactOrderStat(s.min)
	}
	if !s.inexactExtremes && r == s.count {
		return exactOrderStat(s.max)
	}
	counts := a.sides[negativeSide].usedRange()
	for k := len(counts) - 1; k >= 0; k-- {
		if r <= counts[k] {
			return a.orderStatInBin(negativeSide, k, r)
		}
		r -= counts[k]
	}
	if r <= s.zeros {
		return exactOrderStat(Number{})
	}
	r -= s.zeros
	for k, c := range a.sides[positiveSide].usedRange() {
		if r <= c {
			return a.orderStatInBin(positiveSide, k, r)
		}
		r -= c
	}
	panic("sketch: rank beyond count")
}

// orderStatInBin returns the j-th smallest value in the k-th used counter of a side.
func (a *Accumulator) orderStatInBin(side, k int, j uint64) orderStat {
	c := &a.sides[side]
	i := c.from + int32(k)
	return a.meta.orderStatInBin(bin{i, c.at(i)}, side == negativeSide, j, c.at(i-1), c.at(i+1))
}
