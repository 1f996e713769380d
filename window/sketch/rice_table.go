package sketch

import "sync"

// Most Rice payloads have small counts, and so short codes. Tables turn the decoder into a state machine: one lookup
// decodes a code and updates its running mean, and another updates the mean count. The loops in this file call no
// function, so that their state stays in registers. They stop before any code that is long or the last, and leave it
// to the general loops. Indexes only ascend, so those also reject any that is out of range.

// The tables cover the codes of up to shortCodeBits, the running means of such codes below shortCodeMeans, and
// the mean counts below shortCountMeans. Larger tables take longer to build, and smaller ones leave more codes to the
// general loops.
const (
	shortCodeBits   = 7
	shortCodeMeans  = 864                // no short code leads from below it to a higher mean
	shortCountMeans = 3 * shortCodeMeans // the counts still fit in a byte
	longCode        = 48                 // exceeds the number of every short code, and stands for that of any other
)

// Sparse mode switches to the tables while its two running means add up to less than shortSparseMeans. With a larger
// value, the long codes of coarsely rounded values make it switch back and forth. A smaller one uses the tables less.
const shortSparseMeans = 128

// riceTable is laid out for the first-level cache, because each lookup waits for the previous one. Small numbers and
// means are the most common, so the entries of one number are adjacent. Each field has an array of its own, since the
// compiler spends several instructions on the address of a field.
type riceTable struct {
	// These are indexed by a code row, which stands for a Rice parameter, plus the next bits of the input.
	sizeBits, number [6 << shortCodeBits]uint8
	numberOffset     [6 << shortCodeBits]uint16 // number * shortCodeMeans

	// These are indexed by numberOffset plus a running mean.
	nextMean, nextCodeRow [(longCode + 1) * shortCodeMeans]uint16

	// denseBins is indexed by 3 * numberOffset plus the mean count. The low half is the next mean count, and the high
	// half the count. It is -1 if the tables do not apply.
	denseBins [(longCode + 1) * shortCountMeans]int32

	// These give the next mean count in sparse mode.
	countPerBin     [longCode][longCode]uint8      // by the count minus one and the gap
	sparseMeanCount [denseModeThreshold][256]uint8 // by the mean count and countPerBin
}

func (a runningMean) codeRow() uint { return a.riceParameter() << shortCodeBits }

var loadRiceTable = sync.OnceValue(func() *riceTable {
	t := new(riceTable)
	for i := range uint64(len(t.number)) {
		v, size := decodeShortRice(i&lowMask(shortCodeBits), uint(i>>shortCodeBits))
		if size > shortCodeBits || v > longCode {
			v = longCode
		}
		t.sizeBits[i], t.number[i], t.numberOffset[i] = uint8(size), uint8(v), uint16(v*shortCodeMeans)
	}

	for v := range uint64(longCode + 1) {
		for mean := range runningMean(shortCodeMeans) {
			i, next := v*shortCodeMeans+uint64(mean), mean.next(v)
			t.nextMean[i], t.nextCodeRow[i] = uint16(next), uint16(next.codeRow())
		}

		for mean := range runningMean(shortCountMeans) {
			i, n := v*shortCountMeans+uint64(mean), decodeDeviationFromMean(v, mean)
			t.denseBins[i] = int32(n)<<16 | int32(mean.next(n))
			if v == longCode || mean < denseModeThreshold || mean.next(n) >= shortCountMeans {
				t.denseBins[i] = -1
			}
		}
	}

	for more := range uint64(longCode) {
		for gap := range uint64(longCode) {
			t.countPerBin[more][gap] = uint8(approxCountPerBin(more+1, gap))
		}
		for mean := range denseModeThreshold {
			t.sparseMeanCount[mean][more], t.sparseMeanCount[mean][more+1] = uint8(mean.next(more)), uint8(mean.next(more+1))
		}
	}
	return t
})

// wordMark is a 1 above the input bits of a word. It tells how many are left, which saves the loops a counter.
const wordMark = 1 << (peekBits - 1)

// nextWord skips the bits that have been shifted out of a marked word, and returns a full one.
func (r *riceReader) nextWord(word uint64) uint64 {
	r.bit += peekBits - bitLength(word)
	return r.peek(r.bit)&(wordMark-1) | wordMark
}

// readShortDense is readDense for short codes. It puts the counts of the next bins in out, and returns their number.
func (r *riceReader) readShortDense(out []uint8) (used int) {
	t := r.table
	density, spread, row := uint(r.meanCount), uint(r.meanDeviation), r.meanDeviation.codeRow()
	word := r.nextWord(wordMark)
	for ; used < len(out); used++ {
		if word < 1<<shortCodeBits {
			word = r.nextWord(word)
		}
		code := row + uint(word%(1<<shortCodeBits))
		offset := uint(t.numberOffset[code])
		entry := t.denseBins[3*offset+density]
		n := uint64(entry >> 16)
		if n >= r.remainingValues {
			break
		}

		word >>= t.sizeBits[code] & 63
		row, spread = uint(t.nextCodeRow[offset+spread]), uint(t.nextMean[offset+spread])
		density = uint(uint16(entry))
		r.remainingValues -= n
		out[used] = uint8(n)
	}

	r.bit += peekBits - bitLength(word)
	r.meanCount, r.meanDeviation = runningMean(density), runningMean(spread)
	return used
}

// readShortSparse is readSparse for short codes.
func (r *riceReader) readShortSparse() {
	t := r.table
	gapRow, moreRow := r.meanGap.codeRow(), r.meanCountMinusOne.codeRow()
	word := r.nextWord(wordMark)
	for {
		if word < 1<<(2*shortCodeBits) {
			word = r.nextWord(word)
		}
		gapCode := gapRow + uint(word%(1<<shortCodeBits))
		rest := word >> (t.sizeBits[gapCode] & 63)
		moreCode := moreRow + uint(rest%(1<<shortCodeBits))
		gap, more := uint64(t.number[gapCode]), uint64(t.number[moreCode])
		density, used := r.meanCount, r.numBins
		if density >= denseModeThreshold || gap >= longCode || more >= longCode || more+1 >= r.remainingValues || uint(used) >= uint(len(r.bins)) {
			break
		}

		word = rest >> (t.sizeBits[moreCode] & 63)
		index := r.nextEncodedIndex + gap
		r.bins[used] = bin{int32(index), more + 1}
		r.numBins = used + 1
		r.remainingValues -= more + 1
		r.nextEncodedIndex = index + 1
		r.meanCount = runningMean(t.sparseMeanCount[density][t.countPerBin[more][gap]])

		i := gap*shortCodeMeans + uint64(r.meanGap)
		gapRow, r.meanGap = uint(t.nextCodeRow[i]), runningMean(t.nextMean[i])
		i = more*shortCodeMeans + uint64(r.meanCountMinusOne)
		moreRow, r.meanCountMinusOne = uint(t.nextCodeRow[i]), runningMean(t.nextMean[i])
	}
	r.bit += peekBits - bitLength(word)
}
