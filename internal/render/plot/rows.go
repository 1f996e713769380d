package plot

import (
	"math"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// This file chooses the rows of a heat map. A heat map takes two queries:
//
//  1. SurveyQuery requests one rough histogram of the whole window. RowsOf chooses the rows from it.
//  2. Rows.Query counts the values in each row, for each time step.
//
// Classic histograms get one row per histogram bucket, if they all have the same buckets. Other
// data gets a linear or logarithmic axis. Logarithmic rows are aligned to the sketches' bins, so
// that their counts are exact.

const (
	// maxHeatmapRows limits the number of rows. More rows would be thinner than three pixels in the
	// web UI, and fewer would blur modes that are close together.
	maxHeatmapRows = 128

	// outlierShare is the largest fraction of the values that may be cut off at each end of the
	// axis. These outliers are drawn in one extra row. A larger fraction hides more of the tail.
	// With a smaller fraction, a few extreme values squeeze all others into a few rows.
	outlierShare = 0.001

	// outlierMargin is how far the axis may extend at each end to include outliers. It is a
	// fraction of the length that the axis has without them.
	outlierMargin = 0.5

	// minLogRatio is the smallest ratio of highest to lowest value for which the axis is
	// logarithmic. A shorter logarithmic axis would have fewer than three ticks.
	minLogRatio = 8

	// maxLinearInteger selects the axis for integer data. If no value exceeds it, the axis is
	// linear, with one row per integer.
	maxLinearInteger = 100
)

// Rows is the layout of a heat map's value axis.
type Rows struct {
	edges      []sketch.Number
	closedSide window.Closed

	// valueAxis gives the height of each row edge. If it is nil, all rows are equally high.
	valueAxis       *valueAxis
	hasOnlyIntegers bool // all values are integers, and the edges lie halfway between integers
	hasZeroRow      bool // the lowest row of the heat map holds only values that are exactly 0
}

// SurveyQuery turns q into the preliminary query from which RowsOf chooses a heat map's rows. It
// requests quantiles and a rough histogram of the whole window.
func SurveyQuery(q window.Query) window.Query {
	// Request nearest-rank quantiles. Interpolated quantiles could be fractional even if all values
	// are integers, which would mislead hasOnlyIntegers.
	q.Step, q.Quantiles, q.Method = 0, Quantiles(), window.NearestRank
	q.Bins, q.BinScale, q.Closed = window.MaxEdges, window.LogBins, window.ClosedAuto
	return q
}

// Query returns q changed to count the values between the row edges.
func (r Rows) Query(q window.Query) window.Query {
	q.Edges, q.Closed = r.edges, r.closedSide
	return q
}

// RowsOf chooses the rows for the result of a SurveyQuery. It reports false if the result
// has no histogram, or if nothing is known about its values.
func RowsOf(survey window.Result) (Rows, bool) {
	h := survey.Histogram
	if h == nil || len(h.Edges) == 0 {
		return Rows{}, false
	}
	if display.LacksBuckets(&survey) {
		return Rows{}, false
	}
	if hasSharedClassicBuckets(survey) {
		return Rows{edges: h.Edges, closedSide: window.ClosedRight}, true
	}
	first, last := h.Edges[0].Float64(), h.Edges[len(h.Edges)-1].Float64()
	// The minimum and maximum may be unbounded, so clamp them to the histogram's first and last
	// edge.
	low, high := min(max(survey.Min.Float64(), first), last), max(min(survey.Max.Float64(), last), first)
	open := survey.Extremes != nil && survey.Extremes.Max.OpenAbove && survey.Extremes.Max.Lower.Float64() > low
	if open {
		high = min(high, survey.Extremes.Max.Lower.Float64())
	}
	r := Rows{closedSide: window.ClosedRight, hasOnlyIntegers: hasOnlyIntegers(survey)}
	edges, log := r.chooseEdges(survey, low, high)
	// The axis cannot show a histogram bucket that extends to +Inf. End the axis where that bucket
	// begins, and draw its values in the row for outliers.
	if open && edges[len(edges)-1] > high {
		edges = append(slices.DeleteFunc(edges, func(e float64) bool { return e >= high }), high)
	}
	r.setEdges(edges, log)
	return r, len(r.edges) > 1
}

// chooseEdges returns the row edges for values from low to high, and whether they are logarithmic.
// It also sets r.hasZeroRow.
func (r *Rows) chooseEdges(survey window.Result, low, high float64) (edges []float64, log bool) {
	if low < 0 || high == 0 || r.hasOnlyIntegers && high <= maxLinearInteger {
		same := func(v float64) float64 { return v }
		from, to := rangeWithoutOutliers(survey, 0, low, high, same, same)
		return linearEdges(from, to, r.hasOnlyIntegers), false
	}
	start, rough := 0, survey.Histogram.Edges
	if rough[0].Float64() == 0 && len(rough) > 1 {
		start = 1 // skip the zeros, which a logarithmic axis cannot show
	}
	nearest := min(max(low, rough[start].Float64()), high)
	from, to := rangeWithoutOutliers(survey, start, nearest, high, math.Log2, math.Exp2)
	if from > 0 && to/minLogRatio >= from {
		if edges := exponentialBinEdges(from, to); edges != nil {
			r.hasZeroRow = low == 0 && from == nearest && survey.Extremes == nil
			return edges, true
		}
	}
	if low == 0 {
		from = 0
	}
	return linearEdges(from, to, r.hasOnlyIntegers), false
}

// hasSharedClassicBuckets reports whether all queried values came from classic histograms with the
// same buckets.
func hasSharedClassicBuckets(survey window.Result) bool {
	return survey.Closed == window.ClosedRight &&
		!slices.ContainsFunc(survey.Histogram.Below, func(r sketch.Ranks) bool { return !r.Exact() }) &&
		!slices.ContainsFunc(survey.Resolutions, func(r sketch.Resolution) bool { return !r.Explicit })
}

// hasOnlyIntegers reports whether all values are integers of at most 2^50. It infers this from the
// quantiles' bounds, which are integers only if all values are.
func hasOnlyIntegers(survey window.Result) bool {
	numbers := []sketch.Number{survey.Min, survey.Max}
	for _, e := range survey.Estimates {
		numbers = append(numbers, e.Lower, e.Upper)
	}
	return survey.Extremes == nil && !slices.ContainsFunc(numbers, func(n sketch.Number) bool {
		_, whole := n.Int64()
		return !whole || math.Abs(n.Float64()) > 1<<50
	})
}

// rangeWithoutOutliers narrows the range [low, high] to exclude a few values that lie far from all
// others. It ignores the values below Edges[start]. It measures distances on the chart's axis,
// using the two functions to convert a value to an axis position and back.
func rangeWithoutOutliers(survey window.Result, start int, low, high float64, scale, unscale func(float64) float64) (from, to float64) {
	h := survey.Histogram
	ignored := h.Below[start].Value
	few := uint64(outlierShare * float64(survey.Count-ignored))
	from, to = low, high
	for i := start; i < len(h.Edges); i++ {
		e := h.Edges[i].Float64()
		if h.Below[i].Value <= ignored+few {
			from = min(max(from, e), high)
		} else if survey.Count-h.Below[i].Value <= few {
			to = max(min(to, e), from)
			break
		}
	}
	reach := outlierMargin * (scale(to) - scale(from))
	if math.IsNaN(reach) {
		return low, high
	}
	return max(low, min(from, unscale(scale(from)-reach))), min(high, max(to, unscale(scale(to)+reach)))
}

// exponentialBinEdges returns row edges that cover low to high and coincide with the edges of
// sketch bins. It uses the finest scale that needs at most maxHeatmapRows rows. It returns nil near
// the limits of float64, where there are no such bins.
func exponentialBinEdges(low, high float64) []float64 {
	const margin = 1e-9 // padding that covers the rounding error of the logarithms below
	for scale := sketch.MaxPrecision; ; scale-- {
		first := math.Floor(math.Ldexp(math.Log2(low)-margin, scale))
		last := math.Ceil(math.Ldexp(math.Log2(high)+margin, scale))
		if last-first > maxHeatmapRows {
			continue
		}
		// An edge computed here as a power could be off by one ulp, and would then split a bin.
		// Read the exact edges from a sketch that has a value in every bin.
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

// linearEdges returns round, evenly spaced edges that start below low and reach at least high.
func linearEdges(low, high float64, integers bool) (edges []float64) {
	if integers {
		const minSpan = 4 // shortest axis for integers; otherwise one row could fill the whole chart
		pad := math.Ceil(max(0, minSpan-(high-low)) / 2)
		if low < 0 || low >= pad {
			low -= pad
		}
		high += pad
	}
	if low < high {
		// Lower the start a little. A row excludes its lower edge, so the minimum would otherwise
		// fall below the first row.
		low = max(low-(high/2-low/2)/1e3, -math.MaxFloat64)
	}
	for _, t := range linearAxis(low, high, maxHeatmapRows-2).ticks {
		edges = append(edges, t.value)
	}
	return edges
}

// setEdges sets the edges and the axis that they span.
func (r *Rows) setEdges(edges []float64, log bool) {
	for _, e := range edges {
		if r.hasOnlyIntegers {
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
	var a valueAxis
	if log {
		a = valueAxis{isLogarithmic: true, lo: math.Log10(low), hi: math.Log10(high)}
		a.ticks = logTicks(a.lo, a.hi, 2*ticks)
	} else {
		a = linearAxis(low, high, ticks)
		a.lo, a.hi = low, high
	}
	a.ticks = slices.DeleteFunc(a.ticks, func(t valueTick) bool {
		return t.value < low || t.value > high || r.hasOnlyIntegers && t.value != math.Floor(t.value)
	})
	for i, t := range a.ticks {
		a.ticks[i].height = a.heightOf(t.value)
		if r.hasOnlyIntegers && !log {
			a.ticks[i].label = formatDecimal(t.value, 0)
		}
	}
	r.valueAxis = &a
}

// logTicks returns ticks for the values from 10^lo to 10^hi, without their positions. The ticks are
// at 1, 2 and 5 times each power of ten. If that would give more than wanted ticks, they are only
// at powers of ten.
func logTicks(lo, hi float64, wanted int) (ticks []valueTick) {
	multiples := []float64{1, 2, 5}
	if 3*(hi-lo) > float64(wanted) {
		multiples = multiples[:1]
	}
	every := max(1, int(math.Ceil(2*(hi-lo)/float64(wanted))))
	for d := int(math.Floor(lo)); d <= int(math.Ceil(hi)); d++ {
		for _, m := range multiples {
			if d%every == 0 {
				ticks = append(ticks, valueTick{value: timesPowerOfTen(m, d), label: powerOfTenLabel(m, d)})
			}
		}
	}
	return ticks
}

// edgeLabel formats edge i for the value axis. On a logarithmic axis it rounds large integers,
// whose digits would be too wide.
func (r Rows) edgeLabel(i int) string {
	if r.valueAxis.isLogarithmic && r.edges[i].Float64() > 1000 {
		r.hasOnlyIntegers = false
	}
	return r.formatRowEdge(i, false)
}

// formatRowEdge formats edge i as the lower or the upper end of a row.
func (r Rows) formatRowEdge(i int, lower bool) string {
	v, digits := r.edges[i].Float64(), 15
	switch {
	case r.valueAxis == nil:
		return formatEdge(r.edges[i].Real())
	case r.hasOnlyIntegers && lower:
		return formatDecimal(v+0.5, 0)
	case r.hasOnlyIntegers:
		return formatDecimal(v-0.5, 0)
	case r.valueAxis.isLogarithmic:
		digits = 3 // three digits suffice, because adjacent edges differ by at least 2 %
	}
	text := strconv.FormatFloat(v, 'g', digits, 64)
	if rounded, err := strconv.ParseFloat(text, 64); err == nil && math.Abs(v) >= 1e-4 && math.Abs(v) < 1e15 {
		return formatDecimal(rounded, -1)
	}
	return text
}
