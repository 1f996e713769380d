package stream

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Two points of a stream may have different bucket edges, because a scrape may be partial and a
// relay may drop buckets. Subtraction can use an edge only if both points tell how many values lie
// below it. Such an edge is called comparable.
//
// An edge of the later point is comparable in two cases: the earlier point has the same edge, or
// the edge falls into an empty bucket of the earlier point. With fewer comparable edges, the new
// values get wider buckets, but their number is still exact.

// movedValuesDivisor sets a tolerance: between two points, up to 1/16 of a histogram's values may
// move to lower buckets without being treated as a restart.
//
// Some exporters keep a separate counter for each edge. A scrape during an update then shows a
// value in too high a bucket, and the next scrape corrects it. Mistaking that correction for a
// restart would count all old values again. A larger tolerance misses more real restarts of rarely
// used series.
const movedValuesDivisor = 16

// explicitBuckets holds explicit histogram buckets in canonical form: no two adjacent buckets are
// empty. Bucket i holds the values in (edges[i-1], edges[i]]. The first and last buckets are
// unbounded.
type explicitBuckets struct {
	edges  []float64
	counts []uint64 // values per bucket; one element longer than edges
}

// newEmptyBuckets returns a single empty bucket, with capacity for the given number of edges.
func newEmptyBuckets(edges int) explicitBuckets {
	return explicitBuckets{make([]float64, 0, edges), make([]uint64, 1, edges+1)}
}

// newExplicitHistogram converts a histogram with explicit buckets to canonical form.
func newExplicitHistogram(h *sketch.Explicit) (histogram, error) {
	if len(h.Counts) != len(h.Edges)+1 {
		return histogram{}, fmt.Errorf("the histogram has %d counts for %d edges, want one more count than edges", len(h.Counts), len(h.Edges))
	}
	c := histogram{explicitBuckets: newEmptyBuckets(len(h.Edges)), minimum: finiteOrNaN(h.Min), maximum: finiteOrNaN(h.Max), sum: finiteOrNaN(h.Sum), extremesAreBounds: h.Bounds}
	given, left := explicitBuckets{h.Edges, h.Counts}, uint64(maxTotalCount)
	for i, n := range h.Counts {
		low, high := given.bucketEdges(i)
		if !(low < high) {
			return histogram{}, errors.New("the edges of the buckets are not finite and ascending")
		}
		if n > left {
			return histogram{}, errCountsTooLarge
		}
		left -= n
		c.explicitBuckets.appendBucket(low, high, n)
	}
	return c, nil
}

// bucketEdges returns the edges of bucket i. An unbounded end is infinite.
func (b explicitBuckets) bucketEdges(i int) (low, high float64) {
	low, high = math.Inf(-1), math.Inf(1)
	if i > 0 {
		low = b.edges[i-1]
	}
	if i < len(b.edges) {
		high = b.edges[i]
	}
	return low, high
}

// appendBucket appends a bucket (low, high] with n values. It must lie above all non-empty buckets.
func (b *explicitBuckets) appendBucket(low, high float64, n uint64) {
	if n == 0 {
		return
	}
	if last, _ := b.bucketEdges(len(b.edges)); last < low {
		b.appendEdge(low)
	}
	b.counts[len(b.edges)] = n
	if !math.IsInf(high, 1) {
		b.appendEdge(high)
	}
}

// appendEdge ends the last bucket at edge, and appends an empty bucket after it.
func (b *explicitBuckets) appendEdge(edge float64) {
	b.edges, b.counts = append(b.edges, withoutNegativeZero(edge)), append(b.counts, 0)
}

// comparableBucketEdge is a bucket edge at which the cumulative counts of two points can be
// compared. The end of the last bucket is always such an edge.
type comparableBucketEdge struct {
	numBucketsBelowEdge int   // how many buckets of the newer histogram lie below this edge
	countIncrease       int64 // increase in the number of values below the edge
}

// comparableEdges returns the edges of b at which b can be compared with an earlier histogram. At
// these edges, both histograms tell how many values lie below. Each result also holds the increase
// in that number.
func (b explicitBuckets) comparableEdges(earlier explicitBuckets) []comparableBucketEdge {
	edges := make([]comparableBucketEdge, 0, len(b.counts))
	// next is the index of the first bucket of the earlier histogram that has not been subtracted
	// yet.
	growth, next := int64(0), 0
	for i, n := range b.counts {
		growth += int64(n)
		_, edge := b.bucketEdges(i)
		shared := true
		for ; next < len(earlier.counts); next++ {
			if low, high := earlier.bucketEdges(next); high > edge {
				shared = low == edge || earlier.counts[next] == 0
				break
			}
			growth -= int64(earlier.counts[next])
		}
		if shared {
			edges = append(edges, comparableBucketEdge{i + 1, growth})
		}
	}
	return edges
}

// minus subtracts the buckets of an earlier point from b. It returns false if the earlier point has
// values that b lacks.
func (b explicitBuckets) minus(earlier explicitBuckets) (explicitBuckets, bool) {
	if b.isIdentical(earlier) {
		return newEmptyBuckets(0), true
	}
	edges, ok := dropNonMonotonicEdges(b.comparableEdges(earlier), int64(earlier.totalCount()/movedValuesDivisor))
	if !ok {
		return explicitBuckets{}, false
	}
	d, last := newEmptyBuckets(len(b.edges)), comparableBucketEdge{}
	for _, c := range edges {
		// The new values lie between the previous comparable edge and this one. Narrow that range
		// if its first or last bucket is empty in b, since the values cannot be there.
		from, to := last.numBucketsBelowEdge, c.numBucketsBelowEdge-1
		if from < to && b.counts[from] == 0 {
			from++
		}
		if from < to && b.counts[to] == 0 {
			to--
		}
		low, _ := b.bucketEdges(from)
		_, high := b.bucketEdges(to)
		d.appendBucket(low, high, uint64(c.countIncrease-last.countIncrease))
		last = c
	}
	return d, true
}

