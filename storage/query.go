package storage

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/accpool"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Query evaluates a validated query with an absolute span. The result reflects exactly the entries
// up to its AppliedIndex. A query that finds no data returns an Answer without results.
//
// It returns window.ErrUnknownMetric for a metric that has no values, a *window.InputError if the
// query exceeds a limit on memory, rows, groups or points, and a *DamagedError if it needs a
// corrupt record. Memory use depends on the size of the result, not on the rows read.
func (db *DB) Query(ctx context.Context, q window.Query) (window.Answer, error) {
	return db.runQuery(ctx, &queryExecution{query: q})
}

// runQuery opens a snapshot and evaluates the query of s, which must be unused.
func (db *DB) runQuery(ctx context.Context, s *queryExecution) (window.Answer, error) {
	if err := s.openSnapshot(ctx, db); err != nil {
		return window.Answer{}, err
	}
	defer s.close()
	s.readsFleetRows = s.nodeMatcher.All() && !s.query.ByNode && !s.query.Weighs() && s.acceptsAllNodes()
	s.maxRows = db.queryLimits.maxRows
	if s.outlierNodeSketches != nil {
		s.outlierNodeSketches.precision = s.cluster.Precision
	}
	if err := fileops.Guard(s.run); err != nil {
		return window.Answer{}, err
	}
	return s.buildResponse(), nil
}

// openSnapshot opens the snapshot for the query. The caller closes it.
func (s *queryExecution) openSnapshot(ctx context.Context, db *DB) error {
	var err error
	s.query = db.resolveNodePatterns(ctx, s.query)
	if s.nodeMatcher, err = s.query.NodeMatcher(); err != nil {
		return err
	}
	sel, err := window.ParseSelector(string(s.query.Metric))
	if err != nil {
		return err
	}
	var conditions []LabelCondition
	if s.explicitWindows != nil {
		conditions = s.explicitWindows.Labels
	}
	if s.view, err = db.openSelectorView(ctx, sel, s.query.Quarantined, conditions...); err != nil {
		return err
	}
	s.ctx, s.coarseSpans = ctx, s.snapshotState.coarseSpans.forName(sel.Name())
	if ids, ok := s.nodeMatcher.Exact(); ok {
		s.explicitNodes = slices.DeleteFunc(s.lookUpNodes(ids), func(n uint32) bool { return !s.isNodeSelected(n) })
		s.explicitNodeSet = newNodeSet(s.explicitNodes)
	}
	return nil
}

// resolveSpan sets s.alignedWindow to the query's span, widened to whole retained buckets.
func (s *queryExecution) resolveSpan() error {
	err := s.checkMetricKnown()
	if err == nil && s.readsFleetRows {
		s.lowResolutionSpans, err = s.findLowResolutionSpans()
	}
	switch {
	case err != nil:
	case s.query.Span.IsAll():
		err = s.narrowAllTimeToData()
	default:
		s.span = s.newFinestTierFinder().alignOutward(s.query.Span)
		err = s.checkAlignment()
	}
	s.alignedWindow = s.span
	return err
}

// run evaluates the query and appends to s.results.
func (s *queryExecution) run() error {
	if err := s.resolveSpan(); err != nil {
		return err
	}
	if s.explicitWindows != nil {
		s.resolveWindows()
	}
	merged := s.alignedWindow
	if s.query.Rolls() {
		if err := s.planWindows(); err != nil {
			return err
		}
		for i := range s.slidingWindowScans {
			merged.From = min(merged.From, s.slidingWindowScans[i].subwindows[0].From)
		}
	}
	read := merged
	if before, ok := s.query.WindowBefore(s.alignedWindow); ok {
		if before = s.newFinestTierFinder().alignOutward(before); !before.Empty() {
			read.From = before.From
		}
	}
	targets, err := s.chooseMetricsOrTotals(read, s.explicitNodeSet)
	if err != nil {
		return err
	}
	groups, err := s.groupMetricsByLabels(targets)
	if err != nil {
		return err
	}
	for i := range groups {
		if err := s.selectNodesInSpan(&groups[i], merged); err != nil {
			return err
		}
	}
	if err := s.findConflictingUnits(groups); err != nil {
		return err
	}
	if err := s.sendResponseMetadata(groups); err != nil {
		return err
	}
	for i := range groups {
		err := s.evaluateGroup(&groups[i])
		if err == nil && s.explicitWindows != nil && len(s.results)*s.query.Estimates() >= s.db.queryBatching.maxEstimatesPerResponsePart {
			err = s.sendWindowResults()
		}
		if err != nil {
			return err
		}
	}
	return s.sendGaps()
}

