// Package overlap decides whether values that are about to be stored repeat values that are stored already.
//
// It compares the two sides in each bucket that both have on a node, with all label sets merged. After a repeat, the
// side with more values contains the other one, bin by bin. Other measurements do so only by chance. Each bucket
// therefore yields evidence in bits, as a likelihood ratio: a contained bin adds the more, the less probable that is
// by chance, and a missing bin subtracts. Few distinct values are contained anyway, so the likeness of their counts is
// weighed too. Result.Verdict has the thresholds, and ends.go covers an overlap that ends within a wide bucket.
//
// The content cannot reveal a repeat whose values have all changed, nor one that hides in so many other values that
// these would contain it anyway.
package overlap

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// minBits is the evidence for a repeat if no bucket speaks against it. It is just above that of one value, which
	// rotated logs often share by chance. More would miss an overlap of a few rows.
	minBits = 6

	// minLikenessBits makes the two sides indistinct. More would miss a corrected row among fifty of three distinct
	// values, and less would refuse more short files of other samplers.
	minLikenessBits = 4

	// maxUnlikenessBits is the most that one bucket subtracts from the likeness. With more, a few changed buckets would
	// hide a copy. With less, chance would add up in long files.
	maxUnlikenessBits = 4

	// otherSeriesBits is the further likeness that other series need. With less, rare events would often coincide.
	// With more, a short file could be loaded again under a corrected label.
	otherSeriesBits = 8
)

// MarginSeconds of new values are needed on each side of the shared time. They show which values are common. More
// would add to the requests of rotated logs, and fewer would take common values for a repeat.
const MarginSeconds = 120

// Bucket holds values of one node.
type Bucket struct {
	Span   window.Span
	Sketch *sketch.Sketch
}

func byStart(a, b Bucket) int { return cmp.Compare(a.Span.From, b.Span.From) }

// Place is a time on a node.
type Place struct {
	Node string
	Span window.Span
}

// Result is the outcome of a comparison. The zero value means that the two sides share no bucket.
type Result struct {
	Shared     uint64 // buckets in which both sides have values
	Mismatched uint64 // shared buckets whose sides are not alike, and in which neither contains the other
	Copies     uint64 // shared buckets whose sides are equal, or have only one and the same value

	Bits float64 // evidence of the strongest run of shared buckets
	Run  Place   // the strongest part of a run on one node

	Likeness float64 // evidence in bits that the sides are the same, but for corrections, wherever they meet
	Equal    Place   // the buckets that are alike, on the first node that has any

	Seam Place // the first bucket in which one side takes over from the other, and which has too many values for that
}

// Merge adds the result for other nodes, or for other stored values.
func (r *Result) Merge(o Result) {
	r.Equal = cmp.Or(r.Equal, o.Equal)
	r.Seam = cmp.Or(r.Seam, o.Seam)
	if o.Bits > r.Bits {
		r.Bits, r.Run = o.Bits, o.Run
	}

	r.Shared += o.Shared
	r.Mismatched += o.Mismatched
	r.Copies += o.Copies
	r.Likeness += o.Likeness
}

// KeepStrongEvidence adapts the result to stored values of other series, which often look the same by nature.
func (r *Result) KeepStrongEvidence() {
	r.Copies = 0
	r.Seam = Place{}
	r.Likeness -= otherSeriesBits
}

// Verdict says how the new values relate to the stored ones.
type Verdict int

// The verdicts, from the most harmless.
const (
	Distinct   Verdict = iota
	Indistinct         // the values look like the stored ones, but other measurements might too
	Repeated
)

// Verdict judges the result, and returns the place of a suspected repeat.
func (r *Result) Verdict() (Verdict, Place) {
	// A run can begin after each mismatch, and each attempt may succeed by chance.
	if r.Bits >= minBits+2*math.Log2(float64(1+r.Mismatched)) {
		return Repeated, r.Run
	}

	// Constant values yield no evidence either way. The first and last bucket of an overlap are no copies.
	isCopied := r.Copies > 0 && 3*r.Copies >= r.Shared && 20*r.Mismatched <= r.Shared
	isAlike := r.Likeness >= minLikenessBits && 4*r.Mismatched <= r.Shared
	if isCopied || isAlike {
		return Indistinct, r.Equal
	}
	if r.Seam.Node != "" {
		return Indistinct, r.Seam
	}
	return Distinct, Place{}
}

