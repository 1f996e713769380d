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
//	count   Rice(0) of its length in bits less 1, then its bits below the highest
//	first   zigzag of the lowest bin's index less that of packedOrigin: 6 low bits in the
//	        first byte, the others as Rice(scale-3), or Rice(0) below scale 3
//	span    the highest index less the lowest: Rice(scale), or Rice(scale+1) from 4 values
//	        on. Missing for one value.
//	bins    missing if span is 0. With up to denseRatio values a bin, the gap from each
//	        value's bin to the next one's, except the last, as Rice(gapParameter). With
//	        more, each bin's count, except the last, as a difference: see countModel.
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

	// denseRatio is the number of values a bin above which counts are shorter than gaps.
	denseRatio = 3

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

	in bitReader
}

func (p *packed) scale() uint { return uint(maxScale - p.shift) }

func (p *packed) origin() int32 { return packedOrigin << p.scale() }

func (p *packed) firstParameter() uint { return max(p.scale(), 3) - 3 }

func (p *packed) spanParameter() uint { return p.scale() + uint(one(p.count >= 4)) }

func (p *packed) span() uint64 { return uint64(p.last - p.first) }

func (p *packed) dense() bool { return p.count > denseRatio*p.span() }

// gapParameter is about the binary logarithm of the mean gap, rounded down.
func (p *packed) gapParameter() uint {
	return uint(bits.Len32(uint32(p.span()) / uint32(p.count) >> 1))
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
	top, shift := p.last>>p.scale()+63-sumPoint, p.shift&15
	for _, b := range p.bins {
		i := b.index << shift
		least += thresholds[uint8(i)] >> uint(min(top-i>>maxScale, 63)) * b.count
	}
	// Each bound was rounded down by less than 1, and an upper bound exceeds the lower one
	// by a fixed part of it.
	room := least + p.count
	if shift < maxScale {
		room, _ = bits.Mul64(room, thresholds[1<<shift]<<1)
	}
	return least - least>>19, uint(bits.Len64(room + p.count + least>>17))
}

// countModel predicts the count of a bin from those of the bins before it.
type countModel struct{ previous, expected uint64 }

// parameter returns the Rice parameter for the zigzag of a count less the expected one.
// Counts scatter by about their square root.
func (m *countModel) parameter() uint { return uint(bits.Len64(m.expected)+1) / 2 }

func (m *countModel) update(count uint64) { m.expected = count }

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
	length := uint(bits.Len64(p.count)) - 1
	w.rice(uint64(length), 0)
	w.put(p.count&^(1<<length), length)
	w.rice(first>>packedFirstBits, p.firstParameter())
	if p.count > 1 {
		w.rice(p.span(), p.spanParameter())
	}
}

func (p *packed) writeBins(w *bitWriter) {
	if p.dense() {
		var model countModel
		for i, bins := p.first, p.bins; i < p.last; i++ {
			count := uint64(0)
			if bins[0].index == i {
				count, bins = bins[0].count, bins[1:]
			}
			w.rice(foldSign(int64(count-model.expected)), model.parameter())
			model.update(count)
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

// readCount reads b up to the count, and reports whether that much is well formed.
func (p *packed) readCount(b []byte) bool {
	r := &p.in
	r.b, r.pos = b, 1
	p.coarseness, p.shift = usualCoarseness, usualShift
	if b[0]&packedUsual == 0 {
		p.coarseness, p.shift = uint8(r.take(2)), uint8(r.take(4))
	}
	length := r.rice(0)
	if length >= packedCountBits {
		return false
	}
	p.count = 1<<length | r.takeLong(uint(length))
	return !r.bad && p.coarseness <= p.shift && p.shift <= maxScale
}

// readHeader reads b up to the bins.
func (p *packed) readHeader(b []byte) error {
	if !p.readCount(b) {
		return errPacked
	}
	r := &p.in
	first, span := r.rice(p.firstParameter()), uint64(0)
	if p.count > 1 {
		span = r.rice(p.spanParameter())
	}
	p.first = p.origin() + int32(unfoldSign(first<<packedFirstBits|uint64(b[0])&(1<<packedFirstBits-1)))
	p.last = p.first + int32(span)
	if r.bad || first|span >= 1<<20 || !p.inRange() { // the second keeps the indexes from overflowing
		return errPacked
	}
	return nil
}

// read reads b, with the bins in tmp.
func (p *packed) read(b []byte, tmp *scratch) error {
	if err := p.readHeader(b); err != nil {
		return err
	}
	var ok bool
	if p.dense() {
		ok = p.readCounts(tmp)
	} else {
		ok = p.readGaps(tmp)
	}
	if !ok || p.in.bad || !p.readSum() {
		return errPacked
	}
	return nil
}

func (p *packed) readGaps(tmp *scratch) bool {
	bins := tmp.sizedBins(int(p.count))
	k, at := p.gapParameter(), p.first
	bins[0], bins[len(bins)-1] = bin{p.first, 1}, bin{p.last, 1}
	for i := 1; i < len(bins)-1; i++ {
		gap := p.in.rice(k)
		if gap > uint64(p.last-at) {
			return false
		}
		at += int32(gap)
		bins[i] = bin{at, 1}
	}
	p.bins = bins
	return true
}

func (p *packed) readCounts(tmp *scratch) bool {
	bins := tmp.sizedBins(int(p.span()) + 1)
	var model countModel
	used, left := 0, p.count
	for i := p.first; i < p.last; i++ {
		count := model.expected + uint64(unfoldSign(p.in.rice(model.parameter())))
		if count >= left {
			return false
		}
		left -= count
		model.update(count)
		bins[used] = bin{i, count} // an empty one is overwritten
		used += int(one(count > 0))
	}
	bins[used] = bin{p.last, left}
	p.bins = bins[:used+1]
	return bins[0].index == p.first
}

func (p *packed) readSum() bool {
	least, width := p.sumRange()
	whole := bits.Reverse64(p.in.takePadded(width)) >> (64 - width)
	p.sum = least + (whole-least)&(1<<width-1)
	p.fraction = bits.Reverse64(p.in.takePadded(32) | p.in.takePadded(32)<<32)
	return p.in.pos == len(p.in.b) && p.in.n < 8 && p.in.acc == 0
}
