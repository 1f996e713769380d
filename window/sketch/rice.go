package sketch

import (
	"encoding/binary"
	"math/bits"
	"slices"
)

// The Rice payload encodes the cells in ascending order, in one of two modes. In sparse mode, a
// step is the number of empty cells before the next bin, and that bin's count minus one. In dense
// mode, a step is one cell, empty or not, whose count is coded by its distance from the running
// mean; gaps would waste a bit per bin there. The mode, the mean and the Rice parameters are
// derived from the previous steps, so only the codes are written.

// The constants below were tuned on real data and on the distributions in the tests. They are part
// of the encoding.

// runningMean is a moving average over about eight steps, in units of 1/16.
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

// k returns the Rice parameter for the mean: roughly the binary logarithm of 9/16 of it.
func (a runningMean) k() uint { return bitLength(uint64(a) * 9 >> 8) }

// bitLength is bits.Len64 for v < 2^63. It compiles to one instruction, because the operand is
// never zero.
func bitLength(v uint64) uint { return uint(bits.Len64(v<<1|1)) - 1 }

// riceModel is the adaptive state that the encoder and the decoder update identically. Their loops
// copy it to local variables, because a method per step would keep it out of registers.
type riceModel struct {
	meanCount         runningMean // mean number of values per cell
	meanDeviation     runningMean // mean folded distance of a cell's count from the density
	gap               runningMean // mean number of empty cells before a bin
	meanCountMinusOne runningMean // mean of a bin's count minus one
}

// newRiceModel initialises the model from the mean density of count values over span+1 cells. It
// always starts in sparse mode, because most distributions have sparse ends.
func newRiceModel(count uint64, span uint32) riceModel {
	cells := uint64(span) + 1
	d := runningMean(min(count, runningMeanLimit) << 4 / cells)
	return riceModel{
		meanCount:         min(d, 16),
		meanDeviation:     d / 2,
		gap:               runningMean(cells << 4 / (count + 1)),
		meanCountMinusOne: d / 2,
	}
}

// denseFrom is the density at which dense mode starts: 1½ values per cell.
const denseFrom runningMean = 24

// encodeDeviation maps a count to its distance from the mean, alternating between below and above. Counts of
// at least twice the mean have no counterpart below, and map to themselves.
func encodeDeviation(n uint64, density runningMean) uint64 {
	mean := uint64(density+8) >> 4
	d := int64(n - mean)
	folded := uint64(d<<1 ^ d>>63)
	if n >= 2*mean {
		folded = n
	}
	return folded
}

func decodeDeviation(v uint64, density runningMean) uint64 {
	mean := uint64(density+8) >> 4
	n := mean + (v>>1 ^ -(v & 1))
	if v >= 2*mean {
		n = v
	}
	return n
}

// impliedDensity approximates n/(gap+1), the density that one bin in sparse mode implies.
func impliedDensity(n, gap uint64) uint64 { return n >> (bitLength(gap) & 63) }

// appendRice appends the Rice payload of count values in the cells from low to low+span.
func appendRice(b []byte, bins []bin, count uint64, low, span uint32) []byte {
	w := riceWriter{riceModel: newRiceModel(count, span), b: b, at: int32(low)}
	for len(bins) > 0 {
		if w.meanCount < denseFrom {
			bins = bins[w.writeSparse(bins):]
		} else {
			bins = bins[w.writeDense(bins):]
		}
	}
	if w.n > 0 {
		w.b = append(w.b, byte(w.acc))
	}
	return w.b
}

// riceWriter is the state of encoding a Rice payload. Its loops keep that state in local variables,
// and store whole words.
type riceWriter struct {
	riceModel
	b   []byte // the completed bytes of the output
	acc uint64 // pending bits after those bytes
	n   uint   // number of pending bits; fewer than 8
	at  int32  // the next cell
}

// stepBytes exceeds the size of one step's codes plus the word that is stored with them.
const stepBytes = 32

// growForRiceCode returns b extended to its full capacity, with at least stepBytes after pos.
func growForRiceCode(b []byte, pos int) []byte {
	b = slices.Grow(b[:pos], max(stepBytes, pos))
	return b[:cap(b)]
}

// writeSparse encodes bins in sparse mode until the mode changes, and returns the number of bins
// written.
func (w *riceWriter) writeSparse(bins []bin) (used int) {
	density, gaps, extras := w.meanCount, w.gap, w.meanCountMinusOne
	acc, n, at, pos, b := w.acc, w.n, w.at, len(w.b), w.b[:cap(w.b)]
	for k := range bins {
		if pos+stepBytes > len(b) {
			b = growForRiceCode(b, pos)
		}
		gap, more := uint64(uint32(bins[k].index-at)), bins[k].count-1
		at = bins[k].index + 1
		gapK, excessK := gaps.k()&63, extras.k()&63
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
			long := bitWriter{b: b[:pos], acc: acc, n: n}
			long.writeRice(gap, gapK)
			long.writeRice(more, excessK)
			b, pos, acc, n = long.b[:cap(long.b)], len(long.b), long.acc, long.n
		}
		gaps, extras = gaps.next(gap), extras.next(more)
		density = density.next(impliedDensity(more+1, gap))
		if used = k + 1; density >= denseFrom {
			break
		}
	}
	w.meanCount, w.gap, w.meanCountMinusOne = density, gaps, extras
	w.acc, w.n, w.at, w.b = acc, n, at, b[:pos]
	return used
}

