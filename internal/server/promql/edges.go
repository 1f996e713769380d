package promql

import (
	"cmp"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// chooseEdges chooses one set of bin edges for all evaluation times, so that the rows of a heat map
// line up. The edges are round numbers that span all values. Classic histograms keep their own
// edges.
func (v *evaluation) chooseEdges(r *sketchQuery) (edges []sketch.Number, closed window.Closed, err error) {
	h, closed, err := v.surveyValues(r, maxHeatMapRows)
	return h.Edges, closed, err
}

// surveyValues returns a histogram of all values of r, with about the given number of bins.
func (v *evaluation) surveyValues(r *sketchQuery, bins int) (h sketch.Histogram, closed window.Closed, err error) {
	windows := v.queryWindows(r)
	if len(windows) == 0 {
		return h, 0, nil
	}
	q := r.storageQuery(window.Query{Bins: bins, BinScale: window.LogBins, Closed: window.ClosedAuto})
	q.Windows = []window.Span{{From: windows[0].From, To: windows[len(windows)-1].To}}
	end := q.Windows[0].To
	q.OnGap = func(gap *window.Result) error {
		end = max(end, gap.Span.To)
		return nil
	}
	takeEdges := func(part storage.WindowsPart) error {
		if len(part.Results) > 0 && part.Results[0].Histogram != nil {
			h, closed = *part.Results[0].Histogram, part.Results[0].Closed
		}
		return nil
	}
	if err = v.Source.QueryWindows(v.ctx, q, takeEdges); err == nil && end > q.Windows[0].To {
		// The windows get a share of values that are stored after them.
		q.Windows[0].To, q.OnGap = end, nil
		err = v.Source.QueryWindows(v.ctx, q, takeEdges)
	}
	return h, closed, ignoreUnknownMetric(err)
}

// groupEdges holds the finite bucket edges of a query's results.
type groupEdges struct {
	byLabels map[string][]float64 // the senders' edges, by serialised result labels
	chosen   []float64            // the edges of results without recorded ones
	all      []float64            // the union of both
}

// findGroupEdges returns the senders' edges for each result of r, and chooses edges for the others.
func (v *evaluation) findGroupEdges(r *sketchQuery, isRoot bool) (groupEdges, error) {
	e, windows := groupEdges{byLabels: make(map[string][]float64)}, v.queryWindows(r)
	if len(windows) == 0 {
		return e, nil
	}
	plan, filter := v.planResultLabels(r), r.storageFilter(window.Span{From: windows[0].From, To: windows[len(windows)-1].To})
	if len(plan.nodeLabelNames) > 0 {
		filter.Labels = append(filter.Labels, match.Present(match.Node))
	}
	filter.DistinctLabels = append([]string{}, plan.groupBy...)

	fewestEdges := math.MaxInt
	var memoryErr error
	err := v.Source.BucketEdges(v.ctx, filter, func(s storage.Series, edges []float64) {
		if len(e.all) > layout.MaxEdges || memoryErr != nil {
			return
		}
		fewestEdges = min(fewestEdges, len(edges))
		var group []window.Label
		if len(plan.groupBy) > 0 {
			group = s.Metric.Group(plan.groupBy)
		}
		key := string(plan.labelsOf(group, s.Node).Bytes(nil))
		before, isKnown := e.byLabels[key]
		e.byLabels[key], e.all = layout.Union(edges, before), layout.Union(edges, e.all)

		added := 8 * (len(e.byLabels[key]) - len(before))
		if !isKnown {
			added += groupEdgesBytes + len(key)
		}
		memoryErr = v.hold(added)
	})
	err = cmp.Or(err, memoryErr)

	isComplete := len(e.all) > 0 && len(e.all) <= layout.MaxEdges
	for _, edges := range e.byLabels {
		isComplete = isComplete && len(edges) > 0
	}
	if r.warningForOtherEdges != "" && err == nil {
		differ := !isComplete || fewestEdges < len(e.all)
		if !differ {
			differ, err = v.hasNodeWithFewerEdges(filter, len(e.all))
		}
		if differ {
			v.Warn("%s", r.warningForOtherEdges)
		}
	}
	if err != nil || isComplete {
		e.chosen = e.all // a widened window may include a series from outside the span
		return e, err
	}
	if !isRoot {
		v.addInfo("dmt chooses the le of %s to fit its values: they may differ from those of Prometheus and of other selectors",
			r.nameAsWritten)
	}
	chosen, closed, err := v.chooseEdges(r)
	if err == nil && closed == window.ClosedRight && len(chosen) > maxHeatMapRows/2 {
		// The edges of the non-empty buckets may have been thinned. Only at those are counts exact.
		var h sketch.Histogram
		h, _, err = v.surveyValues(r, layout.MaxEdges/2)
		if !slices.ContainsFunc(h.Below, func(c sketch.Ranks) bool { return !c.Exact() }) {
			chosen = h.Edges
		}
	}
	for _, edge := range chosen {
		e.chosen = append(e.chosen, edge.Float64())
	}
	if e.all = layout.Union(e.all, e.chosen); len(e.all) > layout.MaxEdges {
		v.Warn("the senders of %s have too many different le, so dmt shows only some: select fewer series", r.nameAsWritten)
		e.byLabels, e.all = nil, e.chosen
	}
	return e, err
}

// hasNodeWithFewerEdges reports whether a series has fewer than n edges in f.Span, or at one of its ends. The edges of
// a metric are the union over its nodes and over the span, so they hide both kinds of difference.
func (v *evaluation) hasNodeWithFewerEdges(f storage.Filter, n int) (found bool, _ error) {
	f.Labels = append(slices.Clip(f.Labels), match.Present(match.Node))

	// Each read returns only a union. The whole span shows a node that never had all edges, even if it lived only in
	// the middle. The two ends show a node that has changed its edges.
	firstSecond := window.Span{From: f.Span.From, To: f.Span.From + 1}
	lastSecond := window.Span{From: f.Span.To - 1, To: f.Span.To}
	for _, span := range []window.Span{f.Span, firstSecond, lastSecond} {
		f.Span = span
		err := v.Source.BucketEdges(v.ctx, f, func(_ storage.Series, edges []float64) {
			found = found || len(edges) > 0 && len(edges) < n // an idle series has none
		})
		if found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// selectBuckets returns the indexes of the buckets that the result with the given labels has.
func (e groupEdges) selectBuckets(l labels.Labels, buckets []leBucket) (indexes []int) {
	edges := e.byLabels[string(l.Bytes(nil))]
	if len(edges) == 0 {
		edges = e.chosen
	}
	for i, b := range buckets {
		if _, found := slices.BinarySearch(edges, b.edge.Float64()); found || len(edges) == len(e.all) || b.leValue == infLabel {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// planBucketSeries plans the x_bucket series of a classic histogram: the number of values up to each
// le.
func (v *evaluation) planBucketSeries(r *sketchQuery, isRoot bool) (_ seriesFunc, err error) {
	if !r.keepsLabel(LeLabel) && !r.leFilter.selectsAtMostOne() {
		v.Warn("the sum over several le of %s differs from that of Prometheus, unless the senders have exactly these buckets: "+
			"keep le with sum by (le)", r.nameAsWritten)
	}
	var edges groupEdges
	buckets := r.leFilter.listedBuckets
	if !r.leFilter.hasListedEdges {
		edges, err = v.findGroupEdges(r, isRoot)
		buckets = r.leFilter.filterEdges(edges.all)
	}
	if err != nil || len(buckets) == 0 {
		return func() ([]prom.Series, error) { return nil, nil }, err
	}
	calc, offsets := r.countCalculator(), make([]int, len(buckets))
	for i, b := range buckets {
		offsets[i] = len(calc.query.Counts)
		if b.edge.Infinite() <= 0 {
			calc.query.Counts = append(calc.query.Counts, window.AtMost(b.edge))
		}
	}
	calc.pointsChargedPerValue = len(buckets)
	f := newScanReader(v, r, calc)
	return func() (series []prom.Series, _ error) {
		err := f.eachSeries(func(s *scannedSeries) error {
			open := &s.numbers.OpenBuckets
			indexes := edges.selectBuckets(s.labels, buckets)
			if open.OnlyWithoutEdges() && !r.leFilter.hasListedEdges {
				// Edges of dmt's choice would suggest a distribution. Prometheus has only +Inf.
				indexes = slices.DeleteFunc(indexes, func(i int) bool { return buckets[i].leValue != infLabel })
				v.warnWithoutEdges(r, open)
			}

			for k, i := range indexes {
				v.warnCutOpenBuckets(r, open, buckets[i].edge.Float64())

				column := 0 // the +Inf bucket has the total count
				if buckets[i].edge.Infinite() <= 0 {
					column = f.firstColumn() + offsets[i]
				}
				points, err := f.computePoints(s, column)
				switch {
				case err != nil || len(points) == 0:
					return err
				case r.keepsLabel(LeLabel):
					err = v.appendSeries(&series, labels.NewBuilder(s.labels).Set(LeLabel, buckets[i].leValue).Labels(), points)
				case k == 0:
					err = v.appendSeries(&series, s.labels, points)
				default:
					for n, p := range points {
						series[len(series)-1].Floats[n].F += p.F
					}
				}
				if err != nil {
					return err
				}
			}
			return nil
		})
		return series, err
	}, nil
}
