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

// OpenBucketsManual is the section of the manual on values in a bucket that lacks an edge.
const OpenBucketsManual = "docs/histograms.md#values-outside-the-buckets"

// explicitScale stands in for the scale of histograms with explicit buckets, which have none. It
// sorts before every real scale.
const explicitScale = math.MinInt

// Widths builds a note that explains why some query results have wide intervals. To do so, it
// counts the values of those results by histogram scale. The zero value is ready for use.
type Widths struct {
	numResults, numWideResults int
	// the counts are floats, because overlapping windows could overflow an integer
	valueCountByScale map[int]float64

	numWithoutBuckets int // wide results that have only histograms without buckets
}

// LacksBuckets reports whether nothing bounds any value of r, because all came in histograms without
// buckets and extremes.
func LacksBuckets(r *window.Result) bool {
	return r.Extremes != nil && r.Extremes.Min.OpenAbove && r.Extremes.Max.OpenBelow
}

func (w *Widths) addResult(r *window.Result) {
	w.Add(r.Resolutions)
	if len(r.Resolutions) > 0 && LacksBuckets(r) {
		w.numWithoutBuckets++
	}
}

// Add records one result. resolutions is nil unless the result has a wide interval.
func (w *Widths) Add(resolutions []sketch.Resolution) {
	w.numResults++
	if len(resolutions) == 0 {
		return
	}
	w.numWideResults++
	if w.valueCountByScale == nil {
		w.valueCountByScale = make(map[int]float64)
	}
	for _, r := range resolutions {
		if r.Explicit {
			r.Scale = explicitScale
		}
		w.valueCountByScale[r.Scale] += float64(r.Count)
	}
}

// AddResults records each of the results.
func (w *Widths) AddResults(results []window.Result) {
	for i := range results {
		w.addResult(&results[i])
	}
}

// AddCounts is like AddResults, but ignores quantiles. It treats a result as wide only if one of
// its counts is inexact.
func (w *Widths) AddCounts(results []window.Result) {
	for i := range results {
		r := &results[i]
		if slices.ContainsFunc(r.Counts, func(c window.RangeCount) bool { return !c.Exact() }) ||
			r.Histogram != nil && slices.ContainsFunc(r.Histogram.Counts, func(c sketch.Ranks) bool { return !c.Exact() }) {
			w.addResult(r)
		} else {
			w.Add(nil)
		}
	}
}

// Wide reports whether any result has a wide interval.
func (w *Widths) Wide() bool { return w.numWideResults > 0 }

// Line explains the wide intervals in one line. It is empty if there are none.
func (w *Widths) Line() string {
	if w.numWithoutBuckets == 0 {
		return w.resolutionsLine()
	}

	const advice = "came in histograms without buckets, so their distribution is unknown: " +
		"enable buckets in the senders, see " + OpenBucketsManual
	if w.numWithoutBuckets == w.numResults {
		return "the values " + advice
	}
	return fmt.Sprintf("%s; in %d of them, the values %s", w.resolutionsLine(), w.numWithoutBuckets, advice)
}

func (w *Widths) resolutionsLine() string {
	switch w.numWideResults {
	case 0:
		return ""
	case w.numResults:
		return fmt.Sprintf("wide intervals: of the values, %s; see %s", w.formatPercentByResolution(), Manual)
	}
	return fmt.Sprintf("wide intervals in %d of %d results: of their values, %s; see %s", w.numWideResults, w.numResults, w.formatPercentByResolution(), Manual)
}

// formatPercentByResolution lists the percentage of values at each resolution, coarsest first.
func (w *Widths) formatPercentByResolution() string {
	scales, total := slices.Sorted(maps.Keys(w.valueCountByScale)), 0.0
	for _, scale := range scales {
		total += w.valueCountByScale[scale]
	}
	parts := make([]string, len(scales))
	for i, scale := range scales {
		verb := ""
		if i == 0 {
			verb = " came"
		}
		parts[i] = formatPercent(w.valueCountByScale[scale]/total, len(scales) == 1) + verb + " " + describeScale(scale)
	}
	return strings.Join(parts, ", ")
}

// formatPercent formats a fraction as a percentage. It never rounds to 0 %, and rounds to 100 %
// only if isWhole is true.
func formatPercent(fraction float64, isWhole bool) string {
	switch {
	case fraction < 0.001:
		return "under 0.1 %"
	case fraction > 0.999 && !isWhole:
		return "over 99.9 %"
	}
	return strings.TrimSuffix(strconv.FormatFloat(100*fraction, 'f', 1, 64), ".0") + " %"
}

// describeScale describes a histogram scale and the width of its bins.
func describeScale(scale int) string {
	if scale == explicitScale {
		return "in explicit buckets"
	}
	if scale < 0 {
		return fmt.Sprintf("at scale %d (bins of %d octaves)", scale, 1<<min(-scale, 30))
	}
	percent, _ := strconv.ParseFloat(fmt.Sprintf("%.2g", 100*(math.Exp2(math.Exp2(float64(-scale)))-1)), 64)
	return fmt.Sprintf("at scale %d (bins of %v %%)", scale, percent)
}
