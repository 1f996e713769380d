package sketch

import "math/bits"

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
	density     runningMean // mean number of values per cell
	deviation   runningMean // mean folded distance of a cell's count from the density
	gap         runningMean // mean number of empty cells before a bin
	excessCount runningMean // mean of a bin's count minus one
}

// newRiceModel initialises the model from the mean density of count values over span+1 cells. It
// always starts in sparse mode, because most distributions have sparse ends.
func newRiceModel(count uint64, span uint32) riceModel {
	cells := uint64(span) + 1
	d := runningMean(min(count, runningMeanLimit) << 4 / cells)
	return riceModel{
		density:     min(d, 16),
		deviation:   d / 2,
		gap:         runningMean(cells << 4 / (count + 1)),
		excessCount: d / 2,
	}
}

// denseFrom is the density at which dense mode starts: 1½ values per cell.
const denseFrom runningMean = 24

// fold maps a count to its distance from the mean, alternating between below and above. Counts of
// at least twice the mean have no counterpart below, and map to themselves.
func fold(n uint64, density runningMean) uint64 {
	mean := uint64(density+8) >> 4
	d := int64(n - mean)
	folded := uint64(d<<1 ^ d>>63)
	if n >= 2*mean {
		folded = n
	}
	return folded
}

func unfold(v uint64, density runningMean) uint64 {
	mean := uint64(density+8) >> 4
	n := mean + (v>>1 ^ -(v & 1))
	if v >= 2*mean {
		n = v
	}
	return n
}

// densityOf approximates n/(gap+1), the density that one bin in sparse mode implies.
func densityOf(n, gap uint64) uint64 { return n >> (bitLength(gap) & 63) }
