package sketch

import (
	"encoding/binary"
	"math/bits"
	"slices"
)

// The Elias-Fano payload holds the bin of every value, as sorted cell numbers x[0] ≤ … ≤ x[n-1]
// (see cells.go) between low and low+span. The outermost values of a heavy tail lie far apart, and
// would lengthen the bitmap for all others. So the t lowest and the t highest values, called the
// tails, are written first as gaps, from the outside in. t is at most 16.
//
//	+----------------+------------------+----------------------+
//	| gaps of the t  | low l bits of    | bitmap: bit          |
//	| lowest, then   | each of the      | (y>>l)+k is set for  |
//	| the t highest, | n-2t others, y = | the k-th of them     |
//	| Rice codes     | x - x[t-1]       |                      |
//	+----------------+------------------+----------------------+
//
// Each of the three sections is padded to a whole byte. t and l are derived from n, low and span.

const (
	// maxEliasFanoValues is the maximum number of values in an Elias-Fano payload. It takes more than one
	// bit per value, so beyond a few thousand values the Rice payload is smaller.
	maxEliasFanoValues = 1 << 16

	// maxTailValues is the maximum number of lowest values, and of highest values, that are written
	// as gaps instead of in the bitmap.
	maxTailValues = 16
)

// outermostValues holds the cell numbers of the lowest or of the highest values, from the outside
// in.
type outermostValues [maxTailValues]uint32

// tailValueCount returns how many of the lowest of n values, and how many of the highest, are
// written as gaps instead of in the bitmap.
func tailValueCount(n int) int { return min(n/32, maxTailValues) }

// expectedTailGap returns the expected gap before the outermost value, which seeds the Rice
// parameter for the following gaps.
func expectedTailGap(span uint32) runningMean { return runningMean(span) >> 2 }

// chooseLowBitCount chooses the number l of low bits for n values within span: the smallest for which one
// more bit would not shorten the payload. It also returns the sizes in bytes of the low bits and of
// the bitmap.
func chooseLowBitCount(n int, span uint32) (l uint, low, high int) {
	low, high = 0, (n+int(span)+7)/8
	for {
		lower, higher := (n*int(l+1)+7)/8, (n+int(span>>(l+1))+7)/8
		if lower+higher >= low+high {
			return l, low, high
		}
		l, low, high = l+1, lower, higher
	}
}

// eliasFanoPlan holds the parameters and sizes of an Elias-Fano payload before it is written.
type eliasFanoPlan struct {
	innerValueCount               int             // number of values that are encoded as low bits and bitmap
	tailValueCount                int             // number of values at each end that are written as gaps
	lowestValues, highestValues   outermostValues // cell numbers of the lowest and of the highest values
	lowestCell, highestCell       uint32
	firstInnerCell, lastInnerCell uint32 // bounds of the cell numbers in the bitmap
	lowBitCount                   uint
	lowBitsBytes, bitmapBytes     int
	sizeBytes                     int // size of the whole payload
}

// planEliasFano computes the parameters and the size of the payload for count values.
func planEliasFano(bins []bin, count int, low, span uint32) (p eliasFanoPlan) {
	p.tailValueCount = tailValueCount(count)
	p.innerValueCount = count - 2*p.tailValueCount
	p.lowestCell, p.highestCell = low, low+span
	p.firstInnerCell, p.lastInnerCell = p.lowestCell, p.highestCell
	if p.tailValueCount > 0 {
		gapBits := uint(0)
		gap := expectedTailGap(span)
		for k, at := 0, 0; k < p.tailValueCount; at++ {
			for end := k + int(min(bins[at].count, uint64(p.tailValueCount-k))); k < end; k++ {
				v := uint32(bins[at].index)
				gapBits += riceLength(uint64(v-p.firstInnerCell), gap.riceParameter())
				gap = gap.next(uint64(v - p.firstInnerCell))
				p.firstInnerCell, p.lowestValues[k] = v, v
			}
		}
		gap = expectedTailGap(span)
		for k, at := 0, len(bins)-1; k < p.tailValueCount; at-- {
			for end := k + int(min(bins[at].count, uint64(p.tailValueCount-k))); k < end; k++ {
				v := uint32(bins[at].index)
				gapBits += riceLength(uint64(p.lastInnerCell-v), gap.riceParameter())
				gap = gap.next(uint64(p.lastInnerCell - v))
				p.lastInnerCell, p.highestValues[k] = v, v
			}
		}
		p.sizeBytes = int(gapBits+7) / 8
	}
	p.lowBitCount, p.lowBitsBytes, p.bitmapBytes = chooseLowBitCount(p.innerValueCount, p.lastInnerCell-p.firstInnerCell)
	p.sizeBytes += p.lowBitsBytes + p.bitmapBytes
	return p
}

