package sketch

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"
)

// Accumulator merges many sketches, directly from their encodings, into dense arrays of counters.
// It allocates nothing once its arrays cover the range of the values. Its result is byte for byte
// the same as the result of Sketch.Merge. It is not safe for concurrent use.
type Accumulator struct {
	metadata     Sketch // count, extremes, sum and scales; its bins are unused
	binsBySign   [2]denseBins
	decodedInput decodedSketch     // the sketch that MergeBinary is decoding
	scratch      [2]scratchBuffers // one buffer per sign, because both signs are decoded before either is added

	layerAccumulator *layerAccumulator // nil until a layered sketch is merged

	reusedProfile Profile // the result of the last Profile call, reused
}

// denseBins is an array of counters for consecutive bins of one sign, starting at bin firstIndex.
type denseBins struct {
	firstIndex int32
	counts     []uint64

	usedFrom, usedTo int32 // the half-open range of bin indexes that may be non-zero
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
	a.metadata = *New(precision)
	for i := range a.binsBySign {
		a.binsBySign[i].clear()
	}
	if a.isLayered() {
		a.layerAccumulator.reset()
	}
}

// Count returns the number of merged values.
func (a *Accumulator) Count() uint64 {
	if a.layerAccumulator != nil {
		return a.metadata.count + a.layerAccumulator.valueCount
	}
	return a.metadata.count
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
	return a.mergeEncodedBody(b[0], body)
}

// mergeEncodedBody merges the body of an encoding of version v: the bytes between the version byte
// and the checksum.
func (a *Accumulator) mergeEncodedBody(v byte, body []byte) error {
	if v == layeredVersion {
		_, err := a.mergeLayered(body, false)
		return err
	}
	err := a.mergeUnlayered(body)
	a.decodedInput.releaseInput()
	return err
}

func (a *Accumulator) mergeUnlayered(body []byte) error {
	in := &a.decodedInput
	if err := in.decode(body, &a.scratch, true); err != nil {
		return err
	}
	if in.metadata.precisionShift != a.metadata.precisionShift {
		return fmt.Errorf("%w: %d, want %d", ErrPrecision, in.metadata.Precision(), a.metadata.Precision())
	}
	a.addDecodedSketch(in)
	return nil
}

func (a *Accumulator) addDecodedSketch(in *decodedSketch) {
	a.mergeMetadata(&in.metadata)
	for sign := range in.binsBySign {
		if in.binsBySign[sign].valueCount > 0 {
			a.binsBySign[sign].addDecodedBins(&in.binsBySign[sign], a.metadata.binShift-in.metadata.binShift)
		}
	}
}

// Check validates an encoded sketch, with the same results as the package-level Check. It also
// merges the sketch if it is valid and has the accumulator's precision. That saves decoding it
// twice.
func (a *Accumulator) Check(b []byte) (Header, error) {
	if isLayeredEncoding(b) {
		body, err := verifiedBody(b)
		if err != nil {
			return Header{}, err
		}
		return a.mergeLayered(body, true)
	}
	if err := a.decodedInput.verifyAndDecode(b, &a.scratch); err != nil {
		return Header{}, err
	}
	if a.decodedInput.metadata.precisionShift == a.metadata.precisionShift {
		a.addDecodedSketch(&a.decodedInput)
	}
	return a.decodedInput.metadata.header(), nil
}

// Merge merges a sketch. The accumulator takes the smaller of the two precisions.
func (a *Accumulator) Merge(s *Sketch) {
	a.mergeMetadata(s)
	d := a.metadata.binShift - min(a.metadata.binShift, s.binShift)
	a.binsBySign[negativeSign].addBins(s.negative, d)
	a.binsBySign[positiveSign].addBins(s.positive, d)
	if s.layerSet != nil {
		a.mutableLayers().merge(s.layerSet)
	}
	a.alignLayerPrecision()
}

// MergeAccumulator merges the contents of o, which is not modified. The accumulator takes the
// smaller of the two precisions.
func (a *Accumulator) MergeAccumulator(o *Accumulator) {
	a.mergeMetadata(&o.metadata)
	d := a.metadata.binShift - min(a.metadata.binShift, o.metadata.binShift)
	for i := range a.binsBySign {
		a.binsBySign[i].addDenseBins(&o.binsBySign[i], d)
	}
	if o.isLayered() {
		a.mutableLayers().mergeAccumulator(o.layerAccumulator)
	}
	a.alignLayerPrecision()
}

