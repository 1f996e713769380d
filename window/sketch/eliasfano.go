package sketch

import (
	"encoding/binary"
	"slices"
)

// The Elias-Fano payload holds the sorted cell numbers x[0] ≤ … ≤ x[n-1] of all values, including
// repeats, between low and low+span. The outermost values of a heavy tail lie far apart, and would
// lengthen the bitmap for all others. So up to 16 values on each side are written first as gaps,
// from the outside in.
//
//	+----------------+------------------+----------------------+
//	| gaps of the t  | low l bits of    | bitmap: bit          |
//	| lowest, then   | each of the      | (y>>l)+k is set for  |
//	| the t highest, | n-2t others, y = | the k-th of them     |
//	| Rice codes     | x - x[t-1]       |                      |
//	+----------------+------------------+----------------------+
//
// Each of the three sections is padded to a whole byte. t and l are derived from n and the bounds.

const (
	// maxEliasFano is the maximum number of values in an Elias-Fano payload. It takes more than one
	// bit per value, so beyond a few thousand values the Rice payload is smaller.
	maxEliasFano = 1 << 16

	// maxTail is the maximum number of values on each side that are written as gaps.
	maxTail = 16
)

// tail holds the outermost values of one side, from the outside in.
type tail [maxTail]uint32

// tailLength returns how many of n values on each side are written as gaps.
func tailLength(n int) int { return min(n/32, maxTail) }

// tailGap returns the expected size of the first gap of a tail, which seeds the Rice parameter.
func tailGap(span uint32) runningMean { return runningMean(span) >> 2 }

// lowBits chooses the number l of low bits for n values within span: the smallest for which one
// more bit would not shorten the payload. It also returns the sizes in bytes of the low bits and of
// the bitmap.
func lowBits(n int, span uint32) (l uint, low, high int) {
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
	n                         int  // number of values between the two tails
	t                         int  // number of values in each tail
	lowTail, highTail         tail // cell numbers of the lower and upper tail
	low, high                 uint32
	first, last               uint32 // bounds of the cell numbers between the tails
	l                         uint
	lowBitsBytes, bitmapBytes int // sizes in bytes of the low bits and of the bitmap
	sizeBytes                 int // size in bytes of the whole payload
}

// planEliasFano computes the parameters and the size of the payload for count values.
func planEliasFano(bins []bin, count int, low, span uint32) (p eliasFanoPlan) {
	p.t = tailLength(count)
	p.n = count - 2*p.t
	p.low, p.high = low, low+span
	p.first, p.last = p.low, p.high
	if p.t > 0 {
		gapBits := uint(0)
		gap := tailGap(span)
		for k, at := 0, 0; k < p.t; at++ {
			for end := k + int(min(bins[at].count, uint64(p.t-k))); k < end; k++ {
				v := uint32(bins[at].index)
				gapBits += riceLength(uint64(v-p.first), gap.k())
				gap = gap.next(uint64(v - p.first))
				p.first, p.lowTail[k] = v, v
			}
		}
		gap = tailGap(span)
		for k, at := 0, len(bins)-1; k < p.t; at-- {
			for end := k + int(min(bins[at].count, uint64(p.t-k))); k < end; k++ {
				v := uint32(bins[at].index)
				gapBits += riceLength(uint64(p.last-v), gap.k())
				gap = gap.next(uint64(p.last - v))
				p.last, p.highTail[k] = v, v
			}
		}
		p.sizeBytes = int(gapBits+7) / 8
	}
	p.l, p.lowBitsBytes, p.bitmapBytes = lowBits(p.n, p.last-p.first)
	p.sizeBytes += p.lowBitsBytes + p.bitmapBytes
	return p
}

// append writes the planned payload to b. It modifies bins.
func (p *eliasFanoPlan) append(b []byte, bins []bin, tmp *scratch) []byte {
	b = slices.Grow(b, p.sizeBytes+8) // 8 spare bytes, because whole words are stored
	if p.t > 0 {
		w := bitWriter{b: b}
		writeTail(&w, p.lowTail[:p.t], p.low, p.high)
		// Only distances are written, so complement the upper tail to make it ascend.
		for k := range p.highTail[:p.t] {
			p.highTail[k] = ^p.highTail[k]
		}
		writeTail(&w, p.highTail[:p.t], ^p.high, ^p.low)
		b = w.flush()
		bins = removeTails(bins, uint64(p.t))
	}
	if p.l > 0 {
		b = appendLowBits(b, bins, p.first, p.l)
	}
	return appendBitmap(b, bins, p.first, p.l, p.bitmapBytes, tmp)
}

// writeTail writes the gaps between ascending values, starting from low.
func writeTail(w *bitWriter, values []uint32, low, high uint32) {
	gap := tailGap(high - low)
	for _, v := range values {
		w.rice(uint64(v-low), gap.k())
		gap = gap.next(uint64(v - low))
		low = v
	}
}

// removeTails removes the t lowest and the t highest values from bins.
func removeTails(bins []bin, t uint64) []bin {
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
func appendBitmap(b []byte, bins []bin, low uint32, l uint, size int, tmp *scratch) []byte {
	n := size/8 + 2 // setRuns also stores the word after the last one
	if cap(tmp.words) < n {
		tmp.words = make([]uint64, n)
	}
	words := tmp.words[:n]
	clear(words)
	setRuns(words, bins, low, l)
	b = slices.Grow(b, size+8)
	end := len(b) + size
	for _, word := range words[:(size+7)/8] {
		b = binary.LittleEndian.AppendUint64(b, word)
	}
	return b[:end]
}

// setRuns sets the bitmap's one bits, a run for each bin. It stores the current word after every
// run, which avoids a branch on whether the next run starts in another word.
func setRuns(words []uint64, bins []bin, low uint32, l uint) {
	word, k, at := uint64(0), uint64(0), uint64(0) // word holds the bits of words[at]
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
