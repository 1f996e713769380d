package promql

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/querymem"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file runs the storage queries for one sketchQuery:
//
//  1. Query all windows. Storage widens each window to whole time buckets, which gives the
//     "outer" window.
//  2. If needed, also query the "inner" window: the buckets that lie entirely inside the requested
//     window. The true result lies between the inner and the outer result.
//  3. Add an empty sample wherever a label set was live but had no values.
//  4. Correct the windows that cut a gap (gaps.go).

// maxEstimatesPerQuery limits the total number of estimates that one storage query requests, over
// all its windows. It is below the store's own limit.
const maxEstimatesPerQuery = 400_000

// windowResultCalculator computes one PromQL value, of type V, for each query window. To save
// memory, it first reduces each storage result to a small summary of type R. The zero value of R
// stands for a window without data.
type windowResultCalculator[R, V any] struct {
	query                    window.Query
	reduceResult             func(*window.Result) R
	needsFullyCoveredBuckets bool
	// computeValue computes the value of one window from two summaries. The first includes the time
	// buckets that the window covers only in part, and the second excludes them. Unless
	// needsFullyCoveredBuckets is set, the first summary is passed twice.
	computeValue          func(outer, inner R, w windowWithStoredSpans) V
	pointsChargedPerValue int // weight of one computed value in the limit maxPoints; 0 means 1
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

func (c windowWithStoredSpans) isWidened() bool { return c.Inner != c.Outer }

// stepSample is the value at one evaluation step, identified by its index.
type stepSample[T any] struct {
	stepIndex int
	value     T
}

// labelGroup holds the samples of one label set, in time order.
type labelGroup[T any] struct {
	labels  labels.Labels
	samples []stepSample[T]
	gaps    []gapSummary[T]
}

// groupsByLabels holds the samples of each label set, keyed by the serialised labels.
type groupsByLabels[T any] map[string]*labelGroup[T]

func (all groupsByLabels[T]) getOrCreate(l labels.Labels) *labelGroup[T] {
	key := string(l.Bytes(nil))
	if all[key] == nil {
		all[key] = &labelGroup[T]{labels: l}
	}
	return all[key]
}

// runSketchQuery runs r, and returns the samples of each label set that has any, sorted by labels.
func runSketchQuery[R, V any](v *evaluation, r *sketchQuery, calc windowResultCalculator[R, V]) ([]labelGroup[V], error) {
	requested := v.queryWindows(r)
	if len(requested) == 0 {
		return nil, nil
	}
	plan := v.planResultLabels(r)
	calc.query.GroupBy, calc.query.ByNode = plan.groupBy, len(plan.nodeLabelNames) > 0
	outer := windowFetcher[R, V]{evaluation: v, calculator: calc, labelPlan: plan, groups: make(groupsByLabels[R])}
	outer.readsGaps = r.resultKind != kindPresence
	if err := outer.fetchWindows(r, requested); err != nil {
		return nil, err
	}
	windows := make([]windowWithStoredSpans, len(requested))
	for i := range windows {
		windows[i] = windowWithStoredSpans{requested[i], outer.storedWindows[i]}
	}
	inner, err := outer.fetchFullyCoveredBuckets(r, windows)
	if err != nil {
		return nil, err
	}
	if err := outer.addEmptySamplesForLiveSeries(r, windows); err != nil {
		return nil, err
	}
	var list []labelGroup[V]
	for _, key := range slices.Collect(maps.Keys(outer.groups)) {
		g, err := outer.computeGroupValues(r, outer.groups[key], inner[key], windows)
		if err != nil {
			return nil, err
		}
		if len(g.samples) > 0 {
			list = append(list, g)
		}
		delete(outer.groups, key)
	}
	slices.SortFunc(list, func(a, b labelGroup[V]) int { return labels.Compare(a.labels, b.labels) })
	if len(list) > 0 {
		v.noteInexactWindows(r, windows)
	}
	return list, v.noteMissingNodes(r, requested, outer.completeness)
}

// computeGroupValues computes one label set's value in each window, by calling computeValue. The
// summaries in outer include partly covered time buckets, and the summaries in inner exclude them.
// A nil inner means no data.
func (f *windowFetcher[R, V]) computeGroupValues(r *sketchQuery, outer, inner *labelGroup[R],
	windows []windowWithStoredSpans,
) (g labelGroup[V], err error) {
	var rest []stepSample[R]
	if inner != nil {
		rest = inner.samples
	}
	f.pairs = slices.Grow(f.pairs[:0], len(outer.samples))
	for _, s := range outer.samples {
		within, w := s.value, windows[s.stepIndex]
		if f.calculator.needsFullyCoveredBuckets && w.isWidened() {
			for len(rest) > 0 && rest[0].stepIndex < s.stepIndex {
				rest = rest[1:]
			}
			if within = *new(R); len(rest) > 0 && rest[0].stepIndex == s.stepIndex {
				within = rest[0].value
			}
		}
		f.pairs = append(f.pairs, stepSample[summaryPair[R]]{s.stepIndex, summaryPair[R]{s.value, within}})
	}
	if len(outer.gaps) > 0 {
		if f.pairs, err = f.apportionGaps(r, outer.gaps, f.pairs, windows); err != nil {
			return g, err
		}
	}
	g.labels, g.samples = outer.labels, make([]stepSample[V], len(f.pairs))
	for i, s := range f.pairs {
		g.samples[i] = stepSample[V]{s.stepIndex, f.calculator.computeValue(s.value.outer, s.value.inner, windows[s.stepIndex])}
	}
	return g, nil
}

// windowFetcher queries storage for a list of windows, and collects the reduced result of each
// window and label set.
type windowFetcher[R, V any] struct {
	*evaluation
	calculator    windowResultCalculator[R, V]
	labelPlan     resultLabelPlan
	groups        groupsByLabels[R]
	storedWindows []storage.StoredWindow // each requested window, rounded to stored time buckets
	completeness  *window.Completeness
	readsGaps     bool
	pairs         []stepSample[summaryPair[R]] // buffer of computeGroupValues
}

func (f *windowFetcher[R, V]) fetchWindows(r *sketchQuery, windows []window.Span) error {
	q := r.storageQuery(f.calculator.query)
	q.GroupKey = f.labelPlan.groupKeyFunc()
	f.storedWindows = make([]storage.StoredWindow, len(windows))
	first := 0
	if f.readsGaps {
		q.OnGap = func(result *window.Result) error {
			g := f.groups.getOrCreate(f.labelPlan.labelsOf(result.Labels, result.Node))
			g.gaps = append(g.gaps, gapSummary[R]{result.Span, f.calculator.reduceResult(result), first, first + len(q.Windows)})
			return f.addToPointCount(max(1, f.calculator.pointsChargedPerValue))
		}
	}
	for q.Windows = range slices.Chunk(windows, maxEstimatesPerQuery/max(1, q.Query.Estimates())) {
		err := f.Source.QueryWindows(f.ctx, q, func(part storage.WindowsPart) error {
			copy(f.storedWindows[first:], part.Windows)
			f.completeness = part.Completeness
			f.noteUnitsAndWideIntervals(r, q.Query, &part.Answer)
			return f.addStorageResults(part, first)
		})
		if err := ignoreUnknownMetric(err); err != nil {
			return err
		}
		first += len(q.Windows)
	}
	return nil
}

// addStorageResults adds each result to the samples of its label set, at the step of its window.
// Windows that were widened to the same span share one result. The steps of this part are numbered
// from first.
func (f *windowFetcher[R, V]) addStorageResults(part storage.WindowsPart, first int) error {
	var g *labelGroup[R]
	var next int
	for i := range part.Results {
		result := &part.Results[i]
		if i == 0 || result.Node != part.Results[i-1].Node || !slices.Equal(result.Labels, part.Results[i-1].Labels) {
			g, next = f.groups.getOrCreate(f.labelPlan.labelsOf(result.Labels, result.Node)), 0
			if len(g.samples) > 0 && g.samples[len(g.samples)-1].stepIndex >= first {
				return errNodesCollide
			}
		}
		for next < len(part.Windows) && part.Windows[next].Outer != result.Span {
			next++
		}
		if next == len(part.Windows) {
			return fmt.Errorf("the store returned a result for %v, which is not a requested window", result.Span)
		}
		reduced, before := f.calculator.reduceResult(result), len(g.samples)
		for ; next < len(part.Windows) && part.Windows[next].Outer == result.Span; next++ {
			g.samples = append(g.samples, stepSample[R]{first + next, reduced})
		}
		if err := f.addToPointCount((len(g.samples) - before) * max(1, f.calculator.pointsChargedPerValue)); err != nil {
			return err
		}
	}
	return f.memory.Need(querymem.Points, len(f.groups), seriesBytes)
}

// fetchFullyCoveredBuckets queries the windows again, this time without the partly covered time
// buckets at their ends. It skips windows that have no such buckets.
func (f *windowFetcher[R, V]) fetchFullyCoveredBuckets(r *sketchQuery, windows []windowWithStoredSpans) (groupsByLabels[R], error) {
	var spans []window.Span
	var stepIndexes []int
	for i, w := range windows {
		if w.isWidened() && !w.Inner.Empty() {
			spans, stepIndexes = append(spans, w.Inner), append(stepIndexes, i)
		}
	}
	if !f.calculator.needsFullyCoveredBuckets || len(spans) == 0 || len(f.groups) == 0 {
		return nil, nil
	}
	// Do not count the results of this second query against maxPoints. They are temporary, and
	// never outnumber the results of the first query.
	savedNumPoints := f.numPoints
	f.numPoints = 0
	defer func() { f.numPoints = savedNumPoints }()
	inner := windowFetcher[R, V]{evaluation: f.evaluation, calculator: f.calculator, labelPlan: f.labelPlan, groups: make(groupsByLabels[R])}
	if err := inner.fetchWindows(r, spans); err != nil {
		return nil, err
	}
	for _, g := range inner.groups {
		// Discard the result if storage had to widen this window too. Its fine buckets have then
		// expired since the first query.
		g.samples = slices.DeleteFunc(g.samples, func(s stepSample[R]) bool {
			return inner.storedWindows[s.stepIndex].Inner != inner.storedWindows[s.stepIndex].Outer
		})
		for i := range g.samples {
			g.samples[i].stepIndex = stepIndexes[g.samples[i].stepIndex]
		}
	}
	return inner.groups, nil
}

// addEmptySamplesForLiveSeries adds an empty sample for each window in which a label set was live
// but had no values.
func (f *windowFetcher[R, V]) addEmptySamplesForLiveSeries(r *sketchQuery, windows []windowWithStoredSpans) error {
	q := f.calculator.query
	span := window.Span{From: windows[0].requested.From, To: windows[len(windows)-1].requested.To}
	if r.dropsEmptyGroups || len(q.GroupBy) == 0 && !q.ByNode && len(f.groups.getOrCreate(f.labelPlan.labelsOf(nil, "")).samples) == len(windows) {
		return nil
	}
	filter := r.storageFilter(span)
	if since := f.Now.Unix() - livenessGapSeconds; r.rangeDuration == 0 && span.To > since {
		filter.PendingSince, filter.Span.From = since, min(span.From, since)
	}
	live, err := f.Source.LiveGroups(f.ctx, filter, q.GroupBy, q.ByNode)
	if err := cmp.Or(err, f.memory.Need(querymem.Points, len(live), seriesBytes)); err != nil {
		return err
	}
	for _, l := range live {
		g := f.groups.getOrCreate(f.labelPlan.labelsOf(l.Labels, l.Node))
		present, spans := len(g.samples), l.Spans
		for i, next := 0, 0; i < len(windows) && len(spans) > 0 && present < len(windows); i++ {
			for len(spans) > 0 && spans[0].To <= windows[i].requested.From {
				spans = spans[1:]
			}
			if next < present && g.samples[next].stepIndex == i {
				next++
			} else if len(spans) > 0 && spans[0].From < windows[i].requested.To {
				g.samples = append(g.samples, stepSample[R]{stepIndex: i})
			}
		}
		if err := f.addToPointCount((len(g.samples) - present) * max(1, f.calculator.pointsChargedPerValue)); err != nil {
			return err
		}
		if len(g.samples) > present {
			slices.SortFunc(g.samples, func(a, b stepSample[R]) int { return cmp.Compare(a.stepIndex, b.stepIndex) })
		}
	}
	return nil
}

// noteUnitsAndWideIntervals warns if a result mixes units, and records whether its certified
// intervals are wide.
func (v *evaluation) noteUnitsAndWideIntervals(r *sketchQuery, q window.Query, a *window.Answer) {
	if len(a.Units) > 0 {
		v.Warn("%s mixes the units %s: select one with unit=%q, or group by unit", r.name, strings.Join(a.Units, ", "), a.Units[0])
	}
	if len(q.Quantiles) > 0 {
		v.wideIntervals.AddResults(a.Results)
	} else if len(q.Counts) > 0 {
		v.wideIntervals.AddCounts(a.Results)
	}
}
