package stream

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Two points of a stream may have different edges: a scrape may be partial, and a relay
// may drop buckets. The number of values up to an edge of the later point is known in the
// earlier one if that has the same edge, or an empty bucket around it. Such an edge is
// shared. The points are subtracted at their shared edges alone, so a difference of layouts
// widens the ranges of the new values and never changes their number.

// maxMovedShare is the share of a histogram, as its reciprocal, that may move to lower buckets
// between two points without a restart. Some exporters keep a counter for each edge, and a
// scrape during an update shows a value in too high a bucket. To take the correction for a
// restart would count the whole history again. With a larger share, more restarts of
// rarely used series are missed.
const maxMovedShare = 16

// buckets are explicit buckets in normal form: no two neighbours are empty. Bucket i holds
// the values in (edges[i-1], edges[i]]. The first and the last one are open.
type buckets struct {
	edges  []float64
	counts []uint64 // one more than edges
}

// noValues returns buckets to which add can append, with room for so many edges.
func noValues(edges int) buckets {
	return buckets{make([]float64, 0, edges), make([]uint64, 1, edges+1)}
}

// newExplicit returns a histogram with explicit buckets in normal form.
func newExplicit(h *sketch.Explicit) (counts, error) {
	if len(h.Counts) != len(h.Edges)+1 {
		return counts{}, fmt.Errorf("%d counts for %d edges, want one more", len(h.Counts), len(h.Edges))
	}
	c := counts{explicit: noValues(len(h.Edges)), least: finite(h.Min), greatest: finite(h.Max), sum: finite(h.Sum), bounds: h.Bounds}
	given, left := buckets{h.Edges, h.Counts}, uint64(maxTotal)
	for i, n := range h.Counts {
		low, high := given.span(i)
		if !(low < high) {
			return counts{}, errors.New("the edges of the buckets are not finite and ascending")
		}
		if n > left {
			return counts{}, errTooLarge
		}
		left -= n
		c.explicit.add(low, high, n)
	}
	return c, nil
}

// span returns the edges of bucket i, which are infinite at an open end.
func (b buckets) span(i int) (low, high float64) {
	low, high = math.Inf(-1), math.Inf(1)
	if i > 0 {
		low = b.edges[i-1]
	}
	if i < len(b.edges) {
		high = b.edges[i]
	}
	return low, high
}

// add appends n values in (low, high], which lies above all buckets that have values.
func (b *buckets) add(low, high float64, n uint64) {
	if n == 0 {
		return
	}
	if last, _ := b.span(len(b.edges)); last < low {
		b.split(low)
	}
	b.counts[len(b.edges)] = n
	if !math.IsInf(high, 1) {
		b.split(high)
	}
}

// split ends the last bucket at an edge, and appends an empty one.
func (b *buckets) split(edge float64) {
	b.edges, b.counts = append(b.edges, withoutNegativeZero(edge)), append(b.counts, 0)
}

// cut is a shared edge, or the end of the last bucket.
type cut struct {
	end    int   // number of buckets of the later point that lie below
	growth int64 // by how much the number of values in them has grown
}

// cuts compares b with an earlier point at each edge of b that both share.
func (b buckets) cuts(earlier buckets) []cut {
	cuts := make([]cut, 0, len(b.counts))
	growth, next := int64(0), 0 // next is the first bucket of earlier that is not subtracted
	for i, n := range b.counts {
		growth += int64(n)
		_, edge := b.span(i)
		shared := true
		for ; next < len(earlier.counts); next++ {
			if low, high := earlier.span(next); high > edge {
				shared = low == edge || earlier.counts[next] == 0
				break
			}
			growth -= int64(earlier.counts[next])
		}
		if shared {
			cuts = append(cuts, cut{i + 1, growth})
		}
	}
	return cuts
}