// mergeMetadata merges all fields of s except its bins, and coarsens the counters to the resulting
// scale.
func (a *Accumulator) mergeMetadata(s *Sketch) {
	if a.layerAccumulator != nil {
		a.layerAccumulator.invalidateCaches()
	}
	shift := a.metadata.mergeMetadata(s)
	if d := shift - a.metadata.binShift; d > 0 {
		for i := range a.binsBySign {
			a.binsBySign[i].coarsenBy(d)
		}
		a.metadata.binShift = shift
	}
}

// Sketch returns the merged values as an independent sketch.
func (a *Accumulator) Sketch() *Sketch {
	s := new(Sketch) // need not be allocated on the heap if this method is inlined
	a.CopyTo(s)
	return s
}

// CopyTo overwrites s with the merged values, and reuses the memory of s.
func (a *Accumulator) CopyTo(s *Sketch) {
	negative, positive, extra := s.negative[:0], s.positive[:0], s.layerSet
	*s = a.metadata
	s.negative = a.binsBySign[negativeSign].appendTo(negative)
	s.positive = a.binsBySign[positiveSign].appendTo(positive)
	s.fitToMaxBins()
	if a.isLayered() {
		s.layerSet = a.layerAccumulator.copyTo(extra)
	}
}

// AppendBinary appends the encoding of the merged values to b. The error is always nil.
func (a *Accumulator) AppendBinary(b []byte) ([]byte, error) {
	if a.isLayered() {
		return appendChecksum(a.asSketch().appendLayered(append(b, layeredVersion), &a.scratch[0]), len(b)), nil
	}
	return appendChecksum(a.appendBody(append(b, version)), len(b)), nil
}

// appendBody appends the values that are not in a layer, in encoding version 1, without the version
// byte and checksum.
func (a *Accumulator) appendBody(b []byte) []byte {
	s := a.metadata
	for i, c := range a.binsBySign {
		a.scratch[i].bins = c.appendTo(slices.Grow(a.scratch[i].bins[:0], len(c.usedCounts())))
	}
	s.negative, s.positive = a.scratch[negativeSign].bins, a.scratch[positiveSign].bins
	s.fitToMaxBins()
	negatives := totalCount(s.negative)
	b = s.appendHeader(b, negatives)
	b = s.appendBinsOfSign(b, true, s.negative, negatives, &a.scratch[negativeSign])
	return s.appendBinsOfSign(b, false, s.positive, s.count-s.zeroCount-negatives, &a.scratch[positiveSign])
}

// reserve grows the counters to include the bins from first to last.
func (c *denseBins) reserve(first, last int32) {
	if c.usedFrom == c.usedTo {
		c.usedFrom, c.usedTo = first, first
	}
	c.usedFrom, c.usedTo = min(c.usedFrom, first), max(c.usedTo, last+1)
	if c.usedFrom >= c.firstIndex && int(c.usedTo-c.firstIndex) <= len(c.counts) {
		return
	}
	// Allocate spare counters for two more powers of two at each end, so that growing is rare.
	const slack = 2 << maxScale
	base, end := c.usedFrom, c.usedTo
	if len(c.counts) > 0 {
		base, end = min(base, c.firstIndex), max(end, c.firstIndex+int32(len(c.counts)))
	}
	counts := make([]uint64, int(end-base)+2*slack)
	if len(c.counts) > 0 {
		copy(counts[c.firstIndex-base+slack:], c.counts)
	}
	c.firstIndex, c.counts = base-slack, counts
}

