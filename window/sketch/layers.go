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
var ErrNotFlat = errors.New("sketch: cannot convert an explicit bucket that straddles the value 0 or 1 to exponential bins")

// numScales is the number of scales that bins can have.
const numScales = maxScale - minScale + 1

// layerSet holds the layers and explicit buckets of a layered sketch, and their sum. It is never
// empty. A merge combines only layers whose values were measured at the same scale, so coarse data
// does not coarsen finer data.
type layerSet struct {
	layers []Sketch // one layer per source scale, finest first; a layer is neither empty nor layered itself
	ranges rangeSet
	sum    exactSum // sum of the values in the layers and explicit buckets, as reported by senders or estimated
}

// Layered reports whether the sketch has layers of external bins, explicit buckets, or a sum
// reported by a sender. A layered sketch uses version 2 of the encoding.
func (s *Sketch) Layered() bool { return s.layerSet != nil }

// Separate protects finer sketches from being coarsened by a merge with s. If the values of s were
// measured at a scale below its precision, Separate moves their bins into a layer. No interval
// changes.
func (s *Sketch) Separate() {
	if s.coarsestSourceShift == s.precisionShift {
		return
	}
	moved := &layerSet{layers: []Sketch{*s.withoutLayers()}}
	moved.setSum(nil)
	if s.layerSet != nil {
		moved.merge(s.layerSet)
	}
	*s = *New(s.Precision())
	s.layerSet = moved
}

// Flatten converts s to an unlayered sketch. It uses the finest scale at which each original bin
// and explicit bucket fits into a single bin. The intervals may widen, but still contain the true
// values. It returns ErrNotFlat if there is no such scale.
func (s *Sketch) Flatten() (*Sketch, error) {
	flat := New(s.Precision())
	for part := range s.baseAndLayers() {
		flat.Merge(part)
	}
	if s.layerSet == nil || s.layerSet.ranges.count == 0 {
		return flat, nil
	}
	part, err := s.layerSet.ranges.toExponentialBins()
	if err != nil {
		return nil, err
	}
	flat.Merge(part)
	return flat, nil
}

func (r *rangeSet) toExponentialBins() (*Sketch, error) {
	s := &Sketch{count: r.count}
	for _, x := range r.ranges {
		low, high, exclusive := r.clip(x)
		if exclusive {
			low = math.Nextafter(low, high)
		}
		if low == 0 && high == 0 {
			s.zeroCount += x.count
			continue
		}
		if low <= 0 && high >= 0 {
			return nil, ErrNotFlat
		}
		first, negative := edgeToNumber(low).binIndex()
		last, _ := edgeToNumber(high).binIndex()
		s.coarsestSourceShift = max(s.coarsestSourceShift, uint8(bits.Len32(uint32(first^last))))
		if negative {
			s.negative = append(s.negative, bin{first, x.count})
		} else {
			s.positive = append(s.positive, bin{first, x.count})
		}
	}
	if s.coarsestSourceShift >= numScales {
		return nil, ErrNotFlat
	}
	s.negative, s.positive = sortBins(s.negative), sortBins(s.positive)
	s.coarsenBins(s.coarsestSourceShift)
	s.setExtremes(&r.min.value, &r.max.value, !r.min.isExact || !r.max.isExact)
	return s, nil
}

// withoutLayers returns the sketch without its layers and ranges. It shares the bins.
func (s *Sketch) withoutLayers() *Sketch {
	if s.layerSet == nil {
		return s
	}
	b := *s
	b.layerSet = nil
	return &b
}

// baseAndLayers first yields the values outside layers and explicit buckets as one sketch, if there
// are any. It then yields each layer.
func (s *Sketch) baseAndLayers() iter.Seq[*Sketch] {
	return func(yield func(*Sketch) bool) {
		if s.count > 0 && !yield(s.withoutLayers()) || s.layerSet == nil {
			return
		}
		for i := range s.layerSet.layers {
			if !yield(&s.layerSet.layers[i]) {
				return
			}
		}
	}
}

// merge adds o, which may be e itself.
func (e *layerSet) merge(o *layerSet) {
	for i := range o.layers {
		layer := &o.layers[i]
		at, found := slices.BinarySearchFunc(e.layers, layer.coarsestSourceShift, func(l Sketch, c uint8) int { return cmp.Compare(l.coarsestSourceShift, c) })
		if !found {
			e.layers = slices.Insert(e.layers, at, Sketch{})
		}
		e.layers[at].Merge(layer)
	}
	e.ranges.merge(&o.ranges)
	e.sum.addSum(&o.sum)
}

// setPrecision sets the precision of all layers. Layers finer than the new precision are coarsened
// and merged into one. e may be nil.
func (e *layerSet) setPrecision(precision int) {
	if e == nil {
		return
	}
	for i := range e.layers {
		e.layers[i].Coarsen(precision)
		e.layers[i].Refine(precision)
	}
	for len(e.layers) > 1 && e.layers[0].coarsestSourceShift == e.layers[1].coarsestSourceShift {
		e.layers[0].Merge(&e.layers[1])
		e.layers = slices.Delete(e.layers, 1, 2)
	}
}