// appendPayload writes the planned payload to b. It modifies bins.
func (p *eliasFanoPlan) appendPayload(b []byte, bins []bin, tmp *scratchBuffers) []byte {
	b = slices.Grow(b, p.sizeBytes+8) // 8 spare bytes, because whole words are stored
	if p.tailValueCount > 0 {
		w := bitWriter{output: b}
		writeTailValues(&w, p.lowestValues[:p.tailValueCount], p.lowestCell, p.highestCell)
		// Only gaps are written, so complement the highest values to turn their descending order
		// into an ascending one.
		for k := range p.highestValues[:p.tailValueCount] {
			p.highestValues[k] = ^p.highestValues[k]
		}
		writeTailValues(&w, p.highestValues[:p.tailValueCount], ^p.highestCell, ^p.lowestCell)
		b = w.flush()
		bins = removeTailValues(bins, uint64(p.tailValueCount))
	}
	if p.lowBitCount > 0 {
		b = appendLowBits(b, bins, p.firstInnerCell, p.lowBitCount)
	}
	return appendBitmap(b, bins, p.firstInnerCell, p.lowBitCount, p.bitmapBytes, tmp)
}

// writeTailValues writes the gaps between ascending values, starting from low.
func writeTailValues(w *bitWriter, values []uint32, low, high uint32) {
	gap := expectedTailGap(high - low)
	for _, v := range values {
		w.writeRice(uint64(v-low), gap.riceParameter())
		gap = gap.next(uint64(v - low))
		low = v
	}
}

// removeTailValues removes the t lowest and the t highest values from bins.
func removeTailValues(bins []bin, t uint64) []bin {
	n := t
	for ; n >= bins[0].count; bins = bins[1:] {
		n -= bins[0].count
	}
	bins[0].count -= n
	last := len(bins) - 1
	for n = t; n >= bins[last].count; last-- {
		n -= bins[last].count
	}
	bins[last].count -= n
	return bins[:last+1]
}

// appendLowBits appends the lowest l bits of each value's distance from low.
func appendLowBits(b []byte, bins []bin, low uint32, l uint) []byte {
	mask := uint64(1)<<(l&63) - 1
	acc, n := uint64(0), uint(0)
	for _, x := range bins {
		v := uint64(uint32(x.index)-low) & mask
		for range x.count {
			acc |= v << (n & 63)
			if n += l; n >= 32 {
				b = binary.LittleEndian.AppendUint32(b, uint32(acc))
				acc >>= 32
				n -= 32
			}
		}
	}
	for ; n > 0; n -= min(n, 8) {
		b = append(b, byte(acc))
		acc >>= 8
	}
	return b
}

// appendBitmap appends the bitmap that encodes the high bits of each value's distance from low.
func appendBitmap(b []byte, bins []bin, low uint32, l uint, size int, tmp *scratchBuffers) []byte {
	n := size/8 + 2 // setBitmapRuns also stores the word after the last one
	if cap(tmp.wordBuffer) < n {
		tmp.wordBuffer = make([]uint64, n)
	}
	words := tmp.wordBuffer[:n]
	clear(words)
	setBitmapRuns(words, bins, low, l)
	b = slices.Grow(b, size+8)
	end := len(b) + size
	for _, word := range words[:(size+7)/8] {
		b = binary.LittleEndian.AppendUint64(b, word)
	}
	return b[:end]
}

// setBitmapRuns sets the bitmap's one bits, a run for each bin. It stores the current word after every
// run, which avoids a branch on whether the next run starts in another word.
func setBitmapRuns(words []uint64, bins []bin, low uint32, l uint) {
	word, k, at := uint64(0), uint64(0), uint64(0) // word holds the bits of words[at]; k counts the values so far
	for i := range bins {
		bit, n := uint64((uint32(bins[i].index)-low)>>(l&31))+k, bins[i].count
		k += n
		if bit>>6 != at {
			word = 0
		}
		at = bit >> 6
		bit &= 63
		if bit+n >= 64 {
			words[at] = word | ^uint64(0)<<bit
			n -= 64 - bit
			for at++; n >= 64; at++ {
				words[at] = ^uint64(0)
				n -= 64
			}
			word, bit = 0, 0
		}
		word |= (1<<(n&63) - 1) << (bit & 63)
		words[at] = word
	}
}