// evaluateGroup computes the results for one group of metrics.
func (s *queryExecution) evaluateGroup(g *resultGroup) error {
	s.currentResultGroup = g
	switch {
	case s.query.ByNode:
		return s.evaluateByNode()
	case s.query.Weighs():
		return s.evaluateWeighted()
	}
	return s.evaluateAllNodesMerged()
}

// checkAlignment enforces window.Strict: it rejects a span that splits a retained bucket or has
// expired. Query validation cannot do this, because it knows only the base width.
func (s *queryExecution) checkAlignment() error {
	requested := s.query.Span
	if s.query.Align != window.Strict || s.span == requested {
		return nil
	}
	e := &window.InputError{Field: "from", Reason: window.ReasonNotAligned}
	t := requested.From
	if !s.span.Empty() && s.span.From == t {
		e.Field, t = "to", requested.To
	}
	tiers, cutoffs := s.cluster.Tiers, s.retentionCutoffs()
	if t < cutoffs[len(cutoffs)-1] {
		e.Message = fmt.Sprintf("%s is not kept any more, the oldest kept is %s", window.FormatTime(t), window.FormatTime(cutoffs[len(cutoffs)-1]))
		return e
	}
	e.Message = fmt.Sprintf("%s lies inside a bucket of %s, the finest kept for that time", window.FormatTime(t), tiers[s.newFinestTierFinder().finestTier(t)].Width)
	for _, c := range s.coarseSpans {
		if c.splitsBucket(t) {
			e.Message = fmt.Sprintf("%s lies inside a bucket of %s, and some values have no finer timestamp", window.FormatTime(t), c.Width)
		}
	}
	return e
}

// buildResponse returns the results so far, with the metadata of the query.
func (s *queryExecution) buildResponse() window.Answer {
	span := s.alignedWindow
	if !span.Empty() && s.explicitWindows == nil {
		span.From = s.firstWindowStart()
	}
	merged := s.rowsMerged
	if s.streamer != nil {
		merged = s.streamer.expectedRowCount
	}
	steps := s.query.Steps(s.newFinestTierFinder().splitsBucket)
	return window.Answer{
		Metric: s.query.Metric, Asked: s.query.Span, Span: span, Read: s.query.Read,
		Method: s.query.Method, Vote: s.query.Vote, MaxShare: s.query.MaxShare,
		AppliedIndex: s.index, BucketsMerged: merged, Results: s.results, Completeness: s.completeness,
		Quarantines: s.countQuarantines(span), Units: s.conflictingUnits, Zone: steps.Zone.Name, UTCUntil: steps.UTCUntil(s.alignedWindow),
	}
}

// resultGroup holds the metrics that share the values of the query's GroupBy labels, and so are
// merged together.
type resultGroup struct {
	labels         []window.Label    // empty if the query has no GroupBy
	metrics        []*metricSnapshot // metrics or totals to merge, sorted by metric number
	selectedNodes  []uint32          // numbers of the selected nodes, ascending; empty if fleet rows are read
	resultsPerNode int               // results per node; set only for streamed queries
}

// chooseMetricsOrTotals returns the totals that can serve the query in a span, or else the selected
// metrics that may have values there. If nodes is not nil, it skips metrics that have none of those
// nodes.
func (s *queryExecution) chooseMetricsOrTotals(span window.Span, nodes *rows.NodeSet) ([]*metricSnapshot, error) {
	if totals, ok, err := s.totalsForSpan(span, s.query.GroupBy, s.readsFleetRows); ok || err != nil {
		return totals, err
	}
	metrics := s.matchingMetricsIn(span, nodes)
	if most := s.db.queryLimits.maxLabelSets; len(metrics) > most {
		return nil, tooManyLabelSetsError(s.selection.selector, len(metrics), most)
	}
	targets := make([]*metricSnapshot, 0, len(metrics))
	for _, m := range metrics {
		if err := s.countRowAgainstLimit(); err != nil {
			return nil, err
		}
		t, err := s.view.newMetricSnapshot(m)
		if err != nil {
			return nil, err
		}
		if t.hasValues() { // a metric without values was deleted, or is newer than the snapshot
			targets = append(targets, t)
		}
	}
	return targets, nil
}

