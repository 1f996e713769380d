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

// heatMapRows bounds the rows of a heat map.
const heatMapRows = 40

// HeatMap is a series of native histograms. Its edges are round numbers, or those of classic
// senders, which the engine's histograms cannot have.
type HeatMap struct {
	Labels     labels.Labels
	Histograms []Histogram
}

// Histogram is one instant of a heat map.
type Histogram struct {
	T           int64 // Unix milliseconds
	Count, Sum  float64
	Bins        []Bin // that are not empty, ascending
	ClosedRight bool
}

// Bin has the values in [From, To), or in (From, To] with ClosedRight.
type Bin struct{ From, To, Count float64 }

// planHeatMap returns the read of an expression whose value is histograms, or else nil.
func (v *evaluation) planHeatMap(root parser.Expr, at Instants) (*read, error) {
	r, err := v.matchAmount(root, at, false)
	switch {
	case r == nil || r.quantity != distribution:
		return nil, err
	case r.suffix != "_bucket":
		return r, nil
	case r.keeps(LeLabel) || !r.buckets.all() || v.Upstream != nil:
		return nil, nil
	}
	v.Warn("the result is the histogram of %s, where Prometheus adds up cumulative buckets: for numbers, use sum by (le) or %[1]s_count", r.name)
	return r, nil
}

// heatMapResult evaluates the read of planHeatMap.
func (v *evaluation) heatMapResult(r *read, expression string) (*Result, error) {
	if r.bound != estimate {
		v.Warn("%s has no effect on a histogram: apply histogram_count, histogram_fraction or histogram_quantile", boundLabel)
		r.bound = estimate
	}
	if err := v.settle(r); err != nil {
		return nil, err
	}
	edges, closed, err := v.edgesOf(r)
	if err != nil {
		return nil, err
	}
	groups, err := evaluateRead(v, r, measure[Histogram, Histogram]{
		query:   window.Query{Edges: edges, Closed: closed, Stats: []window.Stat{{Kind: window.Sum}}},
		reading: r.histogramOf, value: r.scaledHistogram, size: 1 + len(edges)/4, // most bins are empty
	})
	if err != nil {
		return nil, err
	}
	result := new(Result)
	for _, g := range groups {
		m := HeatMap{g.labels, make([]Histogram, len(g.samples))}
		for i, s := range g.samples {
			m.Histograms[i] = s.value
			m.Histograms[i].T = r.at.At(s.instant)
		}
		result.HeatMaps = append(result.HeatMaps, m)
	}
	var theirs *Result
	if len(groups) == 0 && v.fallBack(r, func(ctx context.Context) (found bool, err error) {
		theirs, err = v.forward(ctx, expression, r.at)
		return hasSeries(theirs.Raw), err
	}) {
		return theirs, nil
	}
	return result, v.ctx.Err()
}

func (r *read) histogramOf(result *window.Result) Histogram {
	h := Histogram{Count: float64(result.Count), Sum: r.statisticOf(result).value, ClosedRight: result.Closed == window.ClosedRight}
	least, greatest := extremesOf(result)
	if !h.ClosedRight {
		greatest = math.Nextafter(greatest, math.Inf(1))
	}
	if result.Histogram == nil { // the first values arrived after the edges were chosen
		h.Bins = []Bin{{least, greatest, h.Count}}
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
		h.Bins = append(h.Bins, Bin{from, to, float64(c.Value)})
	}
	return h
}

// scaledHistogram gives a widened window its share of each bin.
func (r *read) scaledHistogram(h, _ Histogram, w coverage) Histogram {
	if h.Count == 0 {
		return h
	}
	scale := r.scaled(float64(w.asked.Intersect(w.Outer).Seconds())/float64(w.Outer.Seconds()), w)
	bins := make([]Bin, len(h.Bins)) // the reading may serve several windows
	for i, b := range h.Bins {
		bins[i] = Bin{b.From, b.To, b.Count * scale}
	}
	return Histogram{Count: h.Count * scale, Sum: h.Sum * scale, Bins: bins, ClosedRight: h.ClosedRight}
}

// edgesOf returns round edges between which all values of r lie, so that all instants have the
// same rows. For classic histograms they are the senders' edges.
func (v *evaluation) edgesOf(r *read) (edges []sketch.Number, closed window.Closed, err error) {
	windows := v.windowsOf(r)
	if len(windows) == 0 {
		return nil, 0, nil
	}
	q := r.query(window.Query{Bins: heatMapRows, BinScale: window.LogBins, Closed: window.ClosedAuto})
	q.Windows = []window.Span{{From: windows[0].From, To: windows[len(windows)-1].To}}
	err = v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
		if len(part.Results) > 0 && part.Results[0].Histogram != nil {
			edges, closed = part.Results[0].Histogram.Edges, part.Results[0].Closed
		}
		return nil
	})
	return edges, closed, ignoreUnknown(err)
}

// bucketsOf returns the buckets that a read of x_bucket selects.
func (v *evaluation) bucketsOf(r *read, root bool) ([]bucket, error) {
	if !r.keeps(LeLabel) && !r.buckets.single() {
		v.Warn("the sum over several le of %s differs from that of Prometheus, unless the senders have exactly these buckets: keep le with sum by (le)", r.written)
	}
	if r.buckets.listed {
		return r.buckets.named, nil
	}
	if !root {
		v.inform("dmt chooses the le of %s to fit its values: they may differ from those of Prometheus and of other selectors", r.written)
	}
	edges, _, err := v.edgesOf(r)
	return r.buckets.among(edges), err
}

// bucketSeries returns the series of a classic histogram: the number of values up to each le.
func (v *evaluation) bucketSeries(r *read, root bool) ([]prom.Series, error) {
	buckets, err := v.bucketsOf(r, root)
	if err != nil || len(buckets) == 0 {
		return nil, err
	}
	groups, err := evaluateRead(v, r, r.bucketMeasure(buckets))
	var series []prom.Series
	for _, g := range groups {
		if !r.keeps(LeLabel) {
			series = append(series, seriesOf(g, r.at, func(counts []float64) (total float64) {
				for _, n := range counts {
					total += n
				}
				return total
			}))
			continue
		}
		builder := labels.NewBuilder(g.labels)
		for i, b := range buckets {
			g.labels = builder.Set(LeLabel, b.label).Labels()
			series = append(series, seriesOf(g, r.at, func(counts []float64) float64 { return counts[i] }))
		}
	}
	return series, err
}

func (r *read) bucketMeasure(buckets []bucket) measure[[]float64, []float64] {
	m := measure[[]float64, []float64]{needsInner: r.bound != upperBound, size: len(buckets)}
	for _, b := range buckets {
		if b.edge.Infinite() <= 0 { // the count needs only the headers of sketches
			m.query.Counts = append(m.query.Counts, window.AtMost(b.edge))
		}
	}
	m.reading = func(result *window.Result) []float64 {
		counts, rest := make([]float64, len(buckets)), result.Counts
		for i, b := range buckets {
			if counts[i] = float64(result.Count); b.edge.Infinite() <= 0 {
				counts[i], rest = r.countIn(rest[0]), rest[1:]
			}
		}
		return counts
	}
	zeros := make([]float64, len(buckets))
	m.value = func(outer, inner []float64, w coverage) []float64 {
		if outer == nil {
			outer = zeros
		}
		if inner == nil {
			inner = zeros
		}
		counts := make([]float64, len(buckets))
		for i := range counts {
			counts[i] = r.counted(outer[i], inner[i], w)
		}
		return counts
	}
	return m
}
