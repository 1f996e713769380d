package sketch

import "sort"

// Building an overlay of all bins of a layered sketch costs far more than one quantile needs. A
// locator first brackets an order statistic by the bin indexes alone. It then builds an overlay of
// only the bins and ranges that intersect the bracket.

// orderKey orders numbers coarsely: by sign, then by their bin at the finest scale. Zero has key 0.
type orderKey int32

// keyOffset exceeds the magnitude of every bin index, so that a key has the sign of its number.
const keyOffset = 1 << 20

func orderKeyOf(n Number) orderKey {
	if n == (Number{}) {
		return 0
	}
	i, negative := n.index()
	if negative {
		return -orderKey(i + keyOffset)
	}
	return orderKey(i + keyOffset)
}

// orderKeyRange is the inclusive range of order keys from first to last.
type orderKeyRange struct{ first, last orderKey }

var allKeys = orderKeyRange{-2 * keyOffset, 2 * keyOffset}

// binKeys returns the range of order keys that a bin covers.
func binKeys(i int32, shift uint8, negative bool) orderKeyRange {
	near, far := orderKey(i<<shift+keyOffset), orderKey((i+1)<<shift-1+keyOffset)
	if negative {
		return orderKeyRange{-far, -near}
	}
	return orderKeyRange{near, far}
}

func (r *rangeSet) orderKeysOf(x valueRange) orderKeyRange {
	lower, upper := r.clippedEnds(x)
	return orderKeyRange{orderKeyOf(lower.value), orderKeyOf(upper)}
}

// keyRangeCount is the key range and count of one bin or explicit range.
type keyRangeCount struct {
	orderKeyRange
	count uint64 // for a bin, cumulative within its layer
}

// orderStatLocator is an orderStatSource for a layered sketch.
type orderStatLocator struct {
	source          *Sketch
	bins            []keyRangeCount // the bins of all layers, concatenated; each layer ascends
	layerEndOffsets []int           // offset in bins at which each layer ends
	ranges          []keyRangeCount
	nearbyBins      overlappingBins
}

// build indexes a layered sketch, and keeps a reference to it.
func (l *orderStatLocator) build(s *Sketch) {
	l.source, l.bins, l.layerEndOffsets, l.ranges = s, l.bins[:0], l.layerEndOffsets[:0], l.ranges[:0]
	for part := range s.baseAndLayers() {
		upTo := uint64(0)
		for k := len(part.negative) - 1; k >= 0; k-- {
			upTo += part.negative[k].count
			l.bins = append(l.bins, keyRangeCount{binKeys(part.negative[k].index, part.binShift, true), upTo})
		}
		upTo += part.zeroCount
		l.bins = append(l.bins, keyRangeCount{count: upTo})
		for _, b := range part.positive {
			upTo += b.count
			l.bins = append(l.bins, keyRangeCount{binKeys(b.index, part.binShift, false), upTo})
		}
		l.layerEndOffsets = append(l.layerEndOffsets, len(l.bins))
	}
	for _, x := range s.layerSet.ranges.ranges {
		l.ranges = append(l.ranges, keyRangeCount{s.layerSet.ranges.orderKeysOf(x), x.count})
	}
}

// keyAtRank returns the r-th smallest key of all values, where end selects the lower or upper key of
// each bin.
func (l *orderStatLocator) keyAtRank(r uint64, end func(orderKeyRange) orderKey) orderKey {
	return allKeys.first + orderKey(sort.Search(int(allKeys.last-allKeys.first), func(offset int) bool {
		limit, n, start := allKeys.first+orderKey(offset), uint64(0), 0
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
	l.nearbyBins.build(l.source, orderKeyRange{first, last})
	return l.nearbyBins.orderStat(r)
}
