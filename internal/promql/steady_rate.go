package promql

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// The values of a scrape are all stored at its time. With a scrape every 60 s, a window of 135 s thus has
// the values of either 120 s or 180 s. This file *fits* the window of such a rate: it reads only the newest
// whole cycles of the senders, here 120 s, and divides by that time. Prometheus likewise reads only the
// time between the first and the last scrape of a window.
//
// dmt's own clients record the time of each value, so their windows are fitted only if their traffic is periodic.

// commonCycleSeconds is a multiple of all common cycles, so that a long window of such a length needs no
// examination.
const commonCycleSeconds = 600

func (r *sketchQuery) mayNeedFitting() bool {
	isRate := r.rateFunction == "rate" && r.yieldsCounts() && !r.matchesNothing
	return isRate && (!r.hasLongWindow() || ceilSeconds(r.rangeDuration)%commonCycleSeconds != 0)
}

// fitRateWindows sets fittedSeconds. Rates with the same window are fitted alike, so that both sides of a
// ratio read the same scrapes, even if one has too few values to show its cycle.
func (v *evaluation) fitRateWindows(queries []*sketchQuery) {
	cyclesByLength := make(map[int64][]int64)
	for _, r := range queries {
		if r.mayNeedFitting() {
			length := ceilSeconds(r.rangeDuration)
			cyclesByLength[length] = append(cyclesByLength[length], r.reportingSchedule.cycles...)
		}
	}

	base := int64(v.Tiers.Base())
	for _, r := range queries {
		length := ceilSeconds(r.rangeDuration)
		cycle := commonCycle(cyclesByLength[length], base, length)
		if r.mayNeedFitting() && cycle > base && length%cycle != 0 {
			r.fittedSeconds = length - length%cycle
		}
	}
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