// groupMetricsByLabels groups metrics or totals by their values of the GroupBy labels, and sorts
// the groups by those values. Without GroupBy it returns one group, even if there are no metrics.
func (s *queryExecution) groupMetricsByLabels(targets []*metricSnapshot) ([]resultGroup, error) {
	if len(s.query.GroupBy) == 0 {
		return []resultGroup{{metrics: targets}}, nil
	}
	byValues := make(map[string]int)
	var groups []resultGroup
	keyOf := labelValuesKey
	if s.explicitWindows != nil && s.explicitWindows.GroupKey != nil {
		keyOf = s.explicitWindows.callGroupKey
	}
	for _, t := range targets {
		labels := t.metricForResultLabels.nameWithLabels().Group(s.query.GroupBy)
		key := keyOf(labels)
		at, ok := byValues[key]
		if !ok {
			if at = len(groups); at == window.MaxGroups {
				return nil, limitExceededError("group_by", window.MaxGroups, "groups")
			}
			byValues[key], groups = at, append(groups, resultGroup{labels: labels})
		}
		groups[at].metrics = append(groups[at].metrics, t)
		if err := s.countRowAgainstLimit(); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(groups, func(a, b resultGroup) int {
		return slices.CompareFunc(a.labels, b.labels, func(x, y window.Label) int { return strings.Compare(x.Value, y.Value) })
	})
	return groups, nil
}

// labelValuesKey joins label values into a map key. It separates them with NUL, which no value
// contains.
func labelValuesKey(labels []window.Label) string {
	var b strings.Builder
	for _, l := range labels {
		b.WriteString(l.Value)
		b.WriteByte(0)
	}
	return b.String()
}

// evaluateAllNodesMerged computes results for all selected nodes merged together.
func (s *queryExecution) evaluateAllNodesMerged() error {
	m := s.newResultMerger()
	defer m.close()
	s.nodeSet.Reset()
	before, wantCompleteness := s.query.WindowBefore(s.alignedWindow)
	all := []pendingResult{newPendingResult(window.AllNodes)}
	add := func(g bufferedRow) error {
		m.add(&all[0], g)
		if len(m.rows) < s.db.queryBatching.maxRowsPerResult {
			return nil
		}
		return m.drainBuffer(all)
	}
	var err error
	if s.readsFleetRows {
		err = s.scanResults(func(src bucketRows) error { return s.bufferFleetRows(src, add) }, m.newResultCollector(all))
	} else {
		nodes := s.newNodeRowReader(s.currentResultGroup.selectedNodes, func(_ int, g bufferedRow) error {
			s.nodeSet.Add(g.node)
			return add(g)
		})
		err = s.scanResultsOfNodes(s.currentResultGroup.selectedNodes, nodes.readBucket, m.newResultCollector(all))
	}
	if err != nil {
		return err
	}
	if wantCompleteness {
		return m.finishSingleResult(func(acc *sketch.Accumulator) error {
			return s.computeCompleteness(before, func(c *window.Completeness) {
				if !s.needsOnlyMissingNodeIDs {
					c.Bound(acc)
				}
			})
		})
	}
	if len(m.passedWindowBoundaries) > 0 {
		return m.drainBuffer(all)
	}
	return m.finishReadyResults()
}

// bufferFleetRows passes a bucket's stored fleet row and its head deltas to add.
func (s *queryExecution) bufferFleetRows(src bucketRows, add func(bufferedRow) error) error {
	s.rowsMerged++
	g := bufferedRow{metric: s.metric, Bucket: src.Bucket, node: fleetRowNodeNumber}
	if src.fleetRow.Sketch != nil {
		if err := s.nodeSet.Union(src.fleetRow.Set, s.nodes.Len()); err != nil {
			return s.rowError(s.metric, rows.FleetTable(src.Width), window.AllNodes, src.Bucket, err)
		}
		g.sketch = src.fleetRow.Sketch
		if err := add(g); err != nil {
			return err
		}
	}
	g.fromHead = true
	for _, c := range src.headBuckets {
		g.Bucket = s.cluster.Tiers.Base().Bucket(c.start)
		merged, err := s.mergeHeadBucket(c)
		if err != nil {
			return s.rowError(s.metric, "head", window.AllNodes, g.Bucket, err)
		}
		if merged.deltaCount > 0 {
			g.node, g.sketch = fleetRowNodeNumber, merged.sketch
			if err := add(g); err != nil {
				return err
			}
		}
		for i, d := range c.deltas {
			s.nodeSet.Add(d.nodeNumber)
			if i < merged.deltaCount {
				continue
			}
			g.node, g.sketch = d.nodeNumber, d.sketch
			if err := add(g); err != nil {
				return err
			}
		}
	}
	return s.countRowAgainstLimit()
}

// mergeHeadBucket returns a cached merge of most deltas of a head bucket. Queries and the flush
// share it, so each delta is decoded for the fleet row only once.
func (s *queryExecution) mergeHeadBucket(c bucketView) (mergedDeltas, error) {
	if len(c.deltas) <= maxUnmergedDeltas {
		return mergedDeltas{}, nil
	}
	acc := accpool.Get(s.cluster.Precision)
	defer accpool.Put(acc)
	s.metric.mergeCacheMu.Lock()
	defer s.metric.mergeCacheMu.Unlock()
	return c.bucket.mergeAndCacheDeltas(c.deltas, maxUnmergedDeltas, acc, s.cluster.Precision, new(yielder))
}

// queryLimits bound the cost of one query. Tests make them small.
type queryLimits struct {
	// maxLabelSets limits the metrics that a query reads, and so its memory. Each metric needs
	// about 1 KiB for its counters and a cursor.
	maxLabelSets int

	// maxRows limits the rows that a query reads. Each row takes one or two microseconds.
	maxRows int

	// maxLiveSeriesGroups bounds the result of LiveGroups, at about 150 bytes for each group.
	maxLiveSeriesGroups int
}

var defaultQueryLimits = queryLimits{maxLabelSets: 1 << 18, maxRows: 1 << 27, maxLiveSeriesGroups: 1 << 19}

func tooManyLabelSetsError(sel window.Selector, selected, limit int) error {
	return &window.InputError{
		Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("%s selects %d label sets that have to be read one by one, and a query has memory for %d: "+
			"narrow the selector, or filter and group by a single label", sel, selected, limit),
	}
}

func tooManyRowsError(limit int) error {
	return &window.InputError{
		Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("the query reads more than %d rows: narrow the selector, or ask for a shorter span, fewer nodes or a longer step", limit),
	}
}

// maxEstimates bounds the size of a response: the number of results times the estimates per result.
const maxEstimates = 1 << 19

func limitExceededError(field string, limit int, unit string) error {
	return &window.InputError{
		Field: field, Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("the result has more than %d %s: ask for a shorter span, fewer nodes or a longer step", limit, unit),
	}
}

// findLowResolutionSpans returns the spans in which a delete or quarantine has reduced the
// resolution of any selected metric.
func (s *queryExecution) findLowResolutionSpans() (spans []rows.LowResolutionSpan, err error) {
	c := s.selection
	for _, m := range s.lowResolutionMetrics() {
		if err := s.countRowAgainstLimit(); err != nil {
			return nil, err
		}
		if !c.matches(m) || !c.metricVisibility.includes(m) {
			continue
		}
		t, err := s.view.newMetricSnapshot(m)
		if err != nil {
			return nil, err
		}
		if t.hasValues() {
			spans = unionLowResolutionSpans(spans, t.row.LowResolutionSpans)
		}
	}
	return spans, nil
}

// checkMetricKnown returns window.ErrUnknownMetric if none of the metrics that the selector could
// match has a value, at any time.
func (s *queryExecution) checkMetricKnown() error {
	c := s.selection
	// try the newest metrics first: they are the least likely to be deleted
	for _, m := range slices.Backward(c.candidates) {
		if err := s.countRowAgainstLimit(); err != nil {
			return err
		}
		if !c.metricVisibility.includes(m) {
			continue
		}
		if t, err := s.view.newMetricSnapshot(m); err != nil || t.hasValues() {
			return err
		}
	}
	if s.countQuarantines(allTime) > 0 {
		return fmt.Errorf("%q: all of its values are quarantined: %w", c.selector, window.ErrUnknownMetric)
	}
	return unknownMetricError(c.selector.String(), s.query.Quarantined)
}
