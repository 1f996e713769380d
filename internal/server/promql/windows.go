package promql

import (
	"cmp"
	"sort"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// livenessGapSeconds is how long a series may be silent and still count as live in storage.
	// Until that time has passed, it is unknown whether the series has ended.
	livenessGapSeconds = 150

	// longWindowSeconds is the length from which a window is not adjusted to scrapes in flight. In so
	// long a window, one point more or less does not visibly change a count.
	longWindowSeconds = 2 * 3600
)

// planWindows adapts the windows of an expression's queries to the times at which their senders report.
// It must precede any other use of the windows.
func (v *evaluation) planWindows(queries ...*sketchQuery) error {
	base, now := v.Tiers.Base(), v.Now.Unix()
	movable := v.keepMovable(queries)
	for _, r := range movable {
		v.planArrivals(r) // a remote source reads them while the schedules are inferred
	}

	v.ends = windowEnds{settled: base.Floor(now), arrived: window.MinTime}
	settled := v.ends.settled
	for _, r := range queries {
		span := v.settledSpan(r)
		if span.Empty() || !r.dependsOnSchedule() && !r.mayNeedFitting() {
			continue
		}

		var err error
		if r.reportingSchedule, err = v.inferSchedule(r.resolvedSelector, span); err != nil {
			return err
		}
		if r.dependsOnSchedule() && r.reportingSchedule.cycleSeconds > 0 || r.rateFunction == "irate" {
			settled = v.openSpan().From
		}
	}

	if err := v.fitRateWindows(queries); err != nil {
		return err
	}
	for _, r := range queries {
		v.noteOscillatingCounts(r)
	}

	arrived, err := v.arrivedUntil(movable)
	v.ends = windowEnds{settled: settled, arrived: arrived}
	return err
}

// settledSpan returns the time that all windows of r read, without the buckets that may be incomplete.
func (v *evaluation) settledSpan(r *sketchQuery) window.Span {
	n := v.countWindows(r)
	if n == 0 {
		return window.Span{}
	}
	first, last := v.queryWindow(r, 0), v.queryWindow(r, n-1)

	end := min(last.To, v.openSpan().From)
	return window.Span{From: min(first.From, end-1), To: end}
}

// yieldsCounts reports whether the result of r grows with the number of scrapes in a window.
func (r *sketchQuery) yieldsCounts() bool {
	return r.resultKind == kindCount || r.resultKind == kindSum || r.resultKind == kindDistribution
}

func (r *sketchQuery) hasLongWindow() bool {
	return r.rateFunction != "irate" && ceilSeconds(r.rangeDuration) >= longWindowSeconds
}

// dependsOnSchedule reports whether one scrape more or less visibly changes the result of r.
func (r *sketchQuery) dependsOnSchedule() bool {
	return r.rateFunction == "irate" || r.yieldsCounts() && !r.hasLongWindow()
}

// noteOscillatingCounts tells the user if counts will oscillate, because the window is not a
// multiple of the senders' reporting interval.
func (v *evaluation) noteOscillatingCounts(r *sketchQuery) {
	length := ceilSeconds(r.rangeDuration)
	cycle := r.reportingSchedule.cycleSeconds
	switch {
	case !r.dependsOnSchedule(), cycle <= int64(v.Tiers.Base()):
		return
	case cmp.Or(r.fittedSeconds, length)%cycle == 0, r.rateFunction == "irate" && cycle < length:
		return // the window that is read has whole cycles
	}

	text := func(seconds int64) string { return window.FormatDuration(time.Duration(seconds) * time.Second) }
	how := "in a cycle of " + text(cycle)
	if interval := r.reportingSchedule.intervalSeconds; interval > 0 {
		how = "every " + text(interval)
	}
	v.addInfo("values of %s arrive %s, so counts over %s ripple: "+
		"use a multiple of %[4]s as the window, and set the scrape interval of the data source to %[4]s",
		r.nameAsWritten, how, text(length), text(cycle))
}

// queryWindows returns the time window for each evaluation time of r, with its length as written.
func (v *evaluation) queryWindows(r *sketchQuery) []window.Span {
	if r.matchesNothing {
		return nil
	}

	windows := make([]window.Span, v.countWindows(r))
	for i := range windows {
		windows[i] = v.queryWindow(r, i)
	}
	return windows
}

// countWindows returns how many of the first evaluation times of r have a window. A range query gets no
// windows in the future, which Grafana often requests.
func (v *evaluation) countWindows(r *sketchQuery) int {
	n := r.instants.Len()
	switch {
	case r.matchesNothing:
		return 0
	case n == 1, r.selector.Timestamp != nil:
		return n
	}

	return sort.Search(n, func(i int) bool {
		t := r.applyTimeModifiers(r.instants.At(i))
		return v.Tiers.Base().Floor(t) > v.Now.Unix()
	})
}

// queryWindow returns the window for the ith evaluation time of r.
func (v *evaluation) queryWindow(r *sketchQuery, i int) window.Span {
	length := ceilSeconds(r.rangeDuration)
	switch {
	case r.rangeDuration == 0:
		length = int64(v.Tiers.Base())
	case r.rateFunction == "irate":
		length = min(length, cmp.Or(r.reportingSchedule.cycleSeconds, commonPeriodSeconds))
	}

	end := v.windowEnd(r, r.applyTimeModifiers(r.instants.At(i)))
	return window.Span{From: max(window.MinTime, end-length), To: end}
}
