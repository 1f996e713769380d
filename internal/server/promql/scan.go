package promql

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// scanNeeds describes the numbers that a sketch query needs for each window.
type scanNeeds struct {
	query    window.Query // its estimates and method
	extremes bool
	// needsFullyCoveredBuckets asks for the inner window too, which lacks the time buckets that the
	// requested window covers only in part.
	needsFullyCoveredBuckets bool
	pointsChargedPerValue    int // weight of one window in the limit maxPoints; 0 means 1
}

// scan is one storage query. The sketch queries of an expression share it if they have the same series,
// windows and result labels, as the two sides of x_sum / x_count do.
type scan struct {
	*evaluation
	scanNeeds                     // of all readers together
	key              string       // equal for queries that may share a scan
	first            *sketchQuery // any reader, for the selector
	labelPlan        resultLabelPlan
	requested        []window.Span
	numReaders       int      // that have not finished
	needsLiveSet     bool     // a reader has results for series without values
	needsAllGaps     bool     // otherwise one gap that a window cuts is enough, for the note
	mergedUnitLabels []string // the series of a reader are merged afterwards, whatever their values of these

	// The other fields are set by fetch.
	windows      []windowWithStoredSpans
	spanIndexes  []summaryPair[int32] // of each window, plus 1; 0 stands for an empty window
	series       []*scannedSeries     // sorted by labels
	completeness *window.Completeness
	numValues    int // windows and gaps with values, in all series
}

// scannedSeries holds the numbers of one label set.
type scannedSeries struct {
	labels  labels.Labels
	numbers evaluate.Series
	gaps    []gapValues
	live    spanset.Set // complete only in the windows without values

	emptyTime spanset.Set // caches scan.findEmptyTime; nil until then
	sizeBytes int         // held until the last reader has visited the series
}

// timeBounds encloses the windows with values and the live spans of s.
func (s *scannedSeries) timeBounds() (from, to int64) {
	from, to = window.MaxTime, window.MinTime
	if n := len(s.live); n > 0 {
		from, to = s.live[0].From, s.live[n-1].To
	}
	for _, i := range s.numbers.Windows {
		from, to = min(from, s.numbers.Spans[i].From), max(to, s.numbers.Spans[i].To)
	}
	return from, to
}

// scanKey identifies the rows that r reads, apart from their time, and the labels of its results.
func (r *sketchQuery) scanKey(plan resultLabelPlan) string {
	return fmt.Sprint(r.seriesKey(), plan, r.estimateOrBound, r.quantileMethod(), r.resultKind == kindPresence, r.rangeDuration == 0)
}

// joinScan adds the needs of r to a scan. Once all queries have joined, firstColumn returns the position
// of r's estimates, which must be of one kind if the scan is shared.
func (v *evaluation) joinScan(r *sketchQuery, needs scanNeeds) (s *scan, firstColumn func() int) {
	plan, requested, own := v.planResultLabels(r), r.fitWindows(v.queryWindows(r)), &needs.query
	key := r.scanKey(plan)
	at := slices.IndexFunc(v.scans, func(s *scan) bool {
		return s.key == key && s.windows == nil && slices.Equal(s.requested, requested) &&
			len(s.query.Counts)+len(own.Counts) <= window.MaxCounts && len(s.query.Stats)+len(own.Stats) <= window.MaxStats
	})
	if at < 0 {
		s = &scan{evaluation: v, key: key, first: r, labelPlan: plan, requested: requested}
		s.query = window.Query{GroupBy: plan.groupBy, ByNode: len(plan.nodeLabelNames) > 0, Edges: own.Edges, Closed: own.Closed}
		at, v.scans = len(v.scans), append(v.scans, s)
	}
	s = v.scans[at]
	q, before := &s.query, s.query
	q.Quantiles, q.Method = append(q.Quantiles, own.Quantiles...), cmp.Or(q.Method, own.Method)
	q.Counts, q.Stats = append(q.Counts, own.Counts...), append(q.Stats, own.Stats...)
	s.extremes, s.needsLiveSet = s.extremes || needs.extremes, s.needsLiveSet || !r.dropsEmptyGroups
	s.needsFullyCoveredBuckets = s.needsFullyCoveredBuckets || needs.needsFullyCoveredBuckets
	s.pointsChargedPerValue += max(1, needs.pointsChargedPerValue)
	s.mergedUnitLabels = lists.AppendMissing(s.mergedUnitLabels, v.unitLabelsMergedByEngine(r)...)
	s.numReaders++
	return s, func() int {
		switch {
		case len(own.Quantiles) > 0:
			return 1 + len(before.Quantiles)
		case len(own.Counts) > 0:
			return 1 + len(q.Quantiles) + len(before.Counts)
		case len(own.Stats) > 0:
			return 1 + len(q.Quantiles) + len(q.Counts) + len(before.Stats)
		}
		return 0
	}
}

