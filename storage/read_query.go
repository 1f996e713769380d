package storage

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// queryRun connects the three parts of a query: it scans the rows of a plan into an evaluator.
type queryRun struct {
	plan           *queryPlan
	scanner, probe *scanner   // as in planner
	days           *dayReader // may be nil
	nodeFilter     *nodeFilter
	evaluator      *evaluate.Evaluator
	coverage       evaluate.Coverage
	completeness   *window.Completeness
	absence        *federation.Absence // replaces completeness in QueryPartials
	warnings       []string
	subtraction    subtractionPolicy
}

// beginRun plans the request. The caller must close the evaluator of the result.
func (p *planner) beginRun(batching queryBatching, days dayMergePolicy, subtraction subtractionPolicy) (*queryRun, error) {
	plan, err := p.plan(batching.maxSubwindows)
	if err != nil {
		return nil, err
	}

	r := &queryRun{plan: plan, scanner: p.scanner, probe: p.probe, nodeFilter: p.nodeFilter, subtraction: subtraction}
	r.days = p.newDayReader(plan, days)
	r.coverage = evaluate.NewCoverage(&plan.query, plan.selectedTime, plan.resultSpan)
	r.evaluator = evaluate.New(r.scanner, evaluate.Options{
		Query: plan.query, Precision: p.cluster.Precision, CountsOnly: p.countsOnly, Batching: batching.merging,
		Memory: p.memory, Numbers: p.numbers, PartSize: p.partSize,
	})
	return r, nil
}

// evaluateAll leaves all results of the query in the evaluator.
func (r *queryRun) evaluateAll() error {
	if presence := newPresenceRun(r); presence != nil {
		return presence.evaluate()
	}

	err := r.evaluate(math.MaxInt, func() error { return nil })
	return r.evaluator.AdviseOnSteps(err, r.plan.countSeries(), r.plan.span)
}

// evaluate computes the results of all groups, as evaluateGroup does.
func (r *queryRun) evaluate(batchSize int, afterBatch func() error) error {
	for _, g := range r.plan.groups {
		if err := r.evaluateGroup(g, func() int { return batchSize }, afterBatch); err != nil {
			return err
		}
	}
	return nil
}

// evaluateGroup computes the results of a group. A query by node proceeds in batches of nodes, in
// the order of their IDs. Any other query has one batch.
func (r *queryRun) evaluateGroup(g metricGroup, nextBatchSize func() int, afterBatch func() error) error {
	if !r.plan.query.ByNode {
		return r.evaluateBatch(g, g.nodes, afterBatch)
	}
	for rest := r.scanner.sortedByID(g.nodes); len(rest) > 0; {
		n := max(1, min(nextBatchSize(), maxNodesPerScan(r.plan.passes), len(rest)))
		slices.Sort(rest[:n]) // the order of storage
		if err := r.evaluateBatch(g, rest[:n], afterBatch); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// seriesNodes returns the IDs of the nodes, if the evaluation needs them.
func (r *queryRun) seriesNodes(nodes []uint32) []string {
	if r.plan.query.ByNode || r.plan.query.Weighs() {
		return r.scanner.idsOf(nodes)
	}
	return nil
}

// scanNodes passes the rows of some nodes to a new evaluation. It also returns those with values in the last window.
func (r *queryRun) scanNodes(g metricGroup, nodes []uint32) (evaluate.Evaluation, *rows.NodeSet, error) {
	if q := &r.plan.query; !q.Weighs() || q.HasSteps() || r.plan.hasListedWindows {
		scan, evaluation := r.newEvaluationScan(g.metrics, nodes), r.evaluator.Start(g.labels, r.seriesNodes(nodes))
		return evaluation, &scan.seenNodes, runPasses(scan, evaluation, r.plan.passes...)
	}

	votes, seen := r.evaluator.StartVotes(g.labels), new(rows.NodeSet)
	for batch := range slices.Chunk(nodes, maxNodesPerScan(r.plan.passes)) {
		scan := r.newEvaluationScan(g.metrics, batch)
		votes.SetNodes(r.scanner.idsOf(batch))
		if err := runPasses(scan, votes, r.plan.passes...); err != nil {
			return nil, nil, err
		}
		for i, word := range scan.seenNodes.Words() {
			seen.AddWord(i, word)
		}
	}
	return votes, seen, nil
}

func (r *queryRun) evaluateBatch(g metricGroup, nodes []uint32, done func() error) error {
	first := r.evaluator.Count()
	evaluation, seenNodes, err := r.scanNodes(g, nodes)
	if err != nil {
		return err
	}
	if err := r.findMissingNodes(g, seenNodes); err != nil {
		return err
	}
	toBound := r.completeness
	if r.plan.onlyNamesMissingNodes && !r.plan.query.Weighs() {
		toBound = nil
	}
	if err := evaluation.Finish(toBound); err != nil {
		return err
	}
	r.evaluator.SetUnits(first, g.units)
	for part := range r.evaluator.From(first) {
		r.coverage.SetSeconds(part)
	}
	return done()
}

// findMissingNodes sets r.completeness or r.absence after a scan of the query's window.
func (r *queryRun) findMissingNodes(g metricGroup, seenNodes *rows.NodeSet) (err error) {
	finder := missingNodeFinder{scanner: r.probe, plan: r.plan, nodeFilter: r.nodeFilter}
	if r.plan.partial != nil {
		r.absence, err = finder.findAbsence(g, seenNodes)
	} else {
		r.completeness, err = finder.find(g, seenNodes)
	}
	if err != nil && r.probe.reachedRowLimit(err) {
		r.warnings, err = []string{"missing nodes were not looked for, because that needs too many rows: ask for a shorter span"}, nil
	}
	return err
}

// answer returns the results so far, with the metadata of the query.
func (r *queryRun) answer() window.Answer {
	p, q := r.plan, &r.plan.query
	a := window.Answer{
		Metric: q.Metric, Asked: q.Span, Span: p.resultSpan, Read: q.Read, Method: q.Method, Vote: q.Vote, MaxShare: q.MaxShare,
		AppliedIndex: r.scanner.index, BucketsMerged: r.scanner.rowsYielded, Results: r.evaluator.Results, Completeness: r.completeness,
		Quarantines: p.quarantineCount, Units: p.mergedUnits, UTCUntil: p.findUTCUntil(), ExpiredBefore: p.expiredBefore,
		Warnings: slices.Concat(p.widening, r.warnings),
	}
	r.coverage.Describe(&a, p.joinsCalendarSteps())
	return a
}
