package sketch

// Ensemble holds the merge of many sketches, called its parts, and computes the merge of all parts
// but one. It does so by subtracting that part's bins instead of merging the others again. It is
// not safe for concurrent use.
type Ensemble struct {
	numParts int
	partAt   func(i int) *Sketch
	meta     mergedMeta
	all      *Accumulator

	leftOut        *Sketch      // the part that the last Without call excluded
	removed        bool         // leftOut is currently subtracted from all
	fullMeta       Sketch       // all.meta from before the subtraction
	exceedsMaxBins bool         // all has more than MaxBins bins
	others         *Accumulator // holds the result when all cannot be returned directly

	precision   int
	complements []complement // the cached merges of withoutLayered
}

// NewEnsemble returns the ensemble of the parts. It keeps them, so they must not be modified. Their
// precision must not exceed the given one. It panics if the precision is not between 5 and 8.
func NewEnsemble(precision int, parts []*Sketch) *Ensemble {
	return EnsembleOf(precision, len(parts), func(i int) *Sketch { return parts[i] })
}

// EnsembleOf is like NewEnsemble for parts that are produced on demand. part returns the i-th part,
// and may overwrite it in the next call.
func EnsembleOf(precision, parts int, part func(i int) *Sketch) *Ensemble {
	e := &Ensemble{precision: precision, numParts: parts, partAt: part, all: NewAccumulator(precision), others: NewAccumulator(precision)}
	e.meta.add(New(precision))
	for i := range parts {
		p := part(i)
		e.all.Merge(p)
		e.meta.add(p)
	}
	e.exceedsMaxBins = e.all.exceedsMaxBins()
	return e
}

// All returns the merge of all parts. The result is read-only, and valid until the next call of a
// method of e.
func (e *Ensemble) All() *Accumulator {
	e.restoreLeftOut()
	return e.readOnlyView()
}

// readOnlyView returns e.all, or a copy if computing an estimate would coarsen its bins.
func (e *Ensemble) readOnlyView() *Accumulator {
	if !e.exceedsMaxBins {
		return e.all
	}
	e.others.Reset(e.all.meta.Precision())
	e.others.Merge(e.all.Sketch())
	return e.others
}

// restoreLeftOut adds the subtracted part back to e.all.
func (e *Ensemble) restoreLeftOut() {
	if e.removed {
		e.all.meta, e.removed = e.fullMeta, false
		for side, bins := range e.leftOut.sides() {
			e.all.sides[side].addBins(bins, e.all.meta.binShift-e.leftOut.binShift)
		}
	}
}

// Without returns the merge of all parts but the i-th, byte for byte as if the others had been
// merged. The result is read-only, and valid until the next call of a method of e. It panics if
// there is no such part. With layered parts, it is fast only for calls in ascending order of i.
func (e *Ensemble) Without(i int) *Accumulator {
	if e.all.isLayered() {
		return e.withoutLayered(i)
	}
	e.restoreLeftOut()
	all := e.all
	e.leftOut = e.partAt(i)
	head := e.meta.without(e.leftOut)
	if head.binShift < all.meta.binShift {
		// This part alone caused the coarse scale, so the others must be merged again at a finer
		// one.
		e.others.Reset(head.Precision())
		for k := range e.numParts {
			if k != i {
				e.others.Merge(e.partAt(k))
			}
		}
		e.leftOut = e.partAt(i)
		return e.others
	}
	e.fullMeta, e.removed = all.meta, true
	for side, bins := range e.leftOut.sides() {
		all.sides[side].subtractBins(bins, all.meta.binShift-e.leftOut.binShift)
	}
	all.meta = head
	return e.readOnlyView()
}

// LeftOut returns the part that the last Without call excluded. It is read-only, and valid until
// the next call of Without.
func (e *Ensemble) LeftOut() *Sketch { return e.leftOut }

// mergedMeta combines the metadata of many sketches so that any one can be removed again. For that
// it keeps the two outermost values of each extreme, and the number of sketches at each scale.
type mergedMeta struct {
	precisionShift, capShift, binShift [numScales]int

	nonEmpty, withFloats, withInexactExtremes int // numbers of sketches that are non-empty, have floats, and have inexact extremes
	count, zeros                              uint64
	sum                                       int128
	min, max                                  [2]Number
}

