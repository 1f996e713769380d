package sketch

// Ensemble holds the merge of many sketches, and tells the merge of all but one
// without merging the others again: the bins of the one are taken away. It is not
// safe for concurrent use.
type Ensemble struct {
	parts int
	part  func(i int) *Sketch
	heads heads
	all   *Accumulator

	left    *Sketch      // the part that was left out last
	removed bool         // it is taken out of all
	whole   Sketch       // head of all meanwhile
	wide    bool         // all has more bins than a sketch may have
	others  *Accumulator // for what all cannot be given out for

	precision int
	path      []outside // if a part is layered
}

// NewEnsemble returns the ensemble of the parts, which it keeps and which are not
// to be changed. Their precision is at most the given one. It panics if that is
// none of 5 to 8.
func NewEnsemble(precision int, parts []*Sketch) *Ensemble {
	return EnsembleOf(precision, len(parts), func(i int) *Sketch { return parts[i] })
}

// EnsembleOf is NewEnsemble for so many parts that are not all held as sketches: part
// returns the i-th, which may be changed by its next call.
func EnsembleOf(precision, parts int, part func(i int) *Sketch) *Ensemble {
	e := &Ensemble{precision: precision, parts: parts, part: part, all: NewAccumulator(precision), others: NewAccumulator(precision)}
	e.heads.add(New(precision))
	for i := range parts {
		p := part(i)
		e.all.Merge(p)
		e.heads.add(p)
	}
	e.wide = e.all.tooWide()
	return e
}

// All returns the merge of all parts. It is only to be read, and until the next
// call of a method of e.
func (e *Ensemble) All() *Accumulator {
	e.putBack()
	return e.readable()
}

// readable returns all, or a copy of it where an answer would make its bins coarser.
func (e *Ensemble) readable() *Accumulator {
	if !e.wide {
		return e.all
	}
	e.others.Reset(e.all.head.Precision())
	e.others.Merge(e.all.Sketch())
	return e.others
}

// putBack makes all whole again.
func (e *Ensemble) putBack() {
	if e.removed {
		e.all.head, e.removed = e.whole, false
		for side, bins := range e.left.sides() {
			e.all.sides[side].addBins(bins, e.all.head.shift-e.left.shift)
		}
	}
}

// Without returns the merge of all parts but the i-th: what merging the others
// gives, to the last byte. It is only to be read, and until the next call of a
// method of e. It panics if there is no such part. With layered parts it is fast only
// for calls in the order of i.
func (e *Ensemble) Without(i int) *Accumulator {
	if e.all.layered() {
		return e.withoutLayered(i)
	}
	e.putBack()
	all := e.all
	e.left = e.part(i)
	head := e.heads.without(e.left)
	if head.shift < all.head.shift {
		// It alone made the scale so coarse, and the bins of the others are finer.
		e.others.Reset(head.Precision())
		for k := range e.parts {
			if k != i {
				e.others.Merge(e.part(k))
			}
		}
		e.left = e.part(i)
		return e.others
	}
	e.whole, e.removed = all.head, true
	for side, bins := range e.left.sides() {
		all.sides[side].takeBins(bins, all.head.shift-e.left.shift)
	}
	all.head = head
	return e.readable()
}

// LeftOut returns the part that Without left out last. It is only to be read, and until
// the next call of Without.
func (e *Ensemble) LeftOut() *Sketch { return e.left }

// heads is all but the bins of many sketches, kept so that each can be left out. Of
// each extreme there are the two outermost, and the scales are counted.
type heads struct {
	coarseness, ceiling, shift [numScales]int

	some, floats, bounds int // sketches that are not empty, have others than integers, or bounds
	count, zeros         uint64
	sum                  int128
	min, max             [2]Number
}

func (h *heads) add(s *Sketch) {
	h.coarseness[s.coarseness]++
	if s.count == 0 {
		return
	}
	h.ceiling[s.ceiling]++
	h.shift[s.shift]++
	if h.some == 0 || s.min.less(h.min[0]) {
		h.min = [2]Number{s.min, h.min[0]}
	} else if h.some == 1 || s.min.less(h.min[1]) {
		h.min[1] = s.min
	}
	if h.some == 0 || h.max[0].less(s.max) {
		h.max = [2]Number{s.max, h.max[0]}
	} else if h.some == 1 || h.max[1].less(s.max) {
		h.max[1] = s.max
	}
	h.some++
	h.floats += one(s.floats)
	h.bounds += one(s.bounds)
	h.count += s.count
	h.zeros += s.zeros
	h.sum = h.sum.add(s.sum)
}

func one(b bool) int {
	if b {
		return 1
	}
	return 0
}

// without returns the head of the merge of all sketches but one.
func (h *heads) without(s *Sketch) Sketch {
	o := Sketch{coarseness: coarsest(&h.coarseness, s.coarseness, true)}
	some := s.count > 0
	if !some {
		s = new(Sketch) // its precision is all that it had to say
	}
	o.ceiling = max(o.coarseness, coarsest(&h.ceiling, s.ceiling, some))
	o.shift = max(o.ceiling, coarsest(&h.shift, s.shift, some))
	if h.some == one(some) {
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
	o.floats, o.bounds = h.floats > one(s.floats), h.bounds > one(s.bounds)
	if !o.floats {
		o.sum = h.sum.sub(s.sum)
	}
	return o
}

// coarsest returns the coarsest scale that was counted, without one of the given one if
// that is counted; 0 if there is none.
func coarsest(counts *[numScales]int, without uint8, counted bool) uint8 {
	for i := len(counts) - 1; i > 0; i-- {
		if n := counts[i]; n > 1 || n == 1 && !(counted && i == int(without)) {
			return uint8(i)
		}
	}
	return 0
}

// sides returns the bins by side.
func (s *Sketch) sides() [2][]bin {
	return [2][]bin{negativeSide: s.negative, positiveSide: s.positive}
}

// takeBins takes away bins that were added.
func (c *counters) takeBins(bins []bin, d uint8) {
	for _, b := range bins {
		c.counts[b.index>>d-c.base] -= b.count
	}
}
