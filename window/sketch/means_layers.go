package sketch

import (
	"math"
	"math/big"
)

// layeredSum returns the sum of all values divided by n. The bins and ranges give its interval, and
// the senders' sums its estimate.
func (p *Profile) layeredSum(n uint64) Measure {
	o := p.overlay
	s := o.source
	var lower, upper exactSum
	twice := s.layerSet.sum // twice the estimate, so that the base can add its lower and upper bound
	twice.multiply(2)
	isBase := s.count > 0
	for part := range s.baseAndLayers() {
		of := p // p already has the right groups if there is only one layer
		if part != o.onlyLayer() {
			of = part.Profile()
		}
		l, u := of.sumBounds()
		lower.addSum(&l)
		upper.addSum(&u)
		if isBase {
			twice.addSum(&l)
			twice.addSum(&u)
		}
		isBase = false
	}
	if r := &s.layerSet.ranges; r.count > 0 {
		// Profile the ranges alone, so that their exact extremes narrow the bounds.
		l, u := (&Sketch{layerSet: &layerSet{ranges: *r}}).Profile().sumBounds()
		lower.addSum(&l)
		upper.addSum(&u)
	}
	denominator := new(big.Int).SetUint64(n)
	numerator, exponent := twice.big()
	value, _ := quotient(numerator, exponent-1, denominator)
	return newMeasure(&lower, &upper, denominator).withEstimate(value, o.openMin, o.openMax)
}

// withEstimate returns m with the given estimate, clamped to its interval, and with the given ends
// open.
func (m Measure) withEstimate(value Real, openBelow, openAbove bool) Measure {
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

// meanEstimator estimates a trimmed or winsorised mean of a layered sketch. For any other sketch it
// is nil, and its methods do nothing.
//
// It starts from the midpoint of each group. The senders' sum then gives the total error of those
// midpoints. That error is distributed over the groups by the square of their width, or entirely to
// the groups that are open above.
type meanEstimator struct {
	overlay       *overlay
	maxGroupWidth float64
	offset        float64 // correction for a value whose share of the error is 1

	sum, weight          float64
	openBelow, openAbove bool
}

func (p *Profile) newMeanEstimator() *meanEstimator {
	if p.overlay == nil {
		return nil
	}
	w := &meanEstimator{overlay: p.overlay}
	for i := range p.groups {
		from, to := w.assumedEnds(&p.groups[i])
		w.maxGroupWidth = max(w.maxGroupWidth, to-from)
	}
	rest, shares := p.Sum().Float64(), 0.0
	for i := range p.groups {
		middle, share := w.midpoint(&p.groups[i])
		n := float64(p.groups[i].count)
		rest, shares = rest-float64(n*middle), shares+float64(n*share)
	}
	if offset := rest / shares; isFinite(offset) {
		w.offset = offset
	}
	return w
}

func (w *meanEstimator) assumedEnds(g *valueGroup) (from, to float64) {
	low, high := g.lower.Float64(), g.upper.Float64()
	below, above := w.overlay.openEnds(g.lower, g.upper)
	if below {
		low = math.Inf(-1)
	}
	if above {
		high = math.Inf(1)
	}
	return assumedEnds(low, high)
}

// midpoint returns the midpoint of a group, and its share of the error.
func (w *meanEstimator) midpoint(g *valueGroup) (middle, share float64) {
	from, to := w.assumedEnds(g)
	if _, above := w.overlay.openEnds(g.lower, g.upper); w.overlay.openMax {
		share = float64(boolToInt(above))
	} else if ratio := (to - from) / w.maxGroupWidth; isFinite(ratio) {
		share = float64(ratio * ratio)
	}
	return from/2 + to/2, share
}

func (w *meanEstimator) add(g *valueGroup, weight int128) {
	if w == nil || weight.sign() == 0 {
		return
	}
	below, above := w.overlay.openEnds(g.lower, g.upper)
	w.openBelow, w.openAbove = w.openBelow || below, w.openAbove || above
	middle, share := w.midpoint(g)
	n := Real{integer: weight}.Float64()
	w.sum += float64(n * (middle + float64(share*w.offset)))
	w.weight += n
}

// apply returns m with the estimator's estimate and open ends.
func (w *meanEstimator) apply(m Measure) Measure {
	if w == nil {
		return m
	}
	value := m.Value
	if mean := w.sum / w.weight; isFinite(mean) {
		value = realOf(mean)
	}
	return m.withEstimate(value, w.openBelow, w.openAbove)
}
