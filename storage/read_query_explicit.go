package storage

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// WindowsQuery is the form of query that PromQL evaluation uses. It lists its time windows
// explicitly, and selects series with conditions.
type WindowsQuery struct {
	// Name, Labels and Node select series, as in a Filter.
	Name   string
	Labels []LabelCondition
	Node   func(id string) bool
	// Windows should be ascending. They may overlap, repeat and split buckets.
	Windows []window.Span
	// GroupKey, if not nil, maps the values of the Query.GroupBy labels to a key. Groups with the
	// same key are merged into one result, which takes its labels from any one of them.
	GroupKey func([]window.Label) string
	// Query specifies the grouping, and the estimates to compute. It may also list nodes, which is
	// faster than the Node callback. Its metric, span, step and range are ignored. A calendar is rejected.
	//
	// If Query requests no estimates, only the headers of sketches are read. Each result then has
	// only its labels, node, span, and numbers of values and nodes.
	Query window.Query
	// OnGap, if not nil, receives the selected values that arrived after a gap (Delta.GapSeconds), for
	// each gap that overlaps the time from the first to the last window. The Span of such a result is
	// the gap. The results of the windows have these values in the gap's last base bucket. GroupKey
	// does not apply. OnGap must not block.
	OnGap func(*window.Result) error
	// OnlyCutGaps allows omitting the gaps that lie entirely inside or outside each window. With it, OnlyOneGap allows
	// omitting all but one series' gap that an end of a StoredWindow.Outer cuts.
	OnlyCutGaps, OnlyOneGap bool
	// Blocks, if not nil, saves decoding the rows that an earlier query with the same cache has read.
	Blocks *BlockCache
}

// BlockCache keeps decoded blocks of rows between the consecutive queries of one request. The zero value
// is empty. It is not safe for concurrent use.
type BlockCache struct{ shared rows.SharedBlocks }

// StoredWindow describes how a requested window maps to the retained buckets.
type StoredWindow struct {
	// Outer is the window widened to whole buckets, without the time that has expired. It is the
	// span of the window's results. It is the zero Span if the whole window has expired.
	Outer window.Span
	// Inner is the whole buckets within the window, or the zero Span if there are none.
	Inner window.Span
	// Expired is set if the window may have had values that are no longer kept.
	Expired bool
}

// WindowsPart is one piece of a streamed QueryWindows response. All results of one group and node
// are in the same piece. Missing nodes (Completeness) are reported only for an ungrouped query of
// one window. That report counts and names the nodes, but does not bound their effect.
type WindowsPart struct {
	window.Answer
	// Windows has one element per window of the query, and is the same in all parts.
	Windows []StoredWindow
}

// sendWindows evaluates q, and passes all parts but the last to onPart.
func (r *queryRun) sendWindows(q *WindowsQuery, batching queryBatching, onPart func(WindowsPart) error) error {
	stored := r.plan.storedWindows
	sendPart := func(minResults int) error {
		if len(r.evaluator.Results) < max(1, minResults) {
			return nil
		}
		part := WindowsPart{r.answer(), stored}
		r.evaluator.Results = r.evaluator.Results[:0]
		return callUnguarded(onPart, part)
	}

	var err error
	resultsPerPart := batching.maxEstimatesPerPart / max(1, r.plan.query.Estimates())
	switch counts := newCountsRun(r); {
	case counts != nil:
		err = counts.evaluate(func() error { return sendPart(1) })
	case r.plan.query.ByNode:
		err = r.evaluate(resultsPerPart/len(stored), func() error { return sendPart(1) })
	default:
		err = r.evaluate(resultsPerPart/len(stored), func() error { return sendPart(resultsPerPart) })
	}
	if err != nil || q.OnGap == nil {
		return err
	}
	return r.evaluateGaps(q)
}

