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

// maxQuietError is the relative error up to which an estimate needs no note. It admits scale 4, which the 160
// buckets of an OpenTelemetry SDK give for three orders of magnitude. A smaller value would send users who
// have followed the Manual back to it.
const maxQuietError = 0.05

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

// AddResult records a result, as wide only if one of its estimates can be off by more than maxQuietError.
func (w *Widths) AddResult(r *window.Result) {
	isWide := slices.ContainsFunc(r.Estimates, func(e window.QuantileEstimate) bool { return isImprecise(e.Estimate) }) ||
		slices.ContainsFunc(r.Stats, func(s window.StatMeasure) bool { return s.MaxRelativeError > maxQuietError })
	w.addResult(r, isWide || hasImpreciseCount(r))
}

func (w *Widths) addResult(r *window.Result, isWide bool) {
	w.add(r.Resolutions, isWide)
	if isWide && len(r.Resolutions) > 0 && LacksBuckets(r) {
		w.numWithoutBuckets++
	}
}

func isImprecise(e sketch.Estimate) bool { return e.MaxRelativeError > maxQuietError }

// hasImpreciseCount reports whether wide bins have made a count of r imprecise. A threshold that cuts a narrow
// bin does that too, to a small count, but is no reason to change the senders.
func hasImpreciseCount(r *window.Result) bool {
	isImprecise := func(c sketch.Ranks) bool {
		return float64(c.Value-c.Lower) > maxQuietError*float64(c.Lower) || float64(c.Upper-c.Value) > maxQuietError*float64(c.Upper)
	}
	return hasWideBins(r.Resolutions) &&
		(slices.ContainsFunc(r.Counts, func(c window.RangeCount) bool { return isImprecise(c.Ranks) }) ||
			r.Histogram != nil && slices.ContainsFunc(r.Histogram.Counts, isImprecise))
}

// hasWideBins reports whether some values came in bins that may be wider than maxQuietError.
func hasWideBins(resolutions []sketch.Resolution) bool {
	return slices.ContainsFunc(resolutions, func(r sketch.Resolution) bool { return r.Explicit || binWidth(r.Scale) > maxQuietError })
}

// binWidth returns the relative width of a bin of an exponential histogram.
func binWidth(scale int) float64 { return math.Exp2(math.Exp2(float64(-scale))) - 1 }

// Add records a result whose estimates are not at hand, and judges it by the width of its bins. resolutions
// is window.Result.Resolutions.
func (w *Widths) Add(resolutions []sketch.Resolution) { w.add(resolutions, hasWideBins(resolutions)) }

// AddOutliers records a ranking of nodes, as wide only if one of its medians can be off by more than maxQuietError.
func (w *Widths) AddOutliers(o *window.Outliers) {
	w.add(o.Resolutions, isImprecise(o.Median) ||
		slices.ContainsFunc(o.List, func(n window.Outlier) bool { return isImprecise(n.Median) || isImprecise(n.Without) }))
}

func (w *Widths) add(resolutions []sketch.Resolution, isWide bool) {
	w.numResults++
	if !isWide || len(resolutions) == 0 {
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
		w.AddResult(&results[i])
	}
}

// AddCounts is like AddResults, but considers only counts.
func (w *Widths) AddCounts(results []window.Result) {
	for i := range results {
		w.addResult(&results[i], hasImpreciseCount(&results[i]))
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
	percent, _ := strconv.ParseFloat(fmt.Sprintf("%.2g", 100*binWidth(scale)), 64)
	return fmt.Sprintf("at scale %d (bins of %v %%)", scale, percent)
}
