package sketch

import (
	"math"
	"math/bits"
	"slices"
)

// Recorder counts values at scale 8 as fast as possible, and returns them as a Sketch. It is faster
// than adding to a Sketch, because it never searches for a counter.
//
// A page is an array of 256 counters, for the values of one sign between two powers of two. Only a range with many
// values gets a page. The bins of other values are appended to a list, so memory follows the number of values
// however widely they are spread.
//
// The zero value is an empty recorder, ready for use. It is not safe for concurrent use.
type Recorder struct {
	// pages holds the pages from the number firstPage on; see pageNumber. An element may be nil.
	pages     []*counterPage
	firstPage int
	list      binList

	count          uint64
	sum            int128 // sum of the integer values only
	minInt, maxInt int64  // the extremes are unset while the recorder has no value, no page and no list
	zeroCount      uint64

	minFloat, maxFloat float64
}

const (
	// minPageValues is the number of values in one range that starts the move to pages. They take as much memory in the
	// list. With a smaller number, widely spread values take more memory and miss the processor's caches more often.
	minPageValues = 256

	// minKeptPageValues is the number of values for which Drain keeps a page. A larger number frees memory sooner
	// after a burst, and allocates more often if the rate of values varies.
	minKeptPageValues = minPageValues / 8

	// minListLen is the capacity of a new list. A larger one saves allocations, and wastes memory on nodes with few values.
	minListLen = 16

	// maxRepeatedBins is the number of bins that share a short list however often they repeat. A larger number saves
	// pages for values such as small integers, but each of those values must be sorted.
	maxRepeatedBins = 64
)

// pageNumber returns the number of the page for bin i. sign is 1 for negative values, and otherwise 0.
func pageNumber(i, sign int) int { return i>>maxScale<<1 + sign }

// findPage returns the page with the given number, or nil.
func (r *Recorder) findPage(number int) *counterPage {
	if at := uint(number - r.firstPage); at < uint(len(r.pages)) {
		return r.pages[at]
	}
	return nil
}

// AddInt adds v.
func (r *Recorder) AddInt(v int64) {
	sign := v >> 63
	u := uint64((v ^ sign) - sign)
	i := binIndexOfInt(u)
	page := pageNumber(i, -int(sign))
	if p := r.findPage(page); p != nil && u != 0 {
		p.increment(uint8(i))
	} else if u == 0 || !r.list.tryAppend(page, uint8(i), 1) {
		r.AddIntN(v, 1)
		return
	}

	r.count++
	if v < r.minInt {
		r.minInt = v
	}
	if v > r.maxInt {
		r.maxInt = v
	}
	var carry uint64
	r.sum.low, carry = bits.Add64(r.sum.low, uint64(v), 0)
	r.sum.high += uint64(sign) + carry
}

// AddInts adds all values in vs.
func (r *Recorder) AddInts(vs []int64) {
	for len(vs) > 0 {
		n := r.addIntsWithoutAllocating(vs)
		if n == len(vs) {
			return
		}
		r.AddIntN(vs[n], 1)
		vs = vs[n+1:]
	}
}

// addIntsWithoutAllocating is the fast path of AddInts, and keeps the sum and extremes in registers. It stops
// at the first value that is zero or finds no room, and returns the number of values added.
func (r *Recorder) addIntsWithoutAllocating(vs []int64) int {
	least, greatest := r.minInt, r.maxInt
	low, high := r.sum.low, r.sum.high
	n := 0
	for _, v := range vs {
		if v == 0 {
			break
		}
		sign := v >> 63
		i := binIndexOfInt(uint64((v ^ sign) - sign))
		page := pageNumber(i, -int(sign))
		if p := r.findPage(page); p != nil {
			p.increment(uint8(i))
		} else if !r.list.tryAppend(page, uint8(i), 1) {
			break
		}

		least, greatest = min(least, v), max(greatest, v)
		var carry uint64
		low, carry = bits.Add64(low, uint64(v), 0)
		high += uint64(sign) + carry
		n++
	}
	r.count += uint64(n)
	r.minInt, r.maxInt, r.sum = least, greatest, int128{high, low}
	return n
}

// AddIntN adds v n times. Adding it zero times does nothing.
func (r *Recorder) AddIntN(v int64, n uint64) {
	if n == 0 {
		return
	}
	if r.count == 0 {
		r.resetExtremes()
	}

	r.count += n
	r.minInt, r.maxInt = min(r.minInt, v), max(r.maxInt, v)
	if v == 0 {
		r.zeroCount += n
		return
	}
	r.sum = r.sum.add(signedProduct(v, n))
	i := binIndexOfInt(magnitude(v))
	r.addToBin(pageNumber(i, int(uint64(v)>>63)), uint8(i), n)
}

// Add adds v. It returns ErrNotFinite, and adds nothing, for NaN and ±Inf.
func (r *Recorder) Add(v float64) error { return r.AddN(v, 1) }

