package sketch

import "math/bits"

// The packed form is a very small encoding for a typical native histogram. The sketch must consist
// of one layer of positive values, at a scale of 0 or more. Its extremes must be the bounds of its
// outermost bins. After the first byte, the form is a bit stream, least significant bit first.
//
//	  7   6   5 … 0
//	+---+---+-------+- - - - - -+-------+-------+- - - -+- - - -+-----
//	| 1 | u | first | precision | count | first | span  | bins  | sum …
//	|   |   | (low) | and scale |       | (high)|       |       |
//	+---+---+-------+- - - - - -+-------+-------+- - - -+- - - -+-----
//
//	u       set for precision 7 and scale 3; otherwise 2 bits of 8-precision and 4 bits of
//	        8-scale follow
//	count   Elias gamma code: a 1 for each bit below the highest, a 0, and those bits
//	first   zigzag of the lowest bin's index minus the index of packedOrigin: 6 low bits in
//	        the first byte, the others as Rice(scale-3), or Rice(0) below scale 3
//	span    the highest index minus the lowest: Rice(scale), or Rice(scale+1) from 4 values
//	        on. Omitted for one value.
//	bins    omitted if span is 0. With up to 1.5 values per bin: the gap from each value's
//	        bin to the next value's, except the last, as Rice(riceParameterForGaps). With more:
//	        each bin's count, except the last, as its deviation from the running mean of the
//	        previous counts, as Rice(riceParameterForCount).
//	sum     its binary digits, most significant first, from the first one that the bins do
//	        not determine (see possibleSumRange) to the last 1. Zeros pad the last byte.
//
// Rice(k) is the code of bitWriter.writeRice. The sum runs to the end of the bytes, so it needs
// neither an exponent nor a length.
const (
	packedUsualScalesFlag = 1 << 6
	packedFirstBits       = 6

	usualPrecisionShift = maxScale - 7
	usualBinShift       = maxScale - 3

	// packedOrigin is the binary exponent of the values that are cheapest to encode: the first
	// bin's index is written relative to 2^packedOrigin. That suits latencies in seconds, which
	// most histograms hold.
	packedOrigin = -4

	// Limits of the packed form. They keep the results of possibleSumRange within 64 bits, and the
	// sum within an exactSum. The count must be below 2^packedCountBits, and the values between
	// 2^-packedOctaves and 2^packedOctaves. The sketch must also span fewer than MaxBins bins.
	packedCountBits = 36
	packedOctaves   = 512

	// The packed form stores the sum in fixed point, with up to 64 fraction bits. Its unit is
	// 2^(e-sumUnitShift), where the highest bin starts between 2^e and 2^(e+1).
	sumUnitShift = 24
)

var errMalformedPacked = corruptError("malformed packed sketch")

// packedSketch holds the fields of the packed form during encoding or decoding.
type packedSketch struct {
	precisionShift, binShift    uint8
	count                       uint64
	firstBinIndex, lastBinIndex int32
	bins                        []bin // sorted by index; after decoding, an index may repeat

	// the sum of the values as a 128-bit fixed-point number, in the unit defined at sumUnitShift
	scaledSumWholePart, scaledSumFraction uint64

	input randomAccessBits // the encoded bytes during decoding
}

func (p *packedSketch) scale() uint { return uint(maxScale-p.binShift) & 15 }

func (p *packedSketch) originBinIndex() int32 { return packedOrigin << p.scale() }

func (p *packedSketch) riceParameterForFirstBin() uint { return max(p.scale(), 3) - 3 }

func (p *packedSketch) riceParameterForSpan() uint { return p.scale() + uint(boolToInt(p.count >= 4)) }

func (p *packedSketch) binIndexSpan() uint64 { return uint64(p.lastBinIndex - p.firstBinIndex) }

func (p *packedSketch) hasManyValuesPerBin() bool { return 2*p.count > 3*p.binIndexSpan() }

// riceParameterForGaps returns the Rice parameter for gaps: roughly the binary logarithm of the
// mean gap.
func (p *packedSketch) riceParameterForGaps() uint {
	return bitLength(uint64(uint32(p.binIndexSpan()) / uint32(p.count) >> 1))
}

// updateMeanCount updates the running mean of bin counts. It has a short memory, so that it follows
// the slopes of a distribution.
func updateMeanCount(mean runningMean, count uint64) runningMean {
	return mean>>1 + runningMean(count<<3)
}

// riceParameterForCount returns the Rice parameter for encoding how far a bin's count is from the
// mean of the previous counts. A small count is expected to deviate by the square root of the mean.
// A large count is expected to deviate in proportion to the mean, because the slope of the
// distribution dominates.
func riceParameterForCount(mean runningMean) uint {
	n := int(bitLength(uint64(mean) >> 3))
	return uint(max(n>>1, n-3))
}

func (p *packedSketch) hasValidBinIndexes() bool {
	limit := int32(packedOctaves) << p.scale()
	return p.count < 1<<packedCountBits && -limit <= p.firstBinIndex && p.lastBinIndex < limit && p.binIndexSpan() < MaxBins
}

