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

// search holds the state of evaluating one query on one snapshot.
type search struct {
	*view
	ctx               context.Context
	query             window.Query
	readsFleetRows    bool // the query merges all nodes, so it reads fleet rows
	countOnly         bool // read only the headers of sketches
	briefCompleteness bool // report only the number and names of missing nodes
	maxRows           int  // 0 means no limit
	matcher           window.NodeMatcher
	namedNodes        []uint32         // selected nodes, ascending, if the query names each literally
	namedNodeSet      *rows.NodeSet    // namedNodes as a set; nil if the query uses patterns
	testedNodes       rows.NodeSet     // nodes for which the node condition has been evaluated
	matchedNodes      rows.NodeSet     // tested nodes that satisfy the node condition
	passes            []windowPass     // scan plan of a query with a range
	coarsened         []rows.Coarsened // union of the coarsened spans of all selected metrics
	coarse            coarseList
	rankedNodes       *encodedNodeSketches
	streamer          *answerStreamer // nil unless the results are streamed
	windowsQuery      *windowsSearch  // nil except in QueryWindows

	group        *resultGroup  // group being evaluated
	*queryTarget               // metric being read
	covered      window.Span   // the query's window, aligned to retained buckets
	span         window.Span   // span being read: covered, or the window of one step
	step         time.Duration // step within span; 0 for a single result
	runs         []window.Run  // cover of the span

	completeness *window.Completeness
	units        []string // conflicting units that are merged within a group

	results    []window.Result
	rowsMerged int          // number of rows merged so far
	resultSpan window.Span  // span of the current result
	nodeSet    rows.NodeSet // nodes of the current result or time slice
	points     int          // results so far for one node, or for all nodes merged
	rows       int          // number of rows read so far
}

// queryTarget is a metric or total that a query reads, as of the snapshot.
type queryTarget struct {
	metric         *metric
	representative *metric        // supplies labels and unit: the metric itself, or one included in the total
	row            rows.MetricRow // stored catalogue record
	headBuckets    []bucketView   // sorted by start
}

// target returns a metric's stored record and head buckets as of the snapshot.
func (v *view) target(m *metric) (*queryTarget, error) {
	row, err := v.fileRow(m)
	return &queryTarget{m, m, row, v.headBuckets(m.number)}, err
}

// hasValues reports whether the metric has a value that was not deleted, at any time.
func (t *queryTarget) hasValues() bool { return t.row.Count > 0 || len(t.headBuckets) > 0 }

// endsBefore reports whether all values in the view are older than a time.
func (t *queryTarget) endsBefore(at int64) bool {
	return (t.row.Count == 0 || t.row.Last < at) && countBucketsBefore(t.headBuckets, at) == len(t.headBuckets)
}

// selectMetric makes m the metric being read.
func (s *search) selectMetric(m *metric) error {
	var err error
	if s.queryTarget, err = s.view.target(m); err == nil {
		s.coarsened = s.row.Coarsened
	}
	return err
}

// cutoffs returns the per-tier retention cutoffs for the kind of rows that the query reads.
func (s *search) cutoffs() []int64 { return s.visibleState.cutoffs.forRows(s.readsFleetRows) }

// narrowAllTime replaces the span "all time" with the retained buckets from the first to the last
// value of the selected metrics and nodes.
func (s *search) narrowAllTime() error {
	var all rows.Counters
	retained := s.visibleState.retainedSpan(s.readsFleetRows)
	for _, m := range s.selectIn(retained, s.namedNodeSet) {
		t, err := s.view.target(m)
		if err == nil {
			err = s.countRow()
		}
		if err != nil {
			return err
		}
		if t.endsBefore(retained.From) {
			continue // otherwise the result's span would depend on in-memory extents, which differ between members
		}
		if err := s.addCounters(t, &all); err != nil {
			return err
		}
	}
	s.span = window.Span{}
	if all.Count > 0 {
		s.span = s.resolver().alignOutward(all.Span(s.cluster.Tiers.Base()))
	}
	return nil
}

// planCover sets s.runs to the cover of s.span.
func (s *search) planCover() { s.runs = s.appendCover(nil) }

