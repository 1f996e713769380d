package sketch

import "fmt"

// layerAccumulator merges the layers, ranges and sums of layered sketches. An Accumulator allocates
// it for the first layered sketch, and then reuses it.
type layerAccumulator struct {
	layers [numScales]*Accumulator // indexed by the layer's capShift; nil until needed
	ranges rangeSet
	sum    exactSum
	count  uint64

	sections layeredSections // the sketch that MergeBinary is decoding

	// Estimates are computed from these views of all values. Each is rebuilt on first use after a
	// change.
	sketch       Sketch
	overlay      overlay
	locator      locator
	combinedMeta combinedMeta
	upToDate     struct{ sketch, overlay, locator, combinedMeta bool }
}

func (a *Accumulator) isLayered() bool { return a.layerAcc != nil && a.layerAcc.count > 0 }

// mutableLayers returns a.layerAcc for modification. It allocates it if needed, and invalidates its
// cached views.
func (a *Accumulator) mutableLayers() *layerAccumulator {
	if a.layerAcc == nil {
		a.layerAcc = new(layerAccumulator)
	}
	a.layerAcc.invalidate()
	return a.layerAcc
}

func (e *layerAccumulator) reset() {
	for _, layer := range e.layers {
		if layer != nil && layer.meta.count > 0 {
			layer.Reset(MaxPrecision)
		}
	}
	e.ranges.reset()
	e.sum, e.count = exactSum{}, 0
	e.invalidate()
}

func (e *layerAccumulator) invalidate() {
	e.upToDate.sketch, e.upToDate.overlay, e.upToDate.locator, e.upToDate.combinedMeta = false, false, false, false
}

// layer returns the accumulator of the layer with the given cap. A new one takes its precision from
// the first sketch merged into it.
func (e *layerAccumulator) layer(capShift uint8) *Accumulator {
	if e.layers[capShift] == nil {
		e.layers[capShift] = NewAccumulator(MaxPrecision)
	}
	return e.layers[capShift]
}

func (e *layerAccumulator) addRangesAndSum(r *rangeSet, sum *exactSum) {
	e.ranges.merge(r)
	e.sum.addSum(sum)
	e.count += r.count
}

func (e *layerAccumulator) merge(o *layerSet) {
	for i := range o.layers {
		e.layer(o.layers[i].capShift).Merge(&o.layers[i])
		e.count += o.layers[i].count
	}
	e.addRangesAndSum(&o.ranges, &o.sum)
}

func (e *layerAccumulator) mergeAccumulator(o *layerAccumulator) {
	for capShift, layer := range o.layers {
		if layer != nil && layer.meta.count > 0 {
			e.count += layer.meta.count
			e.layer(uint8(capShift)).MergeAccumulator(layer)
		}
	}
	e.addRangesAndSum(&o.ranges, &o.sum)
}

// alignLayers gives all layers the accumulator's precision, after a merge that may have lowered it.
// Layers that were finer are merged into one.
func (a *Accumulator) alignLayers() {
	if !a.isLayered() {
		return
	}
	c := a.meta.precisionShift
	for capShift, layer := range a.mutableLayers().layers {
		if layer == nil || layer.meta.count == 0 || layer.meta.precisionShift == c {
			continue
		}
		layer.mergeMeta(&Sketch{precisionShift: c})
		if capShift < int(c) {
			a.layerAcc.layer(c).MergeAccumulator(layer)
			layer.Reset(MaxPrecision)
		}
	}
}

