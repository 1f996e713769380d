package sketch

import (
	"slices"
	"sync"
)

// listedBin is a small count for one bin of a Recorder. As numbers, listed bins sort by page and slot.
//
//	31                     16 15      8 7       0
//	+------------------------+---------+---------+
//	| page number + pageBias | slot    | count   |
//	+------------------------+---------+---------+
type listedBin uint32

// pageBias makes every page number positive. It gives all magnitudes from 2^-64 to 2^64 the same highest byte, which
// saves a pass in sorting them.
const pageBias = 9<<8 + 128

func (b listedBin) page() int                   { return int(b>>16) - pageBias }
func (b listedBin) slot() uint8                 { return uint8(b >> 8) }
func (b listedBin) count() uint64               { return uint64(uint8(b)) }
func (b listedBin) hasSameBin(o listedBin) bool { return b>>8 == o>>8 }

// newBinsAfter returns 0 if b repeats the bin of previous, and otherwise 1. It compiles to no branch, which would be
// unpredictable.
func (b listedBin) newBinsAfter(previous listedBin) int {
	if b.hasSameBin(previous) {
		return 0
	}
	return 1
}

// binList holds bins in any order, and a bin may repeat. So adding a value touches only the end of the list.
type binList []listedBin

// tryAppend appends n values of a bin. It returns false instead if the list has no spare capacity.
func (l *binList) tryAppend(page int, slot, n uint8) bool {
	at := len(*l)
	if at >= cap(*l) {
		return false
	}
	*l = (*l)[:at+1]
	(*l)[at] = listedBin(page+pageBias)<<16 | listedBin(slot)<<8 | listedBin(n)
	return true
}

// minRadixSortLen is the length from which a radix sort is faster than a sort by comparisons.
const minRadixSortLen = 32

// sortBufferPool holds the buffers of binList.sort.
var sortBufferPool = sync.Pool{New: func() any { return new(binList) }}

// sort orders the list by page and slot.
func (l binList) sort() {
	if len(l) < minRadixSortLen {
		slices.Sort(l)
		return
	}

	buffer := sortBufferPool.Get().(*binList)
	defer sortBufferPool.Put(buffer)
	*buffer = slices.Grow((*buffer)[:0], len(l))[:len(l)]

	l.sortByByteTo(*buffer, 8)
	buffer.sortByByteTo(l, 16)
	if slices.ContainsFunc(l, func(b listedBin) bool { return b>>24 != pageBias>>8 }) {
		l.sortByByteTo(*buffer, 24)
		copy(l, *buffer)
	}
}

// sortByByteTo copies l to sorted, in the stable order of the byte that begins at the bit shift.
func (l binList) sortByByteTo(sorted binList, shift uint8) {
	shift &= 31
	var positions [256]uint32
	for _, b := range l {
		positions[uint8(b>>shift)]++
	}

	var next uint32
	for k := range positions {
		positions[k], next = next, next+positions[k]
	}

	for _, b := range l {
		at := &positions[uint8(b>>shift)]
		sorted[*at] = b
		*at++
	}
}

// toBins sorts the list, and returns its bins as a Sketch holds them.
func (l binList) toBins() (positive, negative []bin) {
	l.sort()

	var lenBySign [2]int
	var previous listedBin // no bin has the page number -pageBias
	for _, b := range l {
		lenBySign[b.page()&1] += b.newBinsAfter(previous)
		previous = b
	}

	bins := make([]bin, lenBySign[0]+lenBySign[1])
	endBySign := [2]int{0, lenBySign[0]}
	previous = 0
	for _, b := range l {
		sign := b.page() & 1
		endBySign[sign] += b.newBinsAfter(previous)
		last := &bins[endBySign[sign]-1]
		last.index = int32(b.page()>>1<<maxScale) | int32(b.slot())
		last.count += b.count()
		previous = b
	}
	return slices.Clip(bins[:lenBySign[0]]), bins[lenBySign[0]:]
}