// Node compares the new values of one node with its stored ones.
type Node struct {
	name   string
	added  []Bucket // disjoint, in time order
	known  []Bucket
	stored map[window.Span]*sketch.Sketch

	before, after tally // the stored buckets next to those with new values

	pairs []pair // the result of pairBuckets, until stored values are added
}

// tally is the number of values in a span.
type tally struct {
	span  window.Span
	count uint64
}

func (t *tally) add(b Bucket) {
	t.span = Hull(t.span, b.Span)
	t.count += b.Sketch.Count()
}

// NewNode begins a comparison. It keeps the sketches without modifying them. added has the new values. known has
// stored values that are certainly other ones, such as the earlier rows of a growing file.
func NewNode(name string, added, known []Bucket) *Node {
	n := &Node{name: name, known: known, stored: make(map[window.Span]*sketch.Sketch)}

	slices.SortFunc(added, byStart)
	isClone := false // of the last sketch
	for _, b := range added {
		last := len(n.added) - 1
		if last < 0 || n.added[last].Span.To <= b.Span.From {
			n.added = append(n.added, b)
			isClone = false
			continue
		}

		if !isClone {
			n.added[last].Sketch, isClone = n.added[last].Sketch.Clone(), true
		}
		n.added[last].Span.To = max(n.added[last].Span.To, b.Span.To)
		n.added[last].Sketch.Merge(b.Sketch)
	}
	return n
}

// AddStored adds stored values, in any order, and returns the number of bins by which n has grown. It keeps at most
// a few sketches for each bucket of new values, and no reference to that of b. The caller should include the
// bucket before the new values and the one after them.
func (n *Node) AddStored(b Bucket) (newBins int) {
	i := sort.Search(len(n.added), func(i int) bool { return n.added[i].Span.To > b.Span.From })
	if i == len(n.added) || n.added[i].Span.From >= b.Span.To {
		switch {
		case len(n.added) == 0:
		case i == 0 && n.added[0].Span.From-b.Span.To < b.Span.Seconds():
			n.before.add(b)
		case i == len(n.added) && b.Span.From-n.added[i-1].Span.To < b.Span.Seconds():
			n.after.add(b)
		}
		return 0
	}

	n.pairs = nil
	span := Hull(b.Span, n.added[i].Span)
	if n.stored[span] == nil {
		n.stored[span] = new(sketch.Sketch)
	}
	before := n.stored[span].NumBins()
	n.stored[span].Merge(b.Sketch)
	return n.stored[span].NumBins() - before
}

// Clone returns a copy of the comparison so far, and the number of bins in its stored values.
func (n *Node) Clone() (_ *Node, bins int) {
	c := *n
	c.stored = make(map[window.Span]*sketch.Sketch, len(n.stored))
	for span, s := range n.stored {
		c.stored[span] = s.Clone()
		bins += s.NumBins()
	}
	return &c, bins
}

// Hull returns the shortest span that includes a and b. It ignores an empty one.
func Hull(a, b window.Span) window.Span {
	switch {
	case a.From >= a.To:
		return b
	case b.From >= b.To:
		return a
	}
	return window.Span{From: min(a.From, b.From), To: max(a.To, b.To)}
}

// Compare compares the values of the nodes. A run continues from one node to the next, so that a repeat of one value
// on each of many nodes is found too.
func Compare(nodes []*Node) (r Result) {
	var runBits, strongestPartBits float64
	for _, n := range nodes {
		var part window.Span // of the run on this node
		var partBits float64

		pairs := n.pairBuckets()
		if len(pairs) == 0 {
			continue
		}

		firstSeam := n.checkSeam(pairs, false)
		if firstSeam == overfullSeam {
			r.Seam = cmp.Or(r.Seam, Place{n.name, pairs[0].span})
		} else if n.checkSeam(pairs, true) == overfullSeam {
			r.Seam = cmp.Or(r.Seam, Place{n.name, pairs[len(pairs)-1].span})
		}

		around := neighbourhood{pairs: pairs}
		hasOtherSource := n.hasOtherSource()
		isCorrected := hasOneCorrection(pairs)

		for i, p := range pairs {
			if p.stored.count == 0 {
				continue
			}

			around.moveTo(i)
			bits, likeness, isContained := around.weighPair(p)
			r.Shared++
			if !isContained && !isCorrected && likeness <= 0 {
				r.Mismatched++
			}

			// Values without variety look like a copy, which counts only if nothing else explains them.
			isExplained := hasOtherSource || firstSeam == closedSeam && i == 0 && p.added.isConstant()
			isCopied := !isExplained && (isCorrected || isContained && isCopy(pairs, i))
			if isCopied {
				r.Copies++
			}
			if hasOtherSource {
				likeness = min(likeness, 0)
			}
			r.Likeness += likeness
			if (isCopied || likeness > 0) && (r.Equal.Node == "" || r.Equal.Node == n.name) {
				r.Equal = Place{n.name, Hull(r.Equal.Span, p.span)}
			}

			runBits = max(0, runBits+bits)
			r.Bits = max(r.Bits, runBits)

			part = Hull(part, p.span)
			partBits += bits
			if partBits < 0 {
				part, partBits = window.Span{}, 0
			} else if partBits > strongestPartBits {
				strongestPartBits = partBits
				r.Run = Place{n.name, part}
			}
		}
	}
	return r
}

