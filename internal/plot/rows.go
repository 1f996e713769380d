package plot

import (
	"math"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A heat map with fine rows takes two queries. The first one, prepared by SurveyQuery,
// returns a rough histogram of the whole window. RowsOf derives a value axis and its edges
// from that, and the second query counts each step between those edges.
//
// Classic histograms with shared edges get one row for each bucket. Other values get a
// linear or logarithmic axis. The edges of a logarithmic one are edges of the sketches' bins,
// so that its counts are exact. Where a step has coarser bins than the rows, Heatmap.cellsOf
// joins them again.

const (
	// maxRows bounds the rows on the axis. More would be thinner than three pixels on the page,
	// and fewer would blur modes that are close together.
	maxRows = 128

	// outlierShare is the share of the values at either end that may lie beyond the axis, in
	// a row of their own. A larger share hides more of the tail, and with a smaller one a
	// few extreme values squeeze all others into some rows.
	outlierShare = 0.001

	// outlierReach is how far the axis extends towards those outliers, relative to its
	// length without them.
	outlierReach = 0.5

	// minLogRatio is the least ratio of the ends of a logarithmic axis. A shorter one would
	// have fewer than three ticks.
	minLogRatio = 8

	// maxLinearInteger is the greatest value of integers that always get a linear axis, on
	// which each of them has a row.
	maxLinearInteger = 100
)

// Rows is the layout of a heat map's value axis.
type Rows struct {
	edges  []sketch.Number
	closed window.Closed

	// axis spans the first to the last edge. It is nil if all rows are equally high.
	axis     *axis
	integers bool // all values are, and the edges lie halfway between them
	zeros    bool // the values below the first edge are all 0
}

// SurveyQuery returns q with the questions that RowsOf needs.
func SurveyQuery(q window.Query) window.Query {
	q.Step, q.Quantiles, q.Method = 0, Quantiles(), window.NearestRank // see hasIntegers
	q.Bins, q.BinScale, q.Closed = window.MaxEdges, window.LogBins, window.ClosedAuto
	return q
}

// Query returns q with the edges of the rows.
func (r Rows) Query(q window.Query) window.Query {
	q.Edges, q.Closed = r.edges, r.closed
	return q
}

// RowsOf chooses the rows for the result of a SurveyQuery. It reports false if the result
// has no histogram.
func RowsOf(survey window.Result) (Rows, bool) {
	h := survey.Histogram
	if h == nil || len(h.Edges) == 0 {
		return Rows{}, false
	}
	if hasSharedBuckets(survey) {
		return Rows{edges: h.Edges, closed: window.ClosedRight}, true
	}
	first, last := h.Edges[0].Float64(), h.Edges[len(h.Edges)-1].Float64()
	low, high := min(max(survey.Min.Float64(), first), last), max(min(survey.Max.Float64(), last), first) // they may be open
	open := survey.Extremes != nil && survey.Extremes.Max.OpenAbove && survey.Extremes.Max.Lower.Float64() > low
	if open {
		high = min(high, survey.Extremes.Max.Lower.Float64())
	}
	r := Rows{closed: window.ClosedRight, integers: hasIntegers(survey)}
	edges, log := r.chooseEdges(survey, low, high)
	if open && edges[len(edges)-1] > high { // the open bucket belongs beyond the axis
		edges = append(slices.DeleteFunc(edges, func(e float64) bool { return e >= high }), high)
	}
	r.setEdges(edges, log)
	return r, len(r.edges) > 1
}

// chooseEdges returns the edges for values from low to high, and whether they are
// logarithmic. It sets r.zeros.
func (r *Rows) chooseEdges(survey window.Result, low, high float64) (edges []float64, log bool) {
	if low < 0 || high == 0 || r.integers && high <= maxLinearInteger {
		same := func(v float64) float64 { return v }
		from, to := withoutOutliers(survey, 0, low, high, same, same)
		return linearEdges(from, to, r.integers), false
	}
	start, rough := 0, survey.Histogram.Edges
	if rough[0].Float64() == 0 && len(rough) > 1 {
		start = 1 // zeros have no place on a logarithmic axis
	}
	nearest := min(max(low, rough[start].Float64()), high)
	from, to := withoutOutliers(survey, start, nearest, high, math.Log2, math.Exp2)
	if from > 0 && to/minLogRatio >= from {
		if edges := binEdges(from, to); edges != nil {
			r.zeros = low == 0 && from == nearest && survey.Extremes == nil
			return edges, true
		}
	}
	if low == 0 {
		from = 0
	}
	return linearEdges(from, to, r.integers), false
}

// hasSharedBuckets reports whether the survey's edges are those of classic histograms.
func hasSharedBuckets(survey window.Result) bool {
	return survey.Closed == window.ClosedRight &&
		!slices.ContainsFunc(survey.Histogram.Below, func(r sketch.Ranks) bool { return !r.Exact() }) &&
		!slices.ContainsFunc(survey.Resolutions, func(r sketch.Resolution) bool { return !r.Explicit })
}

// hasIntegers reports whether all values are small integers. A result does not state that,
// but only then are the ends of its intervals integers.
func hasIntegers(survey window.Result) bool {
	numbers := []sketch.Number{survey.Min, survey.Max}
	for _, e := range survey.Estimates {
		numbers = append(numbers, e.Lower, e.Upper)
	}
	return survey.Extremes == nil && !slices.ContainsFunc(numbers, func(n sketch.Number) bool {
		_, whole := n.Int64()
		return !whole || math.Abs(n.Float64()) > 1<<50
	})
}

// withoutOutliers narrows the range from low to high if a few values lie far from all others.
// It ignores the values below the edge with the index start. Distances are measured after
// applying scale, whose inverse is unscale.
func withoutOutliers(survey window.Result, start int, low, high float64, scale, unscale func(float64) float64) (from, to float64) {
	h := survey.Histogram
	ignored := h.Below[start].Value
	few := uint64(outlierShare * float64(survey.Count-ignored))
	from, to = low, high
	for i := start; i < len(h.Edges); i++ {
		if e := h.Edges[i].Float64(); h.Below[i].Value <= ignored+few {
			from = min(max(from, e), high)
		} else if survey.Count-h.Below[i].Value <= few {
			to = max(min(to, e), from)
			break
		}
	}
	reach := outlierReach * (scale(to) - scale(from))
	if math.IsNaN(reach) {
		return low, high
	}
	return max(low, min(from, unscale(scale(from)-reach))), min(high, max(to, unscale(scale(to)+reach)))
}

// binEdges returns the upper ends of exponential bins, from the one below low to the one that
// holds high, at the finest scale that gives at most maxRows rows. It returns nil near the
// limits of a float64, where no such bins exist.
func binEdges(low, high float64) []float64 {
	const margin = 1e-9 // exceeds the rounding error of the logarithms
	for scale := sketch.MaxPrecision; ; scale-- {
		first := math.Floor(math.Ldexp(math.Log2(low)-margin, scale))
		last := math.Ceil(math.Ldexp(math.Log2(high)+margin, scale))
		if last-first > maxRows {
			continue
		}
		// Computing the powers here could be off by one float, and cut a bin. So read them from
		// a sketch that has a value in each bin.
		h := sketch.Exponential{Scale: scale}
		for i := int32(first); i <= int32(last); i++ {
			h.Positive = append(h.Positive, sketch.ExponentialBin{Index: i - 1, Count: 1})
		}
		s, err := h.Sketch(sketch.MaxPrecision)
		if err != nil {
			return nil
		}
		var edges []float64
		for bin := range s.Bins() {
			edges = append(edges, bin.Upper.Float64())
		}
		return edges
	}
}

// linearEdges returns round, equidistant edges from below low up to high at least.
func linearEdges(low, high float64, integers bool) (edges []float64) {
	if integers {
		const minSpan = 4 // a single integer would fill the whole height
		pad := math.Ceil(max(0, minSpan-(high-low)) / 2)
		if low < 0 || low >= pad {
			low -= pad
		}
		high += pad
	}
	if low < high {
		low = max(low-(high/2-low/2)/1e3, -math.MaxFloat64) // a row excludes its lower edge
	}
	for _, t := range linearAxis(low, high, maxRows-2).ticks {
		edges = append(edges, t.value)
	}
	return edges
}

// setEdges sets the edges and the axis that they span.
func (r *Rows) setEdges(edges []float64, log bool) {
	for _, e := range edges {
		if r.integers {
			e = math.Floor(e) + 0.5
		}
		if n, err := sketch.Float(e); err == nil && (r.edges == nil || r.edges[len(r.edges)-1].Cmp(n) < 0) {
			r.edges = append(r.edges, n)
		}
	}
	if len(r.edges) < 2 {
		return
	}
	low, high := r.edges[0].Float64(), r.edges[len(r.edges)-1].Float64()
	const ticks = 10
	var a axis
	if log {
		a = axis{log: true, lo: math.Log10(low), hi: math.Log10(high)}
		a.ticks = logTicks(a.lo, a.hi, 2*ticks)
	} else {
		a = linearAxis(low, high, ticks)
		a.lo, a.hi = low, high
	}
	a.ticks = slices.DeleteFunc(a.ticks, func(t tick) bool {
		return t.value < low || t.value > high || r.integers && t.value != math.Floor(t.value)
	})
	for i, t := range a.ticks {
		if a.ticks[i].at = a.at(t.value); r.integers && !log {
			a.ticks[i].label = decimal(t.value, 0)
		}
	}
	r.axis = &a
}

// logTicks returns ticks between two decades: at 1, 2 and 5 if that gives about as many as
// wanted, else at powers of ten. It does not set their positions.
func logTicks(lo, hi float64, wanted int) (ticks []tick) {
	multiples := []float64{1, 2, 5}
	if 3*(hi-lo) > float64(wanted) {
		multiples = multiples[:1]
	}
	every := max(1, int(math.Ceil(2*(hi-lo)/float64(wanted))))
	for d := int(math.Floor(lo)); d <= int(math.Ceil(hi)); d++ {
		for _, m := range multiples {
			if d%every == 0 {
				ticks = append(ticks, tick{value: power(m, d), label: powerLabel(m, d)})
			}
		}
	}
	return ticks
}

// edgeLabel is edgeText for the axis, where the digits of a large integer would take too
// much width.
func (r Rows) edgeLabel(i int) string {
	if r.axis.log && r.edges[i].Float64() > 1000 {
		r.integers = false
	}
	return r.edgeText(i, false)
}

// edgeText writes the edge with an index, as the lower or the upper end of a row.
func (r Rows) edgeText(i int, lower bool) string {
	v, digits := r.edges[i].Float64(), 15
	switch {
	case r.axis == nil:
		return edge(r.edges[i].Real())
	case r.integers && lower:
		return decimal(v+0.5, 0)
	case r.integers:
		return decimal(v-0.5, 0)
	case r.axis.log:
		digits = 3 // rows are at least 2 % wide
	}
	text := strconv.FormatFloat(v, 'g', digits, 64)
	if rounded, err := strconv.ParseFloat(text, 64); err == nil && math.Abs(v) >= 1e-4 && math.Abs(v) < 1e15 {
		return decimal(rounded, -1)
	}
	return text
}
