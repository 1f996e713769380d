package sketch

// Ensemble holds the merge of many sketches, called its parts, and computes the merge of all parts
// but one. It does so by subtracting that part's bins instead of merging the others again. It is
// not safe for concurrent use.
type Ensemble struct {
	numParts int
	partAt   func(i int) *Sketch
	metadata mergedMetadata
	all      *Accumulator

	excludedPart              *Sketch      // the part that the last Without call excluded
	excludedIsSubtracted      bool         // leftOut is currently subtracted from all
	metadataBeforeSubtraction Sketch       // all.meta from before the subtraction
	exceedsMaxBins            bool         // all has more than MaxBins bins
	mergeOfOthers             *Accumulator // holds the result when all cannot be returned directly

	precision         int
	cachedComplements []mergeExcludingRange // the cached merges of mergeWithoutPartLayered
}

// NewEnsemble returns the ensemble of the parts. It keeps them, so they must not be modified. Their
// precision must not exceed the given one. It panics if the precision is not between 5 and 8.
func NewEnsemble(precision int, parts []*Sketch) *Ensemble {
	return EnsembleOf(precision, len(parts), func(i int) *Sketch { return parts[i] })
}

// EnsembleOf is like NewEnsemble for parts that are produced on demand. part returns the i-th part,
// and may overwrite it in the next call.
func EnsembleOf(precision, parts int, part func(i int) *Sketch) *Ensemble {
	e := &Ensemble{precision: precision, numParts: parts, partAt: part, all: NewAccumulator(precision), mergeOfOthers: NewAccumulator(precision)}
	e.metadata.add(New(precision))
	for i := range parts {
		p := part(i)
		e.all.Merge(p)
		e.metadata.add(p)
	}
	e.exceedsMaxBins = e.all.exceedsMaxBins()
	return e
}

// All returns the merge of all parts. The result is read-only, and valid until the next call of a
// method of e.
func (e *Ensemble) All() *Accumulator {
	e.restoreExcludedPart()
	return e.readOnlyView()
}

// readOnlyView returns e.all, or a copy if computing an estimate would coarsen its bins.
func (e *Ensemble) readOnlyView() *Accumulator {
	if !e.exceedsMaxBins {
		return e.all
	}
	e.mergeOfOthers.Reset(e.all.metadata.Precision())
	e.mergeOfOthers.Merge(e.all.Sketch())
	return e.mergeOfOthers
}

// restoreExcludedPart adds the subtracted part back to e.all.
func (e *Ensemble) restoreExcludedPart() {
	if e.excludedIsSubtracted {
		e.all.metadata, e.excludedIsSubtracted = e.metadataBeforeSubtraction, false
		for side, bins := range e.excludedPart.binsBySign() {
			e.all.binsBySign[side].addBins(bins, e.all.metadata.binShift-e.excludedPart.binShift)
		}
	}
}

// Without returns the merge of all parts but the i-th, byte for byte as if the others had been
// merged. The result is read-only, and valid until the next call of a method of e. It panics if
// there is no such part. With layered parts, it is fast only for calls in ascending order of i.
func (e *Ensemble) Without(i int) *Accumulator {
	if e.all.isLayered() {
		return e.mergeWithoutPartLayered(i)
	}
	e.restoreExcludedPart()
	all := e.all
	e.excludedPart = e.partAt(i)
	head := e.metadata.without(e.excludedPart)
	if head.binShift < all.metadata.binShift {
		// This part alone caused the coarse scale, so the others must be merged again at a finer
		// one.
		e.mergeOfOthers.Reset(head.Precision())
		for k := range e.numParts {
			if k != i {
				e.mergeOfOthers.Merge(e.partAt(k))
			}
		}
		e.excludedPart = e.partAt(i)
		return e.mergeOfOthers
	}
	e.metadataBeforeSubtraction, e.excludedIsSubtracted = all.metadata, true
	for side, bins := range e.excludedPart.binsBySign() {
		all.binsBySign[side].subtractBins(bins, all.metadata.binShift-e.excludedPart.binShift)
	}
	all.metadata = head
	return e.readOnlyView()
}

// LeftOut returns the part that the last Without call excluded. It is read-only, and valid until
// the next call of Without.
func (e *Ensemble) LeftOut() *Sketch { return e.excludedPart }

// mergedMetadata combines the metadata of many sketches so that any one can be removed again. For that
// it keeps the two outermost values of each extreme, and the number of sketches at each scale.
type mergedMetadata struct {
	countByPrecisionShift, countBySourceShift, countByBinShift [numScales]int

	nonEmptyCount, floatSketchCount, inexactExtremesCount int // numbers of sketches that are non-empty, have floats, and have inexact extremes
	count, zeroCount                                      uint64
	sum                                                   int128
	min, max                                              [2]Number
}