// plus returns the values of b and o together. Non-empty buckets that overlap become one.
func (b explicitBuckets) plus(o explicitBuckets) explicitBuckets {
	type bucket struct {
		low, high float64
		count     uint64
	}
	var buckets []bucket
	for _, part := range []explicitBuckets{b, o} {
		for i, n := range part.counts {
			if n > 0 {
				low, high := part.bucketEdges(i)
				buckets = append(buckets, bucket{low, high, n})
			}
		}
	}
	slices.SortFunc(buckets, func(x, y bucket) int { return cmp.Compare(x.low, y.low) })

	both := newEmptyBuckets(len(b.edges))
	for i := 0; i < len(buckets); {
		merged := buckets[i]
		for i++; i < len(buckets) && buckets[i].low < merged.high; i++ {
			merged.high = max(merged.high, buckets[i].high)
			merged.count += buckets[i].count
		}
		both.appendBucket(merged.low, merged.high, merged.count)
	}
	return both
}

// dropNonMonotonicEdges removes the edges that would give a bucket a negative number of new values.
// That happens where values have moved to a lower bucket between two points. In the result,
// countIncrease never falls from one edge to the next.
//
// It returns false if any countIncrease is negative, or if the number of moved values exceeds
// limit.
func dropNonMonotonicEdges(edges []comparableBucketEdge, limit int64) ([]comparableBucketEdge, bool) {
	kept, most := edges[:0], int64(0)
	for i, c := range edges {
		if c.countIncrease < 0 || most-c.countIncrease > limit {
			return nil, false
		}
		for len(kept) > 0 && kept[len(kept)-1].countIncrease > c.countIncrease {
			kept = kept[:len(kept)-1]
		}
		if c.countIncrease >= most || i == len(edges)-1 {
			kept = append(kept, c)
		}
		most = max(most, c.countIncrease)
	}
	return kept, true
}

// isAtLeastAsFineAs reports whether all bucket counts of o can be computed from the buckets of b.
// Both histograms must hold the same values.
func (b explicitBuckets) isAtLeastAsFineAs(o explicitBuckets) bool {
	if b.isIdentical(o) {
		return true
	}
	edges := o.comparableEdges(b)
	return len(edges) == len(o.counts) && !slices.ContainsFunc(edges, func(c comparableBucketEdge) bool { return c.countIncrease != 0 })
}

func (b explicitBuckets) isIdentical(o explicitBuckets) bool {
	return slices.Equal(b.counts, o.counts) && slices.Equal(b.edges, o.edges)
}

func (b explicitBuckets) totalCount() (n uint64) {
	for _, count := range b.counts {
		n += count
	}
	return n
}

// toSingleExplicitBucket returns one explicit bucket that contains all values of an exponential
// histogram. The edges are rounded outwards to powers of two. Many senders then produce the same
// few buckets, which keeps their merged sketch small.
func (h histogram) toSingleExplicitBucket() explicitBuckets {
	h = h.atScale(min(h.scale, 0))
	low, high := math.Inf(1), math.Inf(-1)
	for _, b := range h.positiveBins {
		lower, upper := binEdges(b.Index, h.scale)
		low, high = min(low, lower), max(high, upper)
	}
	for _, b := range h.negativeBins {
		lower, upper := binEdges(b.Index, h.scale)
		// A negative bin includes its lowest value, -upper, but an explicit bucket excludes its
		// lower edge. So put the edge one power of two further down.
		low, high = min(low, -2*upper), max(high, -lower)
	}
	if h.zeroCount > 0 {
		_, exponent := math.Frexp(max(h.zeroThreshold, maxZeroThreshold))
		low, high = min(low, -math.Ldexp(1, exponent)), max(high, math.Ldexp(1, exponent))
	}
	if !(low < high) { // the histogram is empty, or its bins exceed the float64 range
		low, high = math.Inf(-1), math.Inf(1)
	}
	b := newEmptyBuckets(2)
	b.appendBucket(low, high, h.totalCount())
	return b
}

// appendTo appends the encoded buckets. The number of edges and the counts are minimal uvarints,
// and each edge is encoded by appendDecimal.
//
//	+-------+-------+------+-------+------+-------+---
//	| edges | count | edge | count | edge | count | ...
//	+-------+-------+------+-------+------+-------+---
func (b explicitBuckets) appendTo(to []byte) []byte {
	to = binary.AppendUvarint(binary.AppendUvarint(to, uint64(len(b.edges))), b.counts[0])
	for i, edge := range b.edges {
		to = binary.AppendUvarint(appendDecimal(to, edge), b.counts[i+1])
	}
	return to
}

// readBuckets decodes buckets written by explicitBuckets.appendTo.
func (r *decoder) readBuckets() explicitBuckets {
	n := r.Number("edges", uint64(len(r.Rest)/3)) // an edge and its count take at least three bytes
	left := uint64(maxTotalCount)
	b := explicitBuckets{make([]float64, 0, n), append(make([]uint64, 0, n+1), r.readCount(&left))}
	for i := range int(n) {
		edge, count := r.readDecimal(), r.readCount(&left)
		r.failUnless((i == 0 || b.edges[i-1] < edge) && b.counts[i]+count > 0)
		b.edges, b.counts = append(b.edges, edge), append(b.counts, count)
	}
	return b
}
