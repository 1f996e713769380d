package promql

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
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

// fitRateWindows sets fittedSeconds. Rates with the same window are fitted alike, so that both sides of a
// ratio read the same scrapes, even if one has too few values to show its schedule.
func (v *evaluation) fitRateWindows(queries []*sketchQuery) error {
	byLength := make(map[int64][]*sketchQuery)
	for _, r := range queries {
		length := ceilSeconds(r.rangeDuration)
		if r.rateFunction == "rate" && r.yieldsCounts() && (!r.hasLongWindow() || length%commonCycleSeconds != 0) {
			byLength[length] = append(byLength[length], r)
		}
	}

	for length, rates := range byLength {
		if err := v.fitAlike(rates, length); err != nil {
			return err
		}
	}
	return nil
}

// fitAlike fits rates whose windows have the given length in seconds.
func (v *evaluation) fitAlike(rates []*sketchQuery, length int64) (err error) {
	base := int64(v.Tiers.Base())
	cycles := make([]observedCycle, len(rates))
	for i, r := range rates {
		if cycles[i], err = v.findCycle(r); err != nil {
			return err
		}
	}
	if !slices.ContainsFunc(cycles, func(c observedCycle) bool { return c.seconds > base && length%c.seconds != 0 }) {
		return nil
	}

	var imported []*sketchQuery
	common := base
	for i, r := range rates {
		isOwn, err := v.hasOwnValues(r.resolvedSelector, cycles[i].until)
		if err != nil {
			return err
		}
		if !isOwn {
			imported = append(imported, r)
			common = lcm(common, cycles[i].seconds)
		}
	}

	if common > base && length%common != 0 {
		for _, r := range imported {
			r.fittedSeconds = length - length%common
		}
	}
	return nil
}

// hasOwnValues reports whether s has values shortly before a time, and they look as if they came from dmt's
// own clients. The origin is not stored, but an imported histogram has coarse buckets or unknown extremes.
func (v *evaluation) hasOwnValues(s *resolvedSelector, until int64) (isOwn bool, _ error) {
	if until == 0 {
		return false, nil
	}
	key := keyOf(s, until)
	if isOwn, ok := v.hasOwnValuesByKey[key]; ok {
		return isOwn, nil
	}

	q := s.storageQuery(window.Query{Quantiles: []float64{0.5}})
	q.Windows = []window.Span{{From: until - commonPeriodSeconds, To: until}}
	err := v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
		for i := range part.Results {
			isOwn = part.Results[i].Extremes == nil && part.Results[i].Resolutions == nil
		}
		return nil
	})

	v.hasOwnValuesByKey[key] = isOwn
	return isOwn, ignoreUnknownMetric(err)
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
