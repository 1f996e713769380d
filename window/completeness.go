package window

import "github.com/distributed-median-tracker/dmt/window/sketch"

// MaxMissingNamed is the maximum length of Completeness.MissingNodes. Completeness.Missing counts
// all missing nodes.
const MaxMissingNamed = 100

// Completeness reports which expected nodes have no values in the queried window, and how far their
// values could move the median.
type Completeness struct {
	// Before is the window that directly precedes the queried one. A node with values in Before is
	// expected to have values in the queried window too. Both windows have the same length, except
	// that Before is widened to whole buckets and excludes expired time.
	Before Span
	// Reported counts the nodes with values in the queried window. Expected counts the nodes with
	// values in the preceding window, Before. Missing counts the expected nodes without values in
	// the queried window.
	//
	// A node does not count as missing if its selected series have ended. Nor does it count if it
	// had another live series with the same metric name and service.
	Reported, Expected, Missing int
	// NodesUpperBound is true if Reported and Expected are sums over several clusters, as in Result.
	NodesUpperBound bool
	// MissingNodes lists up to MaxMissingNamed missing nodes, sorted by name.
	MissingNodes []MissingNode
	// Replaced counts the missing nodes whose place a new node of the same service has taken, as in a
	// roll-out. The other fields include them.
	Replaced int
	// NotReplaced is like MissingNodes, without the replaced nodes. It is nil if Replaced is 0; see Lost.
	NotReplaced []MissingNode
	// Estimated is the number of values that the missing nodes would have sent, judging by the
	// preceding window. With more than 256 missing nodes, it is extrapolated from a sample.
	Estimated uint64
	Unknown   bool // there is no estimate, because the preceding window's node rows have expired
	// Bounded is true if Lower and Upper are set. They bound the median that would result if the
	// missing values had arrived, assuming that their number is Estimated.
	//
	// Bounds exist only if that number is known, and less than the number of values present. With
	// one vote per node, they exist if fewer nodes are missing than have reported.
	Bounded      bool
	Lower, Upper sketch.Number
	// OpenBelow and OpenAbove are true if Lower or Upper is only a placeholder for an unbounded
	// end.
	OpenBelow, OpenAbove bool
}

// Lost returns the number of missing nodes that were not replaced, and up to MaxMissingNamed of them.
func (c *Completeness) Lost() (count int, named []MissingNode) {
	if c.Replaced == 0 {
		return c.Missing, c.MissingNodes
	}
	return c.Missing - c.Replaced, c.NotReplaced
}

// MissingNode is a node that had values before the queried window but none in it, although its
// series have not ended.
type MissingNode struct {
	Node string
	// LastSeen is the end of the node's newest bucket, in Unix seconds. It lies after the window if
	// the node has resumed since.
	LastSeen int64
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

// BoundVotes computes how far the missing nodes could move the median when each node has one vote.
// It sets Bounded, Lower and Upper. The argument holds the weighted sketches of the nodes that
// reported.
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
