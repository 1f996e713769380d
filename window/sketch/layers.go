package sketch

import (
	"cmp"
	"errors"
	"iter"
	"math"
	"math/bits"
	"slices"
)

// ErrNotFlat is returned by Flatten for a sketch that only the layered encoding can hold.
var ErrNotFlat = errors.New("sketch: an explicit bucket spans 0 or 1, which no exponential bin does")

// numScales is the number of scales that bins can have.
const numScales = maxScale - minScale + 1

// extra holds the values of a layered sketch that are not in its base. It is never empty.
// Merging adds like to like, so a coarse part leaves the others as fine as they are.
type extra struct {
	layers []Sketch // one for each cap, finest first; neither empty nor layered
	ranges ranges
	sum    ledger // of the estimates for layers and ranges, see setSum
}

// Layered reports whether the sketch has parts of other resolutions beside its own bins,
// or a sender's sum. Such a sketch has version 2 of the encoding, which releases up to
// 0.2.0 cannot read.
func (s *Sketch) Layered() bool { return s.extra != nil }

// Separate makes a layer of bins that are coarser than the precision, so that merging them
// coarsens no other values. Without it they merge at the coarser scale of both sketches.
// It changes no interval, and does nothing if there are no such bins.
func (s *Sketch) Separate() {
	if s.ceiling == s.coarseness {
		return
	}
	moved := &extra{layers: []Sketch{*s.base()}}
	moved.setSum(nil)
	if s.extra != nil {
		moved.merge(s.extra)
	}
	*s = *New(s.Precision())
	s.extra = moved
}

// Flatten returns the same values as a sketch that is not layered: at the finest scale at
// which each bin and each explicit bucket lies within one bin. Its intervals are wider,
// and as certain. It returns ErrNotFlat if there is no such scale.
func (s *Sketch) Flatten() (*Sketch, error) {
	flat := New(s.Precision())
	for part := range s.parts() {
		flat.Merge(part)
	}
	if s.extra == nil || s.extra.ranges.count == 0 {
		return flat, nil
	}
	part, err := s.extra.ranges.flatten()
	if err != nil {
		return nil, err
	}
	flat.Merge(part)
	return flat, nil
}

func (r *ranges) flatten() (*Sketch, error) {
	s := &Sketch{count: r.count}
	for _, x := range r.list {
		low, high, exclusive := r.clip(x)
		if exclusive {
			low = math.Nextafter(low, high)
		}
		if low == 0 && high == 0 {
			s.zeros += x.count
			continue
		}
		if low <= 0 && high >= 0 {
			return nil, ErrNotFlat
		}
		first, negative := edgeNumber(low).index()
		last, _ := edgeNumber(high).index()
		s.ceiling = max(s.ceiling, uint8(bits.Len32(uint32(first^last))))
		if negative {
			s.negative = append(s.negative, bin{first, x.count})
		} else {
			s.positive = append(s.positive, bin{first, x.count})
		}
	}
	if s.ceiling >= numScales {
		return nil, ErrNotFlat
	}
	s.negative, s.positive = sortBins(s.negative), sortBins(s.positive)
	s.shrink(s.ceiling)
	s.setExtremes(&r.min.value, &r.max.value, !r.min.exact || !r.max.exact)
	return s, nil
}

// base returns the sketch without its layers and ranges. It shares the bins.
func (s *Sketch) base() *Sketch {
	if s.extra == nil {
		return s
	}
	b := *s
	b.extra = nil
	return &b
}

// parts yields the base, unless it is empty, and the layers.
func (s *Sketch) parts() iter.Seq[*Sketch] {
	return func(yield func(*Sketch) bool) {
		if s.count > 0 && !yield(s.base()) || s.extra == nil {
			return
		}
		for i := range s.extra.layers {
			if !yield(&s.extra.layers[i]) {
				return
			}
		}
	}
}

// merge adds o, which may be e itself.
func (e *extra) merge(o *extra) {
	for i := range o.layers {
		layer := &o.layers[i]
		at, found := slices.BinarySearchFunc(e.layers, layer.ceiling, func(l Sketch, c uint8) int { return cmp.Compare(l.ceiling, c) })
		if !found {
			e.layers = slices.Insert(e.layers, at, Sketch{})
		}
		e.layers[at].Merge(layer)
	}
	e.ranges.merge(&o.ranges)
	e.sum.plus(&o.sum)
}

