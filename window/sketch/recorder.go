package sketch

import (
	"math"
	"math/bits"
	"slices"
)

// Recorder counts values at scale 8 as fast as possible, and returns them as a Sketch. It is faster
// than adding to a Sketch, because it computes the address of each counter instead of searching for
// it.
//
// To save memory, it keeps up to 64 bins in a list. With more bins, it switches to pages. A page is
// an array of 256 counters, for the values of one sign between two powers of two.
//
// The zero value is an empty recorder, ready for use. It is not safe for concurrent use.
type Recorder struct {
	// pages holds one array of counters per sign and power of two. It is empty while the recorder
	// has few bins. The positive values between 2^e and 2^(e+1) are at index 2·e - firstPageIndex.
	// The matching negative values are at the next index.
	pages          []*counterPage
	firstPageIndex int

	// The count, sum and extremes of the values that were added directly to the counter arrays.
	valueCountInPages  uint64
	sum                int128 // sum of the integer values only
	minInt, maxInt     int64
	minFloat, maxFloat float64

	// sparseSketch holds all values while there are few bins. Later its bins move to the counter
	// arrays, but its count, sum and extremes stay. From then on, only zeros are added to it.
	sparseSketch Sketch
}

// maxSparseBins is the number of bins that a recorder keeps as a list before it switches to arrays
// of counters. A larger number would save memory on nodes with few values, and slow down each Add.
const maxSparseBins = 64

// AddInt adds v.
func (r *Recorder) AddInt(v int64) {
	sign := v >> 63
	u := uint64((v ^ sign) - sign)
	i := binIndexOfInt(u)
	at := uint(i>>maxScale<<1 - int(sign) - r.firstPageIndex)
	if u == 0 || at >= uint(len(r.pages)) || r.pages[at] == nil {
		r.addSlow(v, 1)
		return
	}
	r.pages[at].increment(uint8(i))
	r.valueCountInPages++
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
		n := r.addIntsToPages(vs)
		if n == len(vs) {
			return
		}
		r.addSlow(vs[n], 1)
		vs = vs[n+1:]
	}
}

// addIntsToPages is the fast path of AddInts, and keeps the sum and extremes in registers. It stops
// at the first value that is zero or has no counter allocated, and returns the number of values
// added.
func (r *Recorder) addIntsToPages(vs []int64) int {
	pages, first := r.pages, r.firstPageIndex
	least, greatest := r.minInt, r.maxInt
	low, high := r.sum.low, r.sum.high
	n := 0
	for _, v := range vs {
		sign := v >> 63
		u := uint64((v ^ sign) - sign)
		i := binIndexOfInt(u)
		at := uint(i>>maxScale<<1 - int(sign) - first)
		if u == 0 || at >= uint(len(pages)) || pages[at] == nil {
			break
		}
		pages[at].increment(uint8(i))
		least, greatest = min(least, v), max(greatest, v)
		var carry uint64
		low, carry = bits.Add64(low, uint64(v), 0)
		high += uint64(sign) + carry
		n++
	}
	r.valueCountInPages += uint64(n)
	r.minInt, r.maxInt, r.sum = least, greatest, int128{high, low}
	return n
}

// AddIntN adds v n times. Adding it zero times does nothing.
func (r *Recorder) AddIntN(v int64, n uint64) { r.addSlow(v, n) }

// addSlow adds v n times. It handles the cases that the fast path cannot: a zero, a recorder with
// few bins, and a counter that is not allocated yet.
func (r *Recorder) addSlow(v int64, n uint64) {
	if len(r.pages) == 0 || v == 0 {
		r.sparseSketch.AddIntN(v, n)
		r.switchToPagesIfDense()
		return
	}
	if n == 0 {
		return
	}
	i, negative := Int(v).binIndex()
	r.ensurePage(i, negative).add(uint8(i), n)
	r.valueCountInPages += n
	r.minInt, r.maxInt = min(r.minInt, v), max(r.maxInt, v)
	r.sum = r.sum.add(signedProduct(v, n))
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
			r.addSlow(i, n)
		}
		return nil
	}
	if len(r.pages) == 0 {
		err := r.sparseSketch.AddN(v, n)
		r.switchToPagesIfDense()
		return err
	}
	if n > 0 {
		i := binIndexOfFloat(math.Abs(v))
		r.ensurePage(i, v < 0).add(uint8(i), n)
		r.valueCountInPages += n
		r.minFloat, r.maxFloat = min(r.minFloat, v), max(r.maxFloat, v)
	}
	return nil
}

// Count returns the number of values added since the last Drain.
func (r *Recorder) Count() uint64 { return r.valueCountInPages + r.sparseSketch.count }