// setSum sets the sum of one histogram's values. It uses the sum that the sender reported, if the
// bins allow that sum. Otherwise it estimates the sum from the bins. So every histogram has a sum,
// and a faulty sender cannot move the mean of a fleet far.
func (e *layerSet) setSum(sent *float64) {
	var lower, middle, upper float64
	add := func(l, m, u float64, count uint64) {
		n := float64(count)
		lower, middle, upper = lower+float64(l*n), middle+float64(m*n), upper+float64(u*n)
	}
	for i := range e.layers {
		if layer := &e.layers[i]; !layer.hasFloats {
			exact := Real{integer: layer.sum}.Float64()
			add(exact, exact, exact, 1)
			continue
		}
		for b := range e.layers[i].unlayeredBins() {
			l, u := b.Lower.Float64(), b.Upper.Float64()
			add(l, halfway(l, u), u, b.Count)
		}
	}
	for _, x := range e.ranges.ranges {
		l, u, _ := e.ranges.clip(x)
		from, to := assumedFiniteEnds(l, u)
		add(l, halfway(from, to), u, x.count)
	}
	const senderRounding = 1e-6 // relative tolerance; senders add in float64, and some in float32
	if sent != nil && isFinite(*sent) && lower-float64(math.Abs(lower)*senderRounding) <= *sent && *sent <= upper+float64(math.Abs(upper)*senderRounding) {
		middle = *sent
	}
	if !math.IsNaN(middle) { // NaN results from sums that overflow in both directions
		e.sum.add(edgeToNumber(middle), 1)
	}
}

// combinedMetadata is the count, extremes and sum of all values of a layered sketch.
type combinedMetadata struct {
	metadata                       Sketch // count, extremes and sum of all values; its bins are unused
	minIsExact, maxIsExact         bool
	minIsUnbounded, maxIsUnbounded bool
}

func (s *Sketch) combinedMetadata() (t combinedMetadata) {
	t.add(s)
	if s.layerSet != nil {
		for i := range s.layerSet.layers {
			t.add(&s.layerSet.layers[i])
		}
		t.addRanges(&s.layerSet.ranges)
	}
	return t
}

// overallMetadata returns a sketch whose fields, except for the bins, describe all values of s.
func (s *Sketch) overallMetadata() *Sketch {
	if s.layerSet == nil {
		return s
	}
	t := s.combinedMetadata()
	return &t.metadata
}

// add merges the count, extremes and sum of part into t. It ignores any layers of part.
func (t *combinedMetadata) add(part *Sketch) {
	t.addMetadata(part, !part.inexactExtremes, !part.inexactExtremes)
}

// addRanges merges the count and extremes of the explicit buckets into t. Call it last, after all
// layers were added.
func (t *combinedMetadata) addRanges(r *rangeSet) {
	if r.count == 0 {
		return
	}
	t.addMetadata(&Sketch{count: r.count, min: edgeToNumber(r.min.value), max: edgeToNumber(r.max.value), hasFloats: true}, r.min.isExact, r.max.isExact)
	t.minIsUnbounded, t.maxIsUnbounded = !t.minIsExact && !isFinite(r.min.value), !t.maxIsExact && !isFinite(r.max.value)
}

// addMetadata adds the count, extremes and sum of a sketch or layer. The combined minimum is exact
// if it equals the exact minimum of any added sketch, and likewise the maximum.
func (t *combinedMetadata) addMetadata(part *Sketch, exactMin, exactMax bool) {
	before := t.metadata
	t.metadata.binShift = t.metadata.mergeMetadata(part)
	if part.count > 0 {
		t.minIsExact = t.minIsExact && before.min == t.metadata.min || exactMin && part.min == t.metadata.min
		t.maxIsExact = t.maxIsExact && before.max == t.metadata.max || exactMax && part.max == t.metadata.max
		t.metadata.inexactExtremes = !t.minIsExact || !t.maxIsExact
	}
}

// Resolution is one entry of the list that Sketch.Resolutions returns. It says how many values are
// stored at one scale, or in explicit buckets.
type Resolution struct {
	// Explicit is set for values in explicit buckets or below a zero threshold.
	Explicit bool

	// Scale is the scale of the bins that hold the values, unless Explicit is set.
	Scale int

	Count uint64
}

// Resolutions returns the number of values at each resolution: by scale, finest first, and then for
// explicit buckets. It omits resolutions without values.
func (s *Sketch) Resolutions() []Resolution {
	var byShift [numScales]uint64
	for part := range s.baseAndLayers() {
		byShift[part.binShift] += part.count
	}
	if s.layerSet == nil {
		return listResolutions(&byShift, 0)
	}
	return listResolutions(&byShift, s.layerSet.ranges.count)
}

func listResolutions(byShift *[numScales]uint64, explicit uint64) (list []Resolution) {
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
