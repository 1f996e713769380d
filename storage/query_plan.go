package storage

import (
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// contextCheckInterval is how many rows are read between two looks at the context.
const contextCheckInterval = 256

// search answers one query from one view.
type search struct {
	*view
	ctx               context.Context
	query             window.Query
	fleet             bool // asks for all nodes together
	countOnly         bool // reads only the headers of sketches
	briefCompleteness bool // the completeness has only the numbers and names of nodes
	maxRows           int  // 0 for any number
	matcher           window.NodeMatcher
	namedNodes        []uint32         // the chosen nodes, ascending, if the query names each
	namedNodeSet      *rows.NodeSet    // the same; nil if it does not
	testedNodes       rows.NodeSet     // nodes that have been matched
	matchedNodes      rows.NodeSet     // those of them that are chosen
	passes            []windowPass     // of a query with a range
	coarsened         []rows.Coarsened // of all metrics asked about
	coarse            coarseList
	rankedNodes       *encodedNodeSketches
	streamer          *answerStreamer // nil for an answer that is held
	explicit          *windowsSearch  // nil except in QueryWindows

	group        *resultGroup  // at hand
	*queryTarget               // at hand
	covered      window.Span   // whole buckets of what is kept of the window
	span         window.Span   // at hand: the covered one, or the window of a step
	step         time.Duration // of the span at hand
	runs         []window.Run  // cover of the span

	completeness *window.Completeness
	units        []string // that meet in a group

	results    []window.Result
	rowsMerged int          // rows
	resultSpan window.Span  // of the result at hand
	nodeSet    rows.NodeSet // of the result at hand, or of the part of windows that is read
	points     int          // so far, of one node or all together
	rows       int          // read so far
}

// queryTarget is one metric or total of the question, as the view has it.
type queryTarget struct {
	metric         *metric
	representative *metric        // whose labels and unit it has: itself, or a member of a total
	row            rows.MetricRow // the metric's in the file
	headBuckets    []bucketView   // of the head, by start
}

// target returns a metric as the view has it.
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

// selectMetric turns to a metric.
func (s *search) selectMetric(m *metric) error {
	var err error
	if s.queryTarget, err = s.view.target(m); err == nil {
		s.coarsened = s.row.Coarsened
	}
	return err
}

// cutoffs returns from when on there are rows of the kind that is asked for.
func (s *search) cutoffs() []int64 { return s.visibleState.cutoffs.forRows(s.fleet) }

// narrowAllTime turns all time into the span of the buckets in which the metrics, or the
// chosen nodes of them, ever had a value, as far as they are kept.
func (s *search) narrowAllTime() error {
	var all rows.Counters
	retained := s.visibleState.retainedSpan(s.fleet)
	for _, m := range s.selectIn(retained, s.namedNodeSet) {
		t, err := s.view.target(m)
		if err == nil {
			err = s.countRow()
		}
		if err != nil {
			return err
		}
		if t.endsBefore(retained.From) {
			continue // or the span of the answer would depend on the extent in memory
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

// planCover sets s.runs to the cover of the span.
func (s *search) planCover() { s.runs = s.appendCover(nil) }

// appendCover appends the cover of the span to runs that lie before it. Where the step is
// no multiple of a tier's width, its buckets serve only times that no finer tier is kept for.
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
		for _, r := range tiers.CoverKept(c.span, rolledUp, c.maskFinerTiers(s.fileState.dropCutoffs(s.fleet))) {
			if n := len(runs); n > 0 && runs[n-1].Width == r.Width && runs[n-1].Span.To == r.Span.From {
				runs[n-1].Span.To = r.Span.To
			} else {
				runs = append(runs, r)
			}
		}
	}
	return runs
}

// resolver returns which tier shows which time of the metrics: coarsened spans are
// in the fleet's rows alone.
func (s *search) resolver() *tierResolver {
	all := &tierResolver{tiers: s.cluster.Tiers, cutoffs: s.cutoffs(), coarse: s.coarse}
	if s.fleet {
		all.coarsened = s.coarsened
	}
	return all
}

// countRow counts a row, and looks at the context now and then.
func (s *search) countRow() error {
	if s.rows++; s.maxRows > 0 && s.rows > s.maxRows {
		return tooManyRows(s.maxRows)
	}
	if s.rows%contextCheckInterval == 0 {
		return s.checkAborted(s.ctx)
	}
	return nil
}

// resultSpanAt returns the times that share a result with t: its step. A step that
// begins or ends inside a bucket of the finest tier that is kept there, or of coarse
// values, is joined with its neighbour: what the bucket holds cannot be told apart.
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

// result makes a result of what an accumulator holds.
func (s *search) result(acc *sketch.Accumulator, p *pendingResult) window.Result {
	r := window.Result{Labels: s.group.labels, Node: p.node, Span: p.span, Nodes: p.nodes}
	if r.Count = acc.Count(); r.Count > 0 && !s.countOnly {
		s.query.Describe(&r, acc)
		r.Explain(acc, s.cluster.Precision)
	}
	return r
}

// countPoint bounds the points of all time, which the check of the query could
// not know.
func (s *search) countPoint() error {
	if s.points++; s.step > 0 && s.points > window.MaxPoints {
		return limitExceeded("step", window.MaxPoints, "points")
	}
	return nil
}

// rowError names a row of the file.
func (v *view) rowError(m *metric, table string, node string, b window.Bucket, err error) error {
	return newDamagedError(table, rowName(m.name, node, b), err)
}

// countQuarantines returns how many of them may leave values out of an answer over a
// span.
func (s *search) countQuarantines(span window.Span) (n int) {
	if s.query.Quarantined {
		return 0
	}
	if span.Empty() {
		span = s.query.Span
	}
	if s.query.Span.IsAll() {
		span = allTime // what is aside may be older or newer than what is left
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

// quarantineApplies reports whether a quarantine is about a metric of the query that no later release
// has excepted for the nodes and time that are asked for.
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
		texts = texts[1:] // the text itself stands in only for metrics that are yet to come
	}
	texts = slices.DeleteFunc(texts, func(m window.Metric) bool { return !s.selection.sel.Match(m) })
	for i := range later {
		if o := &later[i]; s.cluster.Format >= ClusterFormat2 && o.Release && o.inForce() && o.Metric != r.Metric && o.covers(requested) {
			texts = slices.DeleteFunc(texts, selectorOf(window.Metric(o.Metric)).Match)
		}
	}
	return len(texts) > 0
}
