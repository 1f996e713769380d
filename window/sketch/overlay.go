package sketch

import (
	"cmp"
	"math"
	"slices"
	"sort"
)

// overlay lays out a layered sketch, whose bins and ranges overlap, for answers.
//
// Each value lies between the ends of its bin or range. Order statistics are monotone in
// each value, so the r-th smallest value lies between the r-th smallest lower end and the
// r-th smallest upper end. Both bounds are attained: by all values at one of their ends.
type overlay struct {
	totals
	source         *Sketch
	lowers, uppers []end // ascending
	spreads        spreads

	runs [2][]end // the ends of the part that is being added
}

// end is an end of a bin or range. An open end is the outermost float64.
type end struct {
	value     Number
	exclusive bool   // the values are above a lower end, not at it
	count     uint64 // after build, with those of all ends before it
}

func compareEnds(a, b end) int {
	if a.value != b.value {
		return a.value.Cmp(b.value)
	}
	return cmp.Compare(one(a.exclusive), one(b.exclusive))
}

// ends returns the ends of a range within the extremes.
func (r *ranges) ends(x valueRange) (lower end, upper Number) {
	low, high, exclusive := r.clip(x)
	return end{edgeNumber(low), exclusive && finite(low), x.count}, edgeNumber(high)
}

func (s *Sketch) overlay() *overlay {
	o := new(overlay)
	o.build(s, allKeys)
	return o
}