// fetch runs the storage query, unless another reader has done so.
func (s *scan) fetch() error {
	if s.windows != nil {
		return nil
	}
	// Each reader later replaces its share of these points by those that it computes.
	countValues := func(n int) error {
		s.numValues += n
		return s.addToPointCount(n * s.pointsChargedPerValue)
	}
	byLabels := make(map[string]*scannedSeries)
	// seriesOf returns the series of a result, and declares the memory that the caller is about to add to it.
	seriesOf := func(group []window.Label, node string, addedBytes int) (*scannedSeries, error) {
		l := s.labelPlan.labelsOf(group, node)
		key := string(l.Bytes(nil))
		series := byLabels[key]
		if series == nil {
			series = &scannedSeries{labels: l}
			byLabels[key] = series
			addedBytes += scannedSeriesBytes + 2*len(key)
		}
		series.sizeBytes += addedBytes
		return series, s.hold(addedBytes)
	}
	var last evaluate.Series
	var units []string // of the series that are merged afterwards
	r := s.first
	n := evaluate.Numbers{Bound: r.estimateOrBound, ExcludeEdges: true, Extremes: s.extremes, InnerWindows: s.needsFullyCoveredBuckets}
	n.OmitOutages = r.estimateOrBound == evaluate.Estimate
	n.OnResult, n.OnSeries = s.wideIntervals.Add, func(numbers evaluate.Series) error {
		series, err := seriesOf(numbers.Labels, numbers.Node, 4*cap(numbers.Windows)+8*cap(numbers.Values))
		if err != nil {
			return err
		}
		if series.numbers.Windows != nil {
			return errNodesCollide
		}
		series.numbers, last = numbers, numbers
		if !slices.Equal(units, numbers.Units) && s.mergesUnitOf(series.labels) {
			units = lists.SortedSet(append(units, numbers.Units...))
		}
		points := len(numbers.Windows) * len(s.requested) / max(len(s.requested), len(numbers.Spans)) // without inner windows
		return countValues(points)
	}
	q := r.storageQuery(s.query)
	q.Windows = s.requested
	q.GroupKey = s.labelPlan.groupKeyFunc()
	q.OnlyCutGaps, q.OnlyOneGap = true, !s.needsAllGaps
	if r.resultKind != kindPresence {
		q.OnGap = func(result *window.Result) error {
			values := n.Append(nil, result)
			series, err := seriesOf(result.Labels, result.Node, gapBytes+8*cap(values))
			isEstimated := slices.ContainsFunc(result.Counts, func(c window.RangeCount) bool { return !c.Exact() })
			series.gaps = append(series.gaps, gapValues{result.Span, values, isEstimated})
			return cmp.Or(err, countValues(1))
		}
	}
	fetchLiveGroups := s.planLiveGroups(func(group []window.Label) spanset.Set {
		return s.findEmptyTime(byLabels[string(s.labelPlan.labelsOf(group, window.AllNodes).Bytes(nil))])
	})
	a, err := s.Source.QueryNumbers(s.ctx, q, n)
	if err := ignoreUnknownMetric(err); err != nil {
		s.numPoints, s.numValues = s.numPoints-s.numValues*s.pointsChargedPerValue, 0 // the upstream may answer instead
		return err
	}
	s.completeness = a.Completeness
	if err := s.checkUnits(lists.SortedSet(append(units, a.Units...))); err != nil {
		return err
	}
	s.setWindows(a.Windows, last.Spans)
	isFull := len(q.Query.GroupBy) == 0 && !q.Query.ByNode && len(last.Windows) == len(last.Spans) &&
		!slices.ContainsFunc(s.spanIndexes, func(i summaryPair[int32]) bool { return i.outer == 0 })
	if !isFull {
		live, err := fetchLiveGroups()
		if err != nil {
			return err
		}
		for _, l := range live {
			series, err := seriesOf(l.Labels, l.Node, liveSpanBytes*len(l.Spans))
			if err != nil {
				return err
			}
			series.live = spanset.AddAll(series.live, l.Spans)
		}
	}
	s.series = slices.SortedFunc(maps.Values(byLabels), func(a, b *scannedSeries) int { return labels.Compare(a.labels, b.labels) })
	return nil
}

