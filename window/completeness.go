package window

import "github.com/distributed-median-tracker/dmt/window/sketch"

// MaxMissingNamed is how many missing nodes an answer names. Their number has
// them all.
const MaxMissingNamed = 100

// Completeness tells who stands behind the one result of an answer over a
// bounded span, who does not, and what that could change.
type Completeness struct {
	// Before is the window directly before the answer's, of the same length: who
	// was seen in it is expected. It is widened to whole buckets, and shorter
	// where not all of it is kept any more.
	Before Span
	// Reported nodes have values in the window, Expected ones in Before, Missing
	// ones in Before only. A node is not missing if its selected series have ended, or if
	// it reported the same name and service during the window.
	Reported, Expected, Missing int
	// MissingNodes are the missing nodes, at most MaxMissingNamed, by name.
	MissingNodes []MissingNode
	// Estimated is how many values the missing nodes would have had in the window
	// had they gone on as in Before: an estimate, from their own counts there, and
	// where more than 256 are missing from those of a part of them. Unknown says
	// that the sketches of single nodes are not kept any more for that time.
	Estimated uint64
	Unknown   bool
	// Bounded says that the true median lies in [Lower, Upper] whatever those
	// Estimated values are. It does not where they are as many as the values that
	// are there, or unknown. With one vote per node it does whatever the missing nodes
	// have, and however much, unless they are as many as those that reported.
	Bounded      bool
	Lower, Upper sketch.Number
	// OpenBelow and OpenAbove say that an end of that interval is open, as in sketch.Estimate.
	OpenBelow, OpenAbove bool
}

// MissingNode is a node that was expected, and is silent without having ended.
type MissingNode struct {
	Node string
	// LastSeen is the end of its last bucket, in unix seconds: of all that was
	// ever counted, so after the window if the node came back.
	LastSeen int64
}

// WindowBefore returns the span of the same length directly before what an
// answer to q covers: the nodes seen in it are expected. It returns false where
// an answer does not tell its completeness: by node, by group, in steps, with
// MaxShare, and where the window has no begin.
func (q Query) WindowBefore(covered Span) (Span, bool) {
	if q.ByNode || q.MaxShare != 0 || len(q.GroupBy) > 0 || q.Step != 0 || q.Span.IsAll() || covered.Empty() || covered.From-covered.Seconds() < MinTime {
		return Span{}, false
	}
	return Span{From: covered.From - covered.Seconds(), To: covered.From}, true
}

// Bound sets Bounded, Lower and Upper from the values that are there.
//
// With n values there and k missing, the median of all is at position (n+k-1)/2,
// counted from 0. If all k lie below it, that is position (n-k-1)/2 of the n, and
// if all lie above, (n+k-1)/2: everything else is between these. Both are widened
// by what the sketch does not know.
func (c *Completeness) Bound(there Positions) {
	n, k := there.Count(), c.Estimated
	if c.Unknown || k >= n {
		return
	}
	c.Bounded = true
	low, high := there.AtHalf(n-1-k), there.AtHalf(n-1+k)
	c.Lower, c.OpenBelow, c.Upper, c.OpenAbove = low.Lower, low.OpenBelow, high.Upper, high.OpenAbove
}

// BoundVotes is Bound for one vote per node, given the mixture of the nodes that are
// there.
func (c *Completeness) BoundVotes(there *sketch.Mixture) {
	if c.Missing >= c.Reported {
		return
	}
	c.Bounded = true
	c.Lower, c.Upper = there.MedianBeside(uint64(c.Missing))
	if x := ExtremesOf(there.Pooled()); x != nil {
		c.OpenBelow, c.OpenAbove = x.Min.OpenBelow && c.Lower == x.Min.Lower, x.Max.OpenAbove && c.Upper == x.Max.Upper
	}
}

// Positions are sorted values: a *sketch.Sketch or a *sketch.Accumulator.
type Positions interface {
	Count() uint64
	AtHalf(halves uint64) sketch.Estimate
}
