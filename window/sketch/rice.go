package sketch

import (
	"encoding/binary"
	"math/bits"
	"slices"
)

// The Rice payload encodes the bins in ascending order of their encoded indexes (see
// encoded_index.go), in one of two modes. Sparse mode writes two numbers per non-empty bin: the
// number of empty bins before it, and its count minus one. Dense mode writes the count of every
// bin, empty or not, as its deviation from the running mean. That saves the bit per bin that a gap
// would cost.
//
// The mode, the mean and the Rice parameters are derived from the previous bins, so they are not
// written.

// The constants below were tuned on real data and on the distributions in the tests. They are part
// of the encoding.

// runningMean is a moving average over about the last eight inputs, in units of 1/16.
type runningMean uint64

// runningMeanLimit caps the inputs of a runningMean, to prevent overflow. The encoded bytes would
// be the same without the cap.
const runningMeanLimit = 1 << 54

// next returns the mean after one more value. A value is capped at about four times the mean, so
// that one spike does not lengthen the following codes.
func (a runningMean) next(v uint64) runningMean {
	v = min(v, uint64(a)>>2+4, runningMeanLimit)
	return a - a>>3 + runningMean(v<<1)
}

// riceParameter returns the Rice parameter for numbers with this mean: roughly the binary logarithm
// of 9/16 of the mean.
func (a runningMean) riceParameter() uint { return bitLength(uint64(a) * 9 >> 8) }

// bitLength is bits.Len64 for v < 2^63. It compiles to one instruction, because the operand is
// never zero.
func bitLength(v uint64) uint { return uint(bits.Len64(v<<1|1)) - 1 }

// riceModel is the adaptive state that the encoder and the decoder update identically. Their loops
// copy it to local variables, because a method per step would keep it out of registers.
type riceModel struct {
	meanCount         runningMean // mean number of values per bin, including empty bins
	meanDeviation     runningMean // in dense mode, how far the bin counts deviate from meanCount on average
	meanGap           runningMean // mean number of empty bins before a non-empty bin
	meanCountMinusOne runningMean // in sparse mode, the mean of count-1 over the non-empty bins
}

// newRiceModel returns the initial state for coding numValues values in indexSpan+1 consecutive
// bins. Coding starts in the mode for sparse bins, because most distributions have sparse ends.
func newRiceModel(numValues uint64, indexSpan uint32) riceModel {
	numBins := uint64(indexSpan) + 1
	d := runningMean(min(numValues, runningMeanLimit) << 4 / numBins)
	return riceModel{
		meanCount:         min(d, 16),
		meanDeviation:     d / 2,
		meanGap:           runningMean(numBins << 4 / (numValues + 1)),
		meanCountMinusOne: d / 2,
	}
}

// denseModeThreshold is the mean count at which the Rice payload switches to dense mode: 1½ values
// per bin.
const denseModeThreshold runningMean = 24

// encodeDeviationFromMean maps the count n to a number that is small if n is near the mean. It
// returns the zigzag code of n-mean. From twice the mean on, it returns n itself, because negative
// counts need no codes.
func encodeDeviationFromMean(n uint64, density runningMean) uint64 {
	mean := uint64(density+8) >> 4
	d := int64(n - mean)
	deviation := uint64(d<<1 ^ d>>63)
	if n >= 2*mean {
		deviation = n
	}
	return deviation
}

func decodeDeviationFromMean(v uint64, density runningMean) uint64 {
	mean := uint64(density+8) >> 4
	n := mean + (v>>1 ^ -(v & 1))
	if v >= 2*mean {
		n = v
	}
	return n
}

// approxCountPerBin approximates n/(gap+1) without a division. That is the mean count of a run of
// empty bins and the following bin of n values.
func approxCountPerBin(n, gap uint64) uint64 { return n >> (bitLength(gap) & 63) }

