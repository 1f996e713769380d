package promql

import (
	"context"
	"math"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxHeatMapRows limits the value ranges (rows) of a heat map.
const maxHeatMapRows = 40

// HeatMap is a series of histograms, which the client receives as native histograms. The engine's
// histogram type is not used, because it cannot represent the bin edges of a heat map.
type HeatMap struct {
	Labels     labels.Labels
	Histograms []Histogram
}

// Histogram is the distribution of values at one evaluation time of a heat map.
type Histogram struct {
	T           int64 // Unix milliseconds
	Count, Sum  float64
	Bins        []Bin // non-empty bins in ascending order
	ClosedRight bool
}

// Bin counts the values in [From, To), or in (From, To] if the histogram is ClosedRight.
type Bin struct {
	From, To, Count float64
	row             int // position among all bins of the heat map
}

// planHeatMap returns the sketch query for an expression that evaluates to histograms, or nil for
// any other expression.
func (v *evaluation) planHeatMap(root parser.Expr, at Instants) (*sketchQuery, error) {
	r, err := v.matchRateExpr(root, at, false)
	switch {
	case r == nil || r.resultKind != kindDistribution:
		return nil, err
	case r.classicSuffix != "_bucket":
		return r, nil
	case r.keepsLabel(LeLabel) || !r.leFilter.selectsAll() || v.Upstream != nil:
		return nil, nil
	}
	v.Warn("the result is the histogram of %s, where Prometheus adds up cumulative buckets: for numbers, use sum by (le) or %[1]s_count", r.name)
	return r, nil
}

// evaluateHeatMap runs the sketch query that planHeatMap returned.
func (v *evaluation) evaluateHeatMap(r *sketchQuery, expression string) (*Result, error) {
	if r.estimateOrBound != estimate {
		v.Warn("%s has no effect on a histogram: apply histogram_count, histogram_fraction or histogram_quantile", boundLabel)
		r.estimateOrBound = estimate
	}
	if err := v.setMaxWindowEnd(r); err != nil {
		return nil, err
	}
	edges, closed, err := v.chooseEdges(r)
	if err != nil {
		return nil, err
	}
	groups, err := runSketchQuery(v, r, windowResultCalculator[Histogram, Histogram]{
		query: window.Query{Edges: edges, Closed: closed, Stats: []window.Stat{{Kind: window.Sum}}},
		// Most bins are empty, so only a quarter of them count towards the limit maxPoints.
		reduceResult: r.histogramOf, computeValue: r.applyRateToHistogram, pointsChargedPerValue: 1 + len(edges)/4,
		addWeighted: addHistograms,
	})
	if err != nil {
		return nil, err
	}
	result := new(Result)
	for _, g := range groups {
		m := HeatMap{g.labels, make([]Histogram, len(g.samples))}
		for i, s := range g.samples {
			m.Histograms[i] = s.value
			m.Histograms[i].T = r.instants.At(s.stepIndex)
		}
		result.HeatMaps = append(result.HeatMaps, m)
	}
	var upstreamResult *Result
	if len(groups) == 0 && v.fallBackToUpstream(r, func(ctx context.Context) (found bool, err error) {
		upstreamResult, err = v.forwardToUpstream(ctx, expression, r.instants)
		return hasSeries(upstreamResult.Raw), err
	}) {
		return upstreamResult, nil
	}
	return result, v.ctx.Err()
}

func (r *sketchQuery) histogramOf(result *window.Result) Histogram {
	h := Histogram{Count: float64(result.Count), Sum: r.sumOrMeanStatsOf(result).sumOrMean, ClosedRight: result.Closed == window.ClosedRight}
	least, greatest := extremesOf(result)
	if !h.ClosedRight {
		greatest = math.Nextafter(greatest, math.Inf(1))
	}
	// The query had no bin edges, because the metric was still empty when the edges were chosen.
	// Put all values into one bin.
	if result.Histogram == nil {
		h.Bins = []Bin{{least, greatest, h.Count, 0}}
		return h
	}
	edges := result.Histogram.Edges
	for i, c := range result.Histogram.Counts {
		if c.Value == 0 {
			continue
		}
		from, to := least, greatest
		if i > 0 {
			from = edges[i-1].Float64()
		}
		if i < len(edges) {
			to = edges[i].Float64()
		}
		h.Bins = append(h.Bins, Bin{from, to, float64(c.Value), i})
	}
	return h
}

// applyRateToHistogram scales the counts of h as the expression requires: by its rate function and
// constant factors. If h covers more time than was requested, it also reduces the counts in
// proportion.
func (r *sketchQuery) applyRateToHistogram(h, _ Histogram, w windowWithStoredSpans) Histogram {
	if h.Count == 0 {
		return h
	}
	scale := r.applyRateAndConstantFactors(float64(w.requested.Intersect(w.Outer).Seconds())/float64(w.Outer.Seconds()), w)
	bins := make([]Bin, len(h.Bins)) // copy the bins, because several windows may share h
	for i, b := range h.Bins {
		bins[i] = Bin{b.From, b.To, b.Count * scale, b.row}
	}
	return Histogram{Count: h.Count * scale, Sum: h.Sum * scale, Bins: bins, ClosedRight: h.ClosedRight}
}

// chooseEdges chooses one set of bin edges for all evaluation times, so that the rows of a heat map
// line up. The edges are round numbers that span all values. Classic histograms keep their own
// edges.
func (v *evaluation) chooseEdges(r *sketchQuery) (edges []sketch.Number, closed window.Closed, err error) {
	windows := v.queryWindows(r)
	if len(windows) == 0 {
		return nil, 0, nil
	}
	q := r.storageQuery(window.Query{Bins: maxHeatMapRows, BinScale: window.LogBins, Closed: window.ClosedAuto})
	q.Windows = []window.Span{{From: windows[0].From, To: windows[len(windows)-1].To}}
	end := q.Windows[0].To
	q.OnGap = func(gap *window.Result) error {
		end = max(end, gap.Span.To)
		return nil
	}
	takeEdges := func(part storage.WindowsPart) error {
		if len(part.Results) > 0 && part.Results[0].Histogram != nil {
			edges, closed = part.Results[0].Histogram.Edges, part.Results[0].Closed
		}
		return nil
	}
	if err = v.Source.QueryWindows(v.ctx, q, takeEdges); err == nil && end > q.Windows[0].To {
		// The windows get a share of values that are stored after them.
		q.Windows[0].To, q.OnGap = end, nil
		err = v.Source.QueryWindows(v.ctx, q, takeEdges)
	}
	return edges, closed, ignoreUnknownMetric(err)
}

// selectedBuckets returns the le buckets that a query of x_bucket selects.
func (v *evaluation) selectedBuckets(r *sketchQuery, isRoot bool) ([]leBucket, error) {
	if !r.keepsLabel(LeLabel) && !r.leFilter.selectsAtMostOne() {
		v.Warn("the sum over several le of %s differs from that of Prometheus, unless the senders have exactly these buckets: keep le with sum by (le)", r.nameAsWritten)
	}
	if r.leFilter.hasListedEdges {
		return r.leFilter.listedBuckets, nil
	}
	if !isRoot {
		v.addInfo("dmt chooses the le of %s to fit its values: they may differ from those of Prometheus and of other selectors", r.nameAsWritten)
	}
	edges, _, err := v.chooseEdges(r)
	return r.leFilter.filterEdges(edges), err
}

// bucketSeries computes the x_bucket series of a classic histogram: the number of values up to each
// le.
func (v *evaluation) bucketSeries(r *sketchQuery, isRoot bool) ([]prom.Series, error) {
	buckets, err := v.selectedBuckets(r, isRoot)
	if err != nil || len(buckets) == 0 {
		return nil, err
	}
	groups, err := runSketchQuery(v, r, r.bucketCalculator(buckets))
	var series []prom.Series
	for _, g := range groups {
		if !r.keepsLabel(LeLabel) {
			series = append(series, groupToSeries(g, r.instants, func(counts []float64) (total float64) {
				for _, n := range counts {
					total += n
				}
				return total
			}))
			continue
		}
		builder := labels.NewBuilder(g.labels)
		for i, b := range buckets {
			g.labels = builder.Set(LeLabel, b.leValue).Labels()
			series = append(series, groupToSeries(g, r.instants, func(counts []float64) float64 { return counts[i] }))
		}
	}
	return series, err
}

func (r *sketchQuery) bucketCalculator(buckets []leBucket) windowResultCalculator[[]float64, []float64] {
	calc := windowResultCalculator[[]float64, []float64]{needsFullyCoveredBuckets: r.estimateOrBound != upperBound, pointsChargedPerValue: len(buckets)}
	for _, b := range buckets {
		// Request no count for the +Inf bucket. It equals the total count, which is cheaper to
		// read.
		if b.edge.Infinite() <= 0 {
			calc.query.Counts = append(calc.query.Counts, window.AtMost(b.edge))
		}
	}
	calc.reduceResult = func(result *window.Result) []float64 {
		counts, rest := make([]float64, len(buckets)), result.Counts
		for i, b := range buckets {
			if counts[i] = float64(result.Count); b.edge.Infinite() <= 0 {
				counts[i], rest = r.pickRangeCount(rest[0]), rest[1:]
			}
		}
		return counts
	}
	calc.addWeighted = addBucketCounts
	zeros := make([]float64, len(buckets))
	calc.computeValue = func(outer, inner []float64, w windowWithStoredSpans) []float64 {
		if outer == nil {
			outer = zeros
		}
		if inner == nil {
			inner = zeros
		}
		counts := make([]float64, len(buckets))
		for i := range counts {
			counts[i] = r.prorateCountToWindow(outer[i], inner[i], w)
		}
		return counts
	}
	return calc
}
