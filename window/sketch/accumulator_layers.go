package sketch

import "fmt"

// extraAccumulator merges what layered sketches hold beside their bases. An Accumulator
// allocates it for the first such sketch, and keeps it.
type extraAccumulator struct {
	layers [numScales]*Accumulator // by ceiling; nil until needed
	ranges ranges
	sum    ledger
	count  uint64

	in sections // what MergeBinary reads

	// Answers come from a copy of all values, which is made once after a change.
	whole   Sketch
	overlay overlay
	locator locator
	totals  totals
	current struct{ whole, overlay, locator, totals bool }
}

func (a *Accumulator) layered() bool { return a.extra != nil && a.extra.count > 0 }

// changeExtra returns a.extra, for a change.
func (a *Accumulator) changeExtra() *extraAccumulator {
	if a.extra == nil {
		a.extra = new(extraAccumulator)
	}
	a.extra.invalidate()
	return a.extra
}

func (e *extraAccumulator) reset() {
	for _, layer := range e.layers {
		if layer != nil && layer.head.count > 0 {
			layer.Reset(MaxPrecision)
		}
	}
	e.ranges.reset()
	e.sum, e.count = ledger{}, 0
	e.invalidate()
}

func (e *extraAccumulator) invalidate() {
	e.current.whole, e.current.overlay, e.current.locator, e.current.totals = false, false, false, false
}

// layer returns the accumulator for a cap. It takes its precision from its first sketch.
func (e *extraAccumulator) layer(ceiling uint8) *Accumulator {
	if e.layers[ceiling] == nil {
		e.layers[ceiling] = NewAccumulator(MaxPrecision)
	}
	return e.layers[ceiling]
}

func (e *extraAccumulator) addRangesAndSum(r *ranges, sum *ledger) {
	e.ranges.merge(r)
	e.sum.plus(sum)
	e.count += r.count
}

func (e *extraAccumulator) merge(o *extra) {
	for i := range o.layers {
		e.layer(o.layers[i].ceiling).Merge(&o.layers[i])
		e.count += o.layers[i].count
	}
	e.addRangesAndSum(&o.ranges, &o.sum)
}

func (e *extraAccumulator) mergeAccumulator(o *extraAccumulator) {
	for ceiling, layer := range o.layers {
		if layer != nil && layer.head.count > 0 {
			e.count += layer.head.count
			e.layer(uint8(ceiling)).MergeAccumulator(layer)
		}
	}
	e.addRangesAndSum(&o.ranges, &o.sum)
}

// alignLayers is extra.setPrecision, after a merge with a sketch of any precision.
func (a *Accumulator) alignLayers() {
	if !a.layered() {
		return
	}
	c := a.head.coarseness
	for ceiling, layer := range a.changeExtra().layers {
		if layer == nil || layer.head.count == 0 || layer.head.coarseness == c {
			continue
		}
		layer.absorb(&Sketch{coarseness: c})
		if ceiling < int(c) {
			a.extra.layer(c).MergeAccumulator(layer)
			layer.Reset(MaxPrecision)
		}
	}
}

// mergeLayered merges a layered body. All parts are read before any is added, each
// into the buffers of the accumulator that will count it. If strict is set, it accepts
// only what Check accepts, and leaves out a sketch of another precision without an error.
func (a *Accumulator) mergeLayered(body []byte, strict bool) (Header, error) {
	e := a.changeExtra()
	target := func(part section) *Accumulator {
		if part.base {
			return a
		}
		return e.layer(part.ceiling)
	}
	defer func() {
		for _, part := range e.in.parts {
			target(part).in.release()
		}
		e.in.release()
	}()
	h, err := e.in.readLayered(body, func(part section) (*Sketch, error) {
		t := target(part)
		if strict {
			return &t.in.head, t.in.readAndCheck(part.body, &t.tmp)
		}
		return &t.in.head, t.in.read(part.body, &t.tmp, true)
	})
	if err == nil && strict {
		err = e.in.checkRanges(&a.tmp[0])
	}
	switch {
	case err != nil:
		return Header{}, err
	case h.Precision != a.head.Precision() && strict:
		return h, nil
	case h.Precision != a.head.Precision():
		return Header{}, fmt.Errorf("%w: %d, want %d", ErrPrecision, h.Precision, a.head.Precision())
	}
	for _, part := range e.in.parts {
		t := target(part)
		t.add(&t.in)
		if !part.base {
			e.count += t.in.head.count
		}
	}
	e.addRangesAndSum(&e.in.ranges, &e.in.sum)
	return h, nil
}

// copyTo returns the values in the memory of out, which may be nil.
func (e *extraAccumulator) copyTo(out *extra) *extra {
	if out == nil {
		out = new(extra)
	}
	out.layers = out.layers[:0]
	for _, layer := range e.layers {
		if layer == nil || layer.head.count == 0 {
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

// whole returns the values of a layered accumulator. It is valid until that changes.
func (a *Accumulator) whole() *Sketch {
	e := a.extra
	if !e.current.whole {
		a.CopyTo(&e.whole)
		e.current.whole = true
	}
	return &e.whole
}

// overlay returns the layout of a layered accumulator. It is valid until that changes.
func (a *Accumulator) overlay() *overlay {
	e := a.extra
	if !e.current.overlay {
		e.overlay.build(a.whole(), allKeys)
		e.current.overlay = true
	}
	return &e.overlay
}

// orderer returns the source of order statistics. See Sketch.orderer.
func (a *Accumulator) orderer() orderer {
	if !a.layered() {
		a.fit()
		return a
	}
	for _, layer := range a.extra.layers {
		if layer != nil && layer.head.count == a.Count() {
			return layer.orderer()
		}
	}
	e := a.extra
	if e.ranges.count == a.Count() {
		return a.overlay()
	}
	if !e.current.locator {
		e.locator.build(a.whole())
		e.current.locator = true
	}
	return &e.locator
}

// summary is Sketch.summary. Its scale may be finer than that of the sketch. It is valid until
// the accumulator changes.
func (a *Accumulator) summary() *Sketch {
	if !a.layered() {
		return &a.head
	}
	t := &a.extra.totals
	if a.extra.current.totals {
		return &t.head
	}
	*t, a.extra.current.totals = totals{}, true
	t.add(&a.head)
	for _, layer := range a.extra.layers {
		if layer != nil {
			t.add(&layer.head)
		}
	}
	t.addRanges(&a.extra.ranges)
	return &t.head
}

// Resolutions returns what Sketch().Resolutions() does.
func (a *Accumulator) Resolutions() []Resolution {
	var byShift [numScales]uint64
	a.fit()
	byShift[a.head.shift] = a.head.count
	if !a.layered() {
		return resolutions(&byShift, 0)
	}
	for _, layer := range a.extra.layers {
		if layer != nil {
			layer.fit()
			byShift[layer.head.shift] += layer.head.count
		}
	}
	return resolutions(&byShift, a.extra.ranges.count)
}