// appendCover appends the cover of s.span to runs, which must lie before it. If the step is not a
// multiple of a tier's width, that tier is used only where no finer one is retained.
func (s *search) appendCover(runs []window.Run) []window.Run {
	if s.span.Empty() {
		return runs
	}
	tiers, steps := s.cluster.Tiers, s.query.Steps(nil)
	for _, c := range s.resolver().splitAtCoarsened(s.span) {
		rolledUp := slices.Clone(s.fileState.rolledUp)
		for i := c.finestTier + 1; i < len(rolledUp); i++ {
			if s.step != 0 && !steps.Fit(tiers[i].Width, s.span) {
				rolledUp[i] = min(rolledUp[i], s.cutoffs()[i-1])
			}
		}
		for _, r := range tiers.CoverKept(c.span, rolledUp, c.maskFinerTiers(s.fileState.dropCutoffs(s.readsFleetRows))) {
			if n := len(runs); n > 0 && runs[n-1].Width == r.Width && runs[n-1].Span.To == r.Span.From {
				runs[n-1].Span.To = r.Span.To
			} else {
				runs = append(runs, r)
			}
		}
	}
	return runs
}

// resolver returns a tierResolver for the query. Coarsened spans apply only if it reads fleet rows.
func (s *search) resolver() *tierResolver {
	all := &tierResolver{tiers: s.cluster.Tiers, cutoffs: s.cutoffs(), coarse: s.coarse}
	if s.readsFleetRows {
		all.coarsened = s.coarsened
	}
	return all
}

// countRow counts a row against the limit, and periodically checks for cancellation.
func (s *search) countRow() error {
	if s.rows++; s.maxRows > 0 && s.rows > s.maxRows {
		return tooManyRows(s.maxRows)
	}
	if s.rows%contextCheckInterval == 0 {
		return s.checkAborted(s.ctx)
	}
	return nil
}

// resultSpanAt returns the step that contains t. A step that begins or ends inside a bucket of the
// finest retained tier, or of coarse values, is joined with its neighbour, because the bucket
// cannot be split.
func (s *search) resultSpanAt(t int64) window.Span {
	if s.step == 0 {
		return s.span
	}
	resolution := s.resolver()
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

// result builds a Result from a merged sketch.
func (s *search) result(acc *sketch.Accumulator, p *pendingResult) window.Result {
	r := window.Result{Labels: s.group.labels, Node: p.node, Span: p.span, Nodes: p.nodes}
	if r.Count = acc.Count(); r.Count > 0 && !s.countOnly {
		s.query.Describe(&r, acc)
		r.Explain(acc, s.cluster.Precision)
	}
	return r
}

// countPoint enforces window.MaxPoints, which query validation cannot do for a query over all time.
func (s *search) countPoint() error {
	if s.points++; s.step > 0 && s.points > window.MaxPoints {
		return limitExceeded("step", window.MaxPoints, "points")
	}
	return nil
}

// rowError returns a *DamagedError that names a row.
func (v *view) rowError(m *metric, table string, node string, b window.Bucket, err error) error {
	return newDamagedError(table, rowName(m.name, node, b), err)
}

// countQuarantines returns how many active quarantines may exclude values from a result over span.
func (s *search) countQuarantines(span window.Span) (n int) {
	if s.query.Quarantined {
		return 0
	}
	if span.Empty() {
		span = s.query.Span
	}
	if s.query.Span.IsAll() {
		span = allTime // quarantined values may lie outside the span of the remaining ones
	}
	requested := Quarantine{Deletion: Deletion{Nodes: s.query.Nodes, Span: span}}
	for i := range s.visibleState.quarantineRules {
		r := &s.visibleState.quarantineRules[i]
		if !r.Release && window.Metric(r.Metric).Name() == s.selection.sel.Name() && r.mayOverlap(&requested) && s.quarantineApplies(r, s.visibleState.quarantineRules[i+1:], &requested) {
			n++
		}
	}
	return n
}

// quarantineApplies reports whether rule r selects a queried metric that no later release has
// exempted for the requested nodes and time.
func (s *search) quarantineApplies(r *Ruling, later ruleList, requested *Quarantine) bool {
	texts := []window.Metric{window.Metric(r.Metric)}
	if s.cluster.Format >= ClusterFormat2 {
		s.db.mu.RLock()
		for _, m := range s.catalogue.variantsAndShadows(texts[0]) {
			if m.number < s.visibleState.metrics {
				texts = append(texts, m.text())
			}
		}
		s.db.mu.RUnlock()
	}
	if len(texts) > 1 {
		texts = texts[1:] // use the rule's own text only if it selects no stored metric yet
	}
	texts = slices.DeleteFunc(texts, func(m window.Metric) bool { return !s.selection.sel.Match(m) })
	for i := range later {
		if o := &later[i]; s.cluster.Format >= ClusterFormat2 && o.Release && o.isActive() && o.Metric != r.Metric && o.covers(requested) {
			texts = slices.DeleteFunc(texts, selectorOf(window.Metric(o.Metric)).Match)
		}
	}
	return len(texts) > 0
}