// hasOtherSource reports whether the known rows shared their last whole bucket with other values, as the growing logs
// of two processes do.
func (n *Node) hasOtherSource() bool {
	var known tally
	for _, b := range n.known {
		known.span = Hull(known.span, b.Span)
		if b.Span.Overlaps(n.before.span) {
			known.add(b)
		}
	}
	return known.count > 0 && known.span.From <= n.before.span.From && n.before.count > known.count
}

// hasOneCorrection reports whether the two sides have the same counts, and differ in one value that does not look like
// chance. The likeness of a short file is too small to show that.
func hasOneCorrection(pairs []pair) bool {
	var added, stored histogram
	var different uint64
	for _, p := range pairs {
		different += p.added.count - p.added.countCommon(&p.stored)
		if p.added.count != p.stored.count || different > 1 {
			return false
		}
		added.add(p.added)
		stored.add(p.stored)
	}

	// Two samplers of few distinct values often differ in only one, but that is no outlier.
	isVaried := added.coverage() < 0.5
	return different == 1 && added.count > 2 && (isVaried || added.hasOutlierOf(&stored) || stored.hasOutlierOf(&added))
}

// isCopy reports whether a pair counts towards Result.Copies, if one side contains the other.
func isCopy(pairs []pair, i int) bool {
	added, stored := &pairs[i].added, &pairs[i].stored
	isEqual := added.count == stored.count
	if len(pairs) == 1 || 0 < i && i < len(pairs)-1 {
		return isEqual || added.isConstant() && stored.isConstant()
	}

	// Rotated logs share their first or last bucket. Each has only a part of its values then.
	neighbour := pairs[1]
	if i > 0 {
		neighbour = pairs[i-1]
	}
	return isEqual && (neighbour.stored.count > 0 || neighbour.added.count == added.count)
}

// pair holds both sides of a bucket that is wide enough to split no sketch of either.
type pair struct {
	span          window.Span
	added, stored histogram
	parts         []histogram // the new values by time, if they are finer than the stored ones
}

// pairBuckets returns the buckets that have new values, in time order. The result must not be modified.
func (n *Node) pairBuckets() []pair {
	if len(n.stored) == 0 || n.pairs != nil {
		return n.pairs
	}

	type side int
	const (
		stored side = iota
		added
		known
	)
	type item struct {
		Bucket
		side side
	}

	var items []item
	for span, s := range n.stored {
		items = append(items, item{Bucket{span, s}, stored})
	}
	for _, b := range n.added {
		items = append(items, item{b, added})
	}
	for _, b := range n.known {
		items = append(items, item{b, known})
	}
	slices.SortFunc(items, func(a, b item) int { return byStart(a.Bucket, b.Bucket) })

	// The layers of an external histogram leave the other bins as fine as they were.
	scale := sketch.MaxPrecision
	for _, it := range items {
		scale = min(scale, it.Sketch.Precision())
		if !it.Sketch.Layered() {
			scale = min(scale, it.Sketch.Scale())
		}
	}

	for len(items) > 0 {
		p := pair{span: items[0].Span}
		var storedParts, knownParts []histogram
		for ; len(items) > 0 && items[0].Span.From < p.span.To; items = items[1:] {
			p.span = Hull(p.span, items[0].Span)
			h := newHistogram(items[0].Sketch, scale)
			switch items[0].side {
			case stored:
				storedParts = append(storedParts, h)
			case added:
				p.parts = append(p.parts, h)
			case known:
				knownParts = append(knownParts, h)
			}
		}

		if len(p.parts) > 0 {
			p.added = sum(p.parts)
			p.stored = sum(storedParts)
			p.stored.subtract(sum(knownParts))
			n.pairs = append(n.pairs, p)
		}
	}
	return n.pairs
}
