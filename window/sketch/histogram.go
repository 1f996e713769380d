package sketch

// Histogram counts values between edges e1 < e2 < … < ek: those below e1, those
// in [e1, e2) and so on, those of ek and above. So every value is counted, and
// counted once: the values of Counts add up to the count of the sketch exactly.
//
// An edge may cut a bin of the sketch. Then the values of the bin are divided in
// proportion to the part of its width on either side, in whole values, as Ranks
// says; all of them may lie on one side.
type Histogram struct {
	Edges []Number
	// Below are the values below each edge. Value, Lower and Upper rise.
	Below []Ranks
	// Counts are the values between edges, one more than there are edges.
	Counts []Ranks
}

// Histogram counts the values between edges, which must ascend; else it panics.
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
			h.Counts[i] = p.raiseLower(h.Counts[i], limit{edges[i-1].Real(), true}, limit{e.Real(), true})
		}
		before = h.Below[i]
	}
	n := p.head.count
	h.Counts[len(edges)] = Ranks{n, n, n}.minus(before)
	return h
}