func (h *mergedMetadata) add(s *Sketch) {
	h.countByPrecisionShift[s.precisionShift]++
	if s.count == 0 {
		return
	}
	h.countBySourceShift[s.coarsestSourceShift]++
	h.countByBinShift[s.binShift]++
	if h.nonEmptyCount == 0 || s.min.less(h.min[0]) {
		h.min = [2]Number{s.min, h.min[0]}
	} else if h.nonEmptyCount == 1 || s.min.less(h.min[1]) {
		h.min[1] = s.min
	}
	if h.nonEmptyCount == 0 || h.max[0].less(s.max) {
		h.max = [2]Number{s.max, h.max[0]}
	} else if h.nonEmptyCount == 1 || h.max[1].less(s.max) {
		h.max[1] = s.max
	}
	h.nonEmptyCount++
	h.floatSketchCount += boolToInt(s.hasFloats)
	h.inexactExtremesCount += boolToInt(s.inexactExtremes)
	h.count += s.count
	h.zeroCount += s.zeroCount
	h.sum = h.sum.add(s.sum)
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// without returns the metadata of the merge of all sketches except s.
func (h *mergedMetadata) without(s *Sketch) Sketch {
	o := Sketch{precisionShift: coarsestShift(&h.countByPrecisionShift, s.precisionShift, true)}
	some := s.count > 0
	if !some {
		s = new(Sketch) // an empty sketch contributes only its precision
	}
	o.coarsestSourceShift = max(o.precisionShift, coarsestShift(&h.countBySourceShift, s.coarsestSourceShift, some))
	o.binShift = max(o.coarsestSourceShift, coarsestShift(&h.countByBinShift, s.binShift, some))
	if h.nonEmptyCount == boolToInt(some) {
		return o
	}
	o.min, o.max = h.min[0], h.max[0]
	if some && s.min == o.min {
		o.min = h.min[1]
	}
	if some && s.max == o.max {
		o.max = h.max[1]
	}
	o.count, o.zeroCount = h.count-s.count, h.zeroCount-s.zeroCount
	o.hasFloats, o.inexactExtremes = h.floatSketchCount > boolToInt(s.hasFloats), h.inexactExtremesCount > boolToInt(s.inexactExtremes)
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

// binsBySign returns the bins, indexed by negativeSide and positiveSide.
func (s *Sketch) binsBySign() [2][]bin {
	return [2][]bin{negativeSide: s.negative, positiveSide: s.positive}
}

// subtractBins subtracts bins that were added earlier.
func (c *denseBins) subtractBins(bins []bin, d uint8) {
	for _, b := range bins {
		c.counts[b.index>>d-c.firstIndex] -= b.count
	}
}

// A layered part cannot be subtracted from a merge, because the rounding of ranges and extremes
// cannot be undone. Instead, the ensemble bisects the list of parts down to the excluded one, and
// caches the merge of all parts outside each half on that path. Excluding every part in order
// merges each of the n parts log n times.

// mergeExcludingRange is the merge of all parts outside the index range [first, end).
type mergeExcludingRange struct {
	firstExcluded, end int
	merged             *Accumulator
}

// mergeWithoutPartLayered implements Without for an ensemble with a layered part.
func (e *Ensemble) mergeWithoutPartLayered(i int) *Accumulator {
	if i < 0 || i >= e.numParts {
		panic("sketch: no such part")
	}
	if len(e.cachedComplements) == 0 {
		e.cachedComplements = append(e.cachedComplements, mergeExcludingRange{0, e.numParts, NewAccumulator(e.precision)})
	}
	for depth := 0; ; depth++ {
		at := e.cachedComplements[depth]
		if at.end-at.firstExcluded == 1 {
			e.excludedPart = e.partAt(i)
			return at.merged
		}
		if depth+1 == len(e.cachedComplements) {
			e.cachedComplements = append(e.cachedComplements, mergeExcludingRange{merged: NewAccumulator(e.precision)})
		}
		next := &e.cachedComplements[depth+1]
		if next.firstExcluded <= i && i < next.end {
			continue
		}
		middle := (at.firstExcluded + at.end) / 2
		next.firstExcluded, next.end = at.firstExcluded, middle
		if i >= middle {
			next.firstExcluded, next.end = middle, at.end
		}
		next.merged.Reset(e.precision)
		next.merged.MergeAccumulator(at.merged)
		for k := at.firstExcluded; k < at.end; k++ {
			if k < next.firstExcluded || k >= next.end {
				next.merged.Merge(e.partAt(k))
			}
		}
	}
}
