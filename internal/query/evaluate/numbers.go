package evaluate

import (
	"math"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Bound selects an estimate, or one end of its certified interval.
type Bound uint8

// These are the values of Bound.
const (
	Estimate Bound = iota
	Lower
	Upper
)

// Pick returns lower, value or upper, according to b.
func (b Bound) Pick(lower, value, upper float64) float64 {
	switch b {
	case Lower:
		return lower
	case Upper:
		return upper
	}
	return value
}

// AddProduct returns x + n*v. A bound is rounded outward, so that it still holds.
func (b Bound) AddProduct(x, n, v float64) float64 {
	product := float64(n * v)
	product = b.round(product, math.FMA(n, v, -product))

	// The two-sum algorithm gives the error of the addition exactly.
	sum := x + product
	part := sum - x
	return b.round(sum, (x-(sum-part))+(product-part))
}

// Divide returns x/n for a positive n, rounded like AddProduct.
func (b Bound) Divide(x, n float64) float64 { return b.round(x/n, math.FMA(-x/n, n, x)) }

// round moves a rounded result by one step, if the exact one lies beyond it. Only the sign of rest matters.
func (b Bound) round(result, rest float64) float64 {
	if b == Lower && rest < 0 || b == Upper && rest > 0 {
		return math.Nextafter(result, math.Copysign(math.Inf(1), rest))
	}
	return result
}

// of is Pick for a quantile. An open end is infinite.
func (b Bound) of(e *sketch.Estimate) float64 {
	if b == Lower && e.OpenBelow || b == Upper && e.OpenAbove {
		return b.Pick(math.Inf(-1), 0, math.Inf(1))
	}

	// As in Prometheus, a quantile between two open buckets is their shared edge.
	value := e.Value.Float64()
	if e.Empty {
		value = math.NaN()
	}
	return b.Pick(e.Lower.Float64(), value, e.Upper.Float64())
}

// Numbers asks for results as plain numbers. Each window of a series then has these columns:
//
//	count | each quantile | each count | each statistic | each bin of Query.Edges | minimum, maximum
//
// The estimate of a quantile is NaN if it would rest only on histograms without bucket edges.
type Numbers struct {
	Bound    Bound
	Extremes bool // adds a lower bound of the minimum and an upper bound of the maximum
	// ExcludeEdges moves a quantile or its lower bound from an excluded bucket edge to the next float.
	ExcludeEdges bool
	// InnerWindows adds the whole buckets within each window that has to be widened.
	InnerWindows bool
	// SumIfWide is for a query whose only statistic is the sum. The sum may then be NaN unless a quantile has a wide
	// interval. That of fine bins costs more than all the rest of a query.
	SumIfWide bool
	// OnlyPresence is for a query by node that has disjoint windows and no estimates. The count of a window with
	// values may then be any positive number, so that the node sets of totals can replace the rows of the nodes.
	OnlyPresence bool
	// OmitOutages keeps the gaps in which a sender was probably down from storage.WindowsQuery.OnGap, so that their
	// values stay at their end. Only estimates may do that.
	OmitOutages bool

	// OnSeries receives each series that has values, and may keep it. It must not block.
	OnSeries func(Series) error
	// OnResult, if not nil, receives the Resolutions of each result of a query for quantiles or counts.
	// Unless the query is by node, the calls for a series directly precede its OnSeries.
	OnResult func([]sketch.Resolution)
	// OnExactValues, if not nil, is called for each result that shows no sign of an external histogram. The query
	// must have an estimate. Calls may be concurrent.
	OnExactValues func()
}

// Series holds the numbers of one group, or of one of its nodes.
type Series struct {
	Labels  []window.Label
	Node    string
	Units   []string      // as in window.Result
	Spans   []window.Span // the distinct windows of the query; the same for all series
	Windows []int32       // indexes of the Spans that have values
	Values  []float64     // the columns of each of these windows

	OpenBuckets OpenBuckets
}

// DistinctWindows returns the windows of a Table, given the outer and inner form of each of count listed ones.
func (n *Numbers) DistinctWindows(count int, at func(int) (outer, inner window.Span)) []window.Span {
	windows, seen := make([]window.Span, 0, count), make(map[window.Span]bool, count)
	add := func(w window.Span) {
		if !w.Empty() && !seen[w] {
			seen[w], windows = true, append(windows, w)
		}
	}
	for i := range count {
		outer, _ := at(i)
		add(outer)
	}
	for i := 0; i < count && n.InnerWindows; i++ {
		_, inner := at(i)
		add(inner)
	}
	return windows
}

// Append appends the columns of a result to values.
func (n *Numbers) Append(values []float64, r *window.Result) []float64 {
	values = append(values, float64(r.Count))
	for i := range r.Estimates {
		values = append(values, n.pickQuantile(&r.Estimates[i].Estimate))
	}
	for _, c := range r.Counts {
		values = append(values, n.Bound.Pick(float64(c.Lower), float64(c.Value), float64(c.Upper)))
	}
	for _, s := range r.Stats {
		values = append(values, n.Bound.Pick(s.Lower.Float64(), s.Value.Float64(), s.Upper.Float64()))
	}
	if n.SumIfWide && len(r.Stats) == 0 {
		values = append(values, math.NaN())
	}
	if r.Histogram != nil {
		for _, c := range r.Histogram.Counts {
			values = append(values, float64(c.Value))
		}
	}
	switch {
	case !n.Extremes:
		return values
	case r.Extremes != nil:
		return append(values, Lower.of(&r.Extremes.Min), Upper.of(&r.Extremes.Max))
	}
	return append(values, r.Min.Float64(), r.Max.Float64())
}

// observe reports the resolutions of a result to Numbers.OnResult.
func (e *Evaluator) observe(resolutions []sketch.Resolution) {
	if e.numbers.OnResult != nil && len(e.query.Quantiles)+len(e.query.Counts) > 0 {
		e.numbers.OnResult(resolutions)
	}
}

// hasOnlyExactValues reports whether all values of acc can have been added one by one. An external histogram
// leaves its sender's sum or explicit buckets, which are layers, or else coarse bins or unknown extremes.
func hasOnlyExactValues(acc *sketch.Accumulator) bool {
	s := acc.Sketch()
	return !s.Layered() && s.Cap() == s.Precision() && s.ExactExtremes()
}

// withoutExtremes keeps Query.Describe from computing the intervals of the minimum and maximum.
type withoutExtremes struct{ *sketch.Accumulator }

func (withoutExtremes) ExactExtremes() bool { return true }

// describeForNumbers computes only those parts of a result that become numbers.
func (e *Evaluator) describeForNumbers(r *window.Result, acc *sketch.Accumulator) {
	if e.numbers.OnExactValues != nil && hasOnlyExactValues(acc) {
		e.numbers.OnExactValues()
	}

	var values window.Distribution = withoutExtremes{acc}
	if e.numbers.Extremes {
		values = acc
	}

	q := e.query
	if e.numbers.SumIfWide {
		q.Stats = nil
	}
	q.Describe(r, values)

	stats := r.Stats
	if len(r.Estimates)+len(r.Counts) > 0 {
		r.Stats = nil // the senders' sum is a good estimate, however wide its interval
		r.Explain(acc, e.merger.precision)
		r.Stats = stats
	}

	if e.numbers.SumIfWide && r.Resolutions != nil {
		var sum window.Result
		window.Query{Stats: e.query.Stats}.Describe(&sum, values)
		r.Stats = sum.Stats
	}

	e.confirmExcludedEdges(r, acc)
	if e.numbers.Bound == Estimate {
		dropUnfoundedQuantiles(r, acc, e.merger.precision)
	}
}

// IsTooFew reports whether a window with count values has too few to locate the quantile q in a comparison.
func IsTooFew(q, count float64) bool {
	const minBeyond = 3 // values on both sides of the quantile
	return count*min(q, 1-q) < minBeyond
}