// addDecodedBins adds the decoded bins of one sign to the counters. It coarsens them by d scale
// steps.
func (c *denseBins) addDecodedBins(p *decodedSignBins, d uint8) {
	low, high := p.indexMap.decodeBinIndex(p.lowestEncodedIndex)>>d, p.indexMap.decodeBinIndex(p.lowestEncodedIndex+p.encodedIndexSpan)>>d
	c.reserve(low, high)
	counts := c.counts
	if p.encodedIndexSpan == 0 {
		counts[low-c.firstIndex] += p.valueCount
		return
	}
	counts[low-c.firstIndex]++
	counts[high-c.firstIndex]++
	bins, values := p.bins, p.encodedIndexPerValue
	for len(bins) > 0 && (d > 0 || uint32(bins[0].index) < p.indexMap.firstWideBinEncodedIndex) {
		counts[p.indexMap.decodeBinIndex(uint32(bins[0].index))>>d-c.firstIndex] += bins[0].count
		bins = bins[1:]
	}
	for len(values) > 0 && (d > 0 || values[0] < p.indexMap.firstWideBinEncodedIndex) {
		counts[p.indexMap.decodeBinIndex(values[0])>>d-c.firstIndex]++
		values = values[1:]
	}
	// The encoding skips no bin from here on, so a constant offset converts an encoded index to a
	// position in counts.
	offset := uint32(p.indexMap.firstWideBinIndex-c.firstIndex) - p.indexMap.firstWideBinEncodedIndex
	for k := range bins {
		counts[uint32(bins[k].index)+offset] += bins[k].count
	}
	for _, x := range values {
		counts[x+offset]++
	}
	c.addEliasFanoBitmap(p, d)
	addConsecutiveBinCounts(c, p, p.lowestEncodedIndex, p.consecutiveBinCounts, d)
	addConsecutiveBinCounts(c, p, p.firstSmallCountIndex, p.smallCounts, d)
}

// addConsecutiveBinCounts adds the counts of the bins of p from an encoded index on. It coarsens the bins by d
// scale steps.
func addConsecutiveBinCounts[T uint8 | uint64](c *denseBins, p *decodedSignBins, index uint32, rest []T, d uint8) {
	for ; len(rest) > 0 && (d > 0 || index < p.indexMap.firstWideBinEncodedIndex); index++ {
		if rest[0] > 0 {
			c.counts[p.indexMap.decodeBinIndex(index)>>d-c.firstIndex] += uint64(rest[0])
		}
		rest = rest[1:]
	}
	if len(rest) == 0 {
		return
	}
	counts := c.counts[uint32(p.indexMap.firstWideBinIndex-c.firstIndex)-p.indexMap.firstWideBinEncodedIndex+index:][:len(rest)]
	for ; len(rest) >= 4 && len(counts) >= 4; rest, counts = rest[4:], counts[4:] { // the compiler does not unroll loops
		counts[0] += uint64(rest[0])
		counts[1] += uint64(rest[1])
		counts[2] += uint64(rest[2])
		counts[3] += uint64(rest[3])
	}
	for k, n := range rest {
		counts[k] += uint64(n)
	}
}

