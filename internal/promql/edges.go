package promql

import (
	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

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