// setLayerMetadata sets all fields of the zero-valued layer except its bins.
func (p *packedSketch) setLayerMetadata(layer *Sketch) {
	layer.count, layer.hasFloats, layer.inexactExtremes = p.count, true, true
	layer.precisionShift, layer.coarsestSourceShift, layer.binShift = p.precisionShift, p.binShift, p.binShift
	layer.min, layer.max = firstNumberInBin(p.firstBinIndex, p.binShift, true), lastNumberBeforeBin(p.lastBinIndex+1, p.binShift, false, true)
}

// sumBitOffset returns the bit position in an exactSum that corresponds to the lowest bit of the
// packed sum.
func (p *packedSketch) sumBitOffset() int {
	return int(p.lastBinIndex>>p.scale()) - sumUnitShift - 64 - unitExponent
}

func (p *packedSketch) addSumTo(l *exactSum) {
	l.addShifted(p.scaledSumWholePart, p.scaledSumFraction, p.sumBitOffset(), false)
}

// possibleSumRange bounds the sum by the bins alone: it lies in [least, least+2^width). So the
// packed form need not store the higher bits of the sum. The bounds include a margin for the
// sender's rounding errors. Their unit is defined at sumUnitShift.
func (p *packedSketch) possibleSumRange() (least uint64, width uint) {
	top, step := p.lastBinIndex>>p.scale()+63-sumUnitShift, int32(1)<<p.binShift
	for _, b := range p.bins {
		i := b.index * step
		least += thresholds[uint8(i)] >> (min(top-i>>maxScale, 63) & 63) * b.count
	}
	// Compute the distance from the smallest to the largest possible sum. A bin's upper bound is a
	// fixed multiple of its lower bound. Add 1 per value, because the lower bounds were rounded
	// down.
	spread := least + p.count
	if p.binShift < maxScale {
		spread, _ = bits.Mul64(spread, thresholds[step]<<1)
	}
	return least - least>>19, uint(bits.Len64(spread + p.count + least>>17))
}

// appendPacked appends the bit-packed encoding of a sketch with one layer, given the layer's
// positive bins and its sum. It returns dst and false if the sketch does not fit that encoding.
func appendPacked(dst []byte, layer *Sketch, bins []bin, sum *exactSum) ([]byte, bool) {
	if !layer.hasFloats || !layer.inexactExtremes || layer.min.sign() <= 0 || layer.binShift != layer.coarsestSourceShift || layer.binShift > maxScale {
		return dst, false
	}
	p := packedSketch{
		precisionShift: layer.precisionShift, binShift: layer.binShift, count: layer.count,
		firstBinIndex: bins[0].index, lastBinIndex: bins[len(bins)-1].index, bins: bins,
	}
	if !p.hasValidBinIndexes() {
		return dst, false
	}
	var implied Sketch
	p.setLayerMetadata(&implied)
	least, width := p.possibleSumRange()
	var fits bool
	p.scaledSumWholePart, p.scaledSumFraction, fits = sum.bitsAt(p.sumBitOffset())
	if !fits || (p.scaledSumWholePart-least)>>width != 0 || p.scaledSumWholePart < least || layer.min != implied.min || layer.max != implied.max {
		return dst, false
	}
	w := bitWriter{output: dst}
	p.writeHeader(&w)
	p.writeBins(&w)
	p.writeSum(&w, width)
	return w.flush(), true
}

func (p *packedSketch) writeHeader(w *bitWriter) {
	first := zigzag(int64(p.firstBinIndex - p.originBinIndex()))
	tag := tagPacked | first&(1<<packedFirstBits-1)
	if p.precisionShift == usualPrecisionShift && p.binShift == usualBinShift {
		w.putBits(tag|packedUsualScalesFlag, 8)
	} else {
		w.putBits(tag|uint64(p.precisionShift)<<8|uint64(p.binShift)<<10, 14)
	}
	n := bitLength(p.count) - 1
	w.putBits(1<<n-1, n+1)
	w.putBits(p.count&^(1<<n), n)
	w.writeRice(first>>packedFirstBits, p.riceParameterForFirstBin())
	if p.count > 1 {
		w.writeRice(p.binIndexSpan(), p.riceParameterForSpan())
	}
}

func (p *packedSketch) writeBins(w *bitWriter) {
	if p.hasManyValuesPerBin() {
		var mean runningMean
		for i, bins := p.firstBinIndex, p.bins; i < p.lastBinIndex; i++ {
			count := uint64(0)
			if bins[0].index == i {
				count, bins = bins[0].count, bins[1:]
			}
			w.writeRice(encodeDeviationFromMean(count, mean), riceParameterForCount(mean))
			mean = updateMeanCount(mean, count)
		}
		return
	}
	k, at, rank := p.riceParameterForGaps(), p.firstBinIndex, uint64(0)
	for _, b := range p.bins {
		for range b.count {
			if rank++; rank > 1 && rank < p.count {
				w.writeRice(uint64(b.index-at), k)
			}
			at = b.index
		}
	}
}