// appendRice appends bins in Rice coding. Their counts must add up to numValues. Their encoded
// indexes lie in [firstIndex, firstIndex+indexSpan].
func appendRice(b []byte, bins []bin, numValues uint64, firstIndex, indexSpan uint32) []byte {
	w := riceWriter{riceModel: newRiceModel(numValues, indexSpan), output: b, nextEncodedIndex: int32(firstIndex)}
	for len(bins) > 0 {
		if w.meanCount < denseModeThreshold {
			bins = bins[w.writeSparse(bins):]
		} else {
			bins = bins[w.writeDense(bins):]
		}
	}
	if w.bitCount > 0 {
		w.output = append(w.output, byte(w.bitBuffer))
	}
	return w.output
}

// riceWriter holds the state for encoding bins in Rice coding. For speed, its loops copy the state
// to local variables and write 64 bits at a time.
type riceWriter struct {
	riceModel
	output           []byte // the completed bytes
	bitBuffer        uint64 // bits that do not fill a byte of the output yet
	bitCount         uint   // number of bits in bitBuffer; fewer than 8
	nextEncodedIndex int32  // encoded index of the next bin to write
}

// maxStepBytes is enough buffer space to encode one bin, including the 8 bytes that a 64-bit write
// may touch.
const maxStepBytes = 32

// growBufferForRiceCode makes room in b for at least maxStepBytes after the offset pos. The
// returned slice extends to its full capacity.
func growBufferForRiceCode(b []byte, pos int) []byte {
	b = slices.Grow(b[:pos], max(maxStepBytes, pos))
	return b[:cap(b)]
}

// writeSparse encodes bins as gaps and counts until they become dense, and returns the number of
// bins written.
func (w *riceWriter) writeSparse(bins []bin) (used int) {
	density, gaps, extras := w.meanCount, w.meanGap, w.meanCountMinusOne
	acc, n, at, pos, b := w.bitBuffer, w.bitCount, w.nextEncodedIndex, len(w.output), w.output[:cap(w.output)]
	for k := range bins {
		if pos+maxStepBytes > len(b) {
			b = growBufferForRiceCode(b, pos)
		}
		gap, more := uint64(uint32(bins[k].index-at)), bins[k].count-1
		at = bins[k].index + 1
		gapK, excessK := gaps.riceParameter()&63, extras.riceParameter()&63
		q, p := gap>>gapK, more>>excessK
		// Write the Rice codes of the gap and of the count in one operation, unless they are long.
		if bits := uint(q+p) + 2 + gapK + excessK; max(q, p) < riceEscape && bits <= 56 {
			code := 1<<(p&63) - 1 | more&(1<<excessK-1)<<((p+1)&63)
			code = 1<<(q&63) - 1 | gap&(1<<gapK-1)<<((q+1)&63) | code<<((uint(q)+1+gapK)&63)
			acc |= code << (n & 63)
			n += bits
			binary.LittleEndian.PutUint64(b[pos:], acc)
			pos += int(n >> 3)
			acc >>= n &^ 7 & 63
			n &= 7
		} else {
			long := bitWriter{output: b[:pos], bitBuffer: acc, bitCount: n}
			long.writeRice(gap, gapK)
			long.writeRice(more, excessK)
			b, pos, acc, n = long.output[:cap(long.output)], len(long.output), long.bitBuffer, long.bitCount
		}
		gaps, extras = gaps.next(gap), extras.next(more)
		density = density.next(approxCountPerBin(more+1, gap))
		used = k + 1
		if density >= denseModeThreshold {
			break
		}
	}
	w.meanCount, w.meanGap, w.meanCountMinusOne = density, gaps, extras
	w.bitBuffer, w.bitCount, w.nextEncodedIndex, w.output = acc, n, at, b[:pos]
	return used
}

