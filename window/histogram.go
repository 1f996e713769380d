package window

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Closed selects which of its two edges a histogram bin includes.
type Closed uint8

const (
	// ClosedLeft bins hold a ≤ value < b.
	ClosedLeft Closed = iota
	// ClosedRight bins hold a < value ≤ b, as the buckets of classic histograms do. Their
	// counts are exact between edges that all senders share.
	ClosedRight
	// ClosedAuto chooses ClosedRight if most values came from histograms with explicit buckets, and
	// ClosedLeft otherwise. In the first case, Query.Bins also prefers the edges of those
	// histograms to round numbers. The BinScale LinearBins turns that preference off.
	ClosedAuto
)

var closedNames = [...]string{"left", "right", "auto"}

// String returns "left", "right" or "auto".
func (c Closed) String() string { return enumName(closedNames[:], int(c)) }

// ParseClosed is the inverse of Closed.String. The empty string is ClosedLeft.
func ParseClosed(s string) (Closed, error) {
	i, err := parseEnum("closed", s, closedNames[:])
	return Closed(i), err
}

// buildHistogram sets the histogram of r, if q requests one. p is the profile of d.
func (q Query) buildHistogram(r *Result, d Distribution, p *sketch.Profile) {
	edges, closed := q.Edges, q.Closed
	if len(edges) == 0 && q.Bins == 0 {
		return
	}
	if closed == ClosedAuto {
		closed = ClosedLeft
		if full, ok := d.(layeredDistribution); ok && hasMostlyExplicitBuckets(full) {
			closed = ClosedRight
			if q.Bins > 0 && q.BinScale != LinearBins {
				edges = sharedBucketEdges(full, p, q.Bins)
			}
		}
	}
	if len(edges) == 0 {
		edges = roundEdges(p, q.Bins, q.BinScale)
	}
	switch {
	case len(edges) == 0:
	case closed == ClosedRight:
		r.Histogram, r.Closed = rightClosedHistogram(p, edges), ClosedRight
	default:
		h := p.Histogram(edges)
		r.Histogram = &h
	}
}

func hasMostlyExplicitBuckets(d layeredDistribution) bool {
	return slices.ContainsFunc(d.Resolutions(), func(r sketch.Resolution) bool { return r.Explicit && r.Count > d.Count()/2 })
}

// rightClosedHistogram builds a histogram whose bins include their upper edge. Its cumulative
// counts, in the field Below, include the values equal to each edge.
func rightClosedHistogram(p *sketch.Profile, edges []sketch.Number) *sketch.Histogram {
	h := &sketch.Histogram{Edges: edges}
	from := sketch.Inf(-1)
	for _, e := range edges {
		h.Below = append(h.Below, p.AtMost(e.Real()))
		h.Counts = append(h.Counts, p.Between(from, e.Real(), true, false))
		from = e.Real()
	}
	h.Counts = append(h.Counts, p.Between(from, sketch.Inf(1), true, true))
	return h
}

// maxBucketsWalked is how many histogram buckets sharedBucketEdges examines before it gives up.
// Default layouts have 11 to 15 buckets. Data with far more includes fine-grained sketches, and
// then has no edge that all senders share.
const maxBucketsWalked = 128

// sharedBucketEdges returns the histogram bucket edges that all senders share, so that the counts
// between them are exact. It considers only non-empty buckets, and thins the result to at most
// bins+1 edges. It returns nil if too few edges are shared.
func sharedBucketEdges(d layeredDistribution, p *sketch.Profile, bins int) []sketch.Number {
	var edges []sketch.Number
	add := func(e sketch.Number, open bool) {
		if !open && (len(edges) == 0 || edges[len(edges)-1].Cmp(e) < 0) && p.AtMost(e.Real()).Exact() {
			edges = append(edges, e)
		}
	}
	walked := 0
	for rank := uint64(0); rank < d.Count(); walked++ {
		if walked == maxBucketsWalked {
			return nil
		}
		e := d.AtHalf(2 * rank)
		add(e.Lower, e.OpenBelow || e.Exact)
		add(e.Upper, e.OpenAbove || e.Exact && rank == 0)
		if e.OpenAbove {
			break
		}
		rank = max(rank+1, p.AtMost(e.Upper.Real()).Lower)
	}
	// Give up if fewer than half of the histogram buckets had a shared edge. Subtract 2, because
	// the loop may also have counted the exact minimum and maximum as buckets.
	if len(edges) == 0 || 2*len(edges) < walked-2 {
		return nil
	}
	every := (len(edges) + bins) / (bins + 1)
	var kept []sketch.Number
	for some := range slices.Chunk(edges, every) {
		kept = append(kept, some[len(some)-1])
	}
	return kept
}
