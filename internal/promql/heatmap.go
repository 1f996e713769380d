package promql

import (
	"math"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// shown returns what a panel draws of an expression that ends in a histogram.
func (v *evaluation) shown(m *merged) ([]Series, error) {
	if m.part != whole || slices.Contains(m.labels, LeLabel) {
		return v.force(m, nil)
	}
	edges, closed, err := v.edges(m)
	if err != nil || len(edges) == 0 {
		return nil, err
	}
	groups, err := answers(v, m, window.Query{Edges: edges, Closed: closed, Stats: []window.Stat{{Kind: window.Sum}}}, nil, m.histogram)
	var all []Series
	for _, g := range groups {
		all = append(all, Series{Labels: g.labels, Histograms: g.at})
	}
	return all, err
}

func (m *merged) histogram(r *window.Result) *Histogram {
	scale := m.scale(r)
	h := &Histogram{Count: float64(r.Count) * scale, Sum: m.stat(r) * scale, ClosedRight: r.Closed == window.ClosedRight}
	least, greatest := r.Min.Float64(), r.Max.Float64()
	if x := r.Extremes; x != nil {
		least, greatest = lowerEnd(x.Min), upperEnd(x.Max)
	}
	if !h.ClosedRight {
		greatest = math.Nextafter(greatest, math.Inf(1))
	}
	edges := r.Histogram.Edges
	for i, c := range r.Histogram.Counts {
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
		h.Bins = append(h.Bins, Bin{from, to, float64(c.Value) * scale})
	}
	return h
}

// bins bounds the rows of a heat map.
const bins = 40

// edges returns round edges between which all values of the expression's time lie, so that
// all instants have the same rows. For classic histograms they are the senders' edges.
func (v *evaluation) edges(m *merged) ([]sketch.Number, window.Closed, error) {
	ends := v.ends(m)
	if m.nothing || len(ends) == 0 {
		return nil, 0, nil
	}
	q := m.query
	q.Span = window.Span{From: max(window.MinTime, ends[0]-m.window), To: ends[len(ends)-1]}
	q.Bins, q.BinScale, q.Closed = bins, window.LogBins, window.ClosedAuto
	a, err := v.source.Query(v.ctx, q)
	if none, err := unknown(err); none || err != nil || len(a.Results) == 0 || a.Results[0].Histogram == nil {
		return nil, 0, err
	}
	return a.Results[0].Histogram.Edges, a.Results[0].Closed, nil
}

// classic returns the series of a classic histogram: how many values there are up to each le.
func (v *evaluation) classic(m *merged) ([]Series, error) {
	edges, _, err := v.edges(m)
	if err != nil || len(edges) == 0 {
		return nil, err
	}
	var q window.Query
	for _, e := range edges {
		q.Counts = append(q.Counts, window.AtMost(e.Real()))
	}
	cumulative := func(r *window.Result) []float64 {
		counts := make([]float64, 0, len(edges)+1)
		for _, c := range r.Counts {
			counts = append(counts, m.counted(c)*m.scale(r))
		}
		return append(counts, float64(r.Count)*m.scale(r))
	}
	none := slices.Repeat([]float64{absent}, len(edges)+1)
	groups, err := answers(v, m.group(grouping{without: true, names: []string{LeLabel}}), q, none, cumulative)
	if err != nil {
		return nil, err
	}
	if err := v.hold(len(groups) * (len(edges) + 1)); err != nil {
		return nil, err
	}
	var all []Series
	for _, g := range groups {
		for i := range len(edges) + 1 {
			le := "+Inf"
			if i < len(edges) {
				le = strconv.FormatFloat(edges[i].Float64(), 'f', -1, 64)
			}
			s := Series{Labels: sorted(append(slices.Clone(g.labels), window.Label{Name: LeLabel, Value: le})), Values: make([]float64, len(g.at))}
			for k, counts := range g.at {
				s.Values[k] = counts[i]
			}
			all = append(all, s)
		}
	}
	return all, nil
}
