package sketch

import (
	"math"
	"math/bits"
	"sync/atomic"
)

const (
	// tallyOctaves is the number of powers of two that a Tally covers. It accepts the integers from
	// 1 to 2^40, which is 18 minutes in nanoseconds. For larger values, the per-bin sums would
	// overflow too often.
	tallyOctaves = 41

	tallyCountBits = 24
	tallyCountMask = 1<<tallyCountBits - 1

	// tallyStopBits prevents overflow in a 64-bit counter, which holds a bin's count and sum. It
	// masks the highest bit of each, and Add fails if either is set. Close also stops Add this way,
	// by setting all bits.
	tallyStopBits   = 1<<63 | 1<<(tallyCountBits-1)
	tallyClosedWord = math.MaxUint64
)

// Tally counts positive integers for a Recorder, from many goroutines and without a lock. Each bin
// has one 64-bit counter. Adding a value costs one compare-and-swap, where a mutex would cost two
// atomic operations. Goroutines that add to different bins do not contend.
//
// A Tally does not track extremes. It accepts only values between the smallest and largest value
// passed to Widen, and the Recorder already holds those two. The zero value accepts nothing.
//
// Add is safe for concurrent use. The other methods must be called under the lock that guards the
// Recorder. A closed Tally is never reopened. So an Add that races with Close is either counted or
// fails, and the caller can retry with the next Tally.
//
//	63               24 23           0
//	+------------------+--------------+
//	| sum of offsets,  | count,       |  the counter of a bin; an offset is a
//	| 40 bits          | 24 bits      |  value minus the bin's lower bound
//	+------------------+--------------+
type Tally struct {
	minAccepted, maxAccepted atomic.Int64 // the inclusive range that Add accepts; empty while maxAccepted is 0

	// pages holds the counters, one array per power of two. The bins between 2^o and 2^(o+1) are at
	// index o+1. A bin includes its upper bound, so the value 1 is at index 0.
	pages [tallyOctaves]atomic.Pointer[tallyPage]
}

type tallyPage [1 << maxScale]atomic.Uint64

// Add counts v. It returns false and has no effect if v is outside the accepted range, the counter
// of its bin is full, or the Tally is closed.
func (t *Tally) Add(v int64) bool {
	if v < t.minAccepted.Load() || v > t.maxAccepted.Load() || v <= 0 {
		return false
	}
	i := binIndexOfInt(uint64(v))
	at := uint(i>>maxScale + 1)
	if at >= tallyOctaves {
		return false
	}
	p := t.pages[at].Load()
	if p == nil {
		return false
	}
	lower := thresholds[uint8(i)] >> (64 - at) // the bin's lower bound, rounded down to an integer
	one := (uint64(v)-lower)<<tallyCountBits | 1
	w := &p[uint8(i)]
	for {
		old := w.Load()
		if old&tallyStopBits != 0 {
			return false
		}
		if w.CompareAndSwap(old, old+one) {
			return true
		}
	}
}

// Widen extends the range that Add accepts to include v, and allocates the counters around v. The
// caller must have just added v to r.
func (t *Tally) Widen(v int64, r *Recorder) {
	if v <= 0 {
		return
	}
	i := binIndexOfInt(uint64(v))
	at := uint(i>>maxScale + 1)
	if at >= tallyOctaves {
		return
	}
	p := t.pages[at].Load()
	if p == nil {
		p = new(tallyPage)
		t.pages[at].Store(p)
	}
	if p[uint8(i)].Load()&tallyStopBits != 0 {
		// the bin's counter is full, so move its content to the recorder
		r.addTallyCounter(int32(i), p[uint8(i)].Swap(0))
	}
	if least := t.minAccepted.Load(); least == 0 || v < least {
		t.minAccepted.Store(v)
	}
	if v > t.maxAccepted.Load() {
		t.maxAccepted.Store(v)
	}
}

// Close moves all counted values to r, and makes every later Add fail. r must be the Recorder that
// was passed to Widen.
func (t *Tally) Close(r *Recorder) {
	for at := range t.pages {
		p := t.pages[at].Load()
		if p == nil {
			continue
		}
		for slot := range p {
			r.addTallyCounter(int32((at-1)<<maxScale+slot), p[slot].Swap(tallyClosedWord))
		}
	}
}

// Next returns a new, empty Tally that has counters allocated for the same values as t.
func (t *Tally) Next() *Tally {
	n := new(Tally)
	for at := range t.pages {
		if t.pages[at].Load() != nil {
			n.pages[at].Store(new(tallyPage))
		}
	}
	return n
}

// Count returns the number of values added. It may be called at any time before Close, and may miss
// concurrent additions.
func (t *Tally) Count() (n uint64) {
	for at := range t.pages {
		if p := t.pages[at].Load(); p != nil {
			for slot := range p {
				n += p[slot].Load() & tallyCountMask
			}
		}
	}
	return n
}

// addTallyCounter adds the values of one Tally counter to bin i. word holds both their count
// and their sum.
func (r *Recorder) addTallyCounter(i int32, word uint64) {
	n := word & tallyCountMask
	if n == 0 {
		return
	}
	r.addToBin(pageNumber(int(i), 0), uint8(i), n)
	r.count += n
	r.sum = r.sum.add(signedProduct(int64(binLowerBoundInt(i, 0)), n))
	var carry uint64
	r.sum.low, carry = bits.Add64(r.sum.low, word>>tallyCountBits, 0)
	r.sum.high += carry
}