// readEliasFano decodes the payload and returns the rest of b. On success the values are sorted,
// lie between the lowest and the highest bin, occupy at most MaxBins bins, and were encoded
// canonically. If merging is set, most values are left as a list or a bitmap, which is faster than
// grouping them into bins.
func (p *decodedSignBins) readEliasFano(tmp *scratchBuffers, b []byte, merging bool) (rest []byte, ok bool) {
	count, low, high := int(p.valueCount-2), p.lowestCell, p.lowestCell+p.cellSpan
	bins := tmp.sizedBins(min(count, MaxBins))
	t := tailValueCount(count)
	n := count - 2*t
	var highs outermostValues
	used := 0 // number of elements of bins that are filled
	if t > 0 {
		var lows outermostValues
		if b, ok = readTailValues(lows[:t], highs[:t], b, low, high); !ok {
			return nil, false
		}
		low, high = lows[t-1], highs[t-1]
		used = len(appendValuesAsBins(bins[:0], lows[:t]))
	}
	l, lower, bitmap := chooseLowBitCount(n, high-low)
	if lower+bitmap > len(b) {
		return nil, false
	}
	rest = b[lower+bitmap:]
	set := b[lower : lower+bitmap]
	switch {
	case !hasZeroPadding(b[:lower], uint(n)*l):
		return nil, false
	case l == 0 && !merging:
		// There are no low bits, as in most sketches of a thousand values.
		used, ok = readBitmapAsBins(bins, used, set, n, low, high)
	case l == 0:
		p.eliasFanoBitmap, p.firstBitmapCell, p.bitmapCellCount = set, low, high-low+1
		ok = isValidBitmap(set, n, high-low)
	default:
		values := resizeValues(&tmp.cellNumbers, n)
		if ok = readBitmap(values, set); ok && merging {
			p.ungroupedCells, ok = values, addLowBits(values, b, l, low, high)
		} else if ok {
			used, ok = readLowBits(bins, used, values, b, l, low, high)
		}
	}
	if !ok {
		return nil, false
	}
	for k := t - 1; k >= 0; k-- {
		if bins[used-1].index != int32(highs[k]) {
			if used == len(bins) {
				return nil, false
			}
			bins[used] = bin{int32(highs[k]), 0}
			used++
		}
		bins[used-1].count++
	}
	p.bins = bins[:used]
	return rest, true
}

// isValidBitmap reports whether a bitmap encodes exactly n values, none above span.
func isValidBitmap(bitmap []byte, n int, span uint32) bool {
	end := len(bitmap)
	for end > 0 && bitmap[end-1] == 0 {
		end--
	}
	if end == 0 {
		return false
	}
	// The largest value is the position of the last one bit minus the n-1 one bits before it.
	greatest := end*8 - bits.LeadingZeros8(bitmap[end-1]) - n
	for ; len(bitmap) >= 8; bitmap = bitmap[8:] {
		n -= bits.OnesCount64(binary.LittleEndian.Uint64(bitmap))
	}
	return n == bits.OnesCount64(loadPartialWord(bitmap)) && greatest <= int(span)
}

// appendValuesAsBins appends sorted values as bins.
func appendValuesAsBins(bins []bin, values []uint32) []bin {
	for _, v := range values {
		bins = addBin(bins, bin{int32(v), 1})
	}
	return bins
}

// readTailValues decodes the lowest and the highest values, which are written as gaps, and returns
// the rest of b.
func readTailValues(lows, highs []uint32, b []byte, low, high uint32) (rest []byte, ok bool) {
	r := bitReader{input: b}
	start := expectedTailGap(high - low)
	gap := start
	for k := range lows {
		v := r.readRice(gap.riceParameter())
		gap = gap.next(v)
		if v > uint64(high-low) {
			return nil, false
		}
		low += uint32(v)
		lows[k] = low
	}
	gap = start
	for k := range highs {
		v := r.readRice(gap.riceParameter())
		gap = gap.next(v)
		if v > uint64(high-low) {
			return nil, false
		}
		high -= uint32(v)
		highs[k] = high
	}
	return r.remainingBytes()
}

