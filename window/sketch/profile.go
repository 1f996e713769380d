package sketch

import (
	"math"
	"sort"
)

// Profile is a view of a sketch for computing counts, histograms and means cheaply. It lists
// intervals in ascending order, each with the number of values that it is certain to contain.
type Profile struct {
	metadata        Sketch // copy of the sketch without its bins: count, extremes, sum and scales
	orderStats      orderStatSource
	intervals       []countedInterval
	overlappingBins *overlappingBins // nil unless the sketch is layered
}

// countedInterval is a run of consecutive sorted values that share the certified interval [lower,
// upper]. In a layered sketch, the intervals of neighbouring runs may overlap.
type countedInterval struct {
	lower, upper Number
	count        uint64
	countBefore  uint64 // number of values in all earlier intervals
}

// Profile returns a view of s for computing counts, histograms and means. It is valid until s
// changes.
func (s *Sketch) Profile() *Profile {
	p := new(Profile)
	if s.layerSet != nil {
		p.setOverlappingBins(s.overlappingBins())
		return p
	}
	p.reset(s, s)
	for b := range s.unlayeredBins() {
		p.appendInterval(b.Lower, b.Upper, b.Count)
	}
	p.splitMaxIntoOwnInterval()
	return p
}

// Profile is equivalent to Sketch().Profile(), but does not build the sketch. The result is valid
// until the accumulator changes or Profile is called again.
func (a *Accumulator) Profile() *Profile {
	p := &a.reusedProfile
	if a.isLayered() {
		p.setOverlappingBins(a.overlappingBins())
		return p
	}
	a.fitToMaxBins()
	p.reset(&a.metadata, a)
	sign := &a.binsBySign[negativeSign]
	counts := sign.usedCounts()
	for k := len(counts) - 1; k >= 0; k-- {
		if counts[k] > 0 {
			l, u := a.metadata.binBounds(sign.usedFrom+int32(k), true)
			p.appendInterval(l, u, counts[k])
		}
	}
	if a.metadata.zeroCount > 0 {
		p.appendInterval(Number{}, Number{}, a.metadata.zeroCount)
	}
	sign = &a.binsBySign[positiveSign]
	for k, count := range sign.usedCounts() {
		if count > 0 {
			l, u := a.metadata.binBounds(sign.usedFrom+int32(k), false)
			p.appendInterval(l, u, count)
		}
	}
	p.splitMaxIntoOwnInterval()
	return p
}

func (p *Profile) setOverlappingBins(o *overlappingBins) {
	*p = Profile{metadata: o.metadata, orderStats: o, intervals: o.appendCountedIntervals(p.intervals[:0]), overlappingBins: o}
	if layer := o.layerWithAllValues(); layer != nil {
		p.orderStats = layer
	}
}

// reset starts a new profile with the metadata of head. If the minimum is exact, it adds the first
// interval, [min, min].
func (p *Profile) reset(head *Sketch, source orderStatSource) {
	p.metadata, p.orderStats, p.intervals, p.overlappingBins = *head, source, p.intervals[:0], nil
	p.metadata.negative, p.metadata.positive = nil, nil
	if !p.metadata.inexactExtremes && p.metadata.count > 0 {
		p.intervals = append(p.intervals, countedInterval{p.metadata.min, p.metadata.min, 1, 0})
	}
}

func (p *Profile) appendInterval(lower, upper Number, count uint64) {
	below := p.valueCountInIntervals()
	if lower == p.metadata.min && !p.metadata.inexactExtremes {
		count-- // do not count the minimum twice: reset has added it as [min, min]
	}
	if count > 0 {
		p.intervals = append(p.intervals, countedInterval{lower, upper, count, below})
	}
}

// valueCountInIntervals returns the number of values in the intervals added so far.
func (p *Profile) valueCountInIntervals() uint64 {
	if len(p.intervals) == 0 {
		return 0
	}
	last := &p.intervals[len(p.intervals)-1]
	return last.countBefore + last.count
}