// writeDense encodes cells in dense mode until the mode changes, and returns the number of bins
// written.
func (w *riceWriter) writeDense(bins []bin) (used int) {
	density, spread := w.meanCount, w.meanDeviation
	acc, n, at, pos, b := w.acc, w.n, w.at, len(w.b), w.b[:cap(w.b)]
	for used < len(bins) && density >= denseFrom {
		if pos+stepBytes > len(b) {
			b = growForRiceCode(b, pos)
		}
		// Whether a cell is empty is unpredictable, so avoid a branch.
		found := (uint64(uint32(bins[used].index-at)) - 1) >> 63
		count := bins[used].count & -found
		used += int(found)
		at++
		folded := encodeDeviation(count, density)
		deviationK := spread.k() & 63
		if q := folded >> deviationK; q < riceEscape && uint(q)+1+deviationK <= 48 {
			acc |= (1<<(q&63) - 1 | folded&(1<<deviationK-1)<<((q+1)&63)) << (n & 63)
			n += uint(q) + 1 + deviationK
			binary.LittleEndian.PutUint64(b[pos:], acc)
			pos += int(n >> 3)
			acc >>= n &^ 7 & 63
			n &= 7
		} else {
			long := bitWriter{b: b[:pos], acc: acc, n: n}
			long.writeRice(folded, deviationK)
			b, pos, acc, n = long.b[:cap(long.b)], len(long.b), long.acc, long.n
		}
		density, spread = density.next(count), spread.next(folded)
	}
	w.meanCount, w.meanDeviation = density, spread
	w.acc, w.n, w.at, w.b = acc, n, at, b[:pos]
	return used
}

// readRice decodes count values into bins that use the memory of tmp, and returns the rest of b. On
// success the bins lie between low and low+span, number at most MaxBins, and were encoded
// canonically.
func readRice(tmp *scratchBuffers, b []byte, count uint64, low, span uint32) (bins []bin, rest []byte, ok bool) {
	// Allocate one spare bin, which an empty cell may temporarily occupy.
	bins = tmp.sizedBins(int(min(count, uint64(span)+1, MaxBins)) + 1)
	m := newRiceModel(count, span)
	to := riceReader{
		bitReader: bitReader{b: b}, riceModel: m, bins: bins,
		remainingValues: count, at: uint64(low), lastCell: uint64(low) + uint64(span), maxGap: uint64(span),
	}
	for to.remainingValues > 0 {
		if to.meanCount < denseFrom {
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

	remainingValues      uint64 // number of values still to decode
	at, lastCell, maxGap uint64 // the next cell, the last cell, and the largest valid gap
}

// readSparse decodes steps in sparse mode until the mode changes. It returns false for invalid
// input.
func (r *riceReader) readSparse() bool {
	density, gaps, extras := r.meanCount, r.gap, r.meanCountMinusOne
	acc, held := r.acc, r.n
	for r.remainingValues > 0 && density < denseFrom {
		gapK, excessK := gaps.k()&63, extras.k()&63
		if r.pos+8 <= len(r.b) {
			acc, held = r.refill(acc, held)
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
			r.acc, r.n = acc, held
			gap, more = r.readRice(gapK), r.readRice(excessK)
			acc, held = r.acc, r.n
		}
		n := more + 1
		r.at += min(gap, r.maxGap+1)
		if r.at > r.lastCell || more >= r.remainingValues || r.bad || r.numBins >= len(r.bins) {
			return false
		}
		gaps, extras = gaps.next(gap), extras.next(more)
		density = density.next(impliedDensity(n, gap))
		r.bins[r.numBins] = bin{int32(r.at), n}
		r.numBins++
		r.remainingValues -= n
		r.at++
	}
	r.meanCount, r.gap, r.meanCountMinusOne = density, gaps, extras
	r.acc, r.n = acc, held
	return true
}

// readDense decodes steps in dense mode until the mode changes. It returns false for invalid input.
func (r *riceReader) readDense() bool {
	density, spread := r.meanCount, r.meanDeviation
	acc, held := r.acc, r.n
	for r.remainingValues > 0 && density >= denseFrom {
		deviationK := spread.k() & 63
		if r.pos+8 <= len(r.b) {
			acc, held = r.refill(acc, held)
		}
		q := trailingOnes(acc)
		rest := acc >> ((q + 1) & 63)
		folded := uint64(q)<<deviationK | rest&(1<<deviationK-1)
		if used := q + 1 + deviationK; q < riceEscape && used <= held {
			acc = rest >> deviationK
			held -= used
		} else {
			r.acc, r.n = acc, held
			folded = r.readRice(deviationK)
			acc, held = r.acc, r.n
		}
		n := decodeDeviation(folded, density)
		if r.at > r.lastCell || n > r.remainingValues || r.bad || r.numBins >= len(r.bins) {
			return false
		}
		density, spread = density.next(n), spread.next(folded)
		// Store an empty cell too, and let the next one overwrite it.
		r.bins[r.numBins] = bin{int32(r.at), n}
		if n > 0 {
			r.numBins++
		}
		r.remainingValues -= n
		r.at++
	}
	r.meanCount, r.meanDeviation = density, spread
	r.acc, r.n = acc, held
	return true
}
