package sketch

import (
	"cmp"
	"math"
	"slices"
	"sort"
)

// overlappingBins computes order statistics and counts of a layered sketch, whose bins and ranges
// may overlap. It sorts their lower ends and their upper ends separately.
//
// Each value lies between the ends of its bin or range, and order statistics are monotone in each
// value. So the r-th smallest value lies between the r-th smallest lower end and the r-th smallest
// upper end. Both bounds are tight: they are attained if all values lie at the same end of their
// bins.
type overlappingBins struct {
	combinedMetadata
	sourceSketch         *Sketch
	lowerEnds, upperEnds []binEnd // the lower and the upper ends of all bins and ranges, each ascending
	model                distributionModel

	// Estimates of counts use the first numLayerBins of model.bins, and countedRanges in place of the rest.
	numLayerBins  int
	countedRanges []binDistribution

	currentLayerEnds [2][]binEnd // lower and upper ends of the layer that is being added
}

// binEnd is the lower or upper end of a bin or explicit bucket. An unbounded end is
// ±math.MaxFloat64.
type binEnd struct {
	value       Number
	isExclusive bool // true if this is a lower end and the bin excludes it
	// At first, the number of values in this end's bin. overlappingBins.build then replaces it by
	// the cumulative count.
	count uint64
}

func compareBinEnds(a, b binEnd) int {
	if a.value != b.value {
		return a.value.Cmp(b.value)
	}
	return cmp.Compare(boolToInt(a.isExclusive), boolToInt(b.isExclusive))
}

// clippedEnds returns the ends of an explicit bucket, clipped to the known minimum and maximum.
func (r *rangeSet) clippedEnds(x valueRange) (lower binEnd, upper Number) {
	low, high, exclusive := r.clip(x)
	return binEnd{edgeToNumber(low), exclusive && isFinite(low), x.count}, edgeToNumber(high)
}

func (s *Sketch) overlappingBins() *overlappingBins {
	o := new(overlappingBins)
	o.build(s, allSignedBins)
	return o
}

// orderStats returns the cheapest way to look up the r-th smallest value of s. If one layer has all
// values, that layer serves directly.
func (s *Sketch) orderStats() orderStatSource {
	switch e := s.layerSet; {
	case e == nil:
		return s
	case e.ranges.count == s.Count():
		return s.overlappingBins()
	case len(e.layers) == 1 && e.layers[0].count == s.Count():
		return &e.layers[0]
	}
	l := new(orderStatLocator)
	l.build(s)
	return l
}

// build fills o from a layered sketch, and keeps a reference to the sketch. It includes only the
// bins and explicit buckets that overlap the wanted range. Of the lower ones, it keeps just the
// total count.
func (o *overlappingBins) build(s *Sketch, wanted signedBinRange) {
	o.combinedMetadata, o.sourceSketch = s.combinedMetadata(), s
	o.lowerEnds, o.upperEnds, o.model.bins, o.model.countBelow = o.lowerEnds[:0], o.upperEnds[:0], o.model.bins[:0], 0
	negative := false
	for part := range s.baseAndLayers() {
		o.addBins(part, wanted)
		negative = negative || len(part.negative) > 0
	}
	o.addRanges(s.layerSet, wanted, negative)
	for _, ends := range [][]binEnd{o.lowerEnds, o.upperEnds} {
		upTo := o.model.countBelow
		for k := range ends {
			upTo += ends[k].count
			ends[k].count = upTo
		}
	}
}

// layerWithAllValues returns the layer that has all values, or nil. If there is one, no bins
// overlap.
func (o *overlappingBins) layerWithAllValues() *Sketch {
	if layers := o.sourceSketch.layerSet.layers; len(layers) == 1 && layers[0].count == o.metadata.count {
		return &layers[0]
	}
	return nil
}

