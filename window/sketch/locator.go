package sketch

import "sort"

// Sorting the ends of all bins of a layered sketch (see overlappingBins) costs far more than one
// quantile needs. An orderStatLocator first brackets the r-th smallest value by the bin indexes
// alone. It then sorts only the bins and explicit buckets that intersect the bracket.

// orderKey orders numbers coarsely: by sign, then by their bin at the finest scale. Zero has key 0.
type orderKey int32

// orderKeyOffset exceeds the magnitude of every bin index. Adding it makes every index positive, so
// that an orderKey can have the sign of its number.
const orderKeyOffset = 1 << 20

func orderKeyOf(n Number) orderKey {
	if n == (Number{}) {
		return 0
	}
	i, negative := n.binIndex()
	if negative {
		return -orderKey(i + orderKeyOffset)
	}
	return orderKey(i + orderKeyOffset)
}

// orderKeyRange is the inclusive range of order keys from first to last.
type orderKeyRange struct{ first, last orderKey }

var allOrderKeys = orderKeyRange{-2 * orderKeyOffset, 2 * orderKeyOffset}

// orderKeysOfBin returns the range of orderKey values that a bin covers.
func orderKeysOfBin(i int32, shift uint8, negative bool) orderKeyRange {
	near, far := orderKey(i<<shift+orderKeyOffset), orderKey((i+1)<<shift-1+orderKeyOffset)
	if negative {
		return orderKeyRange{-far, -near}
	}
	return orderKeyRange{near, far}
}

func (r *rangeSet) orderKeysOf(x valueRange) orderKeyRange {
	lower, upper := r.clippedEnds(x)
	return orderKeyRange{orderKeyOf(lower.value), orderKeyOf(upper)}
}

// keyRangeCount is the range of orderKey values and the count of one bin or explicit bucket.
type keyRangeCount struct {
	orderKeyRange
	count uint64 // for a bin, the count includes all lower bins of the same layer
}

// orderStatLocator finds the r-th smallest value of a layered sketch by examining only the bins
// near that rank.
type orderStatLocator struct {
	sourceSketch    *Sketch
	bins            []keyRangeCount // the bins of all layers, concatenated; each layer ascends
	layerEndOffsets []int           // offset in bins at which each layer ends
	ranges          []keyRangeCount
	nearbyBins      overlappingBins
}

// build indexes a layered sketch, and keeps a reference to it.
func (l *orderStatLocator) build(s *Sketch) {
	l.sourceSketch, l.bins, l.layerEndOffsets, l.ranges = s, l.bins[:0], l.layerEndOffsets[:0], l.ranges[:0]
	for part := range s.baseAndLayers() {
		upTo := uint64(0)
		for k := len(part.negative) - 1; k >= 0; k-- {
			upTo += part.negative[k].count
			l.bins = append(l.bins, keyRangeCount{orderKeysOfBin(part.negative[k].index, part.binShift, true), upTo})
		}
		upTo += part.zeroCount
		l.bins = append(l.bins, keyRangeCount{count: upTo})
		for _, b := range part.positive {
			upTo += b.count
			l.bins = append(l.bins, keyRangeCount{orderKeysOfBin(b.index, part.binShift, false), upTo})
		}
		l.layerEndOffsets = append(l.layerEndOffsets, len(l.bins))
	}
	for _, x := range s.layerSet.ranges.ranges {
		l.ranges = append(l.ranges, keyRangeCount{s.layerSet.ranges.orderKeysOf(x), x.count})
	}
}

// keyAtRank returns the r-th smallest orderKey of all values. Each value takes the lower or the
// upper key of its bin, as selected by the function end.
func (l *orderStatLocator) keyAtRank(r uint64, end func(orderKeyRange) orderKey) orderKey {
	return allOrderKeys.first + orderKey(sort.Search(int(allOrderKeys.last-allOrderKeys.first), func(offset int) bool {
		limit, n, start := allOrderKeys.first+orderKey(offset), uint64(0), 0
		for _, stop := range l.layerEndOffsets {
			bins := l.bins[start:stop]
			if k := sort.Search(len(bins), func(k int) bool { return end(bins[k].orderKeyRange) > limit }); k > 0 {
				n += bins[k-1].count
			}
			start = stop
		}
		for _, x := range l.ranges {
			if end(x.orderKeyRange) <= limit {
				n += x.count
			}
		}
		return n >= r
	}))
}

func (l *orderStatLocator) orderStat(r uint64) orderStat {
	first := l.keyAtRank(r, func(k orderKeyRange) orderKey { return k.first })
	last := l.keyAtRank(r, func(k orderKeyRange) orderKey { return k.last })
	l.nearbyBins.build(l.sourceSketch, orderKeyRange{first, last})
	return l.nearbyBins.orderStat(r)
}
