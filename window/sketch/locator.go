package sketch

import "sort"

// Building an overlay of all bins of a layered sketch costs far more than one quantile needs. A
// locator first brackets an order statistic by the bin indexes alone. It then builds an overlay of
// only the bins and ranges that intersect the bracket.

// orderKey orders numbers coarsely: by sign, then by their bin at the finest scale. Zero has key 0.
type orderKey int32

// keyOffset exceeds the magnitude of every bin index, so that a key has the sign of its number.
const keyOffset = 1 << 20

func keyOf(n Number) orderKey {
	if n == (Number{}) {
		return 0
	}
	i, negative := n.index()
	if negative {
		return -orderKey(i + keyOffset)
	}
	return orderKey(i + keyOffset)
}

// keyRange is the inclusive range of order keys from first to last.
type keyRange struct{ first, last orderKey }

var allKeys = keyRange{-2 * keyOffset, 2 * keyOffset}

// binKeys returns the range of order keys that a bin covers.
func binKeys(i int32, shift uint8, negative bool) keyRange {
	near, far := orderKey(i<<shift+keyOffset), orderKey((i+1)<<shift-1+keyOffset)
	if negative {
		return keyRange{-far, -near}
	}
	return keyRange{near, far}
}

func (r *rangeSet) keysOf(x valueRange) keyRange {
	lower, upper := r.clippedEnds(x)
	return keyRange{keyOf(lower.value), keyOf(upper)}
}

// keyCount is the key range and count of one bin or explicit range.
type keyCount struct {
	keyRange
	count uint64 // for a bin, cumulative within its layer
}

// locator is an orderStatSource for a layered sketch.
type locator struct {
	source    *Sketch
	bins      []keyCount // the bins of all layers, concatenated; each layer ascends
	layerEnds []int      // offset in bins at which each layer ends
	ranges    []keyCount
	window    overlay
}

// build indexes a layered sketch, and keeps a reference to it.
func (l *locator) build(s *Sketch) {
	l.source, l.bins, l.layerEnds, l.ranges = s, l.bins[:0], l.layerEnds[:0], l.ranges[:0]
	for part := range s.baseAndLayers() {
		upTo := uint64(0)
		for k := len(part.negative) - 1; k >= 0; k-- {
			upTo += part.negative[k].count
			l.bins = append(l.bins, keyCount{binKeys(part.negative[k].index, part.binShift, true), upTo})
		}
		upTo += part.zeros
		l.bins = append(l.bins, keyCount{count: upTo})
		for _, b := range part.positive {
			upTo += b.count
			l.bins = append(l.bins, keyCount{binKeys(b.index, part.binShift, false), upTo})
		}
		l.layerEnds = append(l.layerEnds, len(l.bins))
	}
	for _, x := range s.layerSet.ranges.list {
		l.ranges = append(l.ranges, keyCount{s.layerSet.ranges.keysOf(x), x.count})
	}
}

// nthKey returns the r-th smallest key of all values, where end selects the lower or upper key of
// each bin.
func (l *locator) nthKey(r uint64, end func(keyRange) orderKey) orderKey {
	return allKeys.first + orderKey(sort.Search(int(allKeys.last-allKeys.first), func(offset int) bool {
		limit, n, start := allKeys.first+orderKey(offset), uint64(0), 0
		for _, stop := range l.layerEnds {
			bins := l.bins[start:stop]
			if k := sort.Search(len(bins), func(k int) bool { return end(bins[k].keyRange) > limit }); k > 0 {
				n += bins[k-1].count
			}
			start = stop
		}
		for _, x := range l.ranges {
			if end(x.keyRange) <= limit {
				n += x.count
			}
		}
		return n >= r
	}))
}

func (l *locator) orderStat(r uint64) orderStat {
	first := l.nthKey(r, func(k keyRange) orderKey { return k.first })
	last := l.nthKey(r, func(k keyRange) orderKey { return k.last })
	l.window.build(l.source, keyRange{first, last})
	return l.window.orderStat(r)
}