// overlapsWantedRange reports whether a bin overlaps the wanted range. If the bin lies below that
// range, it adds the bin's count to o.model.countBelow.
func (o *overlappingBins) overlapsWantedRange(values, wanted signedBinRange, count uint64) bool {
	if values.last < wanted.first {
		o.model.countBelow += count
		return false
	}
	return values.first <= wanted.last
}

func (o *overlappingBins) addBins(part *Sketch, wanted signedBinRange) {
	add := func(bins []bin, k int, negative bool) {
		lower, upper := part.binBounds(bins[k].index, negative)
		o.appendBinEnds(binEnd{value: lower, count: bins[k].count}, upper)
		o.model.add(part.distributionOfBin(lower.Float64(), upper.Float64(), bins[k].count, negative, neighbourBinCount(bins, k, -1), neighbourBinCount(bins, k, +1)))
	}
	for k, b := range slices.Backward(part.negative) {
		if o.overlapsWantedRange(signedBinRangeOfBin(b.index, part.binShift, true), wanted, b.count) {
			add(part.negative, k, true)
		}
	}
	if part.zeroCount > 0 && o.overlapsWantedRange(signedBinRange{}, wanted, part.zeroCount) {
		o.appendBinEnds(binEnd{count: part.zeroCount}, Number{})
		o.model.add(binDistribution{count: part.zeroCount})
	}
	for k, b := range part.positive {
		if o.overlapsWantedRange(signedBinRangeOfBin(b.index, part.binShift, false), wanted, b.count) {
			add(part.positive, k, false)
		}
	}
	o.mergeCurrentLayerEnds()
}

// addRanges adds the explicit buckets that overlap the wanted range. Set negative if any bin of the
// sketch has negative values.
func (o *overlappingBins) addRanges(e *layerSet, wanted signedBinRange, negative bool) {
	r := &e.ranges
	negative = negative || slices.ContainsFunc(r.ranges, func(x valueRange) bool { return x.high < 0 })
	o.numLayerBins = len(o.model.bins)
	o.countedRanges = o.countedRanges[:0]

	for _, x := range r.ranges {
		if wanted != allSignedBins && !o.overlapsWantedRange(r.signedBinRangeOf(x), wanted, x.count) {
			continue
		}
		o.appendBinEnds(r.clippedEnds(x))

		assumed := e.distributionOfRange(x, negative)
		if x.hasNoEdges() && x.count < o.metadata.count {
			assumed = pointDistribution(o.sourceSketch.aboveOtherValues(x), x.count)
		}
		o.model.add(assumed)

		if at, isOpen := r.countedAt(x); isOpen {
			assumed = pointDistribution(at, x.count)
		}
		o.countedRanges = append(o.countedRanges, assumed)
	}

	slices.SortFunc(o.currentLayerEnds[0], compareBinEnds)
	slices.SortFunc(o.currentLayerEnds[1], compareBinEnds)
	o.mergeCurrentLayerEnds()
}

func (o *overlappingBins) appendBinEnds(lower binEnd, upper Number) {
	o.currentLayerEnds[0], o.currentLayerEnds[1] = append(o.currentLayerEnds[0], lower), append(o.currentLayerEnds[1], binEnd{value: upper, count: lower.count})
}

func (o *overlappingBins) mergeCurrentLayerEnds() {
	o.lowerEnds, o.upperEnds = mergeSortedBinEnds(o.lowerEnds, o.currentLayerEnds[0]), mergeSortedBinEnds(o.upperEnds, o.currentLayerEnds[1])
	o.currentLayerEnds[0], o.currentLayerEnds[1] = o.currentLayerEnds[0][:0], o.currentLayerEnds[1][:0]
}

