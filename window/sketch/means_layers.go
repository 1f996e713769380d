package sketch

import (
	"math"
	"math/big"
)

// layeredSum returns the sum of all values divided by n. The bins and ranges give its interval,
// and the senders' sums its value.
func (p *Profile) layeredSum(n uint64) Measure {
	o := p.overlay
	s := o.source
	var lower, upper ledger
	twice := s.extra.sum // the estimate, doubled
	twice.times(2)
	isBase := s.count > 0
	for part := range s.parts() {
		of := p // has the groups of a single layer
		if part != o.onlyLayer() {
			of = part.Profile()
		}
		l, u := of.sumBounds()
		lower.plus(&l)
		upper.plus(&u)
		if isBase {
			twice.plus(&l)
			twice.plus(&u)
		}
		isBase = false
	}
	if r := &s.extra.ranges; r.count > 0 {
		// On their own, so that their exact extremes count.
		l, u := (&Sketch{extra: &extra{ranges: *r}}).Profile().sumBounds()
		lower.plus(&l)
		upper.plus(&u)
	}
	denominator := new(big.Int).SetUint64(n)
	numerator, exponent := twice.big()
	value, _ := quotient(numerator, exponent-1, denominator)
	return measure(&lower, &upper, denominator).with(value, o.openMin, o.openMax)
}

// with returns the measure with open ends and another estimate.
func (m Measure) with(value Real, openBelow, openAbove bool) Measure {
	if openBelow {
		m.Lower, m.Exact = Inf(-1), false
	}
	if openAbove {
		m.Upper, m.Exact = Inf(1), false
	}
	if m.Exact {
		return m
	}
	if value.Infinite() != 0 {
		value = edgeNumber(value.Float64()).Real()
	}
	switch {
	case value.Cmp(m.Lower) < 0:
		value = m.Lower
	case value.Cmp(m.Upper) > 0:
		value = m.Upper
	}
	m.Value, m.MaxRelativeError = value, realError(value, m.Lower, m.Upper)
	return m
}

// weightedMean estimates a trimmed or winsorised mean of a layered sketch. All its methods
// do nothing on nil, which stands for any other sketch.
//
// Each group is taken at its middle. The senders' sum then says by how much all middles
// together are off. That error is attributed to the groups by the square of their width,
// or wholly to those that are open above.
type weightedMean struct {
	overlay *overlay
	widest  float64
	offset  float64 // for a value whose share is 1

	sum, weight          float64
	openBelow, openAbove bool
}

func (p *Profile) weightedMean() *weightedMean {
	if p.overlay == nil {
		return nil
	}
	w := &weightedMean{overlay: p.overlay}
	for i := range p.groups {
		from, to := w.ends(&p.groups[i])
		w.widest = max(w.widest, to-from)
	}
	rest, shares := p.Sum().Float64(), 0.0
	for i := range p.groups {
		middle, share := w.middle(&p.groups[i])
		n := float64(p.groups[i].count)
		rest, shares = rest-float64(n*middle), shares+float64(n*share)
	}
	if offset := rest / shares; finite(offset) {
		w.offset = offset
	}
	return w
}

func (w *weightedMean) ends(g *group) (from, to float64) {
	low, high := g.lower.Float64(), g.upper.Float64()
	below, above := w.overlay.open(g.lower, g.upper)
	if below {
		low = math.Inf(-1)
	}
	if above {
		high = math.Inf(1)
	}
	return assumedEnds(low, high)
}

// middle returns the middle of a group and its share of the error.
func (w *weightedMean) middle(g *group) (middle, share float64) {
	from, to := w.ends(g)
	if _, above := w.overlay.open(g.lower, g.upper); w.overlay.openMax {
		share = float64(one(above))
	} else if ratio := (to - from) / w.widest; finite(ratio) {
		share = float64(ratio * ratio)
	}
	return from/2 + to/2, share
}

func (w *weightedMean) add(g *group, weight int128) {
	if w == nil || weight.sign() == 0 {
		return
	}
	below, above := w.overlay.open(g.lower, g.upper)
	w.openBelow, w.openAbove = w.openBelow || below, w.openAbove || above
	middle, share := w.middle(g)
	n := Real{whole: weight}.Float64()
	w.sum += float64(n * (middle + float64(share*w.offset)))
	w.weight += n
}

// apply gives a measure the estimate and the open ends.
func (w *weightedMean) apply(m Measure) Measure {
	if w == nil {
		return m
	}
	value := m.Value
	if mean := w.sum / w.weight; finite(mean) {
		value = realOf(mean)
	}
	return m.with(value, w.openBelow, w.openAbove)
}
