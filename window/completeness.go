package window

import "github.com/distributed-median-tracker/dmt/window/sketch"

// MaxMissingNamed is the maximum length of Completeness.MissingNodes. Completeness.Missing counts
// all missing nodes.
const MaxMissingNamed = 100

// Completeness reports which expected nodes have no values in the queried window, and how far their
// values could move the median.
type Completeness struct {
	// Before is the window of the same length directly before the queried one. Nodes with values in
	// it are expected to report. It is widened to whole buckets, and is shorter if part of it has
	// expired.
	Before Span
	// Reported counts the nodes with values in the queried window. Expected counts the nodes with
	// values in Before. Missing counts the expected nodes without values in the queried window.
	//
	// A node is not missing if its selected series have ended, or if it had another live series
	// with the same metric name and service.
	Reported, Expected, Missing int
	// MissingNodes lists up to MaxMissingNamed missing nodes, sorted by name.
	MissingNodes []MissingNode
	// Estimated is the number of values that the missing nodes would have sent at their rate in
	// Before. If more than 256 nodes are missing, it is extrapolated from a sample of them. Unknown
	// is true if it cannot be estimated, because the node rows of Before have expired.
	Estimated uint64
	Unknown   bool
	// Bounded is true if the median including the missing values is certain to lie in [Lower,
	// Upper], assuming that Estimated values are missing. Bounded is false if that number is
	// unknown, or is at least the number of values present.
	//
	// With one vote per node, the number of missing values does not matter, but fewer nodes must be
	// missing than have reported.
	Bounded      bool
	Lower, Upper sketch.Number
	// OpenBelow and OpenAbove are true if Lower or Upper is only a placeholder for an unbounded
	// end.
	OpenBelow, OpenAbove bool
}

// MissingNode is a node that had values before the queried window but none in it, although its
// series have not ended.
type MissingNode struct {
	Node string
	// LastSeen is the end of the node's newest bucket, in Unix seconds. It lies after the window if
	// the node has resumed since.
	LastSeen int64
}

// WindowBefore returns the span of the same length directly before covered. Nodes with values in it
// are expected to report. It returns false for queries that do not report completeness: by node, by
// group, in steps, with MaxShare, or without a start time.
func (q Query) WindowBefore(covered Span) (Span, bool) {
	if q.ByNode || q.MaxShare != 0 || len(q.GroupBy) > 0 || q.Step != 0 || q.Span.IsAll() || covered.Empty() || covered.From-covered.Seconds() < MinTime {
		return Span{}, false
	}
	return Span{From: covered.From - covered.Seconds(), To: covered.From}, true
}

// Bound sets Bounded, Lower and Upper from the values that are present.
//
// With n values present and k missing, the true median is at position (n+k-1)/2, counted from 0. If
// all missing values lie below it, that is position (n-k-1)/2 among the present values. If all lie
// above it, it is position (n+k-1)/2. Every other case lies between these two. Both ends are
// widened by the sketch's own interval.
func (c *Completeness) Bound(present Positions) {
	n, k := present.Count(), c.Estimated
	if c.Unknown || k >= n {
		return
	}
	c.Bounded = true
	low, high := present.AtHalf(n-1-k), present.AtHalf(n-1+k)
	c.Lower, c.OpenBelow, c.Upper, c.OpenAbove = low.Lower, low.OpenBelow, high.Upper, high.OpenAbove
}

// BoundVotes sets Bounded, Lower and Upper for a query with one vote per node. present is the
// mixture of the nodes that reported.
func (c *Completeness) BoundVotes(present *sketch.Mixture) {
	if c.Missing >= c.Reported {
		return
	}
	c.Bounded = true
	c.Lower, c.Upper = present.MedianBeside(uint64(c.Missing))
	if x := ExtremesOf(present.Pooled()); x != nil {
		c.OpenBelow, c.OpenAbove = x.Min.OpenBelow && c.Lower == x.Min.Lower, x.Max.OpenAbove && c.Upper == x.Max.Upper
	}
}

// Positions gives access to values by their position in sorted order. *sketch.Sketch and
// *sketch.Accumulator implement it.
type Positions interface {
	Count() uint64
	AtHalf(halves uint64) sketch.Estimate
}
