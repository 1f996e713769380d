package sketch

import "math/bits"

// The packed form holds the usual native histogram: a layered sketch that is one layer of
// positive values at a scale of 0 or more, whose extremes are the bounds of its outermost
// bins. After the first byte it is a stream of bits, the lowest of each byte first.
//
//	  7   6   5 … 0
//	+---+---+-------+- - - - - -+-------+-------+- - - -+- - - -+-----
//	| 1 | u | first | precision | count | first | span  | bins  | sum …
//	|   |   | (low) | and scale |       | (high)|       |       |
//	+---+---+-------+- - - - - -+-------+-------+- - - -+- - - -+-----
//
//	u       precision 7 and scale 3; else 2 bits of 8-precision and 4 of 8-scale follow
//	count   a 1 for each bit below its highest, a 0, and those bits
//	first   zigzag of the lowest bin's index less that of packedOrigin: 6 low bits in the
//	        first byte, the others as Rice(scale-3), or Rice(0) below scale 3
//	span    the highest index less the lowest: Rice(scale), or Rice(scale+1) from 4 values
//	        on. Missing for one value.
//	bins    missing if span is 0. With up to 1.5 values a bin, the gap from each
//	        value's bin to the next one's, except the last, as Rice(gapParameter). With
//	        more, each bin's count, except the last, as Rice(countParameter) of its fold
//	        around the running mean of the counts before it.
//	sum     its binary digits, the highest first, from the first that the bins leave open
//	        (see sumRange) to the last that is 1. Zeros fill the last byte.
//
// Rice(k) is the code of bitWriter.rice. Because the sum runs to the end, it needs neither
// an exponent nor a length.
const (
	packedUsual     = 1 << 6
	packedFirstBits = 6

	usualCoarseness = maxScale - 7
	usualShift      = maxScale - 3

	// packedOrigin is the octave whose indexes have the shortest codes. Most histograms
	// hold latencies in seconds.
	packedOrigin = -4

	// A packed sketch has fewer than 2^packedCountBits values, fewer than MaxBins between
	// its outermost bins, and those within packedOctaves of 1. These bounds keep sumRange
	// within 64 bits and the sum within a ledger.
	packedCountBits = 36
	packedOctaves   = 512

	// sumPoint is the number of bits by which the unit of sumRange lies below the octave
	// of the highest bin. The sum may have 64 more bits below that unit.
	sumPoint = 24
)

var errPacked = corrupt("malformed packed sketch")

// packed is a sketch in the packed form.
type packed struct {
	coarseness, shift uint8
	count             uint64
	first, last       int32 // indexes of the outermost bins
	bins              []bin // ascending; after read, an index may repeat

	sum, fraction uint64 // in the unit of sumRange, and in 2^-64 of it

	in bitString // while it is read
}

func (p *packed) scale() uint { return uint(maxScale-p.shift) & 15 }

func (p *packed) origin() int32 { return packedOrigin << p.scale() }

func (p *packed) firstParameter() uint { return max(p.scale(), 3) - 3 }

func (p *packed) spanParameter() uint { return p.scale() + uint(one(p.count >= 4)) }

func (p *packed) span() uint64 { return uint64(p.last - p.first) }

func (p *packed) dense() bool { return 2*p.count > 3*p.span() }

// gapParameter is about the binary logarithm of the mean gap, rounded down.
func (p *packed) gapParameter() uint {
	return length(uint64(uint32(p.span()) / uint32(p.count) >> 1))
}

// nextMean returns the running mean of counts after one more. It is short, so that it
// follows the slopes of a distribution.
func nextMean(mean average, count uint64) average { return mean>>1 + average(count<<3) }

// countParameter returns the Rice parameter for a count. Small counts differ from the mean
// by about its square root, large ones by the slope of the distribution.
func countParameter(mean average) uint {
	n := int(length(uint64(mean) >> 3))
	return uint(max(n>>1, n-3))
}

func (p *packed) inRange() bool {
	limit := int32(packedOctaves) << p.scale()
	return p.count < 1<<packedCountBits && -limit <= p.first && p.last < limit && p.span() < MaxBins
}