// splitMaxIntoOwnInterval moves the maximum from the last interval into a new one, [max, max]. It
// does so only if the maximum is exact.
func (p *Profile) splitMaxIntoOwnInterval() {
	if p.metadata.inexactExtremes || p.metadata.count < 2 {
		return
	}
	last := &p.intervals[len(p.intervals)-1]
	if last.count--; last.count == 0 {
		p.intervals = p.intervals[:len(p.intervals)-1]
	}
	p.intervals = append(p.intervals, countedInterval{p.metadata.max, p.metadata.max, 1, p.metadata.count - 1})
}

// Count returns the number of values.
func (p *Profile) Count() uint64 { return p.metadata.count }

// Min returns the smallest value. See Sketch.Min.
func (p *Profile) Min() Number { return p.metadata.min }

// Max returns the largest value. See Sketch.Max.
func (p *Profile) Max() Number { return p.metadata.max }

// Extent returns a finite range for the axis of a plot, normally from Min to Max. An unbounded
// lower end is replaced by 0 or the first bucket edge. An unbounded upper end is replaced by the
// last bucket edge. The zero bucket of a histogram does not by itself make the range start below 0.
func (p *Profile) Extent() (low, high Number) {
	low, high = p.metadata.min, p.metadata.max
	if o := p.overlappingBins; o != nil && (o.minIsUnbounded || !o.minIsExact && o.model.from == 0) {
		low = finiteNumber(o.model.from)
	}
	if o := p.overlappingBins; o != nil && o.maxIsUnbounded {
		high = finiteNumber(o.model.to)
	}
	return low, high
}

// Integers reports whether every value is an integer in the range of int64.
func (p *Profile) Integers() bool { return !p.metadata.hasFloats }

// Nearest returns how close the non-zero values come to zero: a lower bound on their absolute
// values. It returns 0 if all values are zero. It ignores explicit buckets that include or touch
// zero.
func (p *Profile) Nearest() Number {
	var nearest Number
	for i := range p.intervals {
		g := &p.intervals[i]
		switch {
		case g.upper.sign() < 0:
			nearest = g.upper.neg()
		case g.lower.sign() > 0:
			if nearest == (Number{}) || g.lower.less(nearest) {
				return g.lower
			}
			return nearest
		}
	}
	return nearest
}

// Ranks is an estimated number of values, such as those below a threshold, with certified bounds.
type Ranks struct {
	// Lower and Upper always enclose the true number.
	Lower, Upper uint64

	// Value is the best estimate. If the threshold cuts a bin, it assumes that the bin's values are
	// spread evenly. It never decreases as the threshold rises.
	//
	// As in Prometheus, the values of an explicit bucket without an upper edge count as above every
	// threshold that cuts it. Those of a first bucket with a negative edge and no known minimum count
	// as below.
	Value uint64
}

// Exact reports whether the bounds are equal, so that Value is the true number.
func (r Ranks) Exact() bool { return r.Lower == r.Upper }

// minus returns the number of values between two thresholds. r counts the values up to the higher
// threshold, and before counts those up to the lower threshold.
func (r Ranks) minus(before Ranks) Ranks {
	d := Ranks{Upper: r.Upper - before.Lower}
	if r.Value > before.Value { // float64 rounding beyond 2^53 may reverse the two estimates
		d.Value = r.Value - before.Value
	}
	if r.Lower > before.Upper {
		d.Lower = r.Lower - before.Upper
	}
	return d
}

// Rank returns the number of values that are at most x. It is exact unless a bin has values on both
// sides of x. For several thresholds, use a Profile.
func (s *Sketch) Rank(x Number) Ranks { return s.Profile().AtMost(x.Real()) }

// AtMost returns the number of values that are at most x, which may be infinite.
func (p *Profile) AtMost(x Real) Ranks {
	return p.countValuesUpTo(x, false, func(g *countedInterval) bool { return g.upper.Real().Cmp(x) <= 0 })
}

// Below returns the number of values that are less than x, which may be infinite.
func (p *Profile) Below(x Real) Ranks {
	return p.countValuesUpTo(x, true, func(g *countedInterval) bool { return g.upper.Real().Cmp(x) < 0 })
}

// Between returns the number of values in [from, to]. It requires from ≤ to. Set openFrom or openTo
// to exclude that end.
//
// Only the values in the bins at the two ends are uncertain. If no bins overlap, the bounds are as
// narrow as the bins allow.
func (p *Profile) Between(from, to Real, openFrom, openTo bool) Ranks {
	upTo, before := p.AtMost, p.Below
	if openTo {
		upTo = p.Below
	}
	if openFrom {
		before = p.AtMost
	}
	if from == to && (openFrom || openTo) {
		return Ranks{}
	}
	return p.tightenLowerCountBound(upTo(to).minus(before(from)), valueUpperBound{from, !openFrom}, valueUpperBound{to, openTo})
}

