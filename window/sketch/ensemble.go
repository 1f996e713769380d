package sketch

// Ensemble holds the merge of many sketches, and computes the merge of all sketches but one. It
// does so by subtracting that sketch's bins instead of merging the others again. It is not safe for
// concurrent use.
type Ensemble struct {
	numSketches int
	sketchAt    func(i int) *Sketch
	metadata    subtractableMetadata
	mergeOfAll  *Accumulator

	excludedSketch             *Sketch // the sketch that the last Without call excluded
	excludedSketchIsSubtracted bool    // excludedSketch is currently subtracted from mergeOfAll
	metadataBeforeSubtraction  Sketch  // the metadata of mergeOfAll before excludedSketch was subtracted
	exceedsMaxBins             bool    // mergeOfAll has more than MaxBins bins
	// reusable accumulator for the results that cannot use mergeOfAll itself
	resultBuffer *Accumulator

	precision int
	// cachedMerges speeds up Without for layered sketches. It holds one partial merge for each
	// halving of the list of sketches.
	cachedMerges []partialEnsembleMerge
}

// NewEnsemble returns an ensemble of the sketches in parts. It keeps them, so they must not be
// modified. Their precision must not exceed the given one. It panics if the precision is not
// between 5 and 8.
func NewEnsemble(precision int, parts []*Sketch) *Ensemble {
	return EnsembleOf(precision, len(parts), func(i int) *Sketch { return parts[i] })
}

// EnsembleOf is like NewEnsemble, but fetches the sketches on demand. It calls part(i) for 0 ≤ i <
// parts. Each call may overwrite the sketch that the previous call returned.
func EnsembleOf(precision, parts int, part func(i int) *Sketch) *Ensemble {
	e := &Ensemble{precision: precision, numSketches: parts, sketchAt: part, mergeOfAll: NewAccumulator(precision), resultBuffer: NewAccumulator(precision)}
	e.metadata.add(New(precision))
	for i := range parts {
		p := part(i)
		e.mergeOfAll.Merge(p)
		e.metadata.add(p)
	}
	e.exceedsMaxBins = e.mergeOfAll.exceedsMaxBins()
	return e
}

// All returns the merge of all sketches in the ensemble. The result is read-only, and valid until
// the next call of a method of e.
func (e *Ensemble) All() *Accumulator {
	e.restoreExcludedSketch()
	return e.readableMergeOfAll()
}

// readableMergeOfAll returns the merge of all sketches. It returns a copy if the merge exceeds
// MaxBins, because a caller's estimate would coarsen the original.
func (e *Ensemble) readableMergeOfAll() *Accumulator {
	if !e.exceedsMaxBins {
		return e.mergeOfAll
	}
	e.resultBuffer.Reset(e.mergeOfAll.metadata.Precision())
	e.resultBuffer.Merge(e.mergeOfAll.Sketch())
	return e.resultBuffer
}

// restoreExcludedSketch adds the sketch that Without subtracted back to e.mergeOfAll.
func (e *Ensemble) restoreExcludedSketch() {
	if e.excludedSketchIsSubtracted {
		e.mergeOfAll.metadata, e.excludedSketchIsSubtracted = e.metadataBeforeSubtraction, false
		for sign, bins := range e.excludedSketch.binsBySign() {
			e.mergeOfAll.binsBySign[sign].addBins(bins, e.mergeOfAll.metadata.binShift-e.excludedSketch.binShift)
		}
	}
}

// Without returns the merge of all sketches but the i-th, byte for byte as if only the others had
// been merged. The result is read-only, and valid until the next call of a method of e. It panics
// if i is out of range. If any sketch is layered, Without is fast only for calls in ascending order
// of i.
func (e *Ensemble) Without(i int) *Accumulator {
	if e.mergeOfAll.isLayered() {
		return e.mergeLayeredSketchesExcept(i)
	}
	e.restoreExcludedSketch()
	all := e.mergeOfAll
	e.excludedSketch = e.sketchAt(i)
	head := e.metadata.metadataWithout(e.excludedSketch)
	if head.binShift < all.metadata.binShift {
		// Only the excluded sketch had forced the merge to a coarse scale. Subtraction cannot
		// restore the finer scale, so merge the other sketches again.
		e.resultBuffer.Reset(head.Precision())
		for k := range e.numSketches {
			if k != i {
				e.resultBuffer.Merge(e.sketchAt(k))
			}
		}
		return e.resultBuffer
	}
	e.metadataBeforeSubtraction, e.excludedSketchIsSubtracted = all.metadata, true
	for sign, bins := range e.excludedSketch.binsBySign() {
		all.binsBySign[sign].subtractBins(bins, all.metadata.binShift-e.excludedSketch.binShift)
	}
	all.metadata = head
	return e.readableMergeOfAll()
}

// Part returns the i-th sketch. The result is read-only, and valid until the next call of a method of e.
func (e *Ensemble) Part(i int) *Sketch {
	e.restoreExcludedSketch() // sketchAt may overwrite it
	return e.sketchAt(i)
}

// subtractableMetadata combines the counts, sums, extremes and scales of many sketches so that any
// one sketch can be removed again. For that it keeps the two smallest minima, the two largest
// maxima, and the number of sketches at each scale.
type subtractableMetadata struct {
	sketchCountByPrecision, sketchCountBySourceScale, sketchCountByScale [numScales]int

	// numbers of sketches that have values, that have floats, and that have inexact extremes
	nonEmptySketchCount, floatSketchCount, inexactExtremesCount int
	count, zeroCount                                            uint64
	sum                                                         int128
	twoSmallestMins, twoLargestMaxes                            [2]Number
}