func (h *mergedMeta) add(s *Sketch) {
	h.precisionShift[s.precisionShift]++
	if s.count == 0 {
		return
	}
	h.capShift[s.capShift]++
	h.binShift[s.binShift]++
	if h.nonEmpty == 0 || s.min.less(h.min[0]) {
		h.min = [2]Number{s.min, h.min[0]}
	} else if h.nonEmpty == 1 || s.min.less(h.min[1]) {
		h.min[1] = s.min
	}
	if h.nonEmpty == 0 || h.max[0].less(s.max) {
		h.max = [2]Number{s.max, h.max[0]}
	} else if h.nonEmpty == 1 || h.max[1].less(s.max) {
		h.max[1] = s.max
	}
	h.nonEmpty++
	h.withFloats += boolToInt(s.hasFloats)
	h.withInexactExtremes += boolToInt(s.inexactExtremes)
	h.count += s.count
	h.zeros += s.zeros
	h.sum = h.sum.add(s.sum)
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// without returns the metadata of the merge of all sketches except s.
func (h *mergedMeta) without(s *Sketch) Sketch {
	o := Sketch{precisionShift: coarsestShift(&h.precisionShift, s.precisionShift, true)}
	some := s.count > 0
	if !some {
		s = new(Sketch) // an empty sketch contributes only its precision
	}
	o.capShift = max(o.precisionShift, coarsestShift(&h.capShift, s.capShift, some))
	o.binShift = max(o.capShift, coarsestShift(&h.binShift, s.binShift, some))
	if h.nonEmpty == boolToInt(some) {
		return o
	}
	o.min, o.max = h.min[0], h.max[0]
	if some && s.min == o.min {
		o.min = h.min[1]
	}
	if some && s.max == o.max {
		o.max = h.max[1]
	}
	o.count, o.zeros = h.count-s.count, h.zeros-s.zeros
	o.hasFloats, o.inexactExtremes = h.withFloats > boolToInt(s.hasFloats), h.withInexactExtremes > boolToInt(s.inexactExtremes)
	if !o.hasFloats {
		o.sum = h.sum.sub(s.sum)
	}
	return o
}

// coarsestShift returns the largest shift with a non-zero count, or 0. If counted is set, it
// ignores one occurrence of the shift without.
func coarsestShift(counts *[numScales]int, without uint8, counted bool) uint8 {
	for i := len(counts) - 1; i > 0; i-- {
		if n := counts[i]; n > 1 || n == 1 && !(counted && i == int(without)) {
			return uint8(i)
		}
	}
	return 0
}

// sides returns the bins, indexed by negativeSide and positiveSide.
func (s *Sketch) sides() [2][]bin {
	return [2][]bin{negativeSide: s.negative, positiveSide: s.positive}
}

// subtractBins subtracts bins that were added earlier.
func (c *denseBins) subtractBins(bins []bin, d uint8) {
	for _, b := range bins {
		c.counts[b.index>>d-c.base] -= b.count
	}
}

// A layered part cannot be subtracted from a merge, because the rounding of ranges and extremes
// cannot be undone. Instead, the ensemble bisects the list of parts down to the excluded one, and
// caches the merge of all parts outside each half on that path. Excluding every part in order
// merges each of the n parts log n times.

// complement is the merge of all parts outside the index range [first, end).
type complement struct {
	first, end int
	merged     *Accumulator
}

// withoutLayered implements Without for an ensemble with a layered part.
func (e *Ensemble) withoutLayered(i int) *Accumulator {
	if i < 0 || i >= e.numParts {
		panic("sketch: no such part")
	}
	if len(e.complements) == 0 {
		e.complements = append(e.complements, complement{0, e.numParts, NewAccumulator(e.precision)})
	}
	for depth := 0; ; depth++ {
		at := e.complements[depth]
		if at.end-at.first == 1 {
			e.leftOut = e.partAt(i)
			return at.merged
		}
		if depth+1 == len(e.complements) {
			e.complements = append(e.complements, complement{merged: NewAccumulator(e.precision)})
		}
		next := &e.complements[depth+1]
		if next.first <= i && i < next.end {
			continue
		}
		middle := (at.first + at.end) / 2
		next.first, next.end = at.first, middle
		if i >= middle {
			next.first, next.end = middle, at.end
		}
		next.merged.Reset(e.precision)
		next.merged.MergeAccumulator(at.merged)
		for k := at.first; k < at.end; k++ {
			if k < next.first || k >= next.end {
				next.merged.Merge(e.partAt(k))
			}
		}
	}
}
