package sketch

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
