package sketch

import "fmt"

// layerAccumulator merges the layers, ranges and sums of layered sketches. An Accumulator allocates
// it for the first layered sketch, and then reuses it.
type layerAccumulator struct {
	layers [numScales]*Accumulator // indexed by the layer's capShift; nil until needed
	ranges rangeSet
	sum    exactSum
	count  uint64

	decodedSections layeredSections // the sketch that MergeBinary is decoding

	// Estimates are computed from these views of all values. Each is rebuilt on first use after a
	// change.
	sketch       Sketch
	overlay      overlappingBins
	locator      orderStatLocator
	combinedMeta combinedMetadata
	cacheValid   struct{ sketch, overlay, locator, combinedMeta bool }
}

func (a *Accumulator) isLayered() bool { return a.layers != nil && a.layers.count > 0 }

// mutableLayers returns a.layers for modification. It allocates it if needed, and invalidates its
// cached views.
func (a *Accumulator) mutableLayers() *layerAccumulator {
	if a.layers == nil {
		a.layers = new(layerAccumulator)
	}
	a.layers.invalidateCaches()
	return a.layers
}

func (e *layerAccumulator) reset() {
	for _, layer := range e.layers {
		if layer != nil && layer.metadata.count > 0 {
			layer.Reset(MaxPrecision)
		}
	}
	e.ranges.reset()
	e.sum, e.count = exactSum{}, 0
	e.invalidateCaches()
}

func (e *layerAccumulator) invalidateCaches() {
	e.cacheValid.sketch, e.cacheValid.overlay, e.cacheValid.locator, e.cacheValid.combinedMeta = false, false, false, false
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
		e.layer(o.layers[i].coarsestSourceShift).Merge(&o.layers[i])
		e.count += o.layers[i].count
	}
	e.addRangesAndSum(&o.ranges, &o.sum)
}

func (e *layerAccumulator) mergeAccumulator(o *layerAccumulator) {
	for capShift, layer := range o.layers {
		if layer != nil && layer.metadata.count > 0 {
			e.count += layer.metadata.count
			e.layer(uint8(capShift)).MergeAccumulator(layer)
		}
	}
	e.addRangesAndSum(&o.ranges, &o.sum)
}

// alignLayerPrecision gives all layers the accumulator's precision, after a merge that may have lowered it.
// Layers that were finer are merged into one.
func (a *Accumulator) alignLayerPrecision() {
	if !a.isLayered() {
		return
	}
	c := a.metadata.precisionShift
	for capShift, layer := range a.mutableLayers().layers {
		if layer == nil || layer.metadata.count == 0 || layer.metadata.precisionShift == c {
			continue
		}
		layer.mergeMetadata(&Sketch{precisionShift: c})
		if capShift < int(c) {
			a.layers.layer(c).MergeAccumulator(layer)
			layer.Reset(MaxPrecision)
		}
	}
}

// mergeLayered merges the body of a layered encoding. It decodes all layers before it adds any,
// each into the buffers of its target accumulator. If strict is set, it accepts only what Check
// accepts, and skips a sketch of another precision without an error.
func (a *Accumulator) mergeLayered(body []byte, strict bool) (Header, error) {
	e := a.mutableLayers()
	target := func(part encodedSection) *Accumulator {
		if part.isUnlayeredPart {
			return a
		}
		return e.layer(part.sourceShift)
	}
	defer func() {
		for _, part := range e.decodedSections.sections {
			target(part).decoded.release()
		}
		e.decodedSections.release()
	}()
	h, err := e.decodedSections.readLayered(body, func(part encodedSection) (*Sketch, error) {
		t := target(part)
		if strict {
			return &t.decoded.metadata, t.decoded.decodeAndValidate(part.body, &t.scratch)
		}
		return &t.decoded.metadata, t.decoded.read(part.body, &t.scratch, true)
	})
	if err == nil && strict {
		err = e.decodedSections.checkRanges(&a.scratch[0])
	}
	switch {
	case err != nil:
		return Header{}, err
	case h.Precision != a.metadata.Precision() && strict:
		return h, nil
	case h.Precision != a.metadata.Precision():
		return Header{}, fmt.Errorf("%w: %d, want %d", ErrPrecision, h.Precision, a.metadata.Precision())
	}
	for _, part := range e.decodedSections.sections {
		t := target(part)
		t.addDecodedSketch(&t.decoded)
		if !part.isUnlayeredPart {
			e.count += t.decoded.metadata.count
		}
	}
	e.addRangesAndSum(&e.decodedSections.ranges, &e.decodedSections.sum)
	return h, nil
}

// copyTo copies the layers, ranges and sum into out, and returns it. It allocates if out is nil.
func (e *layerAccumulator) copyTo(out *layerSet) *layerSet {
	if out == nil {
		out = new(layerSet)
	}
	out.layers = out.layers[:0]
	for _, layer := range e.layers {
		if layer == nil || layer.metadata.count == 0 {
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
	e := a.layers
	if !e.cacheValid.sketch {
		a.CopyTo(&e.sketch)
		e.cacheValid.sketch = true
	}
	return &e.sketch
}

// overlay returns the cached overlay of a layered accumulator. It is valid until the accumulator
// changes.
func (a *Accumulator) overlay() *overlappingBins {
	e := a.layers
	if !e.cacheValid.overlay {
		e.overlay.build(a.asSketch(), allKeys)
		e.cacheValid.overlay = true
	}
	return &e.overlay
}

// orderStats returns the source of order statistics; see Sketch.orderStats.
func (a *Accumulator) orderStats() orderStatSource {
	if !a.isLayered() {
		a.fitToMaxBins()
		return a
	}
	for _, layer := range a.layers.layers {
		if layer != nil && layer.metadata.count == a.Count() {
			return layer.orderStats()
		}
	}
	e := a.layers
	if e.ranges.count == a.Count() {
		return a.overlay()
	}
	if !e.cacheValid.locator {
		e.locator.build(a.asSketch())
		e.cacheValid.locator = true
	}
	return &e.locator
}

// summary is like Sketch.summary, but its scale may be finer than the final sketch's. It is valid
// until the accumulator changes.
func (a *Accumulator) summary() *Sketch {
	if !a.isLayered() {
		return &a.metadata
	}
	t := &a.layers.combinedMeta
	if a.layers.cacheValid.combinedMeta {
		return &t.metadata
	}
	*t, a.layers.cacheValid.combinedMeta = combinedMetadata{}, true
	t.add(&a.metadata)
	for _, layer := range a.layers.layers {
		if layer != nil {
			t.add(&layer.metadata)
		}
	}
	t.addRanges(&a.layers.ranges)
	return &t.metadata
}

// Resolutions is equivalent to Sketch().Resolutions().
func (a *Accumulator) Resolutions() []Resolution {
	var byShift [numScales]uint64
	a.fitToMaxBins()
	byShift[a.metadata.binShift] = a.metadata.count
	if !a.isLayered() {
		return listResolutions(&byShift, 0)
	}
	for _, layer := range a.layers.layers {
		if layer != nil {
			layer.fitToMaxBins()
			byShift[layer.metadata.binShift] += layer.metadata.count
		}
	}
	return listResolutions(&byShift, a.layers.ranges.count)
}
