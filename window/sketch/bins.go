package sketch

import (
	"cmp"
	"iter"
	"math/bits"
	"slices"
)

// Bin is one counter of a sketch: Count values lie in [Lower, Upper].
type Bin struct {
	Lower, Upper Number
	Count        uint64

	// OpenBelow and OpenAbove are true if the bin has no lower or no upper bound; see Estimate.
	OpenBelow, OpenAbove bool
}

// Bins yields the non-empty bins in ascending order of value, including one for zeros. The bins and
// explicit buckets of a layered sketch may overlap, and are ordered by their lower ends.
func (s *Sketch) Bins() iter.Seq[Bin] {
	if s.layerSet != nil {
		return slices.Values(s.layeredBins())
	}
	return s.unlayeredBins()
}

func (s *Sketch) unlayeredBins() iter.Seq[Bin] {
	return func(yield func(Bin) bool) {
		for _, b := range slices.Backward(s.negative) {
			if l, u := s.binBounds(b.index, true); !yield(Bin{Lower: l, Upper: u, Count: b.count}) {
				return
			}
		}
		if s.zeroCount > 0 && !yield(Bin{Count: s.zeroCount}) {
			return
		}
		for _, b := range s.positive {
			if l, u := s.binBounds(b.index, false); !yield(Bin{Lower: l, Upper: u, Count: b.count}) {
				return
			}
		}
	}
}

// outermostBins returns the lowest and the highest non-empty bin outside the layers. There must be
// at least one such bin.
func (s *Sketch) outermostBins() (first, last Bin) {
	at := func(b bin, negative bool) Bin {
		lower, upper := s.binBounds(b.index, negative)
		return Bin{Lower: lower, Upper: upper, Count: b.count}
	}
	first, last = Bin{Count: s.zeroCount}, Bin{Count: s.zeroCount}
	if len(s.negative) > 0 {
		first = at(s.negative[len(s.negative)-1], true)
	} else if s.zeroCount == 0 {
		first = at(s.positive[0], false)
	}
	if len(s.positive) > 0 {
		last = at(s.positive[len(s.positive)-1], false)
	} else if s.zeroCount == 0 {
		last = at(s.negative[0], true)
	}
	return first, last
}

// binBounds returns the smallest and largest value that a bin can hold, clamped to the extremes of
// the sketch.
func (s *Sketch) binBounds(i int32, negative bool) (lower, upper Number) {
	lower, upper = numberRangeOfBin(i, s.binShift, negative, s.hasFloats)
	if lower.less(s.min) {
		lower = s.min
	}
	if s.max.less(upper) {
		upper = s.max
	}
	return lower, upper
}

func findBin(bins []bin, i int32) (at int, found bool) {
	lo, hi := 0, len(bins)
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		if bins[mid].index < i {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo, lo < len(bins) && bins[lo].index == i
}

// fitToMaxBins coarsens the bins until there are at most MaxBins, and no further.
func (s *Sketch) fitToMaxBins() {
	if s.numUnlayeredBins() <= MaxBins {
		return
	}
	// merging[d] counts the pairs of neighbouring bins that merge when the scale drops by d. Two
	// bins merge if their indexes differ only in the lowest d bits, so one pass covers all scales.
	var merging [33]int
	for _, bins := range [][]bin{s.negative, s.positive} {
		for k := 1; k < len(bins); k++ {
			merging[bits.Len32(uint32(bins[k].index^bins[k-1].index))]++
		}
	}
	left, d := s.numUnlayeredBins(), uint8(0)
	for left > MaxBins {
		d++
		left -= merging[d]
	}
	s.coarsenBins(s.binShift + d)
}

// coarsenBins lowers the scale of the bins to 8 minus shift. The new scale must not be finer than
// the current one.
func (s *Sketch) coarsenBins(shift uint8) {
	if d := shift - s.binShift; d > 0 {
		s.negative = coarsenBinsBy(s.negative, d)
		s.positive = coarsenBinsBy(s.positive, d)
		s.binShift = shift
	}
}

func coarsenBinsBy(bins []bin, d uint8) []bin {
	out := bins[:0]
	for _, b := range bins {
		out = addBin(out, bin{b.index >> d, b.count})
	}
	return out
}

// sortBins sorts bins by index and merges duplicates, in place.
func sortBins(bins []bin) []bin {
	slices.SortFunc(bins, func(a, b bin) int { return cmp.Compare(a.index, b.index) })
	return coarsenBinsBy(bins, 0)
}

// addBin appends b, or adds its count to the last bin if that has the same index.
func addBin(bins []bin, b bin) []bin {
	if last := len(bins) - 1; last >= 0 && bins[last].index == b.index {
		bins[last].count += b.count
		return bins
	}
	return append(bins, b)
}

// mergeBins merges b into a, with the indexes of b shifted right by d. It works in place if a has
// the capacity. It proceeds from the back, so that nothing is overwritten before it is read, even
// if a and b are the same slice.
func mergeBins(a, b []bin, d uint8) []bin {
	if len(b) == 0 {
		return a
	}
	n := len(a) // number of bins of a that have not been moved yet
	a = slices.Grow(a, len(b))[:len(a)+len(b)]
	w := len(a)
	for _, x := range slices.Backward(b) {
		x.index >>= d
		run := n
		for run > 0 && a[run-1].index >= x.index {
			run--
		}
		w -= n - run
		copy(a[w:], a[run:n])
		n = run
		if w < len(a) && a[w].index == x.index {
			a[w].count += x.count
		} else {
			w--
			a[w] = x
		}
	}
	return append(a[:n], a[w:]...)
}