// addEliasFanoBitmap adds the values in p.eliasFanoBitmap to the counters. In the bitmap, a 1
// stands for a value in the current bin, and a 0 advances to the next bin.
func (c *denseBins) addEliasFanoBitmap(p *decodedSignBins, d uint8) {
	if len(p.eliasFanoBitmap) == 0 {
		return
	}
	if d > 0 || p.bitmapFirstEncodedIndex < p.indexMap.firstWideBinEncodedIndex {
		c.addEliasFanoBitmapSlow(p, d)
		return
	}
	counts := c.counts[uint32(p.indexMap.firstWideBinIndex-c.firstIndex)-p.indexMap.firstWideBinEncodedIndex+p.bitmapFirstEncodedIndex:][:p.bitmapBinCount]
	// bit position, in the current word, at which the current bin's run of 1s starts
	begin := uint64(0)
	for bitmap := p.eliasFanoBitmap; ; bitmap = bitmap[8:] {
		if len(bitmap) < 8 {
			ends := ^loadPartialWord(bitmap)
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

// addEliasFanoBitmapSlow adds the values of an Elias-Fano bitmap one at a time. It is used when the
// bitmap's bins do not correspond to consecutive counters.
func (c *denseBins) addEliasFanoBitmapSlow(p *decodedSignBins, d uint8) {
	bitmap := p.eliasFanoBitmap
	for at := p.bitmapFirstEncodedIndex; len(bitmap) > 0; at += 64 {
		var word uint64
		word, bitmap = loadWord(bitmap)
		// A value's encoded bin index is the position of its one bit, minus the number of one bits
		// before it.
		for ; word != 0; word &= word - 1 {
			c.counts[p.indexMap.decodeBinIndex(at+uint32(bits.TrailingZeros64(word)))>>d-c.firstIndex]++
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
		c.counts[b.index>>d-c.firstIndex] += b.count
	}
}

func (c *denseBins) addDenseBins(o *denseBins, d uint8) {
	used := o.usedCounts()
	if len(used) == 0 {
		return
	}
	c.reserve(o.usedFrom>>d, (o.usedTo-1)>>d)
	if d > 0 {
		for k, count := range used {
			c.counts[(o.usedFrom+int32(k))>>d-c.firstIndex] += count
		}
		return
	}
	counts := c.counts[o.usedFrom-c.firstIndex:][:len(used)]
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
	clear(c.usedCounts())
	c.usedFrom, c.usedTo = 0, 0
}

func (c *denseBins) usedCounts() []uint64 {
	if c.usedFrom == c.usedTo {
		return nil
	}
	return c.counts[c.usedFrom-c.firstIndex : c.usedTo-c.firstIndex]
}

// numBins returns the number of non-zero counters.
func (c *denseBins) numBins() (n int) {
	for _, count := range c.usedCounts() {
		if count > 0 {
			n++
		}
	}
	return n
}

func (c *denseBins) appendTo(bins []bin) []bin {
	used := c.usedCounts()
	// counting the non-empty bins costs a pass, so do it only if the slice may have to grow
	if cap(bins)-len(bins) < len(used) {
		bins = slices.Grow(bins, c.numBins())
	}
	// A branch on zero counters would be unpredictable. So write every counter, and let the next
	// one overwrite it if it was zero.
	n, buffer := len(bins), bins[:cap(bins)]
	for k, count := range used {
		if n == len(buffer) { // all remaining counters are zero
			break
		}
		buffer[n] = bin{c.usedFrom + int32(k), count}
		if count > 0 {
			n++
		}
	}
	return buffer[:n]
}

// The methods below compute estimates directly from the counters, which saves building a Sketch for
// each query result.

// Min returns the smallest value, or 0 if there is none. See Sketch.Min.
func (a *Accumulator) Min() Number { return a.overallMetadata().min }

// Max returns the largest value, or 0 if there is none. See Sketch.Max.
func (a *Accumulator) Max() Number { return a.overallMetadata().max }

// ExactExtremes reports whether Min and Max are actual values. See Sketch.ExactExtremes.
func (a *Accumulator) ExactExtremes() bool { return !a.overallMetadata().inexactExtremes }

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
	for i := range a.binsBySign {
		a.binsBySign[i].coarsenBy(shift - a.metadata.binShift)
	}
	a.metadata.binShift = shift
}

// exceedsMaxBins reports whether more than MaxBins bins are non-empty.
func (a *Accumulator) exceedsMaxBins() bool {
	negative, positive := &a.binsBySign[negativeSign], &a.binsBySign[positiveSign]
	if len(negative.usedCounts())+len(positive.usedCounts()) <= MaxBins {
		return false
	}
	return negative.numBins()+positive.numBins() > MaxBins
}

// orderStat returns the interval and the estimate of the r-th smallest value, for 1 ≤ r ≤ count.
func (a *Accumulator) orderStat(r uint64) orderStat {
	s := &a.metadata
	if !s.inexactExtremes && r == 1 {
		return exactOrderStat(s.min)
	}
	if !s.inexactExtremes && r == s.count {
		return exactOrderStat(s.max)
	}
	counts := a.binsBySign[negativeSign].usedCounts()
	for k := len(counts) - 1; k >= 0; k-- {
		if r <= counts[k] {
			return a.orderStatInBin(negativeSign, k, r)
		}
		r -= counts[k]
	}
	if r <= s.zeroCount {
		return exactOrderStat(Number{})
	}
	r -= s.zeroCount
	for k, c := range a.binsBySign[positiveSign].usedCounts() {
		if r <= c {
			return a.orderStatInBin(positiveSign, k, r)
		}
		r -= c
	}
	panic("sketch: rank beyond count")
}

// orderStatInBin estimates the j-th smallest value in one bin. The bin has the given sign, and the
// index usedFrom+k.
func (a *Accumulator) orderStatInBin(sign, k int, j uint64) orderStat {
	c := &a.binsBySign[sign]
	i := c.usedFrom + int32(k)
	return a.metadata.orderStatInBin(bin{i, c.countAt(i)}, sign == negativeSign, j, c.countAt(i-1), c.countAt(i+1))
}