// evaluateNumbers implements DB.QueryNumbers.
func (r *queryRun) evaluateNumbers(q *WindowsQuery, batching queryBatching) error {
	run := newNumbersRun(r, batching)
	for _, g := range r.plan.groups {
		if err := run.eachBatch(g, run.batchSize(), run.addUp); err != nil {
			return err
		}
	}
	if q.OnGap == nil {
		return nil
	}
	return r.evaluateGaps(q)
}

// numbersRun scans the rows of a plan into an evaluate.Table.
type numbersRun struct {
	*queryRun
	batching queryBatching
	windows  []window.Span
	table    *evaluate.Table
	covers   []tieredCover // of each sweep of the table
	passes   []*scanPass   // nil until rows must be merged as sketches
}

func newNumbersRun(r *queryRun, batching queryBatching) *numbersRun {
	run, stored := &numbersRun{queryRun: r, batching: batching}, r.plan.storedWindows
	run.windows = r.plan.numbers.DistinctWindows(len(stored), func(i int) (outer, inner window.Span) { return stored[i].Outer, stored[i].Inner })
	run.table = r.evaluator.NewTable(run.windows)
	for _, s := range run.table.Sweeps {
		run.covers = append(run.covers, r.scanner.splitByTier(r.plan.grid.cover(s.Spans...)))
	}
	return run
}

// batchSize returns how many nodes of a query by node are read at once.
func (r *numbersRun) batchSize() int {
	return min(maxNodesPerTable, r.batching.maxEstimatesPerPart/max(1, r.plan.query.Estimates())/max(1, len(r.windows)))
}

// maxNodesPerTable limits a batch of nodes. A larger one needs fewer scans of the fleet rows, and more memory.
const maxNodesPerTable = 1 << 10

// eachBatch divides the nodes of a query by node into batches, in the order of their numbers.
func (r *numbersRun) eachBatch(g metricGroup, size int, visit func(metricGroup) error) error {
	if !r.plan.query.ByNode {
		return visit(g)
	}
	for g.nodes = range slices.Chunk(g.nodes, max(1, size)) {
		if err := visit(g); err != nil {
			return err
		}
	}
	return nil
}

// addUp computes the numbers of a batch as vectors, or else from sketches.
func (r *numbersRun) addUp(g metricGroup) error {
	covers := r.covers
	if g.ranges != nil {
		var span window.Span
		g.metrics, span = g.locateRows()
		covers = lists.Map(covers, func(c tieredCover) tieredCover { return c.within(span, r.scanner.cluster.Tiers) })
	}
	kind := r.plan.rowKind
	if g.hasOneNode {
		kind = fleetRows
	} else if r.plan.numbers.OnlyPresence {
		kind = nodeRowKeys
	}
	scan, before := r.scanner.newSketchScan(g.metrics, kind, g.nodes), *r.scanner
	err := r.table.Begin(g.labels, r.seriesNodes(g.nodes))
	notesNodes := !r.plan.previousSpan.Empty()
	for i := 0; i < len(covers) && err == nil; i++ {
		sweep := &r.table.Sweeps[i]
		add := sweep.Add
		if kind == nodeRowKeys {
			add = sweep.AddPresence
		}

		err = scan.sweep(scan.sources, covers[i], kind != nodeRows, func(b *bucketRows) error {
			if b.split != nil && kind == fleetRows {
				if err := sweep.AddSplit(b.Start, b.split); err != nil {
					return err
				}
			}
			return scan.readBucket(b, notesNodes, add)
		})
	}
	if err == nil {
		return r.finish(g, scan)
	}
	if !errors.Is(err, evaluate.ErrNeedsSketches) {
		return err
	}
	r.scanner.rowsRead, r.scanner.rowsYielded = before.rowsRead, before.rowsYielded
	if r.passes == nil {
		r.planPasses()
	}
	return r.eachBatch(g, maxNodesPerScan(r.passes), r.mergeSketches)
}