// mergesUnitOf reports whether the engine merges a series with others that may have another unit.
func (s *scan) mergesUnitOf(series labels.Labels) bool {
	keepsApart := func(label string) bool { return !slices.Contains(s.mergedUnitLabels, label) && series.Has(label) }
	return len(s.mergedUnitLabels) > 0 && !slices.ContainsFunc(unitLabels, keepsApart)
}

// checkUnits rejects merged units that are known to differ, and warns of others. The number of values has no unit.
func (s *scan) checkUnits(units []string) error {
	q := &s.query
	if !s.extremes && len(q.Quantiles)+len(q.Counts)+len(q.Stats)+len(q.Edges) == 0 {
		return nil
	}

	if err := plot.CheckUnits(s.first.name, units); err != nil {
		return &Error{Message: textmatch.WithoutField(err.Error(), "metric"), Execution: true}
	}
	s.Warnings = lists.AppendMissing(s.Warnings, plot.UnitWarnings(s.first.name, units)...)
	return nil
}

// setWindows maps the requested windows to the spans of the results. Both arguments may be empty.
func (s *scan) setWindows(stored []storage.StoredWindow, spans []window.Span) {
	indexes := make(map[window.Span]int32, len(spans))
	for i, span := range spans {
		indexes[span] = int32(i + 1)
	}
	s.windows, s.spanIndexes = make([]windowWithStoredSpans, len(s.requested)), make([]summaryPair[int32], len(s.requested))
	for i, w := range s.requested {
		s.windows[i].requested = w
	}
	for i, w := range stored {
		s.windows[i].StoredWindow, s.spanIndexes[i] = w, summaryPair[int32]{indexes[w.Outer], indexes[w.Inner]}
	}
}

// findEmptyTime returns the requested windows in which a series has no values. The series is nil if it has none at all.
func (s *scan) findEmptyTime(series *scannedSeries) spanset.Set {
	if series == nil {
		return spanset.Set{s.requestedSpan()}
	}
	if series.emptyTime != nil {
		return series.emptyTime
	}

	hasValues := make([]bool, len(series.numbers.Spans)+1)
	for _, i := range series.numbers.Windows {
		hasValues[i+1] = true
	}

	empty := spanset.Set{}
	for step, at := range s.spanIndexes {
		if int(at.outer) >= len(hasValues) || !hasValues[at.outer] { // a series with only gaps has no spans
			empty = spanset.Add(empty, s.requested[step])
		}
	}
	series.emptyTime = empty
	return empty
}

func (s *scan) requestedSpan() window.Span {
	return window.Span{From: s.requested[0].From, To: s.requested[len(s.requested)-1].To}
}

// planLiveGroups returns a function that reads the times at which each label set was live, with or without
// values. It reads nothing if the scan has no use for them. Only that function calls need.
func (s *scan) planLiveGroups(need func([]window.Label) spanset.Set) func() ([]storage.LiveGroup, error) {
	if !s.needsLiveSet {
		return func() ([]storage.LiveGroup, error) { return nil, nil }
	}
	span := s.requestedSpan()
	filter := s.first.storageFilter(span)
	if since := s.Now.Unix() - livenessGapSeconds; s.first.rangeDuration == 0 && span.To > since {
		filter.PendingSince, filter.Span.From = since, min(span.From, since)
	}
	ctx, groupBy, byNode := s.ctx, s.query.GroupBy, s.query.ByNode
	if !byNode { // the labels of a group do not tell whether it has a node without values
		filter.LiveNeed = need
	}
	return startIfRemote(s.evaluation, func() ([]storage.LiveGroup, error) { return s.Source.LiveGroups(ctx, filter, groupBy, byNode) })
}
