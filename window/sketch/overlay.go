package sketch

import (
	"cmp"
	"math"
	"slices"
	"sort"
)

// overlay computes order statistics and counts of a layered sketch, whose bins and ranges may
// overlap. It sorts their lower ends and their upper ends separately.
//
// Each value lies between the ends of its bin or range, and order statistics are monotone in each
// value. So the r-th smallest value lies between the r-th smallest lower end and the r-th smallest
// upper end. Both bounds are tight: they are attained if all values lie at the same end of their
// bins.
type overlay struct {
	combinedMeta
	source               *Sketch
	lowerEnds, upperEnds []binEnd // the lower and the upper ends of all bins and ranges, each ascending
	model                distributionModel

	pendingEnds [2][]binEnd // lower and upper ends of the layer that is being added
}

// binEnd is the lower or upper end of a bin or range. An open end is ∓math.MaxFloat64.
type binEnd struct {
	value     Number
	exclusive bool   // a lower end that the bin excludes
	count     uint64 // number of values in the bin; cumulative after overlay.build
}

func compareEnds(a, b binEnd) int {
	if a.value != b.value {
		return a.value.Cmp(b.value)
	}
	return cmp.Compare(boolToInt(a.exclusive), boolToInt(b.exclusive))
}

// clippedEnds returns the ends of a range, clipped to the extremes.
func (r *rangeSet) clippedEnds(x valueRange) (lower binEnd, upper Number) {
	low, high, exclusive := r.clip(x)
	return binEnd{edgeNumber(low), exclusive && isFinite(low), x.count}, edgeNumber(high)
}

func (s *Sketch) overlay() *overlay {
	o := new(overlay)
	o.build(s, allKeys)
	return o
}

// orderStats returns the cheapest source of order statistics for s. If one layer has all values,
// that layer serves directly.
func (s *Sketch) orderStats() orderStatSource {
	switch e := s.layerSet; {
	case e == nil:
		return s
	case e.ranges.count == s.Count():
		return s.overlay()
	case len(e.layers) == 1 && e.layers[0].count == s.Count():
		return &e.layers[0]
	}
	l := new(locator)
	l.build(s)
	return l
}

// build collects the bins and ranges of a layered sketch that intersect a window of keys, and
// counts the values below that window. It keeps a reference to the sketch.
func (o *overlay) build(s *Sketch, window keyRange) {
	o.combinedMeta, o.source = s.combinedMeta(), s
	o.lowerEnds, o.upperEnds, o.model.list, o.model.countBelow = o.lowerEnds[:0], o.upperEnds[:0], o.model.list[:0], 0
	negative := false
	for part := range s.baseAndLayers() {
		o.addBins(part, window)
		negative = negative || len(part.negative) > 0
	}
	o.addRanges(s.layerSet, window, negative)
	for _, ends := range [][]binEnd{o.lowerEnds, o.upperEnds} {
		upTo := o.model.countBelow
		for k := range ends {
			upTo += ends[k].count
			ends[k].count = upTo
		}
	}
}

// onlyLayer returns the layer that has all values, or nil. If there is one, no bins overlap.
func (o *overlay) onlyLayer() *Sketch {
	if layers := o.source.layerSet.layers; len(layers) == 1 && layers[0].count == o.meta.count {
		return &layers[0]
	}
	return nil
}

// intersectsWindow reports whether a bin's keys intersect the window. If they lie below it, it adds
// count to the values below.
func (o *overlay) intersectsWindow(values, window keyRange, count uint64) bool {
	if values.last < window.first {
		o.model.countBelow += count
		return false
	}
	return values.first <= window.last
}

func (o *overlay) addBins(part *Sketch, window keyRange) {
	add := func(bins []bin, k int, negative bool) {
		lower, upper := part.binBounds(bins[k].index, negative)
		o.pushEnds(binEnd{value: lower, count: bins[k].count}, upper)
		o.model.add(part.modelOf(lower.Float64(), upper.Float64(), bins[k].count, negative, neighbourCount(bins, k, -1), neighbourCount(bins, k, +1)))
	}
	for k, b := range slices.Backward(part.negative) {
		if o.intersectsWindow(binKeys(b.index, part.binShift, true), window, b.count) {
			add(part.negative, k, true)
		}
	}
	if part.zeros > 0 && o.intersectsWindow(keyRange{}, window, part.zeros) {
		o.pushEnds(binEnd{count: part.zeros}, Number{})
		o.model.add(binModel{count: part.zeros})
	}
	for k, b := range part.positive {
		if o.intersectsWindow(binKeys(b.index, part.binShift, false), window, b.count) {
			add(part.positive, k, false)
		}
	}
	o.mergePendingEnds()
}

