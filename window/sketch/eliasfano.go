package sketch

import (
	"encoding/binary"
	"math/bits"
	"slices"
)

// The Elias-Fano payload lists one number per value: the index of the value's bin, as defined in
// encoded_index.go. The n indexes are sorted, x[0] ≤ … ≤ x[n-1].
//
// Outliers lie far apart, and would lengthen the bitmap. So the t lowest and the t highest values,
// called the tails, are written separately. Each is written as the gap from its outer neighbour. t
// is at most 16.
//
//	+----------------+------------------+----------------------+
//	| gaps of the t  | low l bits of    | bitmap: bit          |
//	| lowest, then   | each of the      | (y>>l)+k is set for  |
//	| the t highest, | n-2t others, y = | the k-th of them     |
//	| Rice codes     | x - x[t-1]       |                      |
//	+----------------+------------------+----------------------+
//
// Each of the three sections is padded to a whole byte. t and l are not written: the decoder
// derives them from n and the range of the indexes.

const (
	// maxEliasFanoValues is the maximum number of values in an Elias-Fano payload. Elias-Fano needs
	// more than one bit per value, so Rice coding is smaller beyond a few thousand values.
	maxEliasFanoValues = 1 << 16

	// maxTailValues is the maximum number of lowest values, and of highest values, that are written
	// as gaps instead of in the bitmap.
	maxTailValues = 16
)

// outermostValues holds the encoded bin indexes of the lowest or of the highest values, outermost
// first.
type outermostValues [maxTailValues]uint32

// tailValueCount returns the number of outliers at each end of n sorted values. Outliers are
// encoded separately, to keep the Elias-Fano bitmap short.
func tailValueCount(n int) int { return min(n/32, maxTailValues) }

// initialMeanTailGap returns the starting value for the running mean of the gaps between outliers.
// That mean selects the Rice parameter of each gap.
func initialMeanTailGap(span uint32) runningMean { return runningMean(span) >> 2 }

// chooseLowBitCount chooses l, the number of low bits that Elias-Fano stores directly for each of n
// values. It raises l for as long as that shortens the payload. It also returns the sizes in bytes
// of the low bits and of the bitmap.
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
	// number of values in the bitmap: all but the outliers at both ends
	bitmapValueCount int
	tailValueCount   int // number of values at each end that are written as gaps
	// encoded bin indexes of the outermost values, which are written as gaps
	lowestValues, highestValues                     outermostValues
	lowestEncodedIndex, highestEncodedIndex         uint32
	bitmapFirstEncodedIndex, bitmapLastEncodedIndex uint32 // bins at which the bitmap starts and ends
	lowBitCount                                     uint
	lowBitsBytes, bitmapBytes                       int
	sizeBytes                                       int // size of the whole payload
}

// planEliasFano computes the parameters and the size of the Elias-Fano payload for bins, without
// writing it.
func planEliasFano(bins []bin, numValues int, low, span uint32) (p eliasFanoPlan) {
	p.tailValueCount = tailValueCount(numValues)
	p.bitmapValueCount = numValues - 2*p.tailValueCount
	p.lowestEncodedIndex, p.highestEncodedIndex = low, low+span
	p.bitmapFirstEncodedIndex, p.bitmapLastEncodedIndex = p.lowestEncodedIndex, p.highestEncodedIndex
	if p.tailValueCount > 0 {
		gapBits := uint(0)
		gap := initialMeanTailGap(span)
		for k, at := 0, 0; k < p.tailValueCount; at++ {
			for end := k + int(min(bins[at].count, uint64(p.tailValueCount-k))); k < end; k++ {
				v := uint32(bins[at].index)
				gapBits += riceLength(uint64(v-p.bitmapFirstEncodedIndex), gap.riceParameter())
				gap = gap.next(uint64(v - p.bitmapFirstEncodedIndex))
				p.bitmapFirstEncodedIndex, p.lowestValues[k] = v, v
			}
		}
		gap = initialMeanTailGap(span)
		for k, at := 0, len(bins)-1; k < p.tailValueCount; at-- {
			for end := k + int(min(bins[at].count, uint64(p.tailValueCount-k))); k < end; k++ {
				v := uint32(bins[at].index)
				gapBits += riceLength(uint64(p.bitmapLastEncodedIndex-v), gap.riceParameter())
				gap = gap.next(uint64(p.bitmapLastEncodedIndex - v))
				p.bitmapLastEncodedIndex, p.highestValues[k] = v, v
			}
		}
		p.sizeBytes = int(gapBits+7) / 8
	}
	p.lowBitCount, p.lowBitsBytes, p.bitmapBytes = chooseLowBitCount(p.bitmapValueCount, p.bitmapLastEncodedIndex-p.bitmapFirstEncodedIndex)
	p.sizeBytes += p.lowBitsBytes + p.bitmapBytes
	return p
}

