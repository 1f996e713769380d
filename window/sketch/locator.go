package sketch

import "sort"

// Laying out all bins of a layered sketch costs far more than one quantile needs. A locator
// first brackets an order statistic by the indexes of the bins alone, and lays out only the
// bins and ranges that reach into the bracket.

// key orders numbers coarsely: by sign, then by their bin at the finest scale. Zero has key 0.
type key int32

// keyOffset is above the magnitude of every index, so that a key has the sign of its number.
const keyOffset = 1 << 20

func keyOf(n Number) key {
	if n == (Number{}) {
		return 0
	}
	i, negative := n.index()
	if negative {
		return -key(i + keyOffset)
	}
	return key(i + keyOffset)
}

// keyRange is the keys from first to last.
type keyRange struct{ first, last key }

var allKeys = keyRange{-2 * keyOffset, 2 * keyOffset}

// binKeys returns the keys of the numbers in a bin.
func binKeys(i int32, shift uint8, negative bool) keyRange {
	near, far := key(i<<shift+keyOffset), key((i+1)<<shift-1+keyOffset)
	if negative {
		return keyRange{-far, -near}
	}
	return keyRange{near, far}
}

func (r *ranges) keys(x valueRange) keyRange {
	lower, upper := r.ends(x)
	return keyRange{keyOf(lower.value), keyOf(upper)}
}

// keyCount is a bin or a range.
type keyCount struct {
	keyRange
	count uint64 // of a bin, with those of the bins before it in its part
}

// locator is an orderer for a layered sketch.
type locator struct {
	source *Sketch
	bins   []keyCount // of one part after the other, each ascending
	ends   []int      // in bins, of each part
	ranges []keyCount
	window overlay
}

// build indexes a layered sketch, which it keeps.
func (l *locator) build(s *Sketch) {
	l.source, l.bins, l.ends, l.ranges = s, l.bins[:0], l.ends[:0], l.ranges[:0]
	for part := range s.parts() {
		upTo := uint64(0)
		for k := len(part.negative) - 1; k >= 0; k-- {
			upTo += part.negative[k].count
			l.bins = append(l.bins, keyCount{binKeys(part.negative[k].index, part.shift, true), upTo})
		}
		upTo += part.zeros
		l.bins = append(l.bins, keyCount{count: upTo})
		for _, b := range part.positive {
			upTo += b.count
			l.bins = append(l.bins, keyCount{binKeys(b.index, part.shift, false), upTo})
		}
		l.ends = append(l.ends, len(l.bins))
	}
	for _, x := range s.extra.ranges.list {
		l.ranges = append(l.ranges, keyCount{s.extra.ranges.keys(x), x.count})
	}
}

// nth returns the r-th smallest of one end of the keys of all values.
func (l *locator) nth(r uint64, end func(keyRange) key) key {
	return allKeys.first + key(sort.Search(int(allKeys.last-allKeys.first), func(offset int) bool {
		limit, n, start := allKeys.first+key(offset), uint64(0), 0
		for _, stop := range l.ends {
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

func (l *locator) order(r uint64) order {
	first := l.nth(r, func(k keyRange) key { return k.first })
	last := l.nth(r, func(k keyRange) key { return k.last })
	l.window.build(l.source, keyRange{first, last})
	return l.window.order(r)
}