// addRanges adds the explicit ranges. negative reports whether any bin has negative values.
func (o *overlay) addRanges(e *layerSet, window keyRange, negative bool) {
	r := &e.ranges
	negative = negative || slices.ContainsFunc(r.list, func(x valueRange) bool { return x.high < 0 })
	for _, x := range r.list {
		if window == allKeys || o.intersectsWindow(r.keysOf(x), window, x.count) {
			o.pushEnds(r.clippedEnds(x))
			o.model.add(e.modelOf(x, negative))
		}
	}
	slices.SortFunc(o.pendingEnds[0], compareEnds)
	slices.SortFunc(o.pendingEnds[1], compareEnds)
	o.mergePendingEnds()
}

func (o *overlay) pushEnds(lower binEnd, upper Number) {
	o.pendingEnds[0], o.pendingEnds[1] = append(o.pendingEnds[0], lower), append(o.pendingEnds[1], binEnd{value: upper, count: lower.count})
}

func (o *overlay) mergePendingEnds() {
	o.lowerEnds, o.upperEnds = mergeEnds(o.lowerEnds, o.pendingEnds[0]), mergeEnds(o.upperEnds, o.pendingEnds[1])
	o.pendingEnds[0], o.pendingEnds[1] = o.pendingEnds[0][:0], o.pendingEnds[1][:0]
}

// mergeEnds merges the sorted b into the sorted a, in place from the back.
func mergeEnds(a, b []binEnd) []binEnd {
	i, j := len(a), len(b)
	a = append(a, b...)
	for i > 0 && j > 0 {
		if compareEnds(a[i-1], b[j-1]) > 0 {
			a[i+j-1] = a[i-1]
			i--
		} else {
			a[i+j-1] = b[j-1]
			j--
		}
	}
	copy(a, b[:j])
	return a
}

// nthEnd returns the end that belongs to the r-th smallest value.
func nthEnd(ends []binEnd, r uint64) binEnd {
	return ends[sort.Search(len(ends), func(k int) bool { return ends[k].count >= r })]
}

// boundsAt returns the certified interval of the r-th smallest value.
func (o *overlay) boundsAt(r uint64) (lower binEnd, upper Number) {
	switch {
	case r == 1 && o.exactMin:
		return binEnd{value: o.meta.min}, o.meta.min
	case r == o.meta.count && o.exactMax:
		return binEnd{value: o.meta.max}, o.meta.max
	}
	return nthEnd(o.lowerEnds, r), nthEnd(o.upperEnds, r).value
}

// openEnds reports which ends of an interval are placeholders for an unbounded end.
func (t *combinedMeta) openEnds(lower, upper Number) (below, above bool) {
	return t.openMin && lower == t.meta.min && lower != upper, t.openMax && upper == t.meta.max && lower != upper
}

func (o *overlay) orderStat(r uint64) orderStat {
	lower, upper := o.boundsAt(r)
	return o.orderStatWithin(lower, upper, &o.model, float64(r)-0.5)
}

// orderStatWithin returns an order statistic with the given interval, and estimates its value at
// rank in the assumed distribution s.
func (t *combinedMeta) orderStatWithin(lower binEnd, upper Number, s *distributionModel, rank float64) orderStat {
	a := orderStat{lower: lower.value, upper: upper, value: s.invert(rank, lower.value.Float64(), upper.Float64())}
	a.openBelow, a.openAbove = t.openEnds(lower.value, upper)
	a.aboveLower = lower.exclusive
	return a
}

// matchPrometheus replaces the estimate of a q-quantile by the result of Prometheus'
// histogram_quantile, if all values are in explicit ranges. Prometheus uses the rank q·count.
func (o *overlay) matchPrometheus(e Estimate, q float64) Estimate {
	if e.Exact || o.source.layerSet.ranges.count < o.meta.count {
		return e
	}
	value := o.model.invert(float64(q*float64(o.meta.count)), e.Lower.Float64(), e.Upper.Float64())
	return orderStat{e.Lower, e.Upper, value, e.OpenBelow, e.OpenAbove, e.AboveLower}.estimate()
}

