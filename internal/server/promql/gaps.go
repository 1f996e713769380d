package promql

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
)

// The values of a gap are stored in its last bucket, but were measured at unknown times within it.
// This file corrects the summaries of the windows that cut a gap. An estimate gets the window's
// share of the values. For bounds, the values are added to the outer window and removed from the
// inner one, like those of a partly covered bucket.

// gapValues holds the values of one label set in one gap.
type gapValues struct {
	span               window.Span
	columns            []float64
	hasEstimatedCounts bool
}

// gapShare estimates the fraction of a gap's values that belong to the window w.
func (r *sketchQuery) gapShare(gap, w window.Span, base window.Width) float64 {
	part, interval := gap.Intersect(w), r.reportingSchedule.intervalSeconds
	if part.Empty() {
		return 0
	}
	if interval <= int64(base) || interval > gap.Seconds()/2 || w.Seconds()%interval != 0 {
		return float64(part.Seconds()) / float64(gap.Seconds())
	}
	// Divide the values among the missed scrapes. Spreading them evenly would give a window at the
	// start of the gap both a whole scrape and a part of the next.
	scrapes := (gap.Seconds() + (interval-int64(base))/2) / interval
	last := min(max(gap.From+scrapes*interval, gap.To-int64(base)), gap.To-1)
	scrapesFrom := func(t int64) int64 { return min(scrapes, (last-t+interval)/interval) }
	return float64(scrapesFrom(part.From)-scrapesFrom(part.To)) / float64(scrapes)
}

// gapWeights returns the multiples of a gap's values to add to the outer and the inner window.
func (f *scanReader[R]) gapWeights(gap window.Span, w *windowWithStoredSpans) (outer, inner float64) {
	stored := func(s window.Span) float64 {
		if s.From < gap.To && gap.To <= s.To {
			return 1
		}
		return 0
	}
	switch r := f.r; {
	case r.estimateOrBound == evaluate.Estimate && !f.calculator.needsFullyCoveredBuckets:
		weight := r.gapShare(gap, w.Outer, f.scan.Tiers.Base()) - stored(w.Outer)
		return weight, weight
	case r.estimateOrBound == evaluate.Estimate:
		share := r.gapShare(gap, w.requested, f.scan.Tiers.Base())
		return share - stored(w.Outer), share - stored(w.Inner)
	case gap.Intersect(w.requested) == gap || !gap.Overlaps(w.requested):
		return 0, 0
	}
	return 1 - stored(w.Outer), -stored(w.Inner)
}

// apportionGaps corrects the samples of one label set for its gaps. It adds samples for the steps
// within a gap.
func (f *scanReader[R]) apportionGaps(gaps []gapValues, column int, samples []stepSample[R]) ([]stepSample[R], error) {
	windows, isCut, add := f.scan.windows, false, f.calculator.addWeighted
	indexByStep := make(map[int]int, len(samples))
	for i, s := range samples {
		indexByStep[s.stepIndex] = i
	}
	for _, g := range gaps {
		value := f.calculator.summarise(g.columns[0], g.columns[column:])
		first := sort.Search(len(windows), func(i int) bool { return windows[i].Outer.To > g.span.From })
		for step := first; step < len(windows) && windows[step].Outer.From < g.span.To; step++ {
			outer, inner := f.gapWeights(g.span, &windows[step])
			changes := outer != 0 || inner != 0
			isCut = isCut || changes
			if !changes || add == nil {
				continue
			}
			if g.hasEstimatedCounts && min(outer, inner) < 0 && len(f.calculator.query.Counts) > 0 {
				f.r.subtractsEstimate = true
			}

			i, ok := indexByStep[step]
			if !ok {
				i, indexByStep[step] = len(samples), len(samples)
				samples = append(samples, stepSample[R]{stepIndex: step})
			}
			pair := &samples[i]
			if outer != 0 {
				pair.outer = add(pair.outer, value, outer)
			}
			if inner != 0 {
				pair.inner = add(pair.inner, value, inner)
			}
		}
		if err := f.scan.ctx.Err(); err != nil {
			return nil, err
		}
	}
	if isCut {
		f.scan.addInfo("values of %s arrived after a gap: rates spread them over the gap, quantiles have them at its end, "+
			"and %s allows for any time within it", f.r.name, boundLabel)
	}
	slices.SortFunc(samples, func(a, b stepSample[R]) int { return cmp.Compare(a.stepIndex, b.stepIndex) })
	return samples, nil
}

// The functions below implement windowResultCalculator.addWeighted.

func addCounts(a, b, weight float64) float64 { return max(0, a+weight*b) }

func addFractionCounts(a, b fractionCounts, weight float64) fractionCounts {
	total := addCounts(a.totalCount, b.totalCount, weight)
	return fractionCounts{min(total, addCounts(a.countInRange, b.countInRange, weight)), total}
}

func (r *sketchQuery) addSums(a, b sumOrMeanStats, weight float64) sumOrMeanStats {
	sum := sumOrMeanStats{r.estimateOrBound.AddProduct(a.sumOrMean, weight, b.sumOrMean), addCounts(a.count, b.count, weight), b.worstCaseValue}
	if a.count > 0 {
		sum.worstCaseValue = r.widerBound(a.worstCaseValue, b.worstCaseValue)
	}
	if sum.count == 0 {
		sum.sumOrMean = 0
	} else if math.IsInf(b.sumOrMean, 0) { // an open bound cannot be subtracted
		sum.sumOrMean = b.sumOrMean
	}
	return sum
}

func (r *sketchQuery) addMeans(a, b sumOrMeanStats, weight float64) sumOrMeanStats {
	a.sumOrMean = r.estimateOrBound.AddProduct(0, a.count, a.sumOrMean)
	b.sumOrMean = r.estimateOrBound.AddProduct(0, b.count, b.sumOrMean)
	mean := r.addSums(a, b, weight)
	if mean.count > 0 {
		mean.sumOrMean = r.estimateOrBound.Divide(mean.sumOrMean, mean.count)
	}
	return mean
}

func (r *sketchQuery) addQuantileBounds(a, b quantileBounds, weight float64) quantileBounds {
	if weight < 0 {
		a.count = addCounts(a.count, b.count, weight)
		return a
	}
	if a.count+a.unreadCount == 0 {
		a.extreme = b.extreme
	}
	a.unreadCount, a.extreme = a.unreadCount+b.count, r.widerBound(a.extreme, b.extreme)
	return a
}

// widerBound returns the lesser of two lower bounds, or the greater of two upper bounds.
func (r *sketchQuery) widerBound(a, b float64) float64 {
	return r.estimateOrBound.Pick(min(a, b), 0, max(a, b))
}

func addHistograms(a, b Histogram, weight float64) Histogram {
	bins := slices.Clone(a.Bins)
	for _, bin := range b.Bins {
		// Match bins by row, because the first and the last row end at each histogram's own extremes.
		i, found := slices.BinarySearchFunc(bins, bin, func(x, y Bin) int { return x.row - y.row })
		if !found {
			bins = slices.Insert(bins, i, Bin{bin.From, bin.To, 0, bin.row})
		}
		bins[i] = Bin{min(bins[i].From, bin.From), max(bins[i].To, bin.To), addCounts(bins[i].Count, bin.Count, weight), bin.row}
	}
	bins = slices.DeleteFunc(bins, func(b Bin) bool { return b.Count == 0 })
	return Histogram{Count: addCounts(a.Count, b.Count, weight), Sum: a.Sum + weight*b.Sum, Bins: bins, ClosedRight: b.ClosedRight}
}
