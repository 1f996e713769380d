package index

import (
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// RunSet is a compact set of numbers that only grows. The zero value is empty.
//
// Each metric keeps the numbers of its nodes. The set stores runs of consecutive numbers, at one
// to four bytes per run. Runs are read highest first, because most lookups are for live nodes.
type RunSet struct {
	chunks []runLengthChunk // sorted in ascending order; the chunks' ranges do not overlap
}

// numberRun is the inclusive range from first to last.
type numberRun struct{ first, last uint32 }

// runLengthChunk holds neighbouring runs in 64 bytes. A larger chunk would save little, and make
// lookups slower.
type runLengthChunk struct {
	lowestNumber uint32 // smallest number in the chunk
	highestRun   numberRun

	// All runs of consecutive numbers except highestRun are encoded, highest first, in the last
	// usedBytes bytes of encodedRunsBelowHighest. A run is stored as its gap to the run above it:
	//
	//	run of one number:  uvarint (gap * 2)
	//	longer run:         uvarint (gap * 2 + 1) . uvarint (last - first)
	//
	// The gap is the first number of the run above, minus the last number of this run.
	usedBytes               uint8
	encodedRunsBelowHighest [51]byte
}

func newRunLengthChunk(r numberRun) runLengthChunk {
	return runLengthChunk{lowestNumber: r.first, highestRun: r}
}

// appendRun adds a run above all existing runs, and reports whether it fitted.
func (c *runLengthChunk) appendRun(r numberRun) bool {
	if r.first == c.highestRun.last+1 {
		c.highestRun.last = r.last
		return true
	}
	var buf [2 * binary.MaxVarintLen32]byte
	var b []byte
	gap := uint64(r.first-c.highestRun.last) * 2
	if c.highestRun.first == c.highestRun.last {
		b = binary.AppendUvarint(buf[:0], gap)
	} else {
		b = binary.AppendUvarint(binary.AppendUvarint(buf[:0], gap+1), uint64(c.highestRun.last-c.highestRun.first))
	}
	at := len(c.encodedRunsBelowHighest) - int(c.usedBytes) - len(b)
	if at < 0 {
		return false
	}
	c.usedBytes += uint8(copy(c.encodedRunsBelowHighest[at:], b))
	c.highestRun = r
	return true
}

// runs yields the runs, descending.
func (c *runLengthChunk) runs() iter.Seq[numberRun] {
	return func(yield func(numberRun) bool) {
		r, b := c.highestRun, c.encodedRunsBelowHighest[len(c.encodedRunsBelowHighest)-int(c.usedBytes):]
		for yield(r) && len(b) > 0 {
			gap, n := binary.Uvarint(b)
			r.last = r.first - uint32(gap/2)
			r.first = r.last
			b = b[n:]
			if gap%2 == 1 {
				length, n := binary.Uvarint(b)
				r.first, b = r.last-uint32(length), b[n:]
			}
		}
	}
}

// findChunk returns the position of the last chunk that begins at n or below, or -1.
func (s *RunSet) findChunk(n uint32) int {
	if last := len(s.chunks) - 1; last < 0 || s.chunks[last].lowestNumber <= n {
		return last
	}
	return sort.Search(len(s.chunks), func(i int) bool { return s.chunks[i].lowestNumber > n }) - 1
}

// Empty reports whether the set has no numbers.
func (s *RunSet) Empty() bool { return len(s.chunks) == 0 }

// IsSmall reports whether the set takes no more memory than one with a single number.
func (s *RunSet) IsSmall() bool { return len(s.chunks) <= 1 }

// Has reports whether n is in the set.
func (s *RunSet) Has(n uint32) bool {
	if i := s.findChunk(n); i >= 0 {
		for r := range s.chunks[i].runs() {
			if r.first <= n {
				return r.last >= n
			}
		}
	}
	return false
}

// Add adds a number, and reports whether it is new.
func (s *RunSet) Add(n uint32) bool {
	if s.Has(n) {
		return false
	}
	single, i := numberRun{n, n}, max(0, s.findChunk(n))
	switch {
	case !s.Empty() && n > s.chunks[i].highestRun.last && s.chunks[i].appendRun(single):
	case s.Empty() || n > s.chunks[len(s.chunks)-1].highestRun.last:
		s.insertChunk(len(s.chunks), newRunLengthChunk(single))
	default:
		runs := append(make([]numberRun, 0, 64), single)
		for r := range s.chunks[i].runs() {
			runs = append(runs, r)
		}
		for j := 1; j < len(runs) && runs[j].first > n; j++ {
			runs[j-1], runs[j] = runs[j], single
		}
		s.replaceChunk(i, runs)
	}
	return true
}

// replaceChunk replaces the chunk at a position with the given descending runs. If they do not fit,
// it splits them evenly, so that both chunks have free space.
func (s *RunSet) replaceChunk(at int, runs []numberRun) {
	c := newRunLengthChunk(runs[len(runs)-1])
	for _, r := range slices.Backward(runs[:len(runs)-1]) {
		if !c.appendRun(r) {
			s.insertChunk(at+1, runLengthChunk{})
			s.replaceChunk(at+1, runs[:len(runs)/2])
			s.replaceChunk(at, runs[len(runs)/2:])
			return
		}
	}
	s.chunks[at] = c
}

func (s *RunSet) insertChunk(at int, c runLengthChunk) {
	if n := len(s.chunks); n == cap(s.chunks) { // grow by an eighth: append could leave half of the capacity unused
		s.chunks = append(make([]runLengthChunk, 0, n+1+n/8), s.chunks...)
	}
	s.chunks = slices.Insert(s.chunks, at, c)
}

// Runs yields the first and last number of each run, in descending order. Two consecutive runs may
// have no gap between them.
func (s *RunSet) Runs(yield func(first, last uint32) bool) {
	for i := range slices.Backward(s.chunks) {
		for r := range s.chunks[i].runs() {
			if !yield(r.first, r.last) {
				return
			}
		}
	}
}

// AddTo adds all numbers to another set.
func (s *RunSet) AddTo(other *rows.NodeSet) {
	for first, last := range s.Runs {
		for n := int64(first); n <= int64(last); n++ {
			other.Add(uint32(n))
		}
	}
}

// Intersects reports whether s and other have a number in common.
func (s *RunSet) Intersects(other *rows.NodeSet) bool {
	for range s.Intersection(other) {
		return true
	}
	return false
}

// Intersection yields the numbers that are in both s and other, descending. It skips chunks whose
// range contains no number of other.
func (s *RunSet) Intersection(other *rows.NodeSet) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		if s.Empty() {
			return
		}
		// n walks down through the other set, starting at the highest number of s.
		n := other.Floor(int64(s.chunks[len(s.chunks)-1].highestRun.last))
		for n >= int64(s.chunks[0].lowestNumber) {
			c := &s.chunks[s.findChunk(uint32(n))]
			for r := range c.runs() {
				if n > int64(r.last) {
					n = other.Floor(int64(r.last))
				}
				for ; n >= int64(r.first); n = other.Floor(n - 1) {
					if !yield(uint32(n)) {
						return
					}
				}
				if n < int64(c.lowestNumber) {
					break
				}
			}
		}
	}
}
