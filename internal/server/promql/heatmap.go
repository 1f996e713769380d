package promql

import (
	"cmp"
	"encoding/json"
	"math"
	"unsafe"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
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
	Raw         json.RawMessage // a sample of the upstream, in place of all fields but T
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
func (v *evaluation) evaluateHeatMap(r *sketchQuery) (*Result, error) {
	if r.estimateOrBound != evaluate.Estimate {
		v.Warn("%s has no effect on a histogram: apply histogram_count, histogram_fraction or histogram_quantile", boundLabel)
		r.estimateOrBound = evaluate.Estimate
	}
	if err := v.planWindows(r); err != nil {
		return nil, err
	}
	if err := v.hold(r.instants.Len() * stepBytes); err != nil {
		return nil, err
	}
	edges, closed, err := v.chooseEdges(r)
	if err != nil {
		return nil, err
	}

	var rowEdges []sketch.Number // of the series that is being visited
	f := newScanReader(v, r, windowResultCalculator[Histogram]{
		scanNeeds: scanNeeds{
			query: window.Query{Edges: edges, Closed: closed, Stats: []window.Stat{{Kind: window.Sum}}}, extremes: true,
			// Most bins are empty, so only a quarter of them count towards the limit maxPoints.
			pointsChargedPerValue: 1 + len(edges)/4,
		},
		summarise:   func(count float64, columns []float64) Histogram { return histogramOf(count, columns, rowEdges, closed) },
		addWeighted: addHistograms,
	})
	result := new(Result)
	err = f.eachSeries(func(s *scannedSeries) error {
		open := &s.numbers.OpenBuckets
		v.warnOpenBuckets(r, open, &f.calculator.query)

		rowEdges = edges
		if open.OnlyWithoutEdges() {
			rowEdges = nil
			v.warnWithoutEdges(r, open)
		}

		samples, err := f.summariseSteps(s, f.firstColumn())
		if err != nil || len(samples) == 0 {
			return err
		}
		m := HeatMap{s.labels, make([]Histogram, len(samples))}
		size := seriesBytes + int(s.labels.ByteSize())
		for i, p := range samples {
			m.Histograms[i] = r.applyRateToHistogram(p.outer, &f.scan.windows[p.stepIndex])
			m.Histograms[i].T = r.instants.At(p.stepIndex)
			size += int(unsafe.Sizeof(Histogram{})) + cap(p.outer.Bins)*int(unsafe.Sizeof(Bin{}))
		}
		result.HeatMaps = append(result.HeatMaps, m)
		return cmp.Or(v.addToPointCount(len(samples)*f.scan.pointsChargedPerValue), v.hold(size))
	})
	return result, cmp.Or(err, v.ctx.Err())
}

// histogramOf converts the columns of a window: its sum, its bins and its extremes.
func histogramOf(count float64, columns []float64, edges []sketch.Number, closed window.Closed) Histogram {
	h := Histogram{Count: count, Sum: columns[0], ClosedRight: closed == window.ClosedRight}
	bins, least, greatest := columns[1:len(columns)-2], columns[len(columns)-2], columns[len(columns)-1]
	if !h.ClosedRight {
		greatest = math.Nextafter(greatest, math.Inf(1))
	}
	// The senders have no bucket edges, or the metric was still empty when the edges were chosen.
	// Put all values into one bin.
	if len(edges) == 0 {
		h.Bins = []Bin{{least, greatest, h.Count, 0}}
		return h
	}
	for i, c := range bins {
		if c == 0 {
			continue
		}
		from, to := least, greatest
		if i > 0 {
			from = edges[i-1].Float64()
		}
		if i < len(edges) {
			to = edges[i].Float64()
		}
		h.Bins = append(h.Bins, Bin{from, to, c, i})
	}
	return h
}

// applyRateToHistogram scales the counts of h as the expression requires: by its rate function and
// constant factors. If h covers more time than was requested, it also reduces the counts in
// proportion.
func (r *sketchQuery) applyRateToHistogram(h Histogram, w *windowWithStoredSpans) Histogram {
	if h.Count == 0 {
		return h
	}
	scale := r.applyRateAndConstantFactors(float64(w.requested.Intersect(w.Outer).Seconds())/float64(w.Outer.Seconds()), w)
	for i := range h.Bins {
		h.Bins[i].Count *= scale
	}
	h.Count, h.Sum = h.Count*scale, h.Sum*scale
	return h
}