// writeDense encodes the count of every bin, empty or not, until the bins become sparse. It returns
// the number of non-empty bins written.
func (w *riceWriter) writeDense(bins []bin) (used int) {
	density, spread := w.meanCount, w.meanDeviation
	acc, n, at, pos, b := w.bitBuffer, w.bitCount, w.nextEncodedIndex, len(w.output), w.output[:cap(w.output)]
	for used < len(bins) && density >= denseModeThreshold {
		if pos+maxStepBytes > len(b) {
			b = growBufferForRiceCode(b, pos)
		}
		// Whether the next bin is empty is unpredictable, so avoid a branch.
		found := (uint64(uint32(bins[used].index-at)) - 1) >> 63
		count := bins[used].count & -found
		used += int(found)
		at++
		deviation := encodeDeviationFromMean(count, density)
		deviationK := spread.riceParameter() & 63
		if q := deviation >> deviationK; q < riceEscape && uint(q)+1+deviationK <= 48 {
			acc |= (1<<(q&63) - 1 | deviation&(1<<deviationK-1)<<((q+1)&63)) << (n & 63)
			n += uint(q) + 1 + deviationK
			binary.LittleEndian.PutUint64(b[pos:], acc)
			pos += int(n >> 3)
			acc >>= n &^ 7 & 63
			n &= 7
		} else {
			long := bitWriter{output: b[:pos], bitBuffer: acc, bitCount: n}
			long.writeRice(deviation, deviationK)
			b, pos, acc, n = long.output[:cap(long.output)], len(long.output), long.bitBuffer, long.bitCount
		}
		density, spread = density.next(count), spread.next(deviation)
	}
	w.meanCount, w.meanDeviation = density, spread
	w.bitBuffer, w.bitCount, w.nextEncodedIndex, w.output = acc, n, at, b[:pos]
	return used
}

// readRice reverses appendRice. It decodes a payload into p, in the memory of tmp, and returns the rest of
// b. ok is false for more than MaxBins bins, an index out of range, or an encoding that is not
// canonical. If forMerge is set, it may leave the counts of dense mode in p.smallCounts.
func (p *decodedSignBins) readRice(tmp *scratchBuffers, b []byte, forMerge bool) (rest []byte, ok bool) {
	numValues, first, span := p.valueCount-2, uint64(p.lowestEncodedIndex), uint64(p.encodedIndexSpan)
	r := &riceReader{
		riceModel:       newRiceModel(numValues, p.encodedIndexSpan),
		bins:            resize(&tmp.bins, int(min(numValues, span+1, MaxBins))+1), // an empty bin may occupy the spare element
		remainingValues: numValues, nextEncodedIndex: first, lastEncodedIndex: first + span, maxGap: span,
	}
	r.setInput(b)

	// A few full bins have hardly any short codes, so trying the table would cost more than it saves.
	if numValues < span*span {
		r.table = loadRiceTable()
	}

	// Adding an array of counts is faster than listing and adding its bins, unless the bins outnumber the bits.
	counts := resize(&tmp.smallCounts, int(min(span+1, MaxBins)))
	keepsCounts := forMerge && r.table != nil && span < min(MaxBins, uint64(r.sizeBits()))
	if keepsCounts {
		clear(counts)
	}

	for ok = true; ok && r.remainingValues > 0; {
		if r.meanCount < denseModeThreshold {
			if r.hasShortSparseCodes(r.meanGap, r.meanCountMinusOne) {
				r.readShortSparse()
			}
			ok = r.readSparse()
			continue
		}

		switch {
		case !r.hasShortDenseCodes(r.meanCount, r.meanDeviation):
		case keepsCounts:
			if p.smallCounts == nil {
				p.firstSmallCountIndex = uint32(min(r.nextEncodedIndex, r.lastEncodedIndex))
			}
			at := min(r.nextEncodedIndex-first, span)
			used := uint64(r.readShortDense(counts[at:]))
			p.smallCounts = counts[uint64(p.firstSmallCountIndex)-first : at+used]
			r.nextEncodedIndex += used
		default:
			// Each count needs room in r.bins.
			used := r.readShortDense(counts[:min(len(counts), len(r.bins)-r.numBins)])
			r.numBins += listBins(r.bins[r.numBins:], counts[:used], int32(r.nextEncodedIndex))
			r.nextEncodedIndex += uint64(used)
		}
		ok = r.readDense()
	}

	// Truncated input has been read as zeros.
	if !ok || r.bit > r.sizeBits() || !hasZeroPadding(b, r.bit) || r.numBins > MaxBins {
		return nil, false
	}
	p.bins = r.bins[:r.numBins]
	return b[(r.bit+7)/8:], true
}