// mergeLayered merges the body of a layered encoding. It decodes all layers before it adds any,
// each into the buffers of its target accumulator. If strict is set, it accepts only what Check
// accepts, and skips a sketch of another precision without an error.
func (a *Accumulator) mergeLayered(body []byte, strict bool) (Header, error) {
	e := a.mutableLayers()
	target := func(part section) *Accumulator {
		if part.base {
			return a
		}
		return e.layer(part.capShift)
	}
	defer func() {
		for _, part := range e.sections.list {
			target(part).decoded.release()
		}
		e.sections.release()
	}()
	h, err := e.sections.readLayered(body, func(part section) (*Sketch, error) {
		t := target(part)
		if strict {
			return &t.decoded.meta, t.decoded.readAndCheck(part.body, &t.scratch)
		}
		return &t.decoded.meta, t.decoded.read(part.body, &t.scratch, true)
	})
	if err == nil && strict {
		err = e.sections.checkRanges(&a.scratch[0])
	}
	switch {
	case err != nil:
		return Header{}, err
	case h.Precision != a.meta.Precision() && strict:
		return h, nil
	case h.Precision != a.meta.Precision():
		return Header{}, fmt.Errorf("%w: %d, want %d", ErrPrecision, h.Precision, a.meta.Precision())
	}
	for _, part := range e.sections.list {
		t := target(part)
		t.addDecoded(&t.decoded)
		if !part.base {
			e.count += t.decoded.meta.count
		}
	}
	e.addRangesAndSum(&e.sections.ranges, &e.sections.sum)
	return h, nil
}

// copyTo copies the layers, ranges and sum into out, and returns it. It allocates if out is nil.
func (e *layerAccumulator) copyTo(out *layerSet) *layerSet {
	if out == nil {
		out = new(layerSet)
	}
	out.layers = out.layers[:0]
	for _, layer := range e.layers {
		if layer == nil || layer.meta.count == 0 {
			continue
		}
		if n := len(out.layers); n < cap(out.layers) {
			out.layers = out.layers[:n+1]
		} else {
			out.layers = append(out.layers, Sketch{})
		}
		layer.CopyTo(&out.layers[len(out.layers)-1])
	}
	out.ranges.reset()
	out.ranges.merge(&e.ranges)
	out.sum = e.sum
	return out
}

// asSketch returns all values of a layered accumulator as a cached Sketch. It is valid until the
// accumulator changes.
func (a *Accumulator) asSketch() *Sketch {
	e := a.layerAcc
	if !e.upToDate.sketch {
		a.CopyTo(&e.sketch)
		e.upToDate.sketch = true
	}
	return &e.sketch
}

// overlay returns the cached overlay of a layered accumulator. It is valid until the accumulator
// changes.
func (a *Accumulator) overlay() *overlay {
	e := a.layerAcc
	if !e.upToDate.overlay {
		e.overlay.build(a.asSketch(), allKeys)
		e.upToDate.overlay = true
	}
	return &e.overlay
}

// orderStats returns the source of order statistics; see Sketch.orderStats.
func (a *Accumulator) orderStats() orderStatSource {
	if !a.isLayered() {
		a.fitToMaxBins()
		return a
	}
	for _, layer := range a.layerAcc.layers {
		if layer != nil && layer.meta.count == a.Count() {
			return layer.orderStats()
		}
	}
	e := a.layerAcc
	if e.ranges.count == a.Count() {
		return a.overlay()
	}
	if !e.upToDate.locator {
		e.locator.build(a.asSketch())
		e.upToDate.locator = true
	}
	return &e.locator
}

// summary is like Sketch.summary, but its scale may be finer than the final sketch's. It is valid
// until the accumulator changes.
func (a *Accumulator) summary() *Sketch {
	if !a.isLayered() {
		return &a.meta
	}
	t := &a.layerAcc.combinedMeta
	if a.layerAcc.upToDate.combinedMeta {
		return &t.meta
	}
	*t, a.layerAcc.upToDate.combinedMeta = combinedMeta{}, true
	t.add(&a.meta)
	for _, layer := range a.layerAcc.layers {
		if layer != nil {
			t.add(&layer.meta)
		}
	}
	t.addRanges(&a.layerAcc.ranges)
	return &t.meta
}

// Resolutions is equivalent to Sketch().Resolutions().
func (a *Accumulator) Resolutions() []Resolution {
	var byShift [numScales]uint64
	a.fitToMaxBins()
	byShift[a.meta.binShift] = a.meta.count
	if !a.isLayered() {
		return listResolutions(&byShift, 0)
	}
	for _, layer := range a.layerAcc.layers {
		if layer != nil {
			layer.fitToMaxBins()
			byShift[layer.meta.binShift] += layer.meta.count
		}
	}
	return listResolutions(&byShift, a.layerAcc.ranges.count)
}