// readBitmapAsBins decodes a bitmap of n values between the cell numbers low and high, and appends
// them to bins[:used], whose last bin has the number low. Each run of one bits is a bin. The number
// of zero bits before the run is the bin's distance from low. The starts and ends of a word's runs
// are kept in two masks, so that decoding one run does not depend on the previous run.
func readBitmapAsBins(bins []bin, used int, bitmap []byte, n int, low, high uint32) (int, bool) {
	left := uint64(n)
	joins := uint64(0) // 1 if a run at the start of the word continues the last bin
	if used > 0 {
		joins = 1
	}
	for at := low; len(bitmap) > 0; at += 64 {
		var word uint64
		word, bitmap = loadWord(bitmap)
		starts, ends := word&^(word<<1), word&^(word>>1)
		joins &= word
		from, before := used-int(joins), uint64(0)
		if joins > 0 {
			before = bins[from].count
		}
		used = from + bits.OnesCount64(starts)
		if used > len(bins) {
			return 0, false
		}
		runs := bins[from:used]
		cell := at - (uint32(n) - uint32(left))
		for k := range runs {
			if starts == 0 || ends == 0 {
				break // unreachable; it lets the compiler omit the zero checks below
			}
			start := uint32(bits.TrailingZeros64(starts))
			length := uint32(bits.TrailingZeros64(ends)) - start + 1
			starts &= starts - 1
			ends &= ends - 1
			runs[k] = bin{int32(cell + start), uint64(length)}
			cell -= length
		}
		left -= uint64(bits.OnesCount64(word))
		if joins > 0 {
			runs[0].count += before
		}
		joins = word >> 63
	}
	return used, left == 0 && used > 0 && uint32(bins[used-1].index) <= high
}

// loadWord returns the first eight bytes of b as a word, padded with zeros if b is shorter, and the
// rest of b.
func loadWord(b []byte) (word uint64, rest []byte) {
	if len(b) >= 8 {
		return binary.LittleEndian.Uint64(b), b[8:]
	}
	return loadPartialWord(b), nil
}

// loadPartialWord returns fewer than eight bytes as a word.
func loadPartialWord(b []byte) (word uint64) {
	for k, x := range b {
		word |= uint64(x) << (8 * k & 63)
	}
	return word
}

// readBitmap sets values[k] to the position of the k-th one bit, minus k. It returns false unless
// exactly len(values) bits are set.
func readBitmap(values []uint32, bitmap []byte) bool {
	for at := uint32(0); len(bitmap) > 0; {
		var word uint64
		word, bitmap = loadWord(bitmap)
		n := bits.OnesCount64(word)
		if n > len(values) {
			return false
		}
		// A value is the position of its bit minus the number of one bits before it. The variable
		// at holds that difference for the start of this word.
		for j := range values[:n] {
			values[j] = at + uint32(bits.TrailingZeros64(word)) - uint32(j)
			word &= word - 1
		}
		values = values[n:]
		at += 64 - uint32(n)
	}
	return len(values) == 0
}

// addLowBits completes each value with its l low bits from b, and adds low. It returns false if the
// values are not sorted or exceed high.
func addLowBits(values []uint32, b []byte, l uint, low, high uint32) bool {
	mask := uint64(1)<<(l&31) - 1
	previous, bit, unsorted := low, uint(0), uint32(0)
	for k, v := range values {
		v = low + v<<(l&31) + uint32(loadBits(b, bit)&mask)
		bit += l
		unsorted |= v - previous
		previous = v
		values[k] = v
	}
	return unsorted>>31 == 0 && previous <= high
}

// readLowBits completes each value with its l low bits from b, adds low, and appends the values to
// bins[:used], whose last bin has the number low. It returns false if the values are not sorted,
// exceed high or need too many bins.
func readLowBits(bins []bin, used int, values []uint32, b []byte, l uint, low, high uint32) (int, bool) {
	mask := uint64(1)<<(l&31) - 1
	last, cell, n := used-1, ^uint32(0), uint64(0)
	if used > 0 {
		cell, n = low, bins[last].count
	}
	bit, unsorted := uint(0), uint32(0)
	for _, v := range values {
		v = low + v<<(l&31) + uint32(loadBits(b, bit)&mask)
		bit += l
		// Cell numbers are far below 2^31, so bit 31 of the difference reveals a decrease.
		unsorted |= v - cell
		// 1 if v is in the same bin as the previous value, else 0; a branch would be unpredictable
		same := (uint64(v-cell) - 1) >> 63
		last += 1 - int(same)
		n = n&-same + 1
		cell = v
		if uint(last) >= uint(len(bins)) {
			return 0, false
		}
		bins[last] = bin{int32(v), n}
	}
	return last + 1, unsorted>>31 == 0 && cell <= high
}

// hasZeroPadding reports whether the bits from position n to the end of their byte are zero.
func hasZeroPadding(b []byte, n uint) bool { return n%8 == 0 || b[n/8]>>(n%8) == 0 }

// loadBits returns at least 32 bits of b, starting at the given bit. Bits past the end are zero.
func loadBits(b []byte, bit uint) uint64 {
	if at := bit >> 3; at+8 <= uint(len(b)) {
		return binary.LittleEndian.Uint64(b[at:]) >> (bit & 7)
	}
	return loadPartialWord(b[bit>>3:]) >> (bit & 7)
}