// riceReader is the state of decoding a Rice payload.
type riceReader struct {
	randomAccessBits
	riceModel
	bit     uint       // position of the next code
	table   *riceTable // nil if the general loops decode the whole payload
	bins    []bin
	numBins int

	remainingValues uint64 // number of values still to decode
	// The next bin to decode, and the highest valid bin. maxGap is the longest valid run of empty
	// bins.
	nextEncodedIndex, lastEncodedIndex, maxGap uint64
}

func (r *riceReader) hasShortSparseCodes(gaps, extras runningMean) bool {
	return gaps+extras < shortSparseMeans && r.table != nil
}

func (r *riceReader) hasShortDenseCodes(density, spread runningMean) bool {
	return density < shortCountMeans && spread < shortCodeMeans && r.table != nil
}

// readLongCode decodes any Rice code with parameter k. It returns false if the code is not canonical.
func (r *riceReader) readLongCode(k uint) (v uint64, ok bool) {
	word := r.peek(r.bit)
	if q := trailingOnes(word); q < riceEscape {
		r.bit += q + 1 + k
		return uint64(q)<<k | r.peek64(r.bit-k)&lowMask(k), true
	}

	length := uint(word>>riceEscape&63) + 1
	r.bit += riceEscape + 6 + length
	v = r.peek64(r.bit-length) & (1<<length - 1)
	return v, v>>(length-1) == 1 && v>>k >= riceEscape
}

// readSparse decodes gaps and counts until the bins become dense, or riceTable applies again. It
// returns false for invalid input.
func (r *riceReader) readSparse() bool {
	density, gaps, extras := r.meanCount, r.meanGap, r.meanCountMinusOne
	for r.remainingValues > 0 && density < denseModeThreshold {
		// Decode the Rice codes of the gap and of the count from one word, unless they are long.
		gapK, excessK := gaps.riceParameter(), extras.riceParameter()
		word := r.peek(r.bit)
		gap, gapBits := decodeShortRice(word, gapK)
		more, moreBits := decodeShortRice(word>>(gapBits&63), excessK)
		if max(gapBits-gapK, moreBits-excessK) <= riceEscape && gapBits+moreBits <= peekBits {
			r.bit += gapBits + moreBits
		} else {
			var hasGap, hasMore bool
			gap, hasGap = r.readLongCode(gapK)
			more, hasMore = r.readLongCode(excessK)
			if !hasGap || !hasMore {
				return false
			}
		}

		n := more + 1
		index := r.nextEncodedIndex + min(gap, r.maxGap+1)
		if index > r.lastEncodedIndex || more >= r.remainingValues || r.numBins >= len(r.bins) {
			return false
		}
		r.bins[r.numBins] = bin{int32(index), n}
		r.numBins++
		r.remainingValues -= n
		r.nextEncodedIndex = index + 1

		gaps, extras = gaps.next(gap), extras.next(more)
		density = density.next(approxCountPerBin(n, gap))
		if r.hasShortSparseCodes(gaps, extras) {
			break
		}
	}
	r.meanCount, r.meanGap, r.meanCountMinusOne = density, gaps, extras
	return true
}

// readDense decodes the count of every bin until the bins become sparse, or riceTable applies again.
// It returns false for invalid input.
func (r *riceReader) readDense() bool {
	density, spread := r.meanCount, r.meanDeviation
	for r.remainingValues > 0 && density >= denseModeThreshold {
		k := spread.riceParameter()
		deviation, size := decodeShortRice(r.peek(r.bit), k)
		var ok bool
		if size-k <= riceEscape && size <= peekBits {
			r.bit += size
		} else if deviation, ok = r.readLongCode(k); !ok {
			return false
		}

		n := decodeDeviationFromMean(deviation, density)
		if r.nextEncodedIndex > r.lastEncodedIndex || n > r.remainingValues || r.numBins >= len(r.bins) {
			return false
		}
		// Store an empty bin too, and let the next bin overwrite it.
		r.bins[r.numBins] = bin{int32(r.nextEncodedIndex), n}
		r.numBins += int(-n >> 63)
		r.remainingValues -= n
		r.nextEncodedIndex++

		density, spread = density.next(n), spread.next(deviation)
		if r.hasShortDenseCodes(density, spread) {
			break
		}
	}
	r.meanCount, r.meanDeviation = density, spread
	return true
}
