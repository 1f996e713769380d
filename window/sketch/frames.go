package sketch

import (
	"encoding/binary"
	"math"
	"math/bits"
)

// frameHeader describes one frame: the encoded counts of eight consecutive bins. Frames suit many
// values in neighbouring bins, as in rollups. They are slightly larger than Rice coding, and
// several times faster to decode.
//
// A frame stores each count as its difference from the frame's smallest count. All eight
// differences have the same width in bits. The header holds the changes from the previous frame:
//
//	Rice(0)                zigzag of the change of the width
//	Rice(max(0, width-2))  zigzag of the change of the smallest count
//	8 × width bits         the differences
//
// The last frame may extend past the highest bin. Before the first frame, the width and the
// smallest count are 0.
type frameHeader struct {
	bitWidth uint   // number of bits in which each count's difference from minCount is written
	minCount uint64 // smallest count in the frame
}

const (
	binsPerFrame = 8

	// These limits restrict the frames format to dense sketches with many values. That format
	// writes a count for every bin, empty or not. For other sketches it would cost bytes and save
	// little time.
	minFrameValues             = 1 << 12
	maxTotalBinsPerNonEmptyBin = 4
)

// appendFrames appends the counts of bins in frames of eight consecutive bins. The encoded bin
// indexes lie between firstIndex and firstIndex+indexSpan.
func appendFrames(b []byte, bins []bin, firstIndex, indexSpan uint32) []byte {
	w := bitWriter{output: b}
	var before frameHeader
	for at := firstIndex; at <= firstIndex+indexSpan; at += binsPerFrame {
		var counts [binsPerFrame]uint64
		for len(bins) > 0 && uint32(bins[0].index)-at < binsPerFrame {
			counts[uint32(bins[0].index)-at] = bins[0].count
			bins = bins[1:]
		}
		least, most := counts[0], counts[0]
		for _, n := range counts[1:] {
			least, most = min(least, n), max(most, n)
		}
		f := frameHeader{uint(bits.Len64(most - least)), least}
		w.writeRice(zigzag(int64(f.bitWidth)-int64(before.bitWidth)), 0)
		w.writeRice(zigzag(int64(f.minCount-before.minCount)), f.riceParameter())
		before = f
		if f.bitWidth > 7 {
			for _, n := range counts {
				w.putBits64(n-least, f.bitWidth)
			}
			continue
		}
		word := uint64(0)
		for k, n := range counts {
			word |= (n - least) << (uint(k) * f.bitWidth & 63)
		}
		w.putBits(word, binsPerFrame*f.bitWidth)
	}
	return w.flush()
}

// riceParameter returns the Rice parameter with which the change in minCount is encoded.
func (f frameHeader) riceParameter() uint { return max(f.bitWidth, 2) - 2 }

// zigzag maps signed numbers of small magnitude to small unsigned ones; unzigzag is its inverse.
func zigzag(d int64) uint64   { return uint64(d<<1 ^ d>>63) }
func unzigzag(v uint64) int64 { return int64(v>>1 ^ -(v & 1)) }

// readFrames decodes the counts of indexSpan+1 consecutive bins, and returns the rest of b. The
// counts must add up to numValues. It does not check that the encoding is canonical.
func readFrames(tmp *scratchBuffers, b []byte, numValues uint64, indexSpan uint32) (counts []uint64, rest []byte, ok bool) {
	if indexSpan >= maxTotalBinsPerNonEmptyBin*MaxBins {
		return nil, nil, false
	}
	n := int(indexSpan/binsPerFrame) + 1
	counts = resize(&tmp.wordBuffer, n*binsPerFrame)
	// Pad a copy of the input, so that whole words can be loaded past its end.
	tmp.framesPayload = append(append(tmp.framesPayload[:0], b...), make([]byte, 16)...)
	end, ok := readPaddedFrames(counts, tmp.framesPayload, uint(len(b))*8, numValues)
	if !ok || !hasZeroPadding(b, end) {
		return nil, nil, false
	}
	left := uint64(0)
	for _, n := range counts[indexSpan+1:] {
		left |= n
	}
	if left > 0 || indexSpan >= MaxBins && countNonZero(counts) > MaxBins {
		return nil, nil, false
	}
	return counts[:indexSpan+1], b[(end+7)/8:], true
}

