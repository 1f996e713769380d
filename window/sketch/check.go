package sketch

import "math/bits"

// checkConsistency rejects a decoded sketch that no multiset of values could produce.
func (d *decodedSketch) checkConsistency() error {
	s, n := &d.metadata, d.numBins()
	switch {
	case n > MaxBins:
		return corruptError("too many bins")
	case s.binShift > s.coarsestSourceShift && (2*n <= MaxBins || s.count <= MaxBins):
		// The scale is lowered only when there are more than MaxBins bins. This sketch would not
		// have had that many at the next finer scale, which at most doubles the bins.
		return corruptError("scale is coarser than the number of bins requires")
	case s.count == 0 && (s.hasFloats || s.inexactExtremes || s.binShift != s.precisionShift):
		return corruptError("empty sketch has flags or a scale set")
	case s.hasFloats && s.isKnownToBeIntegers():
		return corruptError("sketch of integers is flagged as having floats")
	case s.hasFloats && !(d.binsBySign[negativeSign].hasValidBins() && d.binsBySign[positiveSign].hasValidBins()):
		return corruptError("a value is in a bin that contains no float64")
	case !s.hasFloats && !s.isSumImpliedByExtremes() && !d.isSumConsistent():
		// A sum that is implied by the extremes always fits the bins, and needs no check.
		return corruptError("sum does not fit the bins")
	}
	return nil
}

func (d *decodedSketch) numBins() (n int) {
	for sign := range d.binsBySign {
		if p := &d.binsBySign[sign]; p.valueCount > 0 {
			_, between, high := p.splitOutermostBins()
			n += 1 + len(between)
			if high > 0 {
				n++
			}
		}
	}
	return n
}

// isKnownToBeIntegers reports whether every value is zero, the minimum or the maximum, and those
// are integers.
func (s *Sketch) isKnownToBeIntegers() bool {
	if s.inexactExtremes || s.min.isFloat || s.max.isFloat {
		return false
	}
	others := s.count - s.zeroCount
	if s.min.sign() != 0 {
		others--
	}
	if s.max.sign() != 0 && others > 0 {
		others--
	}
	return others == 0 || s.min == s.max
}

// hasValidBins reports whether each bin of a sketch with floats can contain a value. Some bins
// of subnormal magnitudes contain no float64.
func (p *decodedSignBins) hasValidBins() bool {
	if p.valueCount == 0 {
		return true
	}
	some := func(encoded uint32) (found, more bool) {
		i := p.indexMap.decodeBinIndex(encoded)
		if i >= -1022<<maxScale>>p.indexMap.binShift {
			return true, false
		}
		lower, upper := numberRangeOfBin(i, p.indexMap.binShift, false, true)
		return !upper.less(lower), true
	}
	found, more := some(p.lowestEncodedIndex)
	for _, x := range p.bins {
		if !found || !more {
			return found
		}
		found, more = some(uint32(x.index))
	}
	if !found || !more {
		return found
	}
	found, _ = some(p.lowestEncodedIndex + p.encodedIndexSpan)
	return found
}

// isSumConsistent reports whether the stored sum of a sketch of integers is possible, given its
// bins and extremes. It tries a cheap test first. Only a sum near the largest possible one needs
// the exact test.
func (d *decodedSketch) isSumConsistent() bool {
	return d.isSumWithinBinBounds(false) || d.isSumWithinBinBounds(true) // every sum within the bounds is attainable
}

// isSumWithinBinBounds reports whether the sketch's sum is possible, given the bounds of its bins.
// If exact is false, it uses a cheaper test that may wrongly return false.
func (d *decodedSketch) isSumWithinBinBounds(exact bool) bool {
	var least, greatest int128
	if p := &d.binsBySign[positiveSign]; p.valueCount > 0 {
		least, greatest = d.metadata.magnitudeSumBounds(p, exact)
	}
	if p := &d.binsBySign[negativeSign]; p.valueCount > 0 {
		l, g := d.metadata.magnitudeSumBounds(p, exact)
		least, greatest = least.sub(g), greatest.sub(l)
	}
	return least.cmp(d.metadata.sum) <= 0 && d.metadata.sum.cmp(greatest) <= 0
}

