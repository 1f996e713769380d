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
	ctx                     context.Context
	query                   window.Query
	readsFleetRows          bool // the query merges all nodes, so it reads fleet rows
	needsOnlyCounts         bool // if set, only the headers of sketches are read
	needsOnlyMissingNodeIDs bool // if set, missing nodes are counted and named, but not examined further
	maxRows                 int  // limit on the rows read; 0 means no limit
	nodeMatcher             window.NodeMatcher
	// numbers of the selected nodes, ascending, if the query lists nodes without wildcards
	explicitNodes       []uint32
	explicitNodeSet     *rows.NodeSet // explicitNodes as a set; nil if the query uses patterns
	nodesTestedForMatch rows.NodeSet  // nodes for which isNodeSelected has cached its result
	matchedNodes        rows.NodeSet  // the subset of nodesTestedForMatch that the query selects
	// planned scans of the rows, if the query has sliding or explicitly listed windows
	slidingWindowScans []slidingWindowScan
	// spans in which a delete or quarantine reduced the time resolution of a queried metric
	lowResolutionSpans  []rows.LowResolutionSpan
	coarseSpans         coarseSpanList
	outlierNodeSketches *encodedNodeSketches
	streamer            *responseStreamer     // nil unless the results are streamed
	explicitWindows     *explicitWindowsState // extra state of a QueryWindows call; nil for other queries

	currentResultGroup *resultGroup // the metrics being merged, which share their values of the GroupBy labels
	*metricSnapshot                 // the metric or total being read
	alignedWindow      window.Span  // the query's window, aligned to retained buckets
	span               window.Span  // the span being read: alignedWindow, or the window of one step
	// length of time that each result covers; 0 if one result covers the whole span
	step  time.Duration
	cover []window.Run // the stored buckets that make up span

	completeness     *window.Completeness
	conflictingUnits []string // units that differ among metrics that are merged together

	results    []window.Result
	rowsMerged int
	resultSpan window.Span  // span of the current result
	nodeSet    rows.NodeSet // nodes seen so far in the result or subwindow being read
	pointCount int          // number of time steps produced so far for the current node, or for all nodes merged
	rowsRead   int
}

// setCurrentMetric makes m the metric being read.
func (s *queryExecution) setCurrentMetric(m *metric) error {
	var err error
	if s.metricSnapshot, err = s.view.newMetricSnapshot(m); err == nil {
		s.lowResolutionSpans = s.row.LowResolutionSpans
	}
	return err
}

// retentionCutoffs returns the per-tier retention cutoffs for the kind of rows that the query
// reads.
func (s *queryExecution) retentionCutoffs() []int64 {
	return s.snapshotState.cutoffs.forRowKind(s.readsFleetRows)
}

// narrowAllTimeToData replaces the span "all time" with the retained buckets from the first to the
// last value of the selected metrics and nodes.
func (s *queryExecution) narrowAllTimeToData() error {
	var all rows.Counters
	retained := s.snapshotState.retainedSpan(s.readsFleetRows)
	for _, m := range s.matchingMetricsIn(retained, s.explicitNodeSet) {
		t, err := s.view.newMetricSnapshot(m)
		if err == nil {
			err = s.countRowAgainstLimit()
		}
		if err != nil {
			return err
		}
		if t.endsBefore(retained.From) {
			// Skip a metric whose values have all expired. Some members may still list it as a
			// candidate, but all members must give the same result.
			continue
		}
		if err := s.sumSelectedCounters(t, &all); err != nil {
			return err
		}
	}
	s.span = window.Span{}
	if all.Count > 0 {
		s.span = s.newFinestTierFinder().alignOutward(all.Span(s.cluster.Tiers.Base()))
	}
	return nil
}

// planCover sets s.cover to the cover of s.span.
func (s *queryExecution) planCover() { s.cover = s.appendCover(nil) }

// appendCover appends the cover of s.span to the runs slice, whose buckets must all be earlier. It
// avoids tiers whose buckets would cross a step boundary, except where all finer tiers have
// expired.
func (s *queryExecution) appendCover(runs []window.Run) []window.Run {
	if s.span.Empty() {
		return runs
	}
	tiers, steps := s.cluster.Tiers, s.query.Steps(nil)
	for _, c := range s.newFinestTierFinder().splitByFinestTier(s.span) {
		rolledUp := slices.Clone(s.fileState.rolledUpUntil)
		for i := c.finestTier + 1; i < len(rolledUp); i++ {
			if s.step != 0 && !steps.Fit(tiers[i].Width, s.span) {
				rolledUp[i] = min(rolledUp[i], s.retentionCutoffs()[i-1])
			}
		}
		for _, r := range tiers.CoverKept(c.span, rolledUp, c.effectiveCutoffs(s.fileState.rowDropCutoffs(s.readsFleetRows))) {
			if n := len(runs); n > 0 && runs[n-1].Width == r.Width && runs[n-1].Span.To == r.Span.From {
				runs[n-1].Span.To = r.Span.To
			} else {
				runs = append(runs, r)
			}
		}
	}
	return runs
}

// newFinestTierFinder returns a finestTierFinder for the kind of rows that the query reads. Deletes
// and quarantines reduce the time resolution of fleet rows only.
func (s *queryExecution) newFinestTierFinder() *finestTierFinder {
	all := &finestTierFinder{tiers: s.cluster.Tiers, cutoffs: s.retentionCutoffs(), coarseSpans: s.coarseSpans}
	if s.readsFleetRows {
		all.lowResolutionSpans = s.lowResolutionSpans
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

// stepSpanContaining returns the span of the result that includes time t. This is normally one
// step. Adjacent steps are joined if their boundary would split a bucket, either of the finest
// retained tier or of coarse values.
func (s *queryExecution) stepSpanContaining(t int64) window.Span {
	if s.step == 0 {
		return s.span
	}
	resolution := s.newFinestTierFinder()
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
	r := window.Result{Labels: s.currentResultGroup.labels, Node: p.nodeID, Span: p.span, Nodes: p.nodeCount}
	if r.Count = acc.Count(); r.Count > 0 && !s.needsOnlyCounts {
		s.query.Describe(&r, acc)
		r.Explain(acc, s.cluster.Precision)
	}
	return r
}

// enforcePointLimit enforces window.MaxPoints, which query validation cannot do for a query over
// all time.
func (s *queryExecution) enforcePointLimit() error {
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
		span = allTime // quarantined values may be older or newer than all visible values
	}
	requested := Quarantine{Deletion: Deletion{Nodes: s.query.Nodes, Span: span}}
	for i := range s.snapshotState.quarantineRules {
		r := &s.snapshotState.quarantineRules[i]
		if !r.Release && window.Metric(r.Metric).Name() == s.selection.selector.Name() && r.mayOverlap(&requested) && s.quarantineApplies(r, s.snapshotState.quarantineRules[i+1:], &requested) {
			n++
		}
	}
	return n
}