// mergeSortedBinEnds merges the sorted b into the sorted a, in place from the back.
func mergeSortedBinEnds(a, b []binEnd) []binEnd {
	i, j := len(a), len(b)
	a = append(a, b...)
	for i > 0 && j > 0 {
		if compareBinEnds(a[i-1], b[j-1]) > 0 {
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

// binEndAtRank returns the first bin end whose cumulative count reaches r.
func binEndAtRank(ends []binEnd, r uint64) binEnd {
	return ends[sort.Search(len(ends), func(k int) bool { return ends[k].count >= r })]
}

// intervalAtRank returns the certified interval of the r-th smallest value.
func (o *overlappingBins) intervalAtRank(r uint64) (lower binEnd, upper Number) {
	switch {
	case r == 1 && o.minIsExact:
		return binEnd{value: o.metadata.min}, o.metadata.min
	case r == o.metadata.count && o.maxIsExact:
		return binEnd{value: o.metadata.max}, o.metadata.max
	}
	return binEndAtRank(o.lowerEnds, r), binEndAtRank(o.upperEnds, r).value
}

// unboundedEnds reports whether the interval [lower, upper] is really unbounded below, and above.
// An infinite end is stored as ±math.MaxFloat64.
func (t *combinedMetadata) unboundedEnds(lower, upper Number) (below, above bool) {
	return t.minIsUnbounded && lower == t.metadata.min && lower != upper, t.maxIsUnbounded && upper == t.metadata.max && lower != upper
}

func (o *overlappingBins) orderStat(r uint64) orderStat {
	lower, upper := o.intervalAtRank(r)
	return o.orderStatInInterval(lower, upper, &o.model, float64(r)-0.5)
}

// orderStatInInterval combines the certified interval [lower, upper] with an estimate of the value
// at the given rank. The estimate comes from the assumed distribution s.
func (t *combinedMetadata) orderStatInInterval(lower binEnd, upper Number, s *distributionModel, rank float64) orderStat {
	a := orderStat{lower: lower.value, upper: upper, value: s.valueAtRank(rank, lower.value.Float64(), upper.Float64())}
	a.openBelow, a.openAbove = t.unboundedEnds(lower.value, upper)
	a.lowerIsExclusive = lower.isExclusive
	return a
}

// withPrometheusEstimate replaces the estimate of a q-quantile by the result of Prometheus'
// histogram_quantile, if all values are in explicit ranges. Prometheus uses the rank q·count.
func (o *overlappingBins) withPrometheusEstimate(e Estimate, q float64) Estimate {
	if e.Exact || o.sourceSketch.layerSet.ranges.count < o.metadata.count {
		return e
	}
	return o.model.estimateAtRank(e, float64(q*float64(o.metadata.count)))
}

// estimateAtRank returns the interval of e, with the value of a rank as its estimate.
func (s *distributionModel) estimateAtRank(e Estimate, rank float64) Estimate {
	value := s.valueAtRank(rank, e.Lower.Float64(), e.Upper.Float64())
	return orderStat{e.Lower, e.Upper, value, e.OpenBelow, e.OpenAbove, e.AboveLower}.estimate()
}

// valueUpperBound is the condition x ≤ threshold, or x < threshold if isExclusive is set.
type valueUpperBound struct {
	threshold   Real
	isExclusive bool
}

// includes reports whether a value at the bin end e meets the upper bound l.
func (l valueUpperBound) includes(e binEnd) bool {
	c := e.value.Real().Cmp(l.threshold)
	return c < 0 || c == 0 && !l.isExclusive && !e.isExclusive
}

func (l valueUpperBound) countIncluded(ends []binEnd) uint64 {
	if k := sort.Search(len(ends), func(k int) bool { return !l.includes(ends[k]) }); k > 0 {
		return ends[k-1].count
	}
	return 0
}

// countEntirelyBetween counts the values whose bin or explicit bucket lies entirely between two
// bounds.
func (o *overlappingBins) countEntirelyBetween(from, to valueUpperBound) uint64 {
	// Count the bins that end by the higher bound, and subtract those that begin before the lower
	// one. A bin that spans both bounds is subtracted without having been counted, so add it back.
	n := to.countIncluded(o.upperEnds)
	addSpanning := func(lower binEnd, upper Number) {
		if from.includes(lower) && !to.includes(binEnd{value: upper}) {
			n += lower.count
		}
	}
	for part := range o.sourceSketch.baseAndLayers() {
		for sign, bins := range part.binsBySign() {
			negative := sign == negativeSign
			k := sort.Search(len(bins), func(k int) bool {
				_, upper := part.binBounds(bins[k].index, negative)
				return to.includes(binEnd{value: upper}) == negative
			}) - boolToInt(negative) // k is the lowest bin that extends past the higher bound
			if k >= 0 && k < len(bins) {
				lower, upper := part.binBounds(bins[k].index, negative)
				addSpanning(binEnd{value: lower, count: bins[k].count}, upper)
			}
		}
	}
	r := &o.sourceSketch.layerSet.ranges
	for _, x := range r.ranges {
		addSpanning(r.clippedEnds(x))
	}
	return n - min(n, from.countIncluded(o.lowerEnds))
}

// countValuesUpTo estimates and bounds the number of values that meet the condition l. Bins that
// meet it entirely give the lower bound. Bins that meet it at least in part give the upper bound.
func (o *overlappingBins) countValuesUpTo(l valueUpperBound) Ranks {
	r := Ranks{Lower: l.countIncluded(o.upperEnds), Upper: l.countIncluded(o.lowerEnds)}
	if o.minIsExact && l.includes(binEnd{value: o.metadata.min}) {
		r.Lower = max(r.Lower, 1)
	}
	if o.maxIsExact && !l.includes(binEnd{value: o.metadata.max}) {
		r.Upper = min(r.Upper, o.metadata.count-1)
	}
	r.Value = r.Lower
	if !r.Exact() {
		r.Value = min(max(uint64(math.Round(o.estimateCount(l))), r.Lower), r.Upper)
	}
	return r
}

// estimateCount estimates the number of values that meet the condition l.
func (o *overlappingBins) estimateCount(l valueUpperBound) float64 {
	threshold := l.threshold.Float64()
	wholeBins, partOfBins := estimateCountUpTo(o.model.bins[:o.numLayerBins], threshold, l.isExclusive)
	wholeRanges, partOfRanges := estimateCountUpTo(o.countedRanges, threshold, l.isExclusive)
	return float64(wholeBins+wholeRanges) + (partOfBins + partOfRanges)
}

// appendCountedIntervals appends the certified intervals of all values in ascending order.
// Consecutive values with the same interval share one element.
func (o *overlappingBins) appendCountedIntervals(intervals []countedInterval) []countedInterval {
	n := o.metadata.count
	for below, i, j := uint64(0), 0, 0; below < n; {
		g := countedInterval{lower: o.lowerEnds[i].value, upper: o.upperEnds[j].value, countBefore: below}
		last := min(o.lowerEnds[i].count, o.upperEnds[j].count)
		// the minimum and the maximum may be known exactly, so each gets its own interval
		if below == 0 || below == n-1 {
			last = below + 1
			lower, upper := o.intervalAtRank(last)
			g.lower, g.upper = lower.value, upper
		} else if last == n {
			last--
		}
		g.count, below = last-below, last
		intervals = append(intervals, g)
		i, j = i+boolToInt(o.lowerEnds[i].count == below), j+boolToInt(o.upperEnds[j].count == below)
	}
	return intervals
}

// layeredBins returns the bins and ranges of a layered sketch, sorted by their lower ends.
func (s *Sketch) layeredBins() []Bin {
	var bins []Bin
	for part := range s.baseAndLayers() {
		bins = slices.AppendSeq(bins, part.unlayeredBins())
	}
	r := &s.layerSet.ranges
	for _, x := range r.ranges {
		low, high, _ := r.clip(x)
		bins = append(bins, Bin{edgeToNumber(low), edgeToNumber(high), x.count, !isFinite(low), !isFinite(high)})
	}
	slices.SortStableFunc(bins, func(a, b Bin) int { return cmp.Or(a.Lower.Cmp(b.Lower), a.Upper.Cmp(b.Upper)) })
	return bins
}
