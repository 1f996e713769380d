package display

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Manual is the section of the manual on wide intervals.
const Manual = "docs/histograms.md#narrowing-an-interval"

// explicitScale is the key of explicit buckets. It sorts before every scale.
const explicitScale = math.MinInt

// Widths collects the resolutions behind the wide intervals of any number of results. The
// zero value is empty.
type Widths struct {
	results, wide int
	values        map[int]float64 // by scale; overlapping windows could overflow an integer
}

// Add counts one result. Its resolutions are nil unless it has a wide interval.
func (w *Widths) Add(resolutions []sketch.Resolution) {
	if w.results++; len(resolutions) == 0 {
		return
	}
	if w.wide++; w.values == nil {
		w.values = make(map[int]float64)
	}
	for _, r := range resolutions {
		if r.Explicit {
			r.Scale = explicitScale
		}
		w.values[r.Scale] += float64(r.Count)
	}
}

// AddResults counts results.
func (w *Widths) AddResults(results []window.Result) {
	for i := range results {
		w.Add(results[i].Resolutions)
	}
}

// AddCounts is AddResults for output that shows only counts and histograms: a result whose
// counts are all exact is not wide, whatever its quantiles are.
func (w *Widths) AddCounts(results []window.Result) {
	for i := range results {
		r := &results[i]
		if slices.ContainsFunc(r.Counts, func(c window.RangeCount) bool { return !c.Exact() }) ||
			r.Histogram != nil && slices.ContainsFunc(r.Histogram.Counts, func(c sketch.Ranks) bool { return !c.Exact() }) {
			w.Add(r.Resolutions)
		} else {
			w.Add(nil)
		}
	}
}

// Wide reports whether any result has a wide interval.
func (w *Widths) Wide() bool { return w.wide > 0 }

// Line explains the wide intervals in one line. It is empty if there are none.
func (w *Widths) Line() string {
	switch w.wide {
	case 0:
		return ""
	case w.results:
		return fmt.Sprintf("wide intervals: of the values, %s; see %s", w.shares(), Manual)
	}
	return fmt.Sprintf("wide intervals in %d of %d results: of their values, %s; see %s", w.wide, w.results, w.shares(), Manual)
}

// shares lists the resolutions, coarsest first.
func (w *Widths) shares() string {
	scales, total := slices.Sorted(maps.Keys(w.values)), 0.0
	for _, scale := range scales {
		total += w.values[scale]
	}
	parts := make([]string, len(scales))
	for i, scale := range scales {
		verb := ""
		if i == 0 {
			verb = " came"
		}
		parts[i] = share(w.values[scale]/total, len(scales) == 1) + verb + " " + resolution(scale)
	}
	return strings.Join(parts, ", ")
}

// share never rounds a part to none or to all.
func share(part float64, all bool) string {
	switch {
	case part < 0.001:
		return "under 0.1 %"
	case part > 0.999 && !all:
		return "over 99.9 %"
	}
	return strings.TrimSuffix(strconv.FormatFloat(100*part, 'f', 1, 64), ".0") + " %"
}

// resolution names a scale with the width of its bins.
func resolution(scale int) string {
	if scale == explicitScale {
		return "in explicit buckets"
	}
	if scale < 0 {
		return fmt.Sprintf("at scale %d (bins of %d octaves)", scale, 1<<min(-scale, 30))
	}
	percent, _ := strconv.ParseFloat(fmt.Sprintf("%.2g", 100*(math.Exp2(math.Exp2(float64(-scale)))-1)), 64)
	return fmt.Sprintf("at scale %d (bins of %v %%)", scale, percent)
}