func (r *numbersRun) planPasses() {
	q := r.plan.query
	if !r.plan.listsSeveralWindows() {
		for _, w := range slices.Backward(r.windows) { // the last pass shows the nodes of the outer window
			r.passes = append(r.passes, r.plan.newPass(evaluate.StepPass(q, w, nil)))
		}
		return
	}
	for windows := range slices.Chunk(r.windows, evaluate.MaxEstimates/max(1, q.Estimates())) {
		for _, pass := range evaluate.WindowPasses(q, windows, r.batching.maxSubwindows) {
			r.passes = append(r.passes, r.plan.newPass(pass))
		}
	}
}

func (r *numbersRun) mergeSketches(g metricGroup) error {
	scan, ids := r.newEvaluationScan(g.metrics, g.nodes), r.seriesNodes(g.nodes)
	if err := r.table.Begin(g.labels, ids); err != nil {
		return err
	}
	for _, p := range r.passes {
		evaluation := r.evaluator.Start(g.labels, ids)
		if err := runPasses(scan, evaluation, p); err != nil {
			return err
		}
		if err := evaluation.Finish(nil); err != nil {
			return err
		}
		r.table.TakeResults()
	}
	return r.finish(g, scan)
}

func (r *numbersRun) finish(g metricGroup, scan *sketchScan) error {
	if err := r.findMissingNodes(g, &scan.seenNodes); err != nil {
		return err
	}
	return r.table.Finish(func(s evaluate.Series) error {
		s.Units = g.units
		return callUnguarded(r.plan.numbers.OnSeries, s)
	})
}

// request validates q, which has windows, and converts it.
func (q WindowsQuery) request(cluster Cluster, isInitialised bool) (req queryRequest, err error) {
	if !isInitialised {
		return req, unknownMetricError(q.Name, false)
	}
	req = queryRequest{query: q.Query, windows: q.Windows, countsOnly: q.Query.Estimates() == 0, onlyNamesMissingNodes: true}
	req.blocks = q.Blocks
	req.labelConditions, req.nodeConditions = splitConditions(q.Labels, q.Node)
	if q.GroupKey != nil {
		req.groupKey = func(labels []window.Label) string { return callUnguarded(q.GroupKey, labels) }
	}
	span := q.Windows[0]
	for _, w := range q.Windows {
		span.From, span.To = min(span.From, w.From), max(span.To, w.To)
	}
	req.query.Metric, req.query.Span, req.query.Step, req.query.Range = window.Metric(q.Name), span, 0, 0
	if q.Query.UsesCalendar() {
		return req, &window.InputError{Field: "windows", Reason: window.ReasonConflict, Message: "cannot be combined with a calendar"}
	}
	req.query, err = req.query.Check(time.Time{}, cluster.Tiers.Base())
	if len(q.Query.Quantiles) == 0 {
		req.query.Quantiles = nil // remove the default median that Check added
	}
	return req, err
}

// gapFilter selects gaps that overlap the span of a query. It also accepts any span that encloses such a gap.
type gapFilter func(window.Span) bool

// newGapFilter implements WindowsQuery.OnlyCutGaps.
func newGapFilter(plan *queryPlan, q *WindowsQuery) gapFilter {
	if !q.OnlyCutGaps {
		return plan.span.Overlaps
	}

	// Between the ends of an inner and an outer window, every instant counts as an edge.
	var edges spanset.Set
	add := func(first, last int64) { edges = spanset.Add(edges, window.Span{From: first, To: last + 1}) }
	for i, w := range plan.storedWindows {
		inner := w.Outer
		if !q.OnlyOneGap && (plan.numbers == nil || plan.numbers.InnerWindows) {
			inner = cmp.Or(w.Inner, window.Span{From: w.Outer.To, To: w.Outer.To})
		}
		add(w.Outer.From, inner.From)
		add(inner.To, w.Outer.To)
		if !q.OnlyOneGap {
			add(q.Windows[i].From, q.Windows[i].From)
			add(q.Windows[i].To, q.Windows[i].To)
		}
	}
	return func(gap window.Span) bool {
		return gap.Overlaps(plan.span) && spanset.Overlaps(edges, window.Span{From: gap.From + 1, To: gap.To})
	}
}