// setPrecision gives the layers the precision of their sketch. Those that were finer
// become one. e may be nil.
func (e *extra) setPrecision(precision int) {
	if e == nil {
		return
	}
	for i := range e.layers {
		e.layers[i].Coarsen(precision)
		e.layers[i].Refine(precision)
	}
	for len(e.layers) > 1 && e.layers[0].ceiling == e.layers[1].ceiling {
		e.layers[0].Merge(&e.layers[1])
		e.layers = slices.Delete(e.layers, 1, 2)
	}
}

// setSum sets the sum of the values of one histogram: the sender's if that is plausible,
// else an estimate from the bins. So the sum of a merge always covers all layers and
// ranges, and a sender with a wrong sum cannot move the mean of a fleet far.
func (e *extra) setSum(sent *float64) {
	var lower, middle, upper float64
	add := func(l, m, u float64, count uint64) {
		n := float64(count)
		lower, middle, upper = lower+float64(l*n), middle+float64(m*n), upper+float64(u*n)
	}
	for i := range e.layers {
		if layer := &e.layers[i]; !layer.floats {
			exact := Real{whole: layer.sum}.Float64()
			add(exact, exact, exact, 1)
			continue
		}
		for b := range e.layers[i].baseBins() {
			l, u := b.Lower.Float64(), b.Upper.Float64()
			add(l, l/2+u/2, u, b.Count)
		}
	}
	for _, x := range e.ranges.list {
		l, u, _ := e.ranges.clip(x)
		from, to := assumedEnds(l, u)
		add(l, from/2+to/2, u, x.count)
	}
	const senderRounding = 1e-6 // relative; senders add in float64, and some in float32
	if sent != nil && finite(*sent) && lower-math.Abs(lower)*senderRounding <= *sent && *sent <= upper+math.Abs(upper)*senderRounding {
		middle = *sent
	}
	if !math.IsNaN(middle) { // of sums that overflow in both directions
		e.sum.add(edgeNumber(middle), 1)
	}
}

// totals is what the headers of all parts of a sketch say together.
type totals struct {
	head               Sketch // without bins
	exactMin, exactMax bool
	openMin, openMax   bool
}

func (s *Sketch) totals() (t totals) {
	t.add(s)
	if s.extra != nil {
		for i := range s.extra.layers {
			t.add(&s.extra.layers[i])
		}
		t.addRanges(&s.extra.ranges)
	}
	return t
}

// summary returns a sketch whose fields, but for the bins, describe all values of s.
func (s *Sketch) summary() *Sketch {
	if s.extra == nil {
		return s
	}
	t := s.totals()
	return &t.head
}

// add adds a base or a layer.
func (t *totals) add(part *Sketch) { t.addHead(part, !part.bounds, !part.bounds) }

// addRanges adds the ranges, after all other parts.
func (t *totals) addRanges(r *ranges) {
	if r.count == 0 {
		return
	}
	t.addHead(&Sketch{count: r.count, min: edgeNumber(r.min.value), max: edgeNumber(r.max.value), floats: true}, r.min.exact, r.max.exact)
	t.openMin, t.openMax = !t.exactMin && !finite(r.min.value), !t.exactMax && !finite(r.max.value)
}

// addHead adds a header. An extreme of all parts is exact if a part with that extreme
// has it exactly, whatever the others have.
func (t *totals) addHead(part *Sketch, exactMin, exactMax bool) {
	before := t.head
	t.head.shift = t.head.absorb(part)
	if part.count > 0 {
		t.exactMin = t.exactMin && before.min == t.head.min || exactMin && part.min == t.head.min
		t.exactMax = t.exactMax && before.max == t.head.max || exactMax && part.max == t.head.max
		t.head.bounds = !t.exactMin || !t.exactMax
	}
}

// Resolution says how many values of a sketch are known how precisely.
type Resolution struct {
	// Explicit is set for values in explicit buckets or below a zero threshold.
	Explicit bool

	// Scale is that of the bins which hold any other values.
	Scale int

	Count uint64
}

// Resolutions returns the number of values at each resolution: by scale, finest first,
// then those in explicit buckets. None has a count of 0.
func (s *Sketch) Resolutions() []Resolution {
	var byShift [numScales]uint64
	for part := range s.parts() {
		byShift[part.shift] += part.count
	}
	if s.extra == nil {
		return resolutions(&byShift, 0)
	}
	return resolutions(&byShift, s.extra.ranges.count)
}

func resolutions(byShift *[numScales]uint64, explicit uint64) (list []Resolution) {
	for shift, n := range byShift {
		if n > 0 {
			list = append(list, Resolution{Scale: maxScale - shift, Count: n})
		}
	}
	if explicit > 0 {
		list = append(list, Resolution{Explicit: true, Count: explicit})
	}
	return list
}