// appendPayload appends the Elias-Fano payload of bins to b, using the parameters in p. It modifies
// bins.
func (p *eliasFanoPlan) appendPayload(b []byte, bins []bin, tmp *scratchBuffers) []byte {
	b = slices.Grow(b, p.sizeBytes+8) // 8 spare bytes, because whole words are stored
	if p.tailValueCount > 0 {
		w := bitWriter{output: b}
		writeTailValues(&w, p.lowestValues[:p.tailValueCount], p.lowestEncodedIndex, p.highestEncodedIndex)
		// The highest values are in descending order, but writeTailValues needs ascending ones.
		// Complementing their bits reverses the order and keeps the gaps.
		for k := range p.highestValues[:p.tailValueCount] {
			p.highestValues[k] = ^p.highestValues[k]
		}
		writeTailValues(&w, p.highestValues[:p.tailValueCount], ^p.highestEncodedIndex, ^p.lowestEncodedIndex)
		b = w.flush()
		bins = removeTailValues(bins, uint64(p.tailValueCount))
	}
	if p.lowBitCount > 0 {
		b = appendLowBits(b, bins, p.bitmapFirstEncodedIndex, p.lowBitCount)
	}
	return appendBitmap(b, bins, p.bitmapFirstEncodedIndex, p.lowBitCount, p.bitmapBytes, tmp)
}