// minus returns the values of b without those of an earlier point. It returns false if that
// one has values which b has not.
func (b buckets) minus(earlier buckets) (buckets, bool) {
	if b.identical(earlier) {
		return noValues(0), true
	}
	cuts, ok := dropMoved(b.cuts(earlier), int64(earlier.total()/maxMovedShare))
	if !ok {
		return buckets{}, false
	}
	d, last := noValues(len(b.edges)), cut{}
	for _, c := range cuts {
		// The new values are in those buckets between two cuts that have any.
		from, to := last.end, c.end-1
		if from < to && b.counts[from] == 0 {
			from++
		}
		if from < to && b.counts[to] == 0 {
			to--
		}
		low, _ := b.span(from)
		_, high := b.span(to)
		d.add(low, high, uint64(c.growth-last.growth))
		last = c
	}
	return d, true
}

// dropMoved removes the cuts across which values have moved, so that the growth ascends. It
// returns false if the count up to an edge has fallen, or more than limit values have moved.
func dropMoved(cuts []cut, limit int64) ([]cut, bool) {
	kept, most := cuts[:0], int64(0)
	for i, c := range cuts {
		if c.growth < 0 || most-c.growth > limit {
			return nil, false
		}
		for len(kept) > 0 && kept[len(kept)-1].growth > c.growth {
			kept = kept[:len(kept)-1]
		}
		if c.growth >= most || i == len(cuts)-1 {
			kept = append(kept, c)
		}
		most = max(most, c.growth)
	}
	return kept, true
}

// covers reports whether b tells all that another point of the same values tells.
func (b buckets) covers(o buckets) bool {
	if b.identical(o) {
		return true
	}
	cuts := o.cuts(b)
	return len(cuts) == len(o.counts) && !slices.ContainsFunc(cuts, func(c cut) bool { return c.growth != 0 })
}

func (b buckets) identical(o buckets) bool {
	return slices.Equal(b.counts, o.counts) && slices.Equal(b.edges, o.edges)
}

func (b buckets) total() (n uint64) {
	for _, count := range b.counts {
		n += count
	}
	return n
}

// enclose returns one bucket with all values of an exponential histogram. Its edges are powers
// of two, so that a fleet adds few distinct ranges to a sketch.
func (c counts) enclose() buckets {
	c = c.at(min(c.scale, 0))
	low, high := math.Inf(1), math.Inf(-1)
	for _, b := range c.positive {
		lower, upper := binEdges(b.Index, c.scale)
		low, high = min(low, lower), max(high, upper)
	}
	for _, b := range c.negative {
		lower, upper := binEdges(b.Index, c.scale)
		low, high = min(low, -2*upper), max(high, -lower) // the bin includes -upper, and a bucket does not
	}
	if c.zeros > 0 {
		_, exponent := math.Frexp(max(c.threshold, maxZeroThreshold))
		low, high = min(low, -math.Ldexp(1, exponent)), max(high, math.Ldexp(1, exponent))
	}
	if !(low < high) { // no values, or bins beyond all floats
		low, high = math.Inf(-1), math.Inf(1)
	}
	b := noValues(2)
	b.add(low, high, c.total())
	return b
}

// append writes the buckets. The number of edges and the counts are shortest uvarints, and
// appendDecimal writes the edges.
//
//	+-------+-------+------+-------+------+-------+---
//	| edges | count | edge | count | edge | count | ...
//	+-------+-------+------+-------+------+-------+---
func (b buckets) append(to []byte) []byte {
	to = binary.AppendUvarint(binary.AppendUvarint(to, uint64(len(b.edges))), b.counts[0])
	for i, edge := range b.edges {
		to = binary.AppendUvarint(appendDecimal(to, edge), b.counts[i+1])
	}
	return to
}

// buckets reads what append wrote.
func (r *reader) buckets() buckets {
	n := r.Number("edges", uint64(len(r.Rest)/3)) // an edge and its count take three bytes at least
	left := uint64(maxTotal)
	b := buckets{make([]float64, 0, n), append(make([]uint64, 0, n+1), r.count(&left))}
	for i := range int(n) {
		edge, count := r.decimal(), r.count(&left)
		r.check((i == 0 || b.edges[i-1] < edge) && b.counts[i]+count > 0)
		b.edges, b.counts = append(b.edges, edge), append(b.counts, count)
	}
	return b
}