// describe sets all but the bins of the layer, which must be zero.
func (p *packed) describe(layer *Sketch) {
	layer.count, layer.floats, layer.bounds = p.count, true, true
	layer.coarseness, layer.ceiling, layer.shift = p.coarseness, p.shift, p.shift
	layer.min, layer.max = above(p.first, p.shift, true), upTo(p.last+1, p.shift, false, true)
}

// sumShift returns the position of the lowest bit of p.fraction in a ledger.
func (p *packed) sumShift() int { return int(p.last>>p.scale()) - sumPoint - 64 - unit }

func (p *packed) addSumTo(l *ledger) { l.addAt(p.sum, p.fraction, p.sumShift(), false) }

// sumRange returns an interval [least, least+2^width) for the sum of the values in the
// bins, in units of 2^-sumPoint of the octave of the highest bin. Within it, the lowest
// width bits of a number determine the others. It leaves room for the rounding that
// setSum allows a sender.
func (p *packed) sumRange() (least uint64, width uint) {
	top, step := p.last>>p.scale()+63-sumPoint, int32(1)<<p.shift
	for _, b := range p.bins {
		i := b.index * step
		least += thresholds[uint8(i)] >> (min(top-i>>maxScale, 63) & 63) * b.count
	}
	// Each bound was rounded down by less than 1, and an upper bound exceeds the lower one
	// by a fixed part of it.
	room := least + p.count
	if p.shift < maxScale {
		room, _ = bits.Mul64(room, thresholds[step]<<1)
	}
	return least - least>>19, uint(bits.Len64(room + p.count + least>>17))
}

// appendPacked appends the packed form of a sketch that is one layer with these positive
// bins and this sum. It returns dst and false if the sketch has no packed form.
func appendPacked(dst []byte, layer *Sketch, bins []bin, sum *ledger) ([]byte, bool) {
	if !layer.floats || !layer.bounds || layer.min.sign() <= 0 || layer.shift != layer.ceiling || layer.shift > maxScale {
		return dst, false
	}
	p := packed{
		coarseness: layer.coarseness, shift: layer.shift, count: layer.count,
		first: bins[0].index, last: bins[len(bins)-1].index, bins: bins,
	}
	if !p.inRange() {
		return dst, false
	}
	var implied Sketch
	p.describe(&implied)
	least, width := p.sumRange()
	var fits bool
	p.sum, p.fraction, fits = sum.bitsAt(p.sumShift())
	if !fits || (p.sum-least)>>width != 0 || p.sum < least || layer.min != implied.min || layer.max != implied.max {
		return dst, false
	}
	w := bitWriter{b: dst}
	p.writeHeader(&w)
	p.writeBins(&w)
	p.writeSum(&w, width)
	return w.flush(), true
}

func (p *packed) writeHeader(w *bitWriter) {
	first := foldSign(int64(p.first - p.origin()))
	tag := tagPacked | first&(1<<packedFirstBits-1)
	if p.coarseness == usualCoarseness && p.shift == usualShift {
		w.put(tag|packedUsual, 8)
	} else {
		w.put(tag|uint64(p.coarseness)<<8|uint64(p.shift)<<10, 14)
	}
	n := length(p.count) - 1
	w.put(1<<n-1, n+1)
	w.put(p.count&^(1<<n), n)
	w.rice(first>>packedFirstBits, p.firstParameter())
	if p.count > 1 {
		w.rice(p.span(), p.spanParameter())
	}
}

func (p *packed) writeBins(w *bitWriter) {
	if p.dense() {
		var mean average
		for i, bins := p.first, p.bins; i < p.last; i++ {
			count := uint64(0)
			if bins[0].index == i {
				count, bins = bins[0].count, bins[1:]
			}
			w.rice(fold(count, mean), countParameter(mean))
			mean = nextMean(mean, count)
		}
		return
	}
	k, at, rank := p.gapParameter(), p.first, uint64(0)
	for _, b := range p.bins {
		for range b.count {
			if rank++; rank > 1 && rank < p.count {
				w.rice(uint64(b.index-at), k)
			}
			at = b.index
		}
	}
}

