package sketch

import (
	"encoding/binary"
	"math/bits"
)

// readEliasFano decodes the payload and returns the rest of b. On success the values are sorted,
// lie within the outermost cells, occupy at most MaxBins bins, and were encoded canonically. If
// merging is set, the values between the tails are left as a list or a bitmap instead of being
// grouped into bins, which is faster.
func (p *encodedSide) readEliasFano(tmp *scratch, b []byte, merging bool) (rest []byte, ok bool) {
	count, low, high := int(p.count-2), p.low, p.low+p.span
	bins := tmp.sizedBins(min(count, MaxBins))
	t := tailLength(count)
	n := count - 2*t
	var highs tail
	used := 0 // number of elements of bins that are filled
	if t > 0 {
		var lows tail
		if b, ok = readTails(lows[:t], highs[:t], b, low, high); !ok {
			return nil, false
		}
		low, high = lows[t-1], highs[t-1]
		used = len(appendValues(bins[:0], lows[:t]))
	}
	l, lower, bitmap := lowBits(n, high-low)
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
		used, ok = readRuns(bins, used, set, n, low, high)
	case l == 0:
		p.bitmap, p.first, p.cellsLeft = set, low, high-low+1
		ok = isValidBitmap(set, n, high-low)
	default:
		values := resizeValues(&tmp.values, n)
		if ok = readBitmap(values, set); ok && merging {
			p.values, ok = values, addLowBits(values, b, l, low, high)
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
	// the last value is its bit position minus the n-1 one bits before it
	greatest := end*8 - bits.LeadingZeros8(bitmap[end-1]) - n
	for ; len(bitmap) >= 8; bitmap = bitmap[8:] {
		n -= bits.OnesCount64(binary.LittleEndian.Uint64(bitmap))
	}
	return n == bits.OnesCount64(lastWord(bitmap)) && greatest <= int(span)
}

// appendValues appends sorted values as bins.
func appendValues(bins []bin, values []uint32) []bin {
	for _, v := range values {
		bins = addBin(bins, bin{int32(v), 1})
	}
	return bins
}

// readTails decodes the lower and upper tail, and returns the rest of b.
func readTails(lows, highs []uint32, b []byte, low, high uint32) (rest []byte, ok bool) {
	r := bitReader{b: b}
	start := tailGap(high - low)
	gap := start
	for k := range lows {
		v := r.rice(gap.k())
		gap = gap.next(v)
		if v > uint64(high-low) {
			return nil, false
		}
		low += uint32(v)
		lows[k] = low
	}
	gap = start
	for k := range highs {
		v := r.rice(gap.k())
		gap = gap.next(v)
		if v > uint64(high-low) {
			return nil, false
		}
		high -= uint32(v)
		highs[k] = high
	}
	return r.rest()
}

// readRuns decodes a bitmap of n values between low and high, and appends them to bins[:used],
// whose last bin is in cell low. Each run of one bits is a bin, and the number of zero bits before
// it is its cell. The starts and ends of a word's runs are kept in two masks, so that decoding one
// run does not depend on the previous one.
func readRuns(bins []bin, used int, bitmap []byte, n int, low, high uint32) (int, bool) {
	left := uint64(n)
	joins := uint64(0) // 1 if a run at the start of the word continues the last bin
	if used > 0 {
		joins = 1
	}
	for at := low; len(bitmap) > 0; at += 64 {
		var word uint64
		word, bitmap = nextWord(bitmap)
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

// nextWord returns the first eight bytes of b as a word, padded with zeros if b is shorter, and the
// rest of b.
func nextWord(b []byte) (word uint64, rest []byte) {
	if len(b) >= 8 {
		return binary.LittleEndian.Uint64(b), b[8:]
	}
	return lastWord(b), nil
}

// lastWord returns fewer than eight bytes as a word.
func lastWord(b []byte) (word uint64) {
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
		word, bitmap = nextWord(bitmap)
		n := bits.OnesCount64(word)
		if n > len(values) {
			return false
		}
		// A value is its bit's position minus the number of one bits before it; at accounts for
		// earlier words.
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
// bins[:used], whose last bin is in cell low. It returns false if the values are not sorted, exceed
// high or need too many bins.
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
		same := (uint64(v-cell) - 1) >> 63 // 1 for a repeated cell, else 0; a branch would be unpredictable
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
	return lastWord(b[bit>>3:]) >> (bit & 7)
}