// writeTailValues writes the gaps between ascending values, starting from low.
func writeTailValues(w *bitWriter, values []uint32, low, high uint32) {
	gap := initialMeanTailGap(high - low)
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

// appendLowBits appends the low-bits section of an Elias-Fano payload. For each value, it writes
// the lowest l bits of its bin index minus firstIndex.
func appendLowBits(b []byte, bins []bin, firstIndex uint32, l uint) []byte {
	mask := uint64(1)<<(l&63) - 1
	acc, n := uint64(0), uint(0)
	for _, x := range bins {
		v := uint64(uint32(x.index)-firstIndex) & mask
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

// appendBitmap appends the bitmap section of an Elias-Fano payload. For each value, the bitmap
// encodes the high bits of its bin index minus firstIndex.
func appendBitmap(b []byte, bins []bin, firstIndex uint32, l uint, size int, tmp *scratchBuffers) []byte {
	words := resize(&tmp.wordBuffer, size/8+2) // setBitmapRuns may write one word past the end
	clear(words)
	setBitmapRuns(words, bins, firstIndex, l)
	b = slices.Grow(b, size+8)
	end := len(b) + size
	for _, word := range words[:(size+7)/8] {
		b = binary.LittleEndian.AppendUint64(b, word)
	}
	return b[:end]
}

// setBitmapRuns writes the Elias-Fano bitmap, in which each bin is a run of one bits. It stores the
// current word after every bin, which avoids an unpredictable branch.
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

// readEliasFano decodes an Elias-Fano payload into p, and returns the rest of b. ok is false if the
// values are unsorted or out of range, fill more than MaxBins bins, or are not encoded canonically.
// If forMerge is set, it saves time by not grouping the values into bins.
func (p *decodedSignBins) readEliasFano(tmp *scratchBuffers, b []byte, forMerge bool) (rest []byte, ok bool) {
	count, low, high := int(p.valueCount-2), p.lowestEncodedIndex, p.lowestEncodedIndex+p.encodedIndexSpan
	bins := resize(&tmp.bins, min(count, MaxBins))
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
	case l == 0 && !forMerge:
		// There are no low bits, so the bitmap alone determines each value's bin. That is usual for
		// a sketch of a thousand values.
		used, ok = readBitmapAsBins(bins, used, set, n, low, high)
	case l == 0:
		p.eliasFanoBitmap, p.bitmapFirstEncodedIndex, p.bitmapBinCount = set, low, high-low+1
		ok = isValidBitmap(set, n, high-low)
	default:
		values := resize(&tmp.encodedIndexes, n)
		if ok = readValues(values, b[:lower+bitmap], lower, l, low) && values[n-1] <= high; ok && forMerge {
			p.encodedIndexPerValue = values
		} else if ok {
			used, ok = groupValues(bins, used, values)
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

// readTailValues decodes the bin indexes of the lowest and the highest values into lows and highs,
// and returns the rest of b. Each index is encoded as the gap from its outer neighbour.
func readTailValues(lows, highs []uint32, b []byte, low, high uint32) (rest []byte, ok bool) {
	r := bitReader{input: b}
	start := initialMeanTailGap(high - low)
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

// readBitmapAsBins decodes an Elias-Fano bitmap of n values, and appends their bins to bins[:used].
// The bitmap covers the bins from firstIndex to lastIndex. If used > 0, bins[used-1] must have the
// index firstIndex.
//
// Each run of 1s is one bin. The number of 0s before the run is the bin's distance from firstIndex.
func readBitmapAsBins(bins []bin, used int, bitmap []byte, n int, firstIndex, lastIndex uint32) (int, bool) {
	left := uint64(n)
	joins := uint64(0) // 1 if a run of 1s at the start of the next word continues the last bin
	if used > 0 {
		joins = 1
	}
	for at := firstIndex; len(bitmap) > 0; at += 64 {
		var word uint64
		word, bitmap = loadWord(bitmap)
		starts, ends := word&^(word<<1), word&^(word>>1) // two masks let the runs be decoded independently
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
		index := at - (uint32(n) - uint32(left))
		for k := range runs {
			if starts == 0 || ends == 0 {
				break // unreachable; it lets the compiler omit the zero checks below
			}
			start := uint32(bits.TrailingZeros64(starts))
			length := uint32(bits.TrailingZeros64(ends)) - start + 1
			starts &= starts - 1
			ends &= ends - 1
			runs[k] = bin{int32(index + start), uint64(length)}
			index -= length
		}
		left -= uint64(bits.OnesCount64(word))
		if joins > 0 {
			runs[0].count += before
		}
		joins = word >> 63
	}
	return used, left == 0 && used > 0 && uint32(bins[used-1].index) <= lastIndex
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

// readValues decodes one encoded index per value, from the l low bits of each in b[:bitmapOffset] and the bitmap after
// them. It returns false unless exactly len(values) bits are set, and the values are sorted.
func readValues(values []uint32, b []byte, bitmapOffset int, l uint, firstIndex uint32) bool {
	var in randomAccessBits
	in.setInput(b)

	// The high bits of a value are the number of 0s before its 1 in the bitmap.
	rest, zerosBefore := values, uint32(0)
	for at := 8 * uint(bitmapOffset); at < in.sizeBits(); at += 56 {
		word := in.peek(at) & (1<<56 - 1)
		n := bits.OnesCount64(word)
		if n > len(rest) {
			return false
		}
		for k := 0; word != 0; k++ {
			rest[k] = zerosBefore + uint32(bits.TrailingZeros64(word))
			word &= word - 1
			zerosBefore--
		}
		rest = rest[n:]
		zerosBefore += 56
	}

	previous, unsorted := firstIndex, uint32(0)
	factor, perWord := uint32(1)<<(l&31), int(peekBits/uint32(l))
	for at := uint(0); len(values) > 0; at += uint(perWord) * l {
		word, run := in.peek(at), values[:min(perWord, len(values))]
		for k, v := range run {
			v = firstIndex + v*factor + uint32(word)&(factor-1)
			word >>= l & 63
			unsorted |= v - previous // indexes are far below 2^31, so a decrease sets bit 31
			previous = v
			run[k] = v
		}
		values = values[len(run):]
	}
	return len(rest) == 0 && unsorted>>31 == 0
}

// groupValues appends sorted values to bins[:used], and returns the new number of bins. It returns false if they do
// not fit.
func groupValues(bins []bin, used int, values []uint32) (int, bool) {
	last, index, n := used-1, ^uint32(0), uint64(0)
	if used > 0 {
		index, n = uint32(bins[last].index), bins[last].count
	}
	for _, v := range values {
		// 1 if v is in the same bin as the previous value, else 0; a branch would be unpredictable
		same := (uint64(v-index) - 1) >> 63
		last += 1 - int(same)
		n = n&-same + 1
		index = v
		if uint(last) >= uint(len(bins)) {
			return 0, false
		}
		bins[last] = bin{int32(v), n}
	}
	return last + 1, true
}

// hasZeroPadding reports whether the bits from position n to the end of their byte are zero.
func hasZeroPadding(b []byte, n uint) bool { return n%8 == 0 || b[n/8]>>(n%8) == 0 }