// AddN adds v n times. Adding it zero times does nothing. It returns
// ErrNotFinite, and adds nothing, for NaN and ±Inf.
func (r *Recorder) AddN(v float64, n uint64) error {
	if !isFinite(v) {
		return ErrNotFinite
	}
	if i, ok := asInt(v); ok {
		if n == 1 {
			r.AddInt(i)
		} else {
			r.AddIntN(i, n)
		}
		return nil
	}
	if n == 0 {
		return nil
	}
	if r.count == 0 {
		r.resetExtremes()
	}

	r.count += n
	if v < r.minFloat {
		r.minFloat = v
	}
	if v > r.maxFloat {
		r.maxFloat = v
	}
	i := int(binIndexOfFloat(math.Abs(v)))
	r.addToBin(pageNumber(i, int(math.Float64bits(v)>>63)), uint8(i), n)
	return nil
}

// addToBin adds n to a bin. The caller updates the count, the sum and the extremes.
func (r *Recorder) addToBin(page int, slot uint8, n uint64) {
	if p := r.findPage(page); p != nil {
		p.add(slot, n)
		return
	}
	if n >= minPageValues {
		r.ensurePage(page).add(slot, n)
		return
	}
	if !r.list.tryAppend(page, slot, uint8(n)) {
		r.makeRoomInList()
		r.addToBin(page, slot, n)
	}
}

// makeRoomInList leaves at least half of the list free.
func (r *Recorder) makeRoomInList() {
	if cap(r.list) == 2*maxRepeatedBins {
		r.combineRepeatedBins()
		if len(r.list) <= maxRepeatedBins {
			return
		}
	}
	if len(r.list) >= minPageValues {
		r.moveBusyRangesToPages()
	}

	// With powers of two, every growing list reaches the capacity at which repeats are combined.
	capacity := max(minListLen, 1<<bits.Len(uint(max(2*len(r.list), 1)-1)))

	// Sorted values fill one range after another. A list that shrank further would grow again for each of them.
	capacity = max(capacity, min(cap(r.list), minPageValues))
	if capacity != cap(r.list) {
		r.list = append(make(binList, 0, capacity), r.list...)
	}
}

// combineRepeatedBins leaves at most one element for each bin in the list.
func (r *Recorder) combineRepeatedBins() {
	r.list.sort()
	rest := r.list
	r.list = r.list[:0]
	for len(rest) > 0 {
		first := rest[0]
		var n uint64
		for len(rest) > 0 && rest[0].hasSameBin(first) {
			n += rest[0].count()
			rest = rest[1:]
		}
		r.addToBin(first.page(), first.slot(), n) // it can only overwrite an element that has been read
	}
}

// moveBusyRangesToPages does nothing until a range has minPageValues values in the list. It then moves each range that
// would keep its page, because a recorder that often alternates between list and pages mispredicts its branches.
func (r *Recorder) moveBusyRangesToPages() {
	// Ranges that are a factor of 2^128 apart share a total. That merely gives them their pages early.
	var totals [256]uint32
	for _, b := range r.list {
		totals[uint8(b.page())] += uint32(b.count())
	}
	if slices.Max(totals[:]) < minPageValues {
		return
	}

	kept := r.list[:0]
	for _, b := range r.list {
		if totals[uint8(b.page())] < minKeptPageValues {
			kept = append(kept, b)
		} else {
			r.ensurePage(b.page()).add(b.slot(), b.count())
		}
	}
	r.list = kept
}

// ensurePage returns the page with the given number, and allocates it if needed.
func (r *Recorder) ensurePage(number int) *counterPage {
	if p := r.findPage(number); p != nil {
		return p
	}

	if len(r.pages) == 0 {
		r.firstPage = number
	}
	if number < r.firstPage {
		r.pages = slices.Concat(make([]*counterPage, r.firstPage-number), r.pages)
		r.firstPage = number
	}
	if missing := number - r.firstPage + 1 - len(r.pages); missing > 0 {
		r.pages = slices.Concat(r.pages, make([]*counterPage, missing))
	}

	p := new(counterPage)
	r.pages[number-r.firstPage] = p
	return p
}

// Count returns the number of values added since the last Drain.
func (r *Recorder) Count() uint64 { return r.count }

// Sketch returns the values so far as a sketch of precision 8.
func (r *Recorder) Sketch() *Sketch {
	s := new(Sketch)
	r.copyTo(s)
	return s
}

// Drain returns the values so far as a sketch of precision 8, and empties the recorder. It keeps
// the memory that was well used, so that similar values need no allocation.
func (r *Recorder) Drain() *Sketch {
	s := new(Sketch) // need not be allocated on the heap if this method is inlined
	r.drainTo(s)
	return s
}

