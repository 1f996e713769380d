package sketch

// readRice decodes count values into bins that use the memory of tmp, and returns the rest of b. On
// success the bins lie between low and low+span, number at most MaxBins, and were encoded
// canonically.
func readRice(tmp *scratch, b []byte, count uint64, low, span uint32) (bins []bin, rest []byte, ok bool) {
	// Allocate one spare bin, which an empty cell may temporarily occupy.
	bins = tmp.sizedBins(int(min(count, uint64(span)+1, MaxBins)) + 1)
	m := newRiceModel(count, span)
	to := riceReader{
		bitReader: bitReader{b: b}, riceModel: m, bins: bins,
		remaining: count, at: uint64(low), last: uint64(low) + uint64(span), span: uint64(span),
	}
	for to.remaining > 0 {
		if to.density < denseFrom {
			ok = to.readSparse()
		} else {
			ok = to.readDense()
		}
		if !ok {
			return nil, nil, false
		}
	}
	rest, ok = to.rest()
	return bins[:to.numBins], rest, ok && to.numBins <= MaxBins
}

// riceReader is the state of decoding a Rice payload.
type riceReader struct {
	bitReader
	riceModel
	bins    []bin
	numBins int

	remaining      uint64 // number of values still to decode
	at, last, span uint64 // the next cell, the last cell, and the largest valid gap
}

// readSparse decodes steps in sparse mode until the mode changes. It returns false for invalid
// input.
func (r *riceReader) readSparse() bool {
	density, gaps, extras := r.density, r.gap, r.excessCount
	acc, held := r.acc, r.n
	for r.remaining > 0 && density < denseFrom {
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
			gap, more = r.rice(gapK), r.rice(excessK)
			acc, held = r.acc, r.n
		}
		n := more + 1
		r.at += min(gap, r.span+1)
		if r.at > r.last || more >= r.remaining || r.bad || r.numBins >= len(r.bins) {
			return false
		}
		gaps, extras = gaps.next(gap), extras.next(more)
		density = density.next(densityOf(n, gap))
		r.bins[r.numBins] = bin{int32(r.at), n}
		r.numBins++
		r.remaining -= n
		r.at++
	}
	r.density, r.gap, r.excessCount = density, gaps, extras
	r.acc, r.n = acc, held
	return true
}

// readDense decodes steps in dense mode until the mode changes. It returns false for invalid input.
func (r *riceReader) readDense() bool {
	density, spread := r.density, r.deviation
	acc, held := r.acc, r.n
	for r.remaining > 0 && density >= denseFrom {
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
			folded = r.rice(deviationK)
			acc, held = r.acc, r.n
		}
		n := unfold(folded, density)
		if r.at > r.last || n > r.remaining || r.bad || r.numBins >= len(r.bins) {
			return false
		}
		density, spread = density.next(n), spread.next(folded)
		// Store an empty cell too, and let the next one overwrite it.
		r.bins[r.numBins] = bin{int32(r.at), n}
		if n > 0 {
			r.numBins++
		}
		r.remaining -= n
		r.at++
	}
	r.density, r.deviation = density, spread
	r.acc, r.n = acc, held
	return true
}