// Sketch returns the values so far as a sketch of precision 8.
func (r *Recorder) Sketch() *Sketch {
	s := r.sparseSketch.Clone()
	if r.valueCountInPages > 0 {
		head := r.metadataOfPages()
		s.mergeMetadata(&head)
	}
	if len(r.pages) > 0 {
		s.negative = r.appendBins(nil, 1)
		s.positive = r.appendBins(nil, 0)
		s.fitToMaxBins()
	}
	return s
}

// Drain returns the values so far as a sketch of precision 8, and empties the recorder. It keeps
// the arrays of counters that were used, so that similar values need no allocation. If the values
// filled few bins, it releases all arrays.
func (r *Recorder) Drain() *Sketch {
	s := r.Sketch()
	r.sparseSketch.Reset()
	if s.NumBins() <= maxSparseBins/2 {
		r.pages = nil
	}
	for k, p := range r.pages {
		if p != nil && !p.clear() {
			r.pages[k] = nil
		}
	}
	r.resetMetadataOfPages()
	return s
}

// resetMetadataOfPages resets the count, sum and extremes of the values that were counted in
// r.pages, the arrays of bin counters.
func (r *Recorder) resetMetadataOfPages() {
	r.valueCountInPages, r.sum = 0, int128{}
	r.minInt, r.maxInt = math.MaxInt64, math.MinInt64
	r.minFloat, r.maxFloat = math.Inf(1), math.Inf(-1)
}

// metadataOfPages returns the count, sum and extremes that belong to the counter arrays, as a
// sketch without bins.
func (r *Recorder) metadataOfPages() Sketch {
	h := Sketch{count: r.valueCountInPages, sum: r.sum}
	h.hasFloats = r.minFloat <= r.maxFloat
	switch {
	case !h.hasFloats:
		h.min, h.max = Int(r.minInt), Int(r.maxInt)
		return h
	case r.minInt > r.maxInt:
		h.min, h.max = finiteNumber(r.minFloat), finiteNumber(r.maxFloat)
	default:
		h.min, h.max = Int(r.minInt), Int(r.maxInt)
		if f := finiteNumber(r.minFloat); f.less(h.min) {
			h.min = f
		}
		if f := finiteNumber(r.maxFloat); h.max.less(f) {
			h.max = f
		}
	}
	return h
}

// switchToPagesIfDense switches from a list of bins to counter arrays once there are more than
// maxSparseBins bins.
func (r *Recorder) switchToPagesIfDense() {
	if r.sparseSketch.NumBins() <= maxSparseBins {
		return
	}
	r.resetMetadataOfPages()
	r.moveBinsToPages()
}

// moveBinsToPages moves the bins of r.sparseSketch into the counter arrays.
func (r *Recorder) moveBinsToPages() {
	for _, b := range r.sparseSketch.negative {
		r.ensurePage(b.index, true).add(uint8(b.index), b.count)
	}
	for _, b := range r.sparseSketch.positive {
		r.ensurePage(b.index, false).add(uint8(b.index), b.count)
	}
	r.sparseSketch.negative, r.sparseSketch.positive = nil, nil
}

// ensurePage returns the page of bin i, and allocates it if needed.
func (r *Recorder) ensurePage(i int32, negative bool) *counterPage {
	key := int(i) >> maxScale << 1
	if len(r.pages) == 0 {
		r.firstPageIndex = key
	}
	if key < r.firstPageIndex {
		r.pages = slices.Concat(make([]*counterPage, r.firstPageIndex-key), r.pages)
		r.firstPageIndex = key
	}
	if end := key - r.firstPageIndex + 2; end > len(r.pages) {
		r.pages = slices.Concat(r.pages, make([]*counterPage, end-len(r.pages)))
	}
	at := key - r.firstPageIndex
	if negative {
		at++
	}
	if r.pages[at] == nil {
		r.pages[at] = new(counterPage)
	}
	return r.pages[at]
}

// appendBins appends the bins of one sign: 0 for positive, 1 for negative.
func (r *Recorder) appendBins(bins []bin, sign int) []bin {
	n := 0
	for k := sign; k < len(r.pages); k += 2 {
		n += r.pages[k].countNonZero()
	}
	bins = slices.Grow(bins, n)
	for k := sign; k < len(r.pages); k += 2 {
		if p := r.pages[k]; p != nil {
			bins = p.appendTo(bins, int32(r.firstPageIndex+k)>>1<<maxScale)
		}
	}
	return bins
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

// clear zeroes all counters, and reports whether any was non-zero.
func (p *counterPage) clear() (used bool) {
	used = p.countNonZero() > 0
	*p = counterPage{}
	return used
}

// appendTo appends the non-zero counters as bins. first is the bin index of slot 0.
func (p *counterPage) appendTo(bins []bin, first int32) []bin {
	for slot := range p.lowWords {
		if n := p.count(slot); n > 0 {
			bins = append(bins, bin{first + int32(slot), n})
		}
	}
	return bins
}