// orderer returns the source of order statistics. A layer that has all values answers
// alone, which is faster.
func (s *Sketch) orderer() orderer {
	switch e := s.extra; {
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

// build lays out the bins and ranges of a layered sketch that reach into a window of keys,
// and counts the values below it. It keeps the sketch.
func (o *overlay) build(s *Sketch, window keyRange) {
	o.totals, o.source = s.totals(), s
	o.lowers, o.uppers, o.spreads.list, o.spreads.below = o.lowers[:0], o.uppers[:0], o.spreads.list[:0], 0
	negative := false
	for part := range s.parts() {
		o.addBins(part, window)
		negative = negative || len(part.negative) > 0
	}
	o.addRanges(s.extra, window, negative)
	for _, ends := range [][]end{o.lowers, o.uppers} {
		upTo := o.spreads.below
		for k := range ends {
			upTo += ends[k].count
			ends[k].count = upTo
		}
	}
}

// onlyLayer returns the layer that has all values, if there is one. No bins overlap then.
func (o *overlay) onlyLayer() *Sketch {
	if layers := o.source.extra.layers; len(layers) == 1 && layers[0].count == o.head.count {
		return &layers[0]
	}
	return nil
}

// admit reports whether values reach into the window, and counts them if they are below it.
func (o *overlay) admit(values, window keyRange, count uint64) bool {
	if values.last < window.first {
		o.spreads.below += count
		return false
	}
	return values.first <= window.last
}

func (o *overlay) addBins(part *Sketch, window keyRange) {
	add := func(bins []bin, k int, negative bool) {
		lower, upper := part.span(bins[k].index, negative)
		o.push(end{value: lower, count: bins[k].count}, upper)
		o.spreads.add(part.spreadOf(lower.Float64(), upper.Float64(), bins[k].count, negative, neighbour(bins, k, -1), neighbour(bins, k, +1)))
	}
	for k, b := range slices.Backward(part.negative) {
		if o.admit(binKeys(b.index, part.shift, true), window, b.count) {
			add(part.negative, k, true)
		}
	}
	if part.zeros > 0 && o.admit(keyRange{}, window, part.zeros) {
		o.push(end{count: part.zeros}, Number{})
		o.spreads.add(spread{count: part.zeros})
	}
	for k, b := range part.positive {
		if o.admit(binKeys(b.index, part.shift, false), window, b.count) {
			add(part.positive, k, false)
		}
	}
	o.mergeRuns()
}

// addRanges adds the ranges. negative says whether a bin has negative values.
func (o *overlay) addRanges(e *extra, window keyRange, negative bool) {
	r := &e.ranges
	negative = negative || slices.ContainsFunc(r.list, func(x valueRange) bool { return x.high < 0 })
	for _, x := range r.list {
		if window == allKeys || o.admit(r.keys(x), window, x.count) {
			o.push(r.ends(x))
			o.spreads.add(e.spreadOf(x, negative))
		}
	}
	slices.SortFunc(o.runs[0], compareEnds)
	slices.SortFunc(o.runs[1], compareEnds)
	o.mergeRuns()
}

func (o *overlay) push(lower end, upper Number) {
	o.runs[0], o.runs[1] = append(o.runs[0], lower), append(o.runs[1], end{value: upper, count: lower.count})
}

func (o *overlay) mergeRuns() {
	o.lowers, o.uppers = mergeEnds(o.lowers, o.runs[0]), mergeEnds(o.uppers, o.runs[1])
	o.runs[0], o.runs[1] = o.runs[0][:0], o.runs[1][:0]
}

// mergeEnds merges the ascending b into the ascending a, from the back.
func mergeEnds(a, b []end) []end {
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

// nth returns the r-th smallest end.
func nth(ends []end, r uint64) end {
	return ends[sort.Search(len(ends), func(k int) bool { return ends[k].count >= r })]
}

// bounds returns the interval of the r-th smallest value.
func (o *overlay) bounds(r uint64) (lower end, upper Number) {
	switch {
	case r == 1 && o.exactMin:
		return end{value: o.head.min}, o.head.min
	case r == o.head.count && o.exactMax:
		return end{value: o.head.max}, o.head.max
	}
	return nth(o.lowers, r), nth(o.uppers, r).value
}

// open reports which ends of an interval stand for no bound at all.
func (t *totals) open(lower, upper Number) (below, above bool) {
	return t.openMin && lower == t.head.min && lower != upper, t.openMax && upper == t.head.max && lower != upper
}

func (o *overlay) order(r uint64) order {
	lower, upper := o.bounds(r)
	return o.orderWithin(lower, upper, &o.spreads, float64(r)-0.5)
}

// orderWithin returns an order statistic with the estimate at a rank among spreads.
func (t *totals) orderWithin(lower end, upper Number, s *spreads, rank float64) order {
	a := order{lower: lower.value, upper: upper, value: s.invert(rank, lower.value.Float64(), upper.Float64())}
	a.openBelow, a.openAbove = t.open(lower.value, upper)
	a.aboveLower = lower.exclusive
	return a
}

// refine replaces the value of a q-quantile by the one that Prometheus' histogram_quantile
// gives, if all values are in ranges. Prometheus looks for the rank q·count.
func (o *overlay) refine(e Estimate, q float64) Estimate {
	if e.Exact || o.source.extra.ranges.count < o.head.count {
		return e
	}
	value := o.spreads.invert(float64(q*float64(o.head.count)), e.Lower.Float64(), e.Upper.Float64())
	return order{e.Lower, e.Upper, value, e.OpenBelow, e.OpenAbove, e.AboveLower}.estimate()
}

// limit stands for the numbers up to x, or below x if strict is set.
type limit struct {
	x      Real
	strict bool
}

// includes reports whether values at an end are within the limit.
func (l limit) includes(e end) bool {
	c := e.value.Real().Cmp(l.x)
	return c < 0 || c == 0 && !l.strict && !e.exclusive
}

func (l limit) count(ends []end) uint64 {
	if k := sort.Search(len(ends), func(k int) bool { return !l.includes(ends[k]) }); k > 0 {
		return ends[k-1].count
	}
	return 0
}

// inside counts the values whose bin or range lies wholly beyond one limit and within a
// higher one. The difference of the counts of the ends misses those that span both limits.
func (o *overlay) inside(from, to limit) uint64 {
	n := to.count(o.uppers)
	addSpanning := func(lower end, upper Number) {
		if from.includes(lower) && !to.includes(end{value: upper}) {
			n += lower.count
		}
	}
	for part := range o.source.parts() {
		for side, bins := range part.sides() {
			negative := side == negativeSide
			k := sort.Search(len(bins), func(k int) bool {
				_, upper := part.span(bins[k].index, negative)
				return to.includes(end{value: upper}) == negative
			}) - one(negative) // the lowest bin that ends beyond to
			if k >= 0 && k < len(bins) {
				lower, upper := part.span(bins[k].index, negative)
				addSpanning(end{value: lower, count: bins[k].count}, upper)
			}
		}
	}
	r := &o.source.extra.ranges
	for _, x := range r.list {
		addSpanning(r.ends(x))
	}
	return n - min(n, from.count(o.lowers))
}

// rank counts the values within a limit: at least those whose upper end is, and at most
// those whose lower end is.
func (o *overlay) rank(l limit) Ranks {
	r := Ranks{Lower: l.count(o.uppers), Upper: l.count(o.lowers)}
	if o.exactMin && l.includes(end{value: o.head.min}) {
		r.Lower = max(r.Lower, 1)
	}
	if o.exactMax && !l.includes(end{value: o.head.max}) {
		r.Upper = min(r.Upper, o.head.count-1)
	}
	r.Value = r.Lower
	if !r.Exact() {
		r.Value = min(max(uint64(math.Round(o.spreads.countUpTo(l.x.Float64(), l.strict))), r.Lower), r.Upper)
	}
	return r
}

// appendGroups appends the order statistics, in runs of equal intervals.
func (o *overlay) appendGroups(groups []group) []group {
	n := o.head.count
	for below, i, j := uint64(0), 0, 0; below < n; {
		g := group{lower: o.lowers[i].value, upper: o.uppers[j].value, below: below}
		last := min(o.lowers[i].count, o.uppers[j].count)
		if below == 0 || below == n-1 { // an extreme, which may be exact
			last = below + 1
			lower, upper := o.bounds(last)
			g.lower, g.upper = lower.value, upper
		} else if last == n {
			last--
		}
		g.count, below = last-below, last
		groups = append(groups, g)
		i, j = i+one(o.lowers[i].count == below), j+one(o.uppers[j].count == below)
	}
	return groups
}

// layeredBins returns the bins and ranges of a layered sketch, by their lower ends.
func (s *Sketch) layeredBins() []Bin {
	var bins []Bin
	for part := range s.parts() {
		bins = slices.AppendSeq(bins, part.baseBins())
	}
	r := &s.extra.ranges
	for _, x := range r.list {
		low, high, _ := r.clip(x)
		bins = append(bins, Bin{edgeNumber(low), edgeNumber(high), x.count, !finite(low), !finite(high)})
	}
	slices.SortStableFunc(bins, func(a, b Bin) int { return cmp.Or(a.Lower.Cmp(b.Lower), a.Upper.Cmp(b.Upper)) })
	return bins
}