func (p *packedSketch) writeSum(w *bitWriter, width uint) {
	whole, fraction := bits.Reverse64(p.scaledSumWholePart<<(64-width)), bits.Reverse64(p.scaledSumFraction)
	if fraction == 0 {
		width = uint(bits.Len64(whole))
	}
	w.putBits64(whole, width)
	w.putBits64(fraction, uint(bits.Len64(fraction)))
}

// readCount decodes b up to the count. It returns the position of the next bit, and whether the
// fields so far are valid.
func (p *packedSketch) readCount(b []byte) (at uint, ok bool) {
	p.input.setInput(b)
	word, at := p.input.peek(0), uint(8)
	p.precisionShift, p.binShift = usualPrecisionShift, usualBinShift
	if word&packedUsualScalesFlag == 0 {
		p.precisionShift, p.binShift, at = uint8(word>>8&3), uint8(word>>10&15), 14
	}
	n := uint(bits.TrailingZeros64(^(word >> at)))
	p.count = p.input.peek(at+n+1)&lowMask(n) | 1<<(n&63)
	at += 2*n + 1
	return at, n < packedCountBits && at <= p.input.sizeBits() && p.precisionShift <= p.binShift && p.binShift <= maxScale
}

// readHeader decodes b up to the bins, and returns their bit position.
func (p *packedSketch) readHeader(b []byte) (at uint, ok bool) {
	if at, ok = p.readCount(b); !ok {
		return 0, false
	}
	var first, span uint64
	first, at = p.input.riceAt(at, p.riceParameterForFirstBin())
	if p.count > 1 {
		span, at = p.input.riceAt(at, p.riceParameterForSpan())
	}
	p.firstBinIndex = p.originBinIndex() + int32(unzigzag(first<<packedFirstBits|uint64(b[0])&lowMask(packedFirstBits)))
	p.lastBinIndex = p.firstBinIndex + int32(span)
	const limit = 1 << 20 // rejects huge decoded numbers, which would overflow int32; every valid index is smaller
	return at, first < limit && span < limit && at <= p.input.sizeBits() && p.hasValidBinIndexes()
}

// decode decodes b, stores its bins in tmp, and reports whether it is valid.
func (p *packedSketch) decode(b []byte, tmp *scratchBuffers) bool {
	at, ok := p.readHeader(b)
	switch {
	case !ok:
		return false
	case p.hasManyValuesPerBin():
		at, ok = p.readBinCounts(at, tmp)
	default:
		at, ok = p.readBinGaps(at, tmp)
	}
	return ok && at <= p.input.sizeBits() && p.readSum(at)
}

func (p *packedSketch) readBinGaps(at uint, tmp *scratchBuffers) (uint, bool) {
	p.bins = resize(&tmp.bins, int(p.count))
	p.bins[0], p.bins[p.count-1] = bin{p.firstBinIndex, 1}, bin{p.lastBinIndex, 1}
	inner, index, k := p.bins[1:p.count-1], int64(p.firstBinIndex), p.riceParameterForGaps()
	for i := range inner {
		gap, n := decodeShortRice(p.input.peek(at), k)
		if n-k > riceEscape {
			gap, at = p.input.riceAt(at, k)
		} else {
			at += n
		}
		index += int64(min(gap, MaxBins))
		inner[i] = bin{int32(index), 1}
	}
	return at, index <= int64(p.lastBinIndex)
}

func (p *packedSketch) readBinCounts(at uint, tmp *scratchBuffers) (uint, bool) {
	bins := resize(&tmp.bins, int(p.binIndexSpan())+1)
	var mean runningMean
	used, left := 0, p.count
	for i := p.firstBinIndex; i < p.lastBinIndex; i++ {
		k := riceParameterForCount(mean)
		deviation, n := decodeShortRice(p.input.peek(at), k)
		if n-k > riceEscape {
			deviation, at = p.input.riceAt(at, k)
		} else {
			at += n
		}
		count := decodeDeviationFromMean(deviation, mean)
		if count >= left {
			return 0, false
		}
		left, mean = left-count, updateMeanCount(mean, count)
		bins[used] = bin{i, count} // if count is 0, used does not advance, and the next bin overwrites this one
		used += boolToInt(count > 0)
	}
	bins[used] = bin{p.lastBinIndex, left}
	p.bins = bins[:used+1]
	return at, bins[0].index == p.firstBinIndex
}

func (p *packedSketch) readSum(at uint) bool {
	least, width := p.possibleSumRange()
	whole := bits.Reverse64(p.input.peek64(at)) >> ((64 - width) & 63)
	p.scaledSumWholePart = least + (whole-least)&lowMask(width)
	p.scaledSumFraction = bits.Reverse64(p.input.peek64(at + width))
	return p.input.sizeBits() < at+width+64+8
}