func (p *packed) writeSum(w *bitWriter, width uint) {
	whole, fraction := bits.Reverse64(p.sum<<(64-width)), bits.Reverse64(p.fraction)
	if fraction == 0 {
		width = uint(bits.Len64(whole))
	}
	w.putLong(whole, width)
	w.putLong(fraction, uint(bits.Len64(fraction)))
}

// readCount reads b up to the count. It returns the position of the next bit, and whether
// that much is well formed.
func (p *packed) readCount(b []byte) (at uint, ok bool) {
	p.in.set(b)
	word, at := p.in.peek(0), uint(8)
	p.coarseness, p.shift = usualCoarseness, usualShift
	if word&packedUsual == 0 {
		p.coarseness, p.shift, at = uint8(word>>8&3), uint8(word>>10&15), 14
	}
	n := uint(bits.TrailingZeros64(^(word >> at)))
	p.count = p.in.peek(at+n+1)&lowMask(n) | 1<<(n&63)
	at += 2*n + 1
	return at, n < packedCountBits && at <= p.in.size() && p.coarseness <= p.shift && p.shift <= maxScale
}

// readHeader reads b up to the bins, and returns their position.
func (p *packed) readHeader(b []byte) (at uint, ok bool) {
	if at, ok = p.readCount(b); !ok {
		return 0, false
	}
	var first, span uint64
	if first, at = p.in.rice(at, p.firstParameter()); p.count > 1 {
		span, at = p.in.rice(at, p.spanParameter())
	}
	p.first = p.origin() + int32(unfoldSign(first<<packedFirstBits|uint64(b[0])&lowMask(packedFirstBits)))
	p.last = p.first + int32(span)
	const limit = 1 << 20 // beyond inRange, and below an overflow of the indexes
	return at, first < limit && span < limit && at <= p.in.size() && p.inRange()
}

// read reads b, with the bins in tmp, and reports whether it is well formed.
func (p *packed) read(b []byte, tmp *scratch) bool {
	at, ok := p.readHeader(b)
	switch {
	case !ok:
		return false
	case p.dense():
		at, ok = p.readCounts(at, tmp)
	default:
		at, ok = p.readGaps(at, tmp)
	}
	return ok && at <= p.in.size() && p.readSum(at)
}

func (p *packed) readGaps(at uint, tmp *scratch) (uint, bool) {
	p.bins = tmp.sizedBins(int(p.count))
	p.bins[0], p.bins[p.count-1] = bin{p.first, 1}, bin{p.last, 1}
	inner, index, k := p.bins[1:p.count-1], int64(p.first), p.gapParameter()
	for i := range inner {
		gap, n := shortRice(p.in.peek(at), k)
		if n-k > riceEscape {
			gap, at = p.in.rice(at, k)
		} else {
			at += n
		}
		index += int64(min(gap, MaxBins))
		inner[i] = bin{int32(index), 1}
	}
	return at, index <= int64(p.last)
}

func (p *packed) readCounts(at uint, tmp *scratch) (uint, bool) {
	bins := tmp.sizedBins(int(p.span()) + 1)
	var mean average
	used, left := 0, p.count
	for i := p.first; i < p.last; i++ {
		k := countParameter(mean)
		folded, n := shortRice(p.in.peek(at), k)
		if n-k > riceEscape {
			folded, at = p.in.rice(at, k)
		} else {
			at += n
		}
		count := unfold(folded, mean)
		if count >= left {
			return 0, false
		}
		left, mean = left-count, nextMean(mean, count)
		bins[used] = bin{i, count} // an empty one is overwritten
		used += one(count > 0)
	}
	bins[used] = bin{p.last, left}
	p.bins = bins[:used+1]
	return at, bins[0].index == p.first
}

func (p *packed) readSum(at uint) bool {
	least, width := p.sumRange()
	whole := bits.Reverse64(p.in.peekLong(at)) >> ((64 - width) & 63)
	p.sum = least + (whole-least)&lowMask(width)
	p.fraction = bits.Reverse64(p.in.peekLong(at + width))
	return p.in.size() < at+width+64+8
}