func (h *subtractableMetadata) add(s *Sketch) {
	h.sketchCountByPrecision[s.precisionShift]++
	if s.count == 0 {
		return
	}
	h.sketchCountBySourceScale[s.coarsestSourceShift]++
	h.sketchCountByScale[s.binShift]++
	if h.nonEmptySketchCount == 0 || s.min.less(h.twoSmallestMins[0]) {
		h.twoSmallestMins = [2]Number{s.min, h.twoSmallestMins[0]}
	} else if h.nonEmptySketchCount == 1 || s.min.less(h.twoSmallestMins[1]) {
		h.twoSmallestMins[1] = s.min
	}
	if h.nonEmptySketchCount == 0 || h.twoLargestMaxes[0].less(s.max) {
		h.twoLargestMaxes = [2]Number{s.max, h.twoLargestMaxes[0]}
	} else if h.nonEmptySketchCount == 1 || h.twoLargestMaxes[1].less(s.max) {
		h.twoLargestMaxes[1] = s.max
	}
	h.nonEmptySketchCount++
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

// metadataWithout returns the count, sum, extremes and scales of all sketches except s, as a sketch
// without bins.
func (h *subtractableMetadata) metadataWithout(s *Sketch) Sketch {
	o := Sketch{precisionShift: coarsestShift(&h.sketchCountByPrecision, s.precisionShift, true)}
	hasValues := s.count > 0
	if !hasValues {
		s = new(Sketch) // an empty sketch contributes only its precision
	}
	o.coarsestSourceShift = max(o.precisionShift, coarsestShift(&h.sketchCountBySourceScale, s.coarsestSourceShift, hasValues))
	o.binShift = max(o.coarsestSourceShift, coarsestShift(&h.sketchCountByScale, s.binShift, hasValues))
	if h.nonEmptySketchCount == boolToInt(hasValues) {
		return o
	}
	o.min, o.max = h.twoSmallestMins[0], h.twoLargestMaxes[0]
	if hasValues && s.min == o.min {
		o.min = h.twoSmallestMins[1]
	}
	if hasValues && s.max == o.max {
		o.max = h.twoLargestMaxes[1]
	}
	o.count, o.zeroCount = h.count-s.count, h.zeroCount-s.zeroCount
	o.hasFloats, o.inexactExtremes = h.floatSketchCount > boolToInt(s.hasFloats), h.inexactExtremesCount > boolToInt(s.inexactExtremes)
	if !o.hasFloats {
		o.sum = h.sum.sub(s.sum)
	}
	return o
}

// coarsestShift returns the largest shift (8 minus the scale) that any sketch has. counts[i] is the
// number of sketches with shift i. If exclude is set, one sketch with excludedShift does not count.
func coarsestShift(counts *[numScales]int, excludedShift uint8, exclude bool) uint8 {
	for i := len(counts) - 1; i > 0; i-- {
		if n := counts[i]; n > 1 || n == 1 && !(exclude && i == int(excludedShift)) {
			return uint8(i)
		}
	}
	return 0
}

// binsBySign returns the bins, indexed by negativeSign and positiveSign.
func (s *Sketch) binsBySign() [2][]bin {
	return [2][]bin{negativeSign: s.negative, positiveSign: s.positive}
}

// subtractBins reverses a call of addBins with the same arguments.
func (c *denseBins) subtractBins(bins []bin, d uint8) {
	for _, b := range bins {
		c.counts[b.index>>d-c.firstIndex] -= b.count
	}
}

// A layered sketch cannot be subtracted from a merge, because the rounding of explicit buckets and
// extremes cannot be undone. So the other sketches must be merged again. To make that cheap, the
// ensemble halves its list repeatedly until only the excluded sketch is left. At each level it
// caches the merge of everything outside the remaining half. Excluding each of n sketches in order
// thus merges every sketch log n times.

// partialEnsembleMerge is the merge of all sketches of an ensemble outside the index range
// [excludedFrom, excludedTo).
type partialEnsembleMerge struct {
	excludedFrom, excludedTo int
	merged                   *Accumulator
}

// mergeLayeredSketchesExcept returns the merge of all sketches but the i-th. It is used if the
// ensemble contains a layered sketch, which cannot be subtracted.
func (e *Ensemble) mergeLayeredSketchesExcept(i int) *Accumulator {
	if i < 0 || i >= e.numSketches {
		panic("sketch: ensemble index out of range")
	}
	if len(e.cachedMerges) == 0 {
		e.cachedMerges = append(e.cachedMerges, partialEnsembleMerge{0, e.numSketches, NewAccumulator(e.precision)})
	}
	for depth := 0; ; depth++ {
		at := e.cachedMerges[depth]
		if at.excludedTo-at.excludedFrom == 1 {
			return at.merged
		}
		if depth+1 == len(e.cachedMerges) {
			e.cachedMerges = append(e.cachedMerges, partialEnsembleMerge{merged: NewAccumulator(e.precision)})
		}
		next := &e.cachedMerges[depth+1]
		if next.excludedFrom <= i && i < next.excludedTo {
			continue
		}
		middle := (at.excludedFrom + at.excludedTo) / 2
		next.excludedFrom, next.excludedTo = at.excludedFrom, middle
		if i >= middle {
			next.excludedFrom, next.excludedTo = middle, at.excludedTo
		}
		next.merged.Reset(e.precision)
		next.merged.MergeAccumulator(at.merged)
		for k := at.excludedFrom; k < at.excludedTo; k++ {
			if k < next.excludedFrom || k >= next.excludedTo {
				next.merged.Merge(e.sketchAt(k))
			}
		}
	}
}
