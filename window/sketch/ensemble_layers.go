package sketch

// Layered parts cannot be subtracted from their merge: rounded ranges and extremes do not
// come back. An ensemble of them halves the parts again and again instead, and keeps for
// each half on the way to one part the merge of all parts outside it. Leaving out every
// part in order merges each of n parts log n times.

// outside is the merge of all parts but those from first to before end.
type outside struct {
	first, end int
	merged     *Accumulator
}

// withoutLayered is Without for an ensemble with a layered part.
func (e *Ensemble) withoutLayered(i int) *Accumulator {
	if i < 0 || i >= e.parts {
		panic("sketch: no such part")
	}
	if len(e.path) == 0 {
		e.path = append(e.path, outside{0, e.parts, NewAccumulator(e.precision)})
	}
	for depth := 0; ; depth++ {
		at := e.path[depth]
		if at.end-at.first == 1 {
			e.left = e.part(i)
			return at.merged
		}
		if depth+1 == len(e.path) {
			e.path = append(e.path, outside{merged: NewAccumulator(e.precision)})
		}
		next := &e.path[depth+1]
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
				next.merged.Merge(e.part(k))
			}
		}
	}
}