// readPaddedFrames decodes bin counts from b, which holds sizeBits bits of input and then 16 bytes
// of padding. It returns the bit position after the last frame. ok is false unless the counts add
// up to numValues.
func readPaddedFrames(counts []uint64, b []byte, sizeBits uint, numValues uint64) (bit uint, ok bool) {
	var f frameHeader
	for ; len(counts) > 0; counts = counts[binsPerFrame:] {
		if bit > sizeBits {
			return 0, false
		}
		header := binary.LittleEndian.Uint64(b[bit>>3:]) >> (bit & 7)
		change := trailingOnes(header)
		header >>= (change + 1) & 63
		high := trailingOnes(header)
		if width := f.bitWidth + uint(unzigzag(uint64(change))); max(change, high) < riceEscape && width <= 24 {
			f.bitWidth = width
			k := f.riceParameter() & 63
			f.minCount += uint64(unzigzag(uint64(high)<<k | header>>((high+1)&63)&(1<<k-1)))
			bit += change + high + 2 + k
		} else {
			in := bitReader{input: b, pos: int(bit / 8)}
			in.readBits(bit % 8)
			if f.bitWidth += uint(unzigzag(in.readRice(0))); f.bitWidth > 63 {
				return 0, false
			}
			f.minCount += uint64(unzigzag(in.readRice(f.riceParameter())))
			bit = uint(in.pos)*8 - in.bitCount
			if in.failed {
				return 0, false
			}
		}
		if bit > sizeBits {
			return 0, false // the input is truncated; going on could read past the padding
		}
		sum := f.readCounts((*[binsPerFrame]uint64)(counts), b, bit)
		if f.minCount > maxTotalCount/binsPerFrame || sum > numValues {
			return 0, false
		}
		numValues -= sum
		bit += binsPerFrame * f.bitWidth
	}
	return bit, bit <= sizeBits && numValues == 0
}

// readCounts decodes the frame's counts, starting at the given bit, and returns their sum. It
// returns an impossibly large sum for invalid input.
func (f frameHeader) readCounts(counts *[binsPerFrame]uint64, b []byte, bit uint) (sum uint64) {
	least, width := f.minCount, f.bitWidth&63
	mask := uint64(1)<<width - 1
	if width <= 56/binsPerFrame {
		word := binary.LittleEndian.Uint64(b[bit>>3:]) >> (bit & 7)
		for i := 0; i < binsPerFrame; i += 4 { // unrolled by hand, because the compiler does not
			n0 := word & mask
			word >>= width
			n1 := word & mask
			word >>= width
			n2 := word & mask
			word >>= width
			n3 := word & mask
			word >>= width
			counts[i], counts[i+1], counts[i+2], counts[i+3] = least+n0, least+n1, least+n2, least+n3
			sum += n0 + n1 + n2 + n3
		}
		return sum + binsPerFrame*least
	}
	if width <= 56/2 && bit+binsPerFrame*width <= uint(len(b)-16)*8 { // one load has two counts
		for i := 0; i < binsPerFrame; i, bit = i+2, bit+2*width {
			word := binary.LittleEndian.Uint64(b[bit>>3:]) >> (bit & 7)
			n0, n1 := word&mask, word>>width&mask
			counts[i], counts[i+1] = least+n0, least+n1
			sum += n0 + n1
		}
		return sum + binsPerFrame*least
	}
	for i := range counts {
		at := b[bit>>3:]
		word := binary.LittleEndian.Uint64(at)>>(bit&7) | binary.LittleEndian.Uint64(at[8:])<<(64-bit&7)
		counts[i] = least + word&mask
		if sum += min(counts[i], maxTotalCount+1); sum > maxTotalCount || bit+width > uint(len(b)-16)*8 {
			return math.MaxUint64
		}
		bit += width
	}
	return sum
}

// countNonZero returns the number of non-zero counts.
func countNonZero(counts []uint64) (n int) {
	for _, c := range counts {
		if c > 0 {
			n++
		}
	}
	return n
}
