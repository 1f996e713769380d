package promql

import (
	"slices"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
)

// The values of a scrape are all stored at its time. With a scrape every 60 s, a window of 135 s thus has
// the values of either 120 s or 180 s. This file *fits* the window of such a rate: it reads only the newest
// whole cycles of the senders, here 120 s, and divides by that time. Prometheus likewise reads only the
// time between the first and the last scrape of a window.
//
// dmt's own clients record the time of each value, so their windows are never fitted.

// commonCycleSeconds is a multiple of all common cycles, so that a long window of such a length needs no
// examination.
const commonCycleSeconds = 600

func (r *sketchQuery) mayNeedFitting() bool {
	isRate := r.rateFunction == "rate" && r.yieldsCounts() && !r.matchesNothing
	return isRate && (!r.hasLongWindow() || ceilSeconds(r.rangeDuration)%commonCycleSeconds != 0)
}

// fitRateWindows sets fittedSeconds. Rates with the same window are fitted alike, so that both sides of a
// ratio read the same scrapes, even if one has too few values to show its cycle.
func (v *evaluation) fitRateWindows(queries []*sketchQuery) error {
	ratesByLength := make(map[int64][]*sketchQuery)
	for _, r := range queries {
		if r.mayNeedFitting() {
			length := ceilSeconds(r.rangeDuration)
			ratesByLength[length] = append(ratesByLength[length], r)
		}
	}

	for length, rates := range ratesByLength {
		if err := v.fitRates(rates, length); err != nil {
			return err
		}
	}
	return nil
}

// fitRates fits those of some rates that read no exact values. All have windows of the given length.
func (v *evaluation) fitRates(rates []*sketchQuery, length int64) error {
	// Looking for exact values costs a read, and most windows have whole cycles anyway.
	base := int64(v.Tiers.Base())
	isCut := func(cycle int64) bool { return base < cycle && cycle < length && length%cycle != 0 }
	if !slices.ContainsFunc(rates, func(r *sketchQuery) bool { return slices.ContainsFunc(r.reportingSchedule.cycles, isCut) }) {
		return nil
	}

	var external []*sketchQuery
	var cycles []int64
	for _, r := range rates {
		n := v.countWindows(r)
		if n == 0 {
			continue
		}

		span := window.Span{From: v.queryWindow(r, 0).From, To: v.queryWindow(r, n-1).To}
		isExact, err := v.hasExactValues(r.resolvedSelector, span)
		if err != nil {
			return err
		}
		if !isExact {
			external = append(external, r)
			cycles = append(cycles, r.reportingSchedule.cycles...)
		}
	}

	if cycle := commonCycle(cycles, base, length); isCut(cycle) {
		for _, r := range external {
			r.fittedSeconds = length - length%cycle
		}
	}
	return nil
}

// hasExactValues reports whether a job or a sampled node of s has values in a span, and no external histogram.
func (v *evaluation) hasExactValues(s *resolvedSelector, span window.Span) (bool, error) {
	windows := []window.Span{span}
	if isExact, err := v.readsExactValues(s, nil, windows); err != nil || isExact {
		return isExact, err
	}

	// A job can have senders of both kinds.
	sample, err := v.sampleNodes(s, span.To)
	if err != nil || len(sample) == 0 {
		return false, err
	}
	return v.readsExactValues(s, sample, windows)
}

// readsExactValues reports whether one of the listed nodes of s has values in some window, and no external
// histogram there. If nodes is nil, it examines each job as a whole instead.
func (v *evaluation) readsExactValues(s *resolvedSelector, nodes []string, windows []window.Span) (bool, error) {
	// Without an estimate, only the counts of the sketches would be read.
	q := s.storageQuery(window.Query{GroupBy: s.senderLabels(), Quantiles: []float64{0.5}})
	q.Windows = windows
	if nodes != nil {
		q.Query.Nodes, q.Query.NodeSyntax = nodes, window.LiteralNodes
		q.Query.ByNode = true
	}

	var found atomic.Bool
	_, err := v.Source.QueryNumbers(v.ctx, q, evaluate.Numbers{
		OnSeries:      func(evaluate.Series) error { return nil },
		OnExactValues: func() { found.Store(true) },
	})
	return found.Load(), ignoreUnknownMetric(err)
}

// commonCycle returns the least common multiple of base and the cycles. It leaves out the longer cycles
// with which the result would exceed the limit.
func commonCycle(cycles []int64, base, limit int64) int64 {
	common := base
	for _, cycle := range slices.Sorted(slices.Values(cycles)) {
		if both := lcm(common, cycle); both <= limit {
			common = both
		}
	}
	return common
}

// fitWindows shortens the windows of r in place, if r is fitted.
func (r *sketchQuery) fitWindows(windows []window.Span) []window.Span {
	if r.fittedSeconds > 0 {
		for i, w := range windows {
			windows[i].From = max(w.From, w.To-r.fittedSeconds)
		}
	}
	return windows
}
