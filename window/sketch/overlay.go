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

func (s *Sketch) overlay() *overlay {
	o := new(overlay)
	o.build(s)
	return o
}

// orderer returns the source of order statistics. A layer that has all values answers
// alone, which is faster.
func (s *Sketch) orderer() orderer {
	if s.extra == nil {
		return s
	}
	if layer := s.onlyLayer(); layer != nil {
		return layer
	}
	return s.overlay()
}

// onlyLayer returns the layer that has all values of a layered sketch, or nil.
func (s *Sketch) onlyLayer() *Sketch {
	if e := s.extra; s.count == 0 && e.ranges.count == 0 && len(e.layers) == 1 {
		return &e.layers[0]
	}
	return nil
}

// build lays out a layered sketch, which it keeps.
func (o *overlay) build(s *Sketch) {
	o.totals, o.source = s.totals(), s
	o.lowers, o.uppers, o.spreads.list = o.lowers[:0], o.uppers[:0], o.spreads.list[:0]
	negative := false
	for part := range s.parts() {
		o.addBins(part)
		negative = negative || len(part.negative) > 0
	}
	o.addRanges(&s.extra.ranges, negative)
	for _, ends := range [][]end{o.lowers, o.uppers} {
		for k := 1; k < len(ends); k++ {
			ends[k].count += ends[k-1].count
		}
	}
}

func (o *overlay) addBins(part *Sketch) {
	add := func(bins []bin, k int, negative bool) {
		lower, upper := part.span(bins[k].index, negative)
		o.push(end{value: lower, count: bins[k].count}, upper)
		o.spreads.add(part.spreadOf(lower.Float64(), upper.Float64(), bins[k].count, negative, neighbour(bins, k, -1), neighbour(bins, k, +1)))
	}
	for k := range slices.Backward(part.negative) {
		add(part.negative, k, true)
	}
	if part.zeros > 0 {
		o.push(end{count: part.zeros}, Number{})
		o.spreads.add(spread{count: part.zeros})
	}
	for k := range part.positive {
		add(part.positive, k, false)
	}
	o.mergeRuns()
}

// addRanges adds the ranges. negative says whether a bin has negative values.
func (o *overlay) addRanges(r *ranges, negative bool) {
	negative = negative || slices.ContainsFunc(r.list, func(x valueRange) bool { return x.high < 0 })
	for _, x := range r.list {
		low, high, exclusive := r.clip(x)
		o.push(end{edgeNumber(low), exclusive && finite(low), x.count}, edgeNumber(high))
		if x.isAroundZero() && !negative && high > 0 {
			low = max(low, 0) // as Prometheus assumes
		}
		from, to := assumedEnds(low, high)
		s := spread{from: from, to: to, count: x.count}
		if !finite(x.high) && from > 0 {
			s.makeGeometric() // a tail, up to the sender's maximum
		}
		o.spreads.add(s)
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
func nth(ends []end, r uint64) Number {
	return ends[sort.Search(len(ends), func(k int) bool { return ends[k].count >= r })].value
}

// bounds returns the interval of the r-th smallest value.
func (o *overlay) bounds(r uint64) (lower, upper Number) {
	switch {
	case r == 1 && o.exactMin:
		return o.head.min, o.head.min
	case r == o.head.count && o.exactMax:
		return o.head.max, o.head.max
	}
	return nth(o.lowers, r), nth(o.uppers, r)
}

// open reports which ends of an interval stand for no bound at all.
func (t *totals) open(lower, upper Number) (below, above bool) {
	return t.openMin && lower == t.head.min && lower != upper, t.openMax && upper == t.head.max && lower != upper
}

func (o *overlay) order(r uint64) order {
	lower, upper := o.bounds(r)
	return o.orderWithin(lower, upper, o.spreads.invert(float64(r)-0.5, lower.Float64(), upper.Float64()))
}

func (t *totals) orderWithin(lower, upper Number, value float64) order {
	a := order{lower: lower, upper: upper, value: value}
	a.openBelow, a.openAbove = t.open(lower, upper)
	return a
}

// refine replaces the value of a q-quantile by the one that Prometheus' histogram_quantile
// gives, if all values are in ranges. Prometheus looks for the rank q·count.
func (o *overlay) refine(e Estimate, q float64) Estimate {
	if e.Exact || o.source.extra.ranges.count < o.head.count {
		return e
	}
	value := o.spreads.invert(float64(q*float64(o.head.count)), e.Lower.Float64(), e.Upper.Float64())
	return order{e.Lower, e.Upper, value, e.OpenBelow, e.OpenAbove}.estimate()
}

// rank counts the values at or below x, or below x if strict is set: at least those whose
// upper end is, and at most those whose lower end is.
func (o *overlay) rank(x Real, strict bool) Ranks {
	within := func(e end) bool {
		c := e.value.Real().Cmp(x)
		return c < 0 || c == 0 && !strict && !e.exclusive
	}
	count := func(ends []end) uint64 {
		if k := sort.Search(len(ends), func(k int) bool { return !within(ends[k]) }); k > 0 {
			return ends[k-1].count
		}
		return 0
	}
	r := Ranks{Lower: count(o.uppers), Upper: count(o.lowers)}
	if o.exactMin && within(end{value: o.head.min}) {
		r.Lower = max(r.Lower, 1)
	}
	if o.exactMax && !within(end{value: o.head.max}) {
		r.Upper = min(r.Upper, o.head.count-1)
	}
	r.Value = r.Lower
	if !r.Exact() {
		r.Value = min(max(uint64(math.Round(o.spreads.countUpTo(x.Float64(), strict))), r.Lower), r.Upper)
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
			g.lower, g.upper = o.bounds(last)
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
