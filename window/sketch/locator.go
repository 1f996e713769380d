package sketch

import "sort"

// Sorting the ends of all bins of a layered sketch (see overlappingBins) costs far more than one
// quantile needs. An orderStatLocator first uses the bin indexes alone to find a narrow range that
// contains the r-th smallest value. It then sorts only the bins and explicit buckets that overlap
// this range.

// signedBinIndex identifies a bin at the finest scale, including its sign. Its order is the order
// of the bins' values. The value zero has the index 0.
type signedBinIndex int32

// signedBinIndexOffset is added to a bin index to make it positive. The sign of a signedBinIndex is
// then free to mark the bins of negative values.
const signedBinIndexOffset = 1 << 20

func signedBinIndexOf(n Number) signedBinIndex {
	if n == (Number{}) {
		return 0
	}
	i, negative := n.binIndex()
	if negative {
		return -signedBinIndex(i + signedBinIndexOffset)
	}
	return signedBinIndex(i + signedBinIndexOffset)
}

// signedBinRange is an inclusive range of bins at the finest scale.
type signedBinRange struct{ first, last signedBinIndex }

var allSignedBins = signedBinRange{-2 * signedBinIndexOffset, 2 * signedBinIndexOffset}

// signedBinRangeOfBin returns the range of bins at the finest scale that make up the coarser bin i.
func signedBinRangeOfBin(i int32, shift uint8, negative bool) signedBinRange {
	near, far := signedBinIndex(i<<shift+signedBinIndexOffset), signedBinIndex((i+1)<<shift-1+signedBinIndexOffset)
	if negative {
		return signedBinRange{-far, -near}
	}
	return signedBinRange{near, far}
}

func (r *rangeSet) signedBinRangeOf(x valueRange) signedBinRange {
	lower, upper := r.clippedEnds(x)
	return signedBinRange{signedBinIndexOf(lower.value), signedBinIndexOf(upper)}
}

// countedBinRange is a bin or explicit bucket with its count. Its extent is given as a range of
// bins at the finest scale.
type countedBinRange struct {
	signedBinRange
	count uint64 // number of values in an explicit bucket; for a bin, the cumulative count within its layer
}

// orderStatLocator finds the r-th smallest value of a layered sketch by examining only the bins
// near that rank.
type orderStatLocator struct {
	sourceSketch    *Sketch
	bins            []countedBinRange // the bins of all layers, concatenated; each layer ascends
	layerEndOffsets []int             // offset in bins at which each layer ends
	ranges          []countedBinRange
	binsNearRank    overlappingBins
}

// build indexes a layered sketch, and keeps a reference to it.
func (l *orderStatLocator) build(s *Sketch) {
	l.sourceSketch, l.bins, l.layerEndOffsets, l.ranges = s, l.bins[:0], l.layerEndOffsets[:0], l.ranges[:0]
	for part := range s.baseAndLayers() {
		upTo := uint64(0)
		for k := len(part.negative) - 1; k >= 0; k-- {
			upTo += part.negative[k].count
			l.bins = append(l.bins, countedBinRange{signedBinRangeOfBin(part.negative[k].index, part.binShift, true), upTo})
		}
		upTo += part.zeroCount
		l.bins = append(l.bins, countedBinRange{count: upTo})
		for _, b := range part.positive {
			upTo += b.count
			l.bins = append(l.bins, countedBinRange{signedBinRangeOfBin(b.index, part.binShift, false), upTo})
		}
		l.layerEndOffsets = append(l.layerEndOffsets, len(l.bins))
	}
	for _, x := range s.layerSet.ranges.ranges {
		l.ranges = append(l.ranges, countedBinRange{s.layerSet.ranges.signedBinRangeOf(x), x.count})
	}
}

// signedBinIndexAtRank bounds the position of the r-th smallest value, as a bin at the finest
// scale. It moves every value to one end of its bin, which the callback selects. Lower ends give a
// lower bound, and upper ends an upper bound.
func (l *orderStatLocator) signedBinIndexAtRank(r uint64, end func(signedBinRange) signedBinIndex) signedBinIndex {
	return allSignedBins.first + signedBinIndex(sort.Search(int(allSignedBins.last-allSignedBins.first), func(offset int) bool {
		limit, n, start := allSignedBins.first+signedBinIndex(offset), uint64(0), 0
		for _, stop := range l.layerEndOffsets {
			bins := l.bins[start:stop]
			if k := sort.Search(len(bins), func(k int) bool { return end(bins[k].signedBinRange) > limit }); k > 0 {
				n += bins[k-1].count
			}
			start = stop
		}
		for _, x := range l.ranges {
			if end(x.signedBinRange) <= limit {
				n += x.count
			}
		}
		return n >= r
	}))
}

func (l *orderStatLocator) orderStat(r uint64) orderStat {
	first := l.signedBinIndexAtRank(r, func(k signedBinRange) signedBinIndex { return k.first })
	last := l.signedBinIndexAtRank(r, func(k signedBinRange) signedBinIndex { return k.last })
	l.binsNearRank.build(l.sourceSketch, signedBinRange{first, last})
	return l.binsNearRank.orderStat(r)
}
