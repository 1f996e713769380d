package sketch

import (
	"encoding/binary"
	"slices"
)

// appendRice appends the Rice payload of count values in the cells from low to low+span.
func appendRice(b []byte, bins []bin, count uint64, low, span uint32) []byte {
	w := riceWriter{riceModel: newRiceModel(count, span), b: b, at: int32(low)}
	for len(bins) > 0 {
		if w.density < denseFrom {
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

// growForStep returns b extended to its full capacity, with at least stepBytes after pos.
func growForStep(b []byte, pos int) []byte {
	b = slices.Grow(b[:pos], max(stepBytes, pos))
	return b[:cap(b)]
}

// writeSparse encodes bins in sparse mode until the mode changes, and returns the number of bins
// written.
func (w *riceWriter) writeSparse(bins []bin) (used int) {
	density, gaps, extras := w.density, w.gap, w.excessCount
	acc, n, at, pos, b := w.acc, w.n, w.at, len(w.b), w.b[:cap(w.b)]
	for k := range bins {
		if pos+stepBytes > len(b) {
			b = growForStep(b, pos)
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
			long.rice(gap, gapK)
			long.rice(more, excessK)
			b, pos, acc, n = long.b[:cap(long.b)], len(long.b), long.acc, long.n
		}
		gaps, extras = gaps.next(gap), extras.next(more)
		density = density.next(densityOf(more+1, gap))
		if used = k + 1; density >= denseFrom {
			break
		}
	}
	w.density, w.gap, w.excessCount = density, gaps, extras
	w.acc, w.n, w.at, w.b = acc, n, at, b[:pos]
	return used
}

// writeDense encodes cells in dense mode until the mode changes, and returns the number of bins
// written.
func (w *riceWriter) writeDense(bins []bin) (used int) {
	density, spread := w.density, w.deviation
	acc, n, at, pos, b := w.acc, w.n, w.at, len(w.b), w.b[:cap(w.b)]
	for used < len(bins) && density >= denseFrom {
		if pos+stepBytes > len(b) {
			b = growForStep(b, pos)
		}
		// Whether a cell is empty is unpredictable, so avoid a branch.
		found := (uint64(uint32(bins[used].index-at)) - 1) >> 63
		count := bins[used].count & -found
		used += int(found)
		at++
		folded := fold(count, density)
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
			long.rice(folded, deviationK)
			b, pos, acc, n = long.b[:cap(long.b)], len(long.b), long.acc, long.n
		}
		density, spread = density.next(count), spread.next(folded)
	}
	w.density, w.deviation = density, spread
	w.acc, w.n, w.at, w.b = acc, n, at, b[:pos]
	return used
}
