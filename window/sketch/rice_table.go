package sketch

import (
	"math"
	"sync"
)

// Most Rice payloads have small counts, and so short codes. A table decodes such a code and updates its running
// mean in one lookup. The loops in this file call no function, so that their state stays in registers. They stop
// before any code that is long or the last, and leave it to the general loops. Indexes only ascend, so those
// also reject any that is out of range.

// The table covers the running means below shortCodeMeans, and the codes of up to shortCodeBits. A larger one
// misses the CPU's cache more often, and a smaller one leaves more codes to the general loops.
const (
	shortCodeMeans = 448
	shortCodeBits  = 7
)

// Sparse mode switches to the table while its two running means add up to less than shortSparseMeans. With a larger
// value, the long codes of coarsely rounded values make it switch back and forth. A smaller one uses the table less.
const shortSparseMeans = 64

// shortCode is a decoded number, and the running mean after it.
type shortCode struct {
	value    uint8
	sizeBits uint8 // math.MaxUint8 if the code is not short
	nextMean uint16
}

// riceTable is indexed by the running mean, and then by the next bits of the input.
type riceTable [shortCodeMeans][1 << shortCodeBits]shortCode

var loadRiceTable = sync.OnceValue(func() *riceTable {
	t := new(riceTable)
	for mean := range runningMean(shortCodeMeans) {
		for input := range t[mean] {
			v, size := decodeShortRice(uint64(input), mean.riceParameter())
			if size > shortCodeBits {
				size = math.MaxUint8
			}
			t[mean][input] = shortCode{uint8(v), uint8(size), uint16(mean.next(v))}
		}
	}
	return t
})

// readShortDense is readDense for short codes.
func (r *riceReader) readShortDense(t *riceTable) {
	density, spread := r.meanCount, r.meanDeviation
	acc, held := r.bitBuffer, r.bitCount
	for density >= denseModeThreshold && spread < shortCodeMeans {
		if held < shortCodeBits && r.pos+8 <= len(r.input) {
			acc, held = r.refillLocalBuffer(acc, held)
		}
		deviation := t[spread][acc%(1<<shortCodeBits)]
		n := decodeDeviationFromMean(uint64(deviation.value), density)
		i := r.numBins
		if uint(deviation.sizeBits) > held || n >= r.remainingValues || uint(i) >= uint(len(r.bins)) {
			break
		}

		r.bins[i] = bin{int32(r.nextEncodedIndex), n}
		r.numBins = i + int(-n>>63) // the next bin overwrites an empty one
		r.remainingValues -= n
		r.nextEncodedIndex++

		acc >>= deviation.sizeBits & 63
		held -= uint(deviation.sizeBits)
		density, spread = density.next(n), runningMean(deviation.nextMean)
	}
	r.meanCount, r.meanDeviation = density, spread
	r.bitBuffer, r.bitCount = acc, held
}

// readShortSparse is readSparse for short codes.
func (r *riceReader) readShortSparse(t *riceTable) {
	density, gaps, extras := r.meanCount, r.meanGap, r.meanCountMinusOne
	acc, held := r.bitBuffer, r.bitCount
	for density < denseModeThreshold && gaps < shortCodeMeans && extras < shortCodeMeans {
		if held < 2*shortCodeBits && r.pos+8 <= len(r.input) {
			acc, held = r.refillLocalBuffer(acc, held)
		}
		gap := t[gaps][acc%(1<<shortCodeBits)]
		more := t[extras][acc>>(gap.sizeBits&63)%(1<<shortCodeBits)]
		used := uint(gap.sizeBits) + uint(more.sizeBits)
		n := uint64(more.value) + 1
		i := r.numBins
		if used > held || n >= r.remainingValues || uint(i) >= uint(len(r.bins)) {
			break
		}

		acc >>= used & 63
		held -= used
		gaps, extras = runningMean(gap.nextMean), runningMean(more.nextMean)
		density = density.next(approxCountPerBin(n, uint64(gap.value)))

		index := r.nextEncodedIndex + uint64(gap.value)
		r.remainingValues -= n
		r.nextEncodedIndex = index + 1
		r.bins[i] = bin{int32(index), n}
		r.numBins = i + 1
	}
	r.meanCount, r.meanGap, r.meanCountMinusOne = density, gaps, extras
	r.bitBuffer, r.bitCount = acc, held
}
