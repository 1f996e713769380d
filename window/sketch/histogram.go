package sketch

// Histogram counts the values between edges e1 < e2 < … < ek: below e1, in [e1, e2) and so on, and
// from ek up. Every value is counted once, so the Value fields of Counts add up to exactly the
// count of the sketch.
//
// An edge may cut a bin of the sketch. The estimate then divides that bin's values in proportion to
// its width on each side, in whole values. The bounds allow for all of them to lie on one side.
type Histogram struct {
	Edges []Number
	// Below has the number of values below each edge. Value, Lower and Upper never decrease.
	Below []Ranks
	// Counts has the number of values in each bin of the histogram, so it has one more element than
	// Edges.
	Counts []Ranks
}

// Histogram counts the values between edges. It panics if the edges do not ascend.
func (p *Profile) Histogram(edges []Number) Histogram {
	h := Histogram{Edges: edges, Below: make([]Ranks, len(edges)), Counts: make([]Ranks, len(edges)+1)}
	var before Ranks
	for i, e := range edges {
		if i > 0 && !edges[i-1].less(e) {
			panic("sketch: edges out of order")
		}
		h.Below[i] = p.Below(e.Real())
		h.Counts[i] = h.Below[i].minus(before)
		if i > 0 && p.overlay != nil {
			h.Counts[i] = p.raiseLower(h.Counts[i], upperLimit{edges[i-1].Real(), true}, upperLimit{e.Real(), true})
		}
		before = h.Below[i]
	}
	n := p.meta.count
	h.Counts[len(edges)] = Ranks{n, n, n}.minus(before)
	return h
}
