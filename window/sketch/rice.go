package sketch

import (
	"encoding/binary"
	"math/bits"
	"slices"
)

// The Rice payload encodes the bins in ascending order of their cell numbers (see cells.go), in one
// of two modes. In sparse mode, each step writes the number of empty bins before the next non-empty
// bin, and that bin's count minus one. In dense mode, each step writes the count of one bin, empty
// or not, as its deviation from the running mean; gaps would waste a bit per bin there. The mode,
// the mean and the Rice parameters are derived from the previous steps, so only the codes are
// written.

// The constants below were tuned on real data and on the distributions in the tests. They are part
// of the encoding.

// runningMean is a moving average over about the last eight inputs, in units of 1/16.
type runningMean uint64

// runningMeanLimit caps the inputs of a runningMean, to prevent overflow. Larger inputs would not
// change any code.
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
	meanDeviation     runningMean // mean result of encodeDeviation in dense mode
	meanGap           runningMean // mean number of empty bins before a non-empty bin
	meanCountMinusOne runningMean // mean of a non-empty bin's count minus one, in sparse mode
}

// newRiceModel initialises the model for count values in span+1 consecutive bins. The model always
// starts in sparse mode, because most distributions have sparse ends.
func newRiceModel(count uint64, span uint32) riceModel {
	cells := uint64(span) + 1
	d := runningMean(min(count, runningMeanLimit) << 4 / cells)
	return riceModel{
		meanCount:         min(d, 16),
		meanDeviation:     d / 2,
		meanGap:           runningMean(cells << 4 / (count + 1)),
		meanCountMinusOne: d / 2,
	}
}

// denseModeThreshold is the mean count at which the Rice payload switches to dense mode: 1½ values
// per bin.
const denseModeThreshold runningMean = 24

// encodeDeviation maps the count n to a number that is small if n is near the mean. Counts below
// and above the mean alternate, as in zigzag coding. Counts of at least twice the mean have no
// counterpart below the mean, and map to themselves.
func encodeDeviation(n uint64, density runningMean) uint64 {
	mean := uint64(density+8) >> 4
	d := int64(n - mean)
	deviation := uint64(d<<1 ^ d>>63)
	if n >= 2*mean {
		deviation = n
	}
	return deviation
}

func decodeDeviation(v uint64, density runningMean) uint64 {
	mean := uint64(density+8) >> 4
	n := mean + (v>>1 ^ -(v & 1))
	if v >= 2*mean {
		n = v
	}
	return n
}

// impliedDensity approximates n/(gap+1), the mean count of a bin with n values and the gap empty
// bins before it.
func impliedDensity(n, gap uint64) uint64 { return n >> (bitLength(gap) & 63) }

