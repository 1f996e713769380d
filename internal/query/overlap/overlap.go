// Package overlap decides whether values that are about to be stored repeat values that are stored already.
//
// It compares the two sides in each bucket that both have on a node, with all label sets merged. After a repeat, the
// side with more values contains the other one, bin by bin. Other measurements do so only by chance. Each bucket
// therefore yields evidence in bits, as a likelihood ratio: a contained bin adds the more, the less probable that is
// by chance, and a missing bin subtracts. Result.Verdict has the thresholds.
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

	// manyValues is the size from which a bucket with another minimum or maximum can still be a copy. In smaller ones,
	// values that change slowly often have the same bins.
	manyValues = 32
)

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
	Mismatched uint64 // shared buckets that are no copies, and in which neither side contains the other
	Copies     uint64 // shared buckets whose sides are almost equal, or have only one and the same value

	Bits  float64 // evidence of the strongest run of shared buckets
	Run   Place   // the strongest part of a run on one node
	Equal Place   // the copies on the first node that has any
}

// Merge adds the result for other nodes, or for other stored values.
func (r *Result) Merge(o Result) {
	if r.Copies == 0 {
		r.Equal = o.Equal
	}
	if o.Bits > r.Bits {
		r.Bits, r.Run = o.Bits, o.Run
	}

	r.Shared += o.Shared
	r.Mismatched += o.Mismatched
	r.Copies += o.Copies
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

	// The first and last bucket of an overlap are no copies, nor is one with a corrected row.
	if r.Copies > 0 && 3*r.Copies >= r.Shared && 20*r.Mismatched <= r.Shared {
		return Indistinct, r.Equal
	}
	return Distinct, Place{}
}

// Node compares the new values of one node with its stored ones.
type Node struct {
	name   string
	added  []Bucket // disjoint, in time order
	known  []Bucket
	stored map[window.Span]*sketch.Sketch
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
// a few sketches for each bucket of new values, and no reference to that of b.
func (n *Node) AddStored(b Bucket) (newBins int) {
	i := sort.Search(len(n.added), func(i int) bool { return n.added[i].Span.To > b.Span.From })
	if i == len(n.added) || n.added[i].Span.From >= b.Span.To {
		return 0
	}

	span := Hull(b.Span, n.added[i].Span)
	if n.stored[span] == nil {
		n.stored[span] = new(sketch.Sketch)
	}
	before := n.stored[span].NumBins()
	n.stored[span].Merge(b.Sketch)
	return n.stored[span].NumBins() - before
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
		around := neighbourhood{pairs: pairs}
		for i, p := range pairs {
			if p.stored.count == 0 {
				continue
			}

			around.moveTo(i)
			bits, isContained := around.weighPair(p)
			r.Shared++
			if isCopy(pairs, i, isContained) {
				r.addCopy(n.name, p.span)
			} else if !isContained {
				r.Mismatched++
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

func (r *Result) addCopy(node string, span window.Span) {
	if r.Copies == 0 || r.Equal.Node == node {
		r.Equal = Place{node, Hull(r.Equal.Span, span)}
	}
	r.Copies++
}

// isCopy reports whether a pair counts towards Result.Copies.
func isCopy(pairs []pair, i int, isContained bool) bool {
	added, stored := &pairs[i].added, &pairs[i].stored
	isEqual := added.isNear(stored) && (isContained || added.count >= manyValues)
	if len(pairs) == 1 || 0 < i && i < len(pairs)-1 {
		return isEqual || isContained && added.isConstant() && stored.isConstant()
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

// pairBuckets returns the buckets that have new values, in time order.
func (n *Node) pairBuckets() (pairs []pair) {
	if len(n.stored) == 0 {
		return nil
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
		var knownValues histogram
		for ; len(items) > 0 && items[0].Span.From < p.span.To; items = items[1:] {
			p.span = Hull(p.span, items[0].Span)
			h := newHistogram(items[0].Sketch, scale)
			switch items[0].side {
			case stored:
				p.stored.add(h)
			case added:
				p.parts = append(p.parts, h)
			case known:
				knownValues.add(h)
			}
		}

		p.stored.subtract(knownValues)
		if len(p.parts) > 0 {
			p.added = sum(p.parts)
			pairs = append(pairs, p)
		}
	}
	return pairs
}
