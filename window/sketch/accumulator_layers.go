package sketch

import "fmt"

// layerAccumulator merges the layers, explicit buckets and sums of layered sketches. An Accumulator
// allocates it for the first layered sketch, and then reuses it.
type layerAccumulator struct {
	// one accumulator per scale at which values were measured, indexed by 8 minus that scale; nil
	// until needed
	layerBySourceShift [numScales]*Accumulator
	ranges             rangeSet
	sum                exactSum
	valueCount         uint64

	decodedSections layeredSections // the sketch that MergeBinary is decoding

	// The following fields are cached views of all merged values, from which estimates are
	// computed. Each view is rebuilt on first use after a change.
	mergedSketch    Sketch
	overlappingBins overlappingBins
	locator         orderStatLocator
	metadata        combinedMetadata
	cacheValid      struct{ mergedSketch, overlappingBins, locator, metadata bool }
}

func (a *Accumulator) isLayered() bool {
	return a.layerAccumulator != nil && a.layerAccumulator.valueCount > 0
}

// mutableLayers returns a.layerAccumulator for modification. It allocates a.layerAccumulator if
// needed, and invalidates the cached views.
func (a *Accumulator) mutableLayers() *layerAccumulator {
	if a.layerAccumulator == nil {
		a.layerAccumulator = new(layerAccumulator)
	}
	a.layerAccumulator.invalidateCaches()
	return a.layerAccumulator
}

func (e *layerAccumulator) reset() {
	for _, layer := range e.layerBySourceShift {
		if layer != nil && layer.metadata.count > 0 {
			layer.Reset(MaxPrecision)
		}
	}
	e.ranges.reset()
	e.sum, e.valueCount = exactSum{}, 0
	e.invalidateCaches()
}

func (e *layerAccumulator) invalidateCaches() {
	e.cacheValid.mergedSketch, e.cacheValid.overlappingBins, e.cacheValid.locator, e.cacheValid.metadata = false, false, false, false
}

// layer returns the accumulator of the layer whose scale is 8 minus sourceShift, and creates it if
// needed.
func (e *layerAccumulator) layer(sourceShift uint8) *Accumulator {
	if e.layerBySourceShift[sourceShift] == nil {
		e.layerBySourceShift[sourceShift] = NewAccumulator(MaxPrecision) // the first merge sets the actual precision
	}
	return e.layerBySourceShift[sourceShift]
}

func (e *layerAccumulator) addRangesAndSum(r *rangeSet, sum *exactSum) {
	e.ranges.merge(r)
	e.sum.addSum(sum)
	e.valueCount += r.count
}

func (e *layerAccumulator) merge(o *layerSet) {
	for i := range o.layers {
		e.layer(o.layers[i].coarsestSourceShift).Merge(&o.layers[i])
		e.valueCount += o.layers[i].count
	}
	e.addRangesAndSum(&o.ranges, &o.sum)
}

func (e *layerAccumulator) mergeAccumulator(o *layerAccumulator) {
	for sourceShift, layer := range o.layerBySourceShift {
		if layer != nil && layer.metadata.count > 0 {
			e.valueCount += layer.metadata.count
			e.layer(uint8(sourceShift)).MergeAccumulator(layer)
		}
	}
	e.addRangesAndSum(&o.ranges, &o.sum)
}

// alignLayerPrecision gives all layers the accumulator's precision, after a merge that may have
// lowered it. Layers that were finer are merged into one.
func (a *Accumulator) alignLayerPrecision() {
	if !a.isLayered() {
		return
	}
	c := a.metadata.precisionShift
	for sourceShift, layer := range a.mutableLayers().layerBySourceShift {
		if layer == nil || layer.metadata.count == 0 || layer.metadata.precisionShift == c {
			continue
		}
		layer.mergeMetadata(&Sketch{precisionShift: c})
		if sourceShift < int(c) {
			a.layerAccumulator.layer(c).MergeAccumulator(layer)
			layer.Reset(MaxPrecision)
		}
	}
}

// mergeLayered merges the body of an encoded layered sketch. It decodes all layers before it adds
// any, so that an error leaves the accumulator unchanged. If strict is set, it validates the
// encoding as Check does, and skips a sketch of another precision without an error.
func (a *Accumulator) mergeLayered(body []byte, strict bool) (Header, error) {
	e := a.mutableLayers()
	target := func(part encodedSection) *Accumulator {
		if part.holdsUnlayeredValues {
			return a
		}
		return e.layer(part.sourceShift)
	}
	defer func() {
		for _, part := range e.decodedSections.sections {
			target(part).decodedInput.releaseInput()
		}
		e.decodedSections.releaseInput()
	}()
	h, err := e.decodedSections.readLayered(body, func(part encodedSection) (*Sketch, error) {
		t := target(part)
		if strict {
			return &t.decodedInput.metadata, t.decodedInput.decodeAndValidate(part.body, &t.scratch)
		}
		return &t.decodedInput.metadata, t.decodedInput.decode(part.body, &t.scratch, true)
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
		t.addDecodedSketch(&t.decodedInput)
		if !part.holdsUnlayeredValues {
			e.valueCount += t.decodedInput.metadata.count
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
	for _, layer := range e.layerBySourceShift {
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
	e := a.layerAccumulator
	if !e.cacheValid.mergedSketch {
		a.CopyTo(&e.mergedSketch)
		e.cacheValid.mergedSketch = true
	}
	return &e.mergedSketch
}

// overlappingBins returns the sorted bin ends of all layers of a layered accumulator. The result is
// cached, and valid until the accumulator changes.
func (a *Accumulator) overlappingBins() *overlappingBins {
	e := a.layerAccumulator
	if !e.cacheValid.overlappingBins {
		e.overlappingBins.build(a.asSketch(), allSignedBins)
		e.cacheValid.overlappingBins = true
	}
	return &e.overlappingBins
}

// orderStats returns the cheapest way to look up the r-th smallest merged value.
func (a *Accumulator) orderStats() orderStatSource {
	if !a.isLayered() {
		a.fitToMaxBins()
		return a
	}
	for _, layer := range a.layerAccumulator.layerBySourceShift {
		if layer != nil && layer.metadata.count == a.Count() {
			return layer.orderStats()
		}
	}
	e := a.layerAccumulator
	if e.ranges.count == a.Count() {
		return a.overlappingBins()
	}
	if !e.cacheValid.locator {
		e.locator.build(a.asSketch())
		e.cacheValid.locator = true
	}
	return &e.locator
}

// overallMetadata returns a sketch whose count, extremes and sum describe all merged values; its
// bins are unused. Its scale may be finer than the final sketch's. The result is valid until the
// accumulator changes.
func (a *Accumulator) overallMetadata() *Sketch {
	if !a.isLayered() {
		return &a.metadata
	}
	t := &a.layerAccumulator.metadata
	if a.layerAccumulator.cacheValid.metadata {
		return &t.metadata
	}
	*t, a.layerAccumulator.cacheValid.metadata = combinedMetadata{}, true
	t.add(&a.metadata)
	for _, layer := range a.layerAccumulator.layerBySourceShift {
		if layer != nil {
			t.add(&layer.metadata)
		}
	}
	t.addRanges(&a.layerAccumulator.ranges)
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
	for _, layer := range a.layerAccumulator.layerBySourceShift {
		if layer != nil {
			layer.fitToMaxBins()
			byShift[layer.metadata.binShift] += layer.metadata.count
		}
	}
	return listResolutions(&byShift, a.layerAccumulator.ranges.count)
}