// appendRice appends the Rice payload of bins, which hold count values and have cell numbers from
// low to low+span.
func appendRice(b []byte, bins []bin, count uint64, low, span uint32) []byte {
	w := riceWriter{riceModel: newRiceModel(count, span), output: b, nextCell: int32(low)}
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

// riceWriter is the state of encoding a Rice payload. Its loops keep that state in local variables,
// and store whole words.
type riceWriter struct {
	riceModel
	output    []byte // the completed bytes
	bitBuffer uint64 // bits that do not fill a byte of the output yet
	bitCount  uint   // number of bits in bitBuffer; fewer than 8
	nextCell  int32  // cell number of the next bin to encode
}

// maxStepBytes exceeds the size of the codes for one bin plus the 8-byte word that is stored with
// them.
const maxStepBytes = 32

// growForRiceCode returns b extended to its full capacity, with at least maxStepBytes after pos.
func growForRiceCode(b []byte, pos int) []byte {
	b = slices.Grow(b[:pos], max(maxStepBytes, pos))
	return b[:cap(b)]
}

// writeSparse encodes bins as gaps and counts until they become dense, and returns the number of
// bins written.
func (w *riceWriter) writeSparse(bins []bin) (used int) {
	density, gaps, extras := w.meanCount, w.meanGap, w.meanCountMinusOne
	acc, n, at, pos, b := w.bitBuffer, w.bitCount, w.nextCell, len(w.output), w.output[:cap(w.output)]
	for k := range bins {
		if pos+maxStepBytes > len(b) {
			b = growForRiceCode(b, pos)
		}
		gap, more := uint64(uint32(bins[k].index-at)), bins[k].count-1
		at = bins[k].index + 1
		gapK, excessK := gaps.riceParameter()&63, extras.riceParameter()&63
		q, p := gap>>gapK, more>>excessK
		// Write both codes at once, unless they are long.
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
		density = density.next(impliedDensity(more+1, gap))
		if used = k + 1; density >= denseModeThreshold {
			break
		}
	}
	w.meanCount, w.meanGap, w.meanCountMinusOne = density, gaps, extras
	w.bitBuffer, w.bitCount, w.nextCell, w.output = acc, n, at, b[:pos]
	return used
}

// writeDense encodes the count of every bin, empty or not, until the bins become sparse. It returns
// the number of non-empty bins written.
func (w *riceWriter) writeDense(bins []bin) (used int) {
	density, spread := w.meanCount, w.meanDeviation
	acc, n, at, pos, b := w.bitBuffer, w.bitCount, w.nextCell, len(w.output), w.output[:cap(w.output)]
	for used < len(bins) && density >= denseModeThreshold {
		if pos+maxStepBytes > len(b) {
			b = growForRiceCode(b, pos)
		}
		// Whether the next bin is empty is unpredictable, so avoid a branch.
		found := (uint64(uint32(bins[used].index-at)) - 1) >> 63
		count := bins[used].count & -found
		used += int(found)
		at++
		deviation := encodeDeviation(count, density)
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
	w.bitBuffer, w.bitCount, w.nextCell, w.output = acc, n, at, b[:pos]
	return used
}

// readRice decodes count values into bins that use the memory of tmp, and returns the rest of b. On
// success the bins lie between low and low+span, number at most MaxBins, and were encoded
// canonically.
func readRice(tmp *scratchBuffers, b []byte, count uint64, low, span uint32) (bins []bin, rest []byte, ok bool) {
	// Allocate one spare element, which an empty bin may temporarily occupy.
	bins = tmp.sizedBins(int(min(count, uint64(span)+1, MaxBins)) + 1)
	m := newRiceModel(count, span)
	to := riceReader{
		bitReader: bitReader{input: b}, riceModel: m, bins: bins,
		remainingValues: count, nextCell: uint64(low), lastCell: uint64(low) + uint64(span), maxGap: uint64(span),
	}
	for to.remainingValues > 0 {
		if to.meanCount < denseModeThreshold {
			ok = to.readSparse()
		} else {
			ok = to.readDense()
		}
		if !ok {
			return nil, nil, false
		}
	}
	rest, ok = to.remainingBytes()
	return bins[:to.numBins], rest, ok && to.numBins <= MaxBins
}

// riceReader is the state of decoding a Rice payload.
type riceReader struct {
	bitReader
	riceModel
	bins    []bin
	numBins int

	remainingValues            uint64 // number of values still to decode
	nextCell, lastCell, maxGap uint64 // cell numbers of the next and the last bin, and the largest valid gap
}

// readSparse decodes gaps and counts until the bins become dense. It returns false for invalid
// input.
func (r *riceReader) readSparse() bool {
	density, gaps, extras := r.meanCount, r.meanGap, r.meanCountMinusOne
	acc, held := r.bitBuffer, r.bitCount
	for r.remainingValues > 0 && density < denseModeThreshold {
		gapK, excessK := gaps.riceParameter()&63, extras.riceParameter()&63
		if r.pos+8 <= len(r.input) {
			acc, held = r.refillLocalBuffer(acc, held)
		}
		// Decode both codes at once, unless they are long or near the end of the input.
		q := trailingOnes(acc)
		rest := acc >> ((q + 1) & 63)
		gap := uint64(q)<<gapK | rest&(1<<gapK-1)
		rest >>= gapK
		p := trailingOnes(rest)
		rest >>= (p + 1) & 63
		more := uint64(p)<<excessK | rest&(1<<excessK-1)
		if used := q + p + 2 + gapK + excessK; max(q, p) < riceEscape && used <= held {
			acc = rest >> excessK
			held -= used
		} else {
			r.bitBuffer, r.bitCount = acc, held
			gap, more = r.readRice(gapK), r.readRice(excessK)
			acc, held = r.bitBuffer, r.bitCount
		}
		n := more + 1
		r.nextCell += min(gap, r.maxGap+1)
		if r.nextCell > r.lastCell || more >= r.remainingValues || r.failed || r.numBins >= len(r.bins) {
			return false
		}
		gaps, extras = gaps.next(gap), extras.next(more)
		density = density.next(impliedDensity(n, gap))
		r.bins[r.numBins] = bin{int32(r.nextCell), n}
		r.numBins++
		r.remainingValues -= n
		r.nextCell++
	}
	r.meanCount, r.meanGap, r.meanCountMinusOne = density, gaps, extras
	r.bitBuffer, r.bitCount = acc, held
	return true
}

// readDense decodes the count of every bin until the bins become sparse. It returns false for
// invalid input.
func (r *riceReader) readDense() bool {
	density, spread := r.meanCount, r.meanDeviation
	acc, held := r.bitBuffer, r.bitCount
	for r.remainingValues > 0 && density >= denseModeThreshold {
		deviationK := spread.riceParameter() & 63
		if r.pos+8 <= len(r.input) {
			acc, held = r.refillLocalBuffer(acc, held)
		}
		q := trailingOnes(acc)
		rest := acc >> ((q + 1) & 63)
		deviation := uint64(q)<<deviationK | rest&(1<<deviationK-1)
		if used := q + 1 + deviationK; q < riceEscape && used <= held {
			acc = rest >> deviationK
			held -= used
		} else {
			r.bitBuffer, r.bitCount = acc, held
			deviation = r.readRice(deviationK)
			acc, held = r.bitBuffer, r.bitCount
		}
		n := decodeDeviation(deviation, density)
		if r.nextCell > r.lastCell || n > r.remainingValues || r.failed || r.numBins >= len(r.bins) {
			return false
		}
		density, spread = density.next(n), spread.next(deviation)
		// Store an empty bin too, and let the next bin overwrite it.
		r.bins[r.numBins] = bin{int32(r.nextCell), n}
		if n > 0 {
			r.numBins++
		}
		r.remainingValues -= n
		r.nextCell++
	}
	r.meanCount, r.meanDeviation = density, spread
	r.bitBuffer, r.bitCount = acc, held
	return true
}