// magnitudeSumBounds returns the smallest and largest possible sum of the absolute values in p. If
// exact is false, it saves time by underestimating the largest sum.
func (s *Sketch) magnitudeSumBounds(p *decodedSignBins, exact bool) (least, greatest int128) {
	low, between, high := p.splitOutermostBins()
	least, greatest = p.indexMap.sumBoundsOfBins(between, exact)

	// The sketch's extremes narrow the ranges of the lowest and the highest bin. An exact extreme
	// also fixes one value in its bin.
	outer, inner, known := s.extremesOfSign(p.isNegative)
	most, fewest := magnitude(int64(outer.bits)), uint64(0)
	if known {
		fewest = magnitude(int64(inner.bits))
	}
	isOuter, isInner := uint64(0), uint64(0)
	if !s.inexactExtremes {
		isOuter = 1
		if known {
			isInner = 1
		}
	}
	from, to := p.indexMap.integerRangeOfBin(p.lowestEncodedIndex)
	from, to = max(from, fewest), min(to, most)
	greatest = greatest.add(mul128(to, low-isInner)).add(mul128(fewest, isInner))
	if high > 0 {
		least = least.add(mul128(from, low))
		low = high
		from, to = p.indexMap.integerRangeOfBin(p.lowestEncodedIndex + p.encodedIndexSpan)
		from, to = max(from, fewest), min(to, most)
		greatest = greatest.add(mul128(to, high))
	}
	return least.add(mul128(from, low-isOuter)).add(mul128(most, isOuter)), greatest
}

// integerRangeOfBin returns the smallest and largest integer magnitude in a bin, given the bin's index
// in the encoding.
func (c *binIndexMap) integerRangeOfBin(encoded uint32) (from, to uint64) {
	if encoded < c.firstWideBinEncodedIndex {
		return uint64(encoded), uint64(encoded)
	}
	i := c.firstWideBinIndex + int32(encoded-c.firstWideBinEncodedIndex)
	return binLowerBoundInt(i, c.binShift) + 1, binLowerBoundInt(i+1, c.binShift)
}

// sumBoundsOfBins returns the smallest and largest possible sum of the absolute values in bins. The
// bins hold integers, and have encoded indexes. If exact is false, it saves time by underestimating
// the largest sum.
func (c *binIndexMap) sumBoundsOfBins(bins []bin, exact bool) (least, greatest int128) {
	for ; len(bins) > 0 && (uint32(bins[0].index) < c.firstWideBinEncodedIndex || c.binShift > maxScale); bins = bins[1:] {
		from, to := c.integerRangeOfBin(uint32(bins[0].index))
		least = least.add(mul128(from, bins[0].count))
		greatest = greatest.add(mul128(to, bins[0].count))
	}
	// sumOfLowerBounds handles only bin bounds between 1 and 2^63. The loop above has removed all
	// other bins.
	offset := uint32(c.firstWideBinIndex) - c.firstWideBinEncodedIndex
	lower, count := c.sumOfLowerBounds(bins, offset)
	least = least.add(lower).add(int128{0, count})
	if exact {
		upper, _ := c.sumOfLowerBounds(bins, offset+1)
		return least, greatest.add(upper)
	}
	// Compute a cheap underestimate of the sum of the bins' upper bounds. Each upper bound exceeds
	// its lower bound times 1 + (177/256)/2^scale, because 177/256 < ln 2. Subtract 1 per value,
	// because the bounds are rounded down.
	shift := maxScale + maxScale - c.binShift&31
	upper := mul128(lower.low, 177)
	if lower.high > 0 {
		return least, greatest
	}
	upper = int128{upper.high >> (shift & 63), upper.high<<(64-shift&63) | upper.low>>(shift&63)}
	return least, greatest.add(lower).add(upper).sub(int128{0, count})
}

// sumOfLowerBounds adds up the lower bound of each value's bin, rounded down to an integer. It also
// returns the number of values. offset converts the encoded indexes in bins to bin indexes.
func (c *binIndexMap) sumOfLowerBounds(bins []bin, offset uint32) (sum int128, count uint64) {
	shift := c.binShift & 31
	for k := range bins {
		x := &bins[k]
		i := (offset + uint32(x.index)) << shift
		high, low := bits.Mul64(thresholds[uint8(i)]>>((63-i>>maxScale)&63), x.count)
		var carry uint64
		sum.low, carry = bits.Add64(sum.low, low, 0)
		sum.high += high + carry
		count += x.count
	}
	return sum, count
}

// mul128 returns u·n.
func mul128(u, n uint64) int128 {
	high, low := bits.Mul64(u, n)
	return int128{high, low}
}