func (r *Recorder) drainTo(s *Sketch) {
	r.copyTo(s)

	var pages []*counterPage
	for k, p := range r.pages {
		if p != nil && p.total() >= minKeptPageValues {
			*p = counterPage{}
			pages = r.pages
		} else {
			r.pages[k] = nil
		}
	}

	list := r.list[:0]
	if cap(list) > max(8*len(r.list), 2*maxRepeatedBins) {
		list = nil
	}

	*r = Recorder{pages: pages, firstPage: r.firstPage, list: list}
	r.resetExtremes()
}

func (r *Recorder) resetExtremes() {
	r.minInt, r.maxInt = math.MaxInt64, math.MinInt64
	r.minFloat, r.maxFloat = math.Inf(1), math.Inf(-1)
}

// copyTo stores the values in s, which must be the zero Sketch.
func (r *Recorder) copyTo(s *Sketch) {
	if r.count == 0 {
		return
	}

	s.count, s.zeroCount = r.count, r.zeroCount
	s.min, s.max = Int(r.minInt), Int(r.maxInt)
	s.hasFloats = r.minFloat <= r.maxFloat
	if s.hasFloats {
		hasInts := r.minInt <= r.maxInt
		if f := finiteNumber(r.minFloat); !hasInts || f.less(s.min) {
			s.min = f
		}
		if f := finiteNumber(r.maxFloat); !hasInts || s.max.less(f) {
			s.max = f
		}
	} else {
		s.sum = r.sum
	}

	s.positive, s.negative = r.list.toBins()
	if len(r.pages) > 0 {
		s.positive = r.mergePagesWith(s.positive, 0)
		s.negative = r.mergePagesWith(s.negative, 1)
	}
	s.fitToMaxBins()
}

// mergePagesWith returns the bins of one sign's pages, merged with listed. sign is as for pageNumber.
func (r *Recorder) mergePagesWith(listed []bin, sign int) []bin {
	first := (r.firstPage ^ sign) & 1
	n := 0
	for k := first; k < len(r.pages); k += 2 {
		n += r.pages[k].countNonZero()
	}
	if n == 0 {
		return listed
	}

	bins := make([]bin, 0, n+len(listed)+1)
	for k := first; k < len(r.pages); k += 2 {
		p := r.pages[k]
		if p == nil {
			continue
		}

		// A bin can be listed although its range has since got a page.
		firstIndex := int32(r.firstPage+k) >> 1 << maxScale
		below, _ := findBin(listed, firstIndex)
		within, _ := findBin(listed, firstIndex+1<<maxScale)
		bins = append(bins, listed[:below]...)
		bins = mergeBins(p.appendTo(bins, firstIndex), listed[below:within], 0)
		listed = listed[within:]
	}
	return append(bins, listed...)
}

// counterPage holds the 64-bit counters for the bins of one sign between two powers of two. The
// high halves of the counters are allocated at the first overflow of a low half, which is rare on a
// node.
type counterPage struct {
	lowWords  [1 << maxScale]uint32
	highWords *[1 << maxScale]uint32
}

func (p *counterPage) increment(slot uint8) {
	if p.lowWords[slot]++; p.lowWords[slot] == 0 {
		p.addToHighWord(slot, 1)
	}
}

func (p *counterPage) add(slot uint8, n uint64) {
	sum := uint64(p.lowWords[slot]) + n&math.MaxUint32
	p.lowWords[slot] = uint32(sum)
	if carry := n>>32 + sum>>32; carry > 0 {
		p.addToHighWord(slot, uint32(carry))
	}
}

func (p *counterPage) addToHighWord(slot uint8, n uint32) {
	if p.highWords == nil {
		p.highWords = new([1 << maxScale]uint32)
	}
	p.highWords[slot] += n
}

func (p *counterPage) count(slot int) uint64 {
	n := uint64(p.lowWords[slot])
	if p.highWords != nil {
		n |= uint64(p.highWords[slot]) << 32
	}
	return n
}

// total returns the sum of all counters.
func (p *counterPage) total() (n uint64) {
	for slot := range p.lowWords {
		n += p.count(slot)
	}
	return n
}

// countNonZero returns the number of non-zero counters. p may be nil.
func (p *counterPage) countNonZero() (n int) {
	if p == nil {
		return 0
	}
	for slot := range p.lowWords {
		if p.count(slot) > 0 {
			n++
		}
	}
	return n
}

// appendTo appends the non-zero counters as bins. first is the bin index of slot 0. The capacity of bins must
// exceed the length of the result.
func (p *counterPage) appendTo(bins []bin, first int32) []bin {
	// A branch on zero counters would be unpredictable, so the next counter overwrites an empty bin.
	n, buffer := len(bins), bins[:cap(bins)]
	for slot := range p.lowWords {
		count := p.count(slot)
		buffer[n] = bin{first + int32(slot), count}
		if count > 0 {
			n++
		}
	}
	return buffer[:n]
}
