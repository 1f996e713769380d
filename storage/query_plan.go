package storage

import (
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// contextCheckInterval is how many rows are read between two checks for cancellation.
const contextCheckInterval = 256

// queryExecution holds the state of evaluating one query on one snapshot.
type queryExecution struct {
	*view
	ctx                   context.Context
	query                 window.Query
	readsFleetRows        bool // the query merges all nodes, so it reads fleet rows
	needsOnlyCounts       bool // if set, only the headers of sketches are read
	needsOnlyMissingNames bool // if set, only the number and names of missing nodes are reported
	maxRows               int  // limit on the rows read; 0 means no limit
	nodeMatcher           window.NodeMatcher
	// numbers of the selected nodes, ascending, if the query lists nodes without wildcards
	explicitNodes   []uint32
	explicitNodeSet *rows.NodeSet // explicitNodes as a set; nil if the query uses patterns
	evaluatedNodes  rows.NodeSet  // nodes that isNodeSelected has evaluated
	matchedNodes    rows.NodeSet  // the evaluated nodes that the query selects
	windowPasses    []windowPass  // scans to run for a query with sliding or explicit windows
	// spans in which a delete or quarantine reduced the resolution of a selected metric
	coarsenedSpans []rows.Coarsened
	coarseSpans    coarseSpanList
	sketchesToRank *encodedNodeSketches
	streamer       *responseStreamer  // nil unless the results are streamed
	windowsQuery   *windowsQueryState // nil except in QueryWindows

	currentGroup  *resultGroup  // the group of metrics being evaluated
	*queryTarget                // the metric or total being read
	alignedWindow window.Span   // the query's window, aligned to retained buckets
	span          window.Span   // the span being read: alignedWindow, or the window of one step
	step          time.Duration // length of each result within span; 0 for a single result
	cover         []window.Run  // the stored buckets that make up span

	completeness     *window.Completeness
	conflictingUnits []string // units that differ among metrics that are merged together

	results    []window.Result
	rowsMerged int
	resultSpan window.Span  // span of the current result
	nodeSet    rows.NodeSet // nodes of the current result or time slice
	pointCount int          // number of results so far for one node, or for all nodes merged
	rowsRead   int
}

// queryTarget is a metric or total that a query reads, as of the snapshot.
type queryTarget struct {
	metric *metric
	// labelSource supplies the result's labels and unit. It is the metric itself, or for a total
	// any metric that the total includes.
	labelSource *metric
	row         rows.MetricRow // stored catalogue record
	headBuckets []bucketView   // sorted by start
}

// newQueryTarget returns a metric's stored record and head buckets as of the snapshot.
func (v *view) newQueryTarget(m *metric) (*queryTarget, error) {
	row, err := v.storedMetricRow(m)
	return &queryTarget{m, m, row, v.headBuckets(m.number)}, err
}

// hasValues reports whether the metric has a value that was not deleted, at any time.
func (t *queryTarget) hasValues() bool { return t.row.Count > 0 || len(t.headBuckets) > 0 }

// endsBefore reports whether all values in the view are older than a time.
func (t *queryTarget) endsBefore(at int64) bool {
	return (t.row.Count == 0 || t.row.Last < at) && countBucketsBefore(t.headBuckets, at) == len(t.headBuckets)
}

// setCurrentMetric makes m the metric being read.
func (s *queryExecution) setCurrentMetric(m *metric) error {
	var err error
	if s.queryTarget, err = s.view.newQueryTarget(m); err == nil {
		s.coarsenedSpans = s.row.Coarsened
	}
	return err
}

// retentionCutoffs returns the per-tier retention cutoffs for the kind of rows that the query reads.
func (s *queryExecution) retentionCutoffs() []int64 {
	return s.visibleState.cutoffs.forRows(s.readsFleetRows)
}

// narrowAllTimeToData replaces the span "all time" with the retained buckets from the first to the
// last value of the selected metrics and nodes.
func (s *queryExecution) narrowAllTimeToData() error {
	var all rows.Counters
	retained := s.visibleState.retainedSpan(s.readsFleetRows)
	for _, m := range s.matchingMetricsIn(retained, s.explicitNodeSet) {
		t, err := s.view.newQueryTarget(m)
		if err == nil {
			err = s.countRowAgainstLimit()
		}
		if err != nil {
			return err
		}
		if t.endsBefore(retained.From) {
			// Skip expired metrics. Otherwise the result's span would depend on the in-memory time
			// bounds, which differ between members.
			continue
		}
		if err := s.sumSelectedCounters(t, &all); err != nil {
			return err
		}
	}
	s.span = window.Span{}
	if all.Count > 0 {
		s.span = s.newTierResolver().alignOutward(all.Span(s.cluster.Tiers.Base()))
	}
	return nil
}

// planCover sets s.cover to the cover of s.span.
func (s *queryExecution) planCover() { s.cover = s.appendCover(nil) }

// appendCover appends the cover of s.span to runs, which must lie before it. If the step is not a
// multiple of a tier's width, that tier is used only where no finer one is retained.
func (s *queryExecution) appendCover(runs []window.Run) []window.Run {
	if s.span.Empty() {
		return runs
	}
	tiers, steps := s.cluster.Tiers, s.query.Steps(nil)
	for _, c := range s.newTierResolver().splitAtCoarsenedSpans(s.span) {
		rolledUp := slices.Clone(s.fileState.rolledUpUntil)
		for i := c.finestTier + 1; i < len(rolledUp); i++ {
			if s.step != 0 && !steps.Fit(tiers[i].Width, s.span) {
				rolledUp[i] = min(rolledUp[i], s.retentionCutoffs()[i-1])
			}
		}
		for _, r := range tiers.CoverKept(c.span, rolledUp, c.cutoffsExcludingFinerTiers(s.fileState.rowDropCutoffs(s.readsFleetRows))) {
			if n := len(runs); n > 0 && runs[n-1].Width == r.Width && runs[n-1].Span.To == r.Span.From {
				runs[n-1].Span.To = r.Span.To
			} else {
				runs = append(runs, r)
			}
		}
	}
	return runs
}

// newTierResolver returns a tierResolver for the query. A loss of resolution after a delete or
// quarantine matters only if the query reads fleet rows.
func (s *queryExecution) newTierResolver() *tierResolver {
	all := &tierResolver{tiers: s.cluster.Tiers, cutoffs: s.retentionCutoffs(), coarseSpans: s.coarseSpans}
	if s.readsFleetRows {
		all.coarsenedSpans = s.coarsenedSpans
	}
	return all
}

// countRowAgainstLimit counts a row against the limit, and periodically checks for cancellation.
func (s *queryExecution) countRowAgainstLimit() error {
	if s.rowsRead++; s.maxRows > 0 && s.rowsRead > s.maxRows {
		return tooManyRowsError(s.maxRows)
	}
	if s.rowsRead%contextCheckInterval == 0 {
		return s.checkAborted(s.ctx)
	}
	return nil
}

// resultSpanAt returns the step that contains t. A step that begins or ends inside a bucket of the
// finest retained tier, or of coarse values, is joined with its neighbour, because the bucket
// cannot be split.
func (s *queryExecution) resultSpanAt(t int64) window.Span {
	if s.step == 0 {
		return s.span
	}
	resolution := s.newTierResolver()
	steps := s.query.Steps(resolution.splitsBucket)
	at := steps.At(t)
	for at.From > s.span.From && resolution.splitsBucket(at.From) {
		at.From = steps.At(at.From - 1).From
	}
	for at.To < s.span.To && resolution.splitsBucket(at.To) {
		at.To = steps.At(at.To).To
	}
	return at.Intersect(s.span)
}

// buildResult builds a Result from a merged sketch.
func (s *queryExecution) buildResult(acc *sketch.Accumulator, p *pendingResult) window.Result {
	r := window.Result{Labels: s.currentGroup.labels, Node: p.nodeID, Span: p.span, Nodes: p.nodeCount}
	if r.Count = acc.Count(); r.Count > 0 && !s.needsOnlyCounts {
		s.query.Describe(&r, acc)
		r.Explain(acc, s.cluster.Precision)
	}
	return r
}

// countPointAgainstLimit enforces window.MaxPoints, which query validation cannot do for a query
// over all time.
func (s *queryExecution) countPointAgainstLimit() error {
	if s.pointCount++; s.step > 0 && s.pointCount > window.MaxPoints {
		return limitExceededError("step", window.MaxPoints, "points")
	}
	return nil
}

// rowError returns a *DamagedError that names a row.
func (v *view) rowError(m *metric, table string, node string, b window.Bucket, err error) error {
	return newDamagedError(table, describeRow(m.name, node, b), err)
}

// countQuarantines returns how many active quarantines may exclude values from a result over span.
func (s *queryExecution) countQuarantines(span window.Span) (n int) {
	if s.query.Quarantined {
		return 0
	}
	if span.Empty() {
		span = s.query.Span
	}
	if s.query.Span.IsAll() {
		span = allTime // use all time, because quarantined values may lie outside the span of the visible values
	}
	requested := Quarantine{Deletion: Deletion{Nodes: s.query.Nodes, Span: span}}
	for i := range s.visibleState.quarantineRules {
		r := &s.visibleState.quarantineRules[i]
		if !r.Release && window.Metric(r.Metric).Name() == s.selection.selector.Name() && r.mayOverlap(&requested) && s.quarantineApplies(r, s.visibleState.quarantineRules[i+1:], &requested) {
			n++
		}
	}
	return n
}

// quarantineApplies reports whether rule r selects a queried metric that no later release has
// exempted for the requested nodes and time.
func (s *queryExecution) quarantineApplies(r *Ruling, later quarantineRuleList, requested *Quarantine) bool {
	texts := []window.Metric{window.Metric(r.Metric)}
	if s.cluster.Format >= ClusterFormat2 {
		s.db.mu.RLock()
		for _, m := range s.catalogue.resourceVariantsAndQuarantined(texts[0]) {
			if m.number < s.visibleState.metricCount {
				texts = append(texts, m.nameWithLabels())
			}
		}
		s.db.mu.RUnlock()
	}
	if len(texts) > 1 {
		texts = texts[1:] // use the rule's own text only if it selects no stored metric yet
	}
	texts = slices.DeleteFunc(texts, func(m window.Metric) bool { return !s.selection.selector.Match(m) })
	for i := range later {
		if o := &later[i]; s.cluster.Format >= ClusterFormat2 && o.Release && o.isActive() && o.Metric != r.Metric && o.covers(requested) {
			texts = slices.DeleteFunc(texts, parseSelector(window.Metric(o.Metric)).Match)
		}
	}
	return len(texts) > 0
}