// upperLimit selects the numbers up to x, or below x if strict is set.
type upperLimit struct {
	x      Real
	strict bool
}

// includes reports whether the values at e are within the limit.
func (l upperLimit) includes(e binEnd) bool {
	c := e.value.Real().Cmp(l.x)
	return c < 0 || c == 0 && !l.strict && !e.exclusive
}

func (l upperLimit) count(ends []binEnd) uint64 {
	if k := sort.Search(len(ends), func(k int) bool { return !l.includes(ends[k]) }); k > 0 {
		return ends[k-1].count
	}
	return 0
}

// countInside counts the values whose bin or range lies entirely between two limits. The difference
// of the cumulative counts is too low by the bins that span both limits, so those are added back.
func (o *overlay) countInside(from, to upperLimit) uint64 {
	n := to.count(o.upperEnds)
	addSpanning := func(lower binEnd, upper Number) {
		if from.includes(lower) && !to.includes(binEnd{value: upper}) {
			n += lower.count
		}
	}
	for part := range o.source.baseAndLayers() {
		for side, bins := range part.sides() {
			negative := side == negativeSide
			k := sort.Search(len(bins), func(k int) bool {
				_, upper := part.binBounds(bins[k].index, negative)
				return to.includes(binEnd{value: upper}) == negative
			}) - boolToInt(negative) // the lowest bin that ends beyond the limit to
			if k >= 0 && k < len(bins) {
				lower, upper := part.binBounds(bins[k].index, negative)
				addSpanning(binEnd{value: lower, count: bins[k].count}, upper)
			}
		}
	}
	r := &o.source.layerSet.ranges
	for _, x := range r.list {
		addSpanning(r.clippedEnds(x))
	}
	return n - min(n, from.count(o.lowerEnds))
}

// rank bounds the number of values within a limit. The lower bound counts bins whose upper end is
// within it, and the upper bound counts bins whose lower end is.
func (o *overlay) rank(l upperLimit) Ranks {
	r := Ranks{Lower: l.count(o.upperEnds), Upper: l.count(o.lowerEnds)}
	if o.exactMin && l.includes(binEnd{value: o.meta.min}) {
		r.Lower = max(r.Lower, 1)
	}
	if o.exactMax && !l.includes(binEnd{value: o.meta.max}) {
		r.Upper = min(r.Upper, o.meta.count-1)
	}
	r.Value = r.Lower
	if !r.Exact() {
		r.Value = min(max(uint64(math.Round(o.model.countUpTo(l.x.Float64(), l.strict))), r.Lower), r.Upper)
	}
	return r
}

// appendGroups appends all order statistics, as runs with equal intervals.
func (o *overlay) appendGroups(groups []valueGroup) []valueGroup {
	n := o.meta.count
	for below, i, j := uint64(0), 0, 0; below < n; {
		g := valueGroup{lower: o.lowerEnds[i].value, upper: o.upperEnds[j].value, countBefore: below}
		last := min(o.lowerEnds[i].count, o.upperEnds[j].count)
		if below == 0 || below == n-1 { // the minimum and maximum get their own groups, since they may be exact
			last = below + 1
			lower, upper := o.boundsAt(last)
			g.lower, g.upper = lower.value, upper
		} else if last == n {
			last--
		}
		g.count, below = last-below, last
		groups = append(groups, g)
		i, j = i+boolToInt(o.lowerEnds[i].count == below), j+boolToInt(o.upperEnds[j].count == below)
	}
	return groups
}

// layeredBins returns the bins and ranges of a layered sketch, sorted by their lower ends.
func (s *Sketch) layeredBins() []Bin {
	var bins []Bin
	for part := range s.baseAndLayers() {
		bins = slices.AppendSeq(bins, part.baseBins())
	}
	r := &s.layerSet.ranges
	for _, x := range r.list {
		low, high, _ := r.clip(x)
		bins = append(bins, Bin{edgeNumber(low), edgeNumber(high), x.count, !isFinite(low), !isFinite(high)})
	}
	slices.SortStableFunc(bins, func(a, b Bin) int { return cmp.Or(a.Lower.Cmp(b.Lower), a.Upper.Cmp(b.Upper)) })
	return bins
}
