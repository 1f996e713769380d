package promql

import (
	"sort"

	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file turns the numbers of a scan into the samples of one sketchQuery:
//
//  1. Take the numbers of each window, which storage has widened to whole time buckets. This is
//     the "outer" window.
//  2. If needed, also take the "inner" window: the buckets that lie entirely inside the requested
//     window. The true result lies between the inner and the outer result.
//  3. Add an empty sample wherever a label set was live but had no values.
//  4. Correct the windows that cut a gap (gaps.go).

// windowResultCalculator computes one PromQL value for each query window, from summaries of type R.
// The zero value of R stands for a window without data.
type windowResultCalculator[R any] struct {
	scanNeeds
	// summarise receives the columns of a window, from the first of the calculator's own estimates on.
	summarise func(count float64, columns []float64) R
	// computeValue computes the value of one window from two summaries. The first includes the time
	// buckets that the window covers only in part, and the second excludes them. Unless
	// needsFullyCoveredBuckets is set, the first summary is passed twice.
	computeValue func(outer, inner R, w *windowWithStoredSpans) float64
	// addWeighted returns the summary a plus a multiple of the values of b, without modifying either.
	// The weight is between -1 and 1. If it is nil, the values of a gap stay in the gap's last bucket.
	addWeighted func(a, b R, weight float64) R
}

// windowWithStoredSpans is a requested window, together with that window rounded outwards (Outer)
// and inwards (Inner) to stored time buckets.
type windowWithStoredSpans struct {
	requested window.Span
	storage.StoredWindow
}

func (c *windowWithStoredSpans) isWidened() bool { return c.Inner != c.Outer }

// summaryPair holds the summaries of an outer and an inner window.
type summaryPair[R any] struct{ outer, inner R }

// stepSample holds the summaries of one evaluation step, identified by its index.
type stepSample[R any] struct {
	stepIndex int
	summaryPair[R]
}

// seriesFunc computes the result of a sketch query. It is called after all queries of the expression
// have joined their scans.
type seriesFunc func() ([]prom.Series, error)

// scanReader reads the columns of one sketch query from a scan.
type scanReader[R any] struct {
	scan        *scan // not embedded, or each R would get a wrapper for every method of evaluation
	r           *sketchQuery
	calculator  windowResultCalculator[R]
	firstColumn func() int
	hasSamples  bool

	// rowEnds has the end of each window's columns in the current series, by scan.spanIndexes. It is 0
	// for a window without values.
	rowEnds []int
	samples []stepSample[R]
}

func newScanReader[R any](v *evaluation, r *sketchQuery, calc windowResultCalculator[R]) *scanReader[R] {
	f := &scanReader[R]{r: r, calculator: calc}
	f.scan, f.firstColumn = v.joinScan(r, calc.scanNeeds)

	// Any gap that an outer window cuts causes the note, unless gapWeights considers other edges or the senders' interval.
	isAnyGapEnough := calc.addWeighted == nil && !calc.needsFullyCoveredBuckets &&
		r.estimateOrBound == evaluate.Estimate && r.reportingSchedule.intervalSeconds == 0
	f.scan.needsAllGaps = f.scan.needsAllGaps || !isAnyGapEnough
	return f
}

// eachSeries visits the label sets in order, and then adds the notes on the result.
func (f *scanReader[R]) eachSeries(visit func(*scannedSeries) error) error {
	if len(f.scan.requested) == 0 {
		return nil
	}
	noteMissingNodes := f.scan.planMissingNodesNote(f.r, f.scan.requested)
	if err := f.scan.fetch(); err != nil {
		return err
	}
	f.rowEnds, f.samples = make([]int, 2*len(f.scan.windows)+1), make([]stepSample[R], 0, len(f.scan.windows))
	f.scan.numReaders--
	f.scan.numPoints -= f.scan.numValues * max(1, f.calculator.pointsChargedPerValue)
	for i, s := range f.scan.series {
		n := &s.numbers
		width := len(n.Values) / max(1, len(n.Windows))
		for row, w := range n.Windows {
			f.rowEnds[w+1] = (row + 1) * width
		}
		if err := visit(s); err != nil {
			return err
		}
		clear(f.rowEnds)
		if f.scan.numReaders == 0 {
			f.scan.series[i] = nil
			f.scan.heldBytes -= s.sizeBytes
		}
	}
	if f.hasSamples {
		f.scan.noteInexactWindows(f.r, f.scan.windows)
	}
	return noteMissingNodes(f.scan.completeness)
}

// summariseSteps returns the summaries of the series that is being visited, from the given column on.
// The result is valid until the next call.
func (f *scanReader[R]) summariseSteps(s *scannedSeries, column int) (_ []stepSample[R], err error) {
	calc, values, live, samples := &f.calculator, s.numbers.Values, s.live, f.samples[:0]
	width := len(values) / max(1, len(s.numbers.Windows))
	summarise := func(spanIndex int32) (summary R) {
		if end := f.rowEnds[spanIndex]; end > 0 {
			summary = calc.summarise(values[end-width], values[end-width+column:end])
		}
		return summary
	}
	if f.r.dropsEmptyGroups {
		live = nil
	}
	from, to := s.timeBounds()
	step := sort.Search(len(f.scan.requested), func(i int) bool { return f.scan.requested[i].To > from })
	for ; step < len(f.scan.requested) && f.scan.requested[step].From < to; step++ {
		if at := f.scan.spanIndexes[step]; f.rowEnds[at.outer] > 0 {
			outer := summarise(at.outer)
			inner := outer
			if calc.needsFullyCoveredBuckets && at.inner != at.outer {
				inner = summarise(at.inner)
			}
			samples = append(samples, stepSample[R]{step, summaryPair[R]{outer, inner}})
			continue
		}
		for len(live) > 0 && live[0].To <= f.scan.requested[step].From {
			live = live[1:]
		}
		if len(live) > 0 && live[0].From < f.scan.requested[step].To {
			samples = append(samples, stepSample[R]{stepIndex: step})
		}
	}
	if len(s.gaps) > 0 {
		samples, err = f.apportionGaps(s.gaps, column, samples)
	}
	f.hasSamples = f.hasSamples || len(samples) > 0
	return samples, err
}

// computePoints returns the calculator's values for the series that is being visited.
func (f *scanReader[R]) computePoints(s *scannedSeries, column int) ([]prom.FPoint, error) {
	samples, err := f.summariseSteps(s, column)
	if err != nil {
		return nil, err
	}
	points := make([]prom.FPoint, len(samples))
	for i := range samples {
		p := &samples[i]
		points[i] = prom.FPoint{T: f.r.instants.At(p.stepIndex), F: f.calculator.computeValue(p.outer, p.inner, &f.scan.windows[p.stepIndex])}
	}
	return points, f.scan.addToPointCount(len(points))
}

// planFloatSeries returns the function that computes one series for each label set of r.
func planFloatSeries[R any](v *evaluation, r *sketchQuery, calc windowResultCalculator[R]) seriesFunc {
	f := newScanReader(v, r, calc)
	return func() (series []prom.Series, _ error) {
		err := f.eachSeries(func(s *scannedSeries) error {
			v.warnOpenBuckets(r, &s.numbers.OpenBuckets, &calc.query)

			points, err := f.computePoints(s, f.firstColumn())
			if err != nil || len(points) == 0 {
				return err
			}
			return v.appendSeries(&series, s.labels, points)
		})
		return series, err
	}
}