// tightenLowerCountBound raises r.Lower where possible, for a layered sketch. r counts the values
// in a range, and was computed by subtracting two cumulative counts. That makes r.Lower too low if
// a wide bucket spans the whole range.
func (p *Profile) tightenLowerCountBound(r Ranks, from, to valueUpperBound) Ranks {
	if p.overlappingBins != nil && r.Lower < r.Value && p.overlappingBins.layerWithAllValues() == nil {
		r.Lower = max(r.Lower, min(r.Value, p.overlappingBins.countEntirelyBetween(from, to)))
	}
	return r
}

// countValuesUpTo returns the number of values ≤ x, or < x if strict is set. The callback must
// report whether a whole interval meets that condition.
func (p *Profile) countValuesUpTo(x Real, strict bool, isWithin func(*countedInterval) bool) Ranks {
	if p.overlappingBins != nil {
		return p.overlappingBins.countValuesUpTo(valueUpperBound{x, strict})
	}
	k := sort.Search(len(p.intervals), func(k int) bool { return !isWithin(&p.intervals[k]) })
	if k == len(p.intervals) {
		return Ranks{p.metadata.count, p.metadata.count, p.metadata.count}
	}
	g := &p.intervals[k]
	r := Ranks{g.countBefore, g.countBefore, g.countBefore}
	if c := x.Cmp(g.lower.Real()); c < 0 || strict && c == 0 {
		return r
	}
	r.Upper += g.count
	r.Value += g.estimateBelow(x.Float64(), !p.metadata.hasFloats, strict)
	return r
}

// estimateBelow estimates how many values in the interval are at most x, or below x if strict is
// set. It assumes that they are spread evenly over the interval, or over the integers in it.
func (g *countedInterval) estimateBelow(x float64, integers, strict bool) uint64 {
	l, u := g.lower.Float64(), g.upper.Float64()
	width := u - l
	if integers { // treat each integer as an interval of width 1
		width++
		u++
		if strict {
			x = math.Ceil(x)
		} else {
			x = math.Floor(x) + 1
		}
	}
	wanted := math.Min(math.Max(x, l), u) - l
	if width == 0 {
		return g.count / 2 // the ends are integers beyond 2^53 that round to the same float64
	}
	// Converting the count to float64 may round it up, so clamp the result.
	return min(uint64(float64(wanted/width)*float64(g.count)), g.count)
}

// Histogram counts the values between edges e1 < e2 < … < ek: below e1, in [e1, e2) and so on, and
// from ek up. Every value is counted once, so the Value fields of Counts add up to exactly the
// count of the sketch.
//
// An edge may cut a bin of the sketch. The estimate then divides that bin's values in proportion to
// its width on each side, in whole values. The bounds allow for all of them to lie on one side.
type Histogram struct {
	Edges []Number
	// Below has the number of values below each edge. Value, Lower and Upper never decrease.
	Below []Ranks
	// Counts has the number of values in each bin of the histogram, so it has one more element than
	// Edges.
	Counts []Ranks
}

// Histogram counts the values between edges. It panics if the edges do not ascend.
func (p *Profile) Histogram(edges []Number) Histogram {
	h := Histogram{Edges: edges, Below: make([]Ranks, len(edges)), Counts: make([]Ranks, len(edges)+1)}
	var before Ranks
	for i, e := range edges {
		if i > 0 && !edges[i-1].less(e) {
			panic("sketch: edges out of order")
		}
		h.Below[i] = p.Below(e.Real())
		h.Counts[i] = h.Below[i].minus(before)
		if i > 0 && p.overlappingBins != nil {
			h.Counts[i] = p.tightenLowerCountBound(h.Counts[i], valueUpperBound{edges[i-1].Real(), true}, valueUpperBound{e.Real(), true})
		}
		before = h.Below[i]
	}
	n := p.metadata.count
	h.Counts[len(edges)] = Ranks{n, n, n}.minus(before)
	return h
}