// gapResultKey identifies the gap rows that are merged into one result.
type gapResultKey struct {
	labelValues, node string
	span              window.Span
}

// groupGapRows returns the selected gap rows that are needed, grouped by result.
func (s *scanner) groupGapRows(plan *queryPlan, nodes *nodeFilter, q *WindowsQuery) (map[gapResultKey][]rows.Gap, error) {
	isNeeded := newGapFilter(plan, q)
	unflushed := make(map[uint32][]rows.Gap)
	for _, h := range s.heads {
		for _, g := range h.gaps {
			if isNeeded(g.Span) {
				unflushed[g.Metric] = append(unflushed[g.Metric], g)
			}
		}
	}

	groups := make(map[gapResultKey][]rows.Gap)
	var gaps []rows.Gap // of one metric
	sizeBytes := 0
	add := func(g rows.Gap) {
		if isNeeded(g.Span) && nodes.selects(g.Node) && !s.snapshotState.hasGapExpired(g.Span, s.cluster.Tiers) {
			gaps = append(gaps, g)
			sizeBytes += gapBytes + len(g.Sketch)
		}
	}

	outages := outageFinder{scanner: s}
	_, err := wasFound(s.eachMetricWithGaps(plan.span, isNeeded, func(m *metric, span window.Span) (err error) {
		gaps = gaps[:0]
		if err := scanGapsOfMetric(s.tx, &s.fileState, m.number, span, add); err != nil {
			return err
		}
		for _, g := range unflushed[m.number] {
			add(g)
		}
		if err := cmp.Or(s.memory.Need(querymem.Rows, 1, sizeBytes+len(gaps)*endedGapBytes), s.Aborted()); err != nil {
			return err
		}

		if plan.numbers != nil && plan.numbers.OmitOutages && len(gaps) > 0 {
			if gaps, err = outages.dropOutages(m, gaps); err != nil {
				return err
			}
		}

		labels := evaluate.GroupKey(m.nameWithLabels().Group(plan.query.GroupBy))
		for _, g := range gaps {
			key := gapResultKey{labels, window.AllNodes, g.Span}
			if plan.query.ByNode {
				key.node = s.nodes.ID(g.Node)
			}
			groups[key] = append(groups[key], g)
			if q.OnlyOneGap {
				return errFound
			}
		}
		return nil
	}))
	return groups, err
}

// evaluateGaps computes the results for WindowsQuery.OnGap.
func (r *queryRun) evaluateGaps(q *WindowsQuery) error {
	groups, err := r.scanner.groupGapRows(r.plan, r.nodeFilter, q)
	if err != nil {
		return err
	}
	// A fixed order lets the caller's floating-point sums agree on all members.
	for _, key := range slices.SortedFunc(maps.Keys(groups), func(a, b gapResultKey) int {
		return cmp.Or(cmp.Compare(a.span.To, b.span.To), cmp.Compare(a.span.From, b.span.From),
			cmp.Compare(a.labelValues, b.labelValues), cmp.Compare(a.node, b.node))
	}) {
		gaps := groups[key]
		sketches := make([][]byte, len(gaps))
		for i, g := range gaps {
			if err := r.scanner.countRow(); err != nil {
				return err
			}
			sketches[i] = g.Sketch
		}
		m, err := r.scanner.metricByNumber(gaps[0].Metric)
		if err != nil {
			return err
		}

		labels := m.nameWithLabels().Group(r.plan.query.GroupBy)
		result := window.Result{Labels: labels, Node: key.node, Span: key.span}
		damaged := func(i int, cause error) error {
			return newDamagedError(rows.TableGaps, "key "+rows.KeyText(gaps[i].Key()), cause)
		}
		if err := r.evaluator.Describe(&result, sketches, damaged); err != nil {
			return err
		}
		if err := callUnguarded(q.OnGap, &result); err != nil {
			return err
		}
	}
	return nil
}
