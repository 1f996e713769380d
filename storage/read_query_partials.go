package storage

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// askForPartials applies the options of a gateway to the request that was made from q.
func (r *queryRequest) askForPartials(q *WindowsQuery, o federation.Options) {
	r.partial, r.countsOnly = &o, o.CountsOnly
	r.presenceOnly = o.CountsOnly && len(q.Windows) == 0 && evaluate.Form{PresenceOnly: o.PresenceOnly}.OmitsSketches(q.Query)
	r.sharedGrid = o.Grid

	if o.Numbers && !o.OnlyExpiry && len(q.Windows) > 0 && !q.Query.Weighs() {
		r.numbers = &evaluate.Numbers{
			InnerWindows: o.InnerWindows, OmitOutages: o.OmitOutages, OnSeries: func(evaluate.Series) error { return nil },
		}
	}
}

// describeUnknownMetric returns the head of a partial result without data.
func (v *view) describeUnknownMetric(ctx context.Context, metric window.Metric, err error) *federation.Head {
	head := &federation.Head{Unknown: err, Index: v.index}
	// Coarse values of other label sets would widen the windows of a single cluster with all the data.
	if metricVisibilityOf(ctx).isVisible == nil || metricVisibilityOf(ctx).isVisible(metric) {
		head.Grid.Wide = v.snapshotState.coarseSpans.forName(metric.Name()).runs()
	}
	return head
}

// sendPartials evaluates the plan. The head goes with the first partials, by when the memory of a batch
// is declared.
func (r *queryRun) sendPartials(batching queryBatching, send sendFunc[federation.Part]) (err error) {
	o, head, inGaps := r.plan.partial, r.describePlan(), false
	r.evaluator.ExportPartials(o.Precision, func(list []evaluate.Partial) error {
		part := federation.Part{Head: head, Partials: list}
		if o.Suspects != nil {
			return nil
		} else if inGaps {
			part.Partials, part.Gaps = nil, list
		}
		head = nil
		return send(part, time.Duration(len(list))*waitPerSketch)
	})
	end := new(federation.End)
	switch presence := newPresenceRun(r); {
	case presence != nil:
		if err = presence.evaluate(); err == nil {
			err = r.evaluator.FlushPartials()
		}
		end.RowsMerged = r.scanner.rowsYielded
	case r.plan.numbers != nil:
		err = r.addUpPartials(batching)
	case r.plan.query.ByNode:
		err = r.streamByNode(batching, func(a window.Answer, _ time.Duration) error {
			if head != nil {
				head.RowsMerged = a.BucketsMerged
			}
			return r.evaluator.FlushPartials()
		})
	default:
		err = r.evaluate(math.MaxInt, r.evaluator.FlushPartials)
		end.RowsMerged = r.scanner.rowsYielded
	}
	inGaps = true
	if err == nil && o.Gaps {
		if err = r.evaluateGaps(&WindowsQuery{OnGap: func(*window.Result) error { return nil }}); err == nil {
			err = r.evaluator.FlushPartials()
		}
	}
	if err != nil {
		return err
	}
	end.Warnings, end.Absence = r.warnings, r.absence
	return send(federation.Part{Head: head, End: end}, 0)
}

// addUpPartials is the loop of QueryNumbers, with the nodes in the order of their IDs.
func (r *queryRun) addUpPartials(batching queryBatching) error {
	run := newNumbersRun(r, batching)
	for _, g := range r.plan.groups {
		batches := [][]uint32{g.nodes}
		if r.plan.query.ByNode {
			batches = slices.Collect(slices.Chunk(r.scanner.sortedByID(g.nodes), max(1, run.batchSize())))
		}
		for _, g.nodes = range batches {
			if r.plan.query.ByNode {
				slices.Sort(g.nodes) // the order of storage
			}
			if err := run.addUp(g); err != nil {
				return err
			}
			if err := r.evaluator.FlushPartials(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *queryRun) describePlan() *federation.Head {
	p, a := r.plan, r.answer()
	h := &federation.Head{
		Unknown: p.unknownMetric, Index: a.AppliedIndex, Span: p.span, ResultSpan: p.resultSpan, Values: p.valuesSpan,
		Grid:        federation.Grid{NodeCutoffs: p.grid.cutoffs, FleetCutoffs: p.grid.cutoffs, Wide: p.grid.coarseSpans.runs()},
		Quarantines: a.Quarantines, Zone: a.Zone, UTCUntil: a.UTCUntil, ExpiredBefore: a.ExpiredBefore, Widening: p.widening,
	}
	h.WidenedCalendar = a.Calendar != nil && a.Calendar.Widened
	for _, g := range p.allGroups {
		if len(g.units) > 0 {
			h.Units = append(h.Units, federation.GroupUnits{Labels: g.labels, Units: g.units})
		}
	}
	for _, l := range p.grid.lowResolutionSpans {
		width := p.grid.tiers[l.Tier].Width
		h.Grid.Wide = append(h.Grid.Wide, window.Run{Width: width, Span: l.Span.Outward(width)})
	}
	for _, w := range p.storedWindows {
		h.Windows = append(h.Windows, federation.Window(w))
	}
	// Sliding windows and the previous window reach back, also into time that has expired.
	h.Examined = p.span
	if !p.query.Span.IsAll() {
		h.Examined = spanset.Enclosing(p.span, p.query.Span)
	}
	if !h.Examined.Empty() {
		h.Examined.From -= reachSeconds(p.query)
	}
	if before, ok := windowBefore(p.query, p.span); ok && !p.listsSeveralWindows() {
		h.Examined = spanset.Enclosing(h.Examined, spanset.Enclosing(before, p.grid.alignOutward(before)))
	}
	h.Examined = spanset.Enclosing(h.Examined, p.resultSpan)
	return h
}

func (l coarseSpanList) runs() (runs []window.Run) {
	for _, c := range l {
		runs = append(runs, window.Run{Width: c.Width, Span: c.Span})
	}
	return runs
}

// restrictTo makes the view read as if the cluster had the retention and the coarse values of a grid too.
func (v *view) restrictTo(g federation.Grid) {
	if g.NodeCutoffs == nil {
		return
	}

	restricted := *v.snapshotState
	both := g.Union(federation.Grid{NodeCutoffs: restricted.cutoffs.nodeRows, FleetCutoffs: restricted.cutoffs.fleetRows})
	restricted.cutoffs = retentionCutoffs{both.NodeCutoffs, both.FleetCutoffs}
	restricted.coarseSpans = slices.Clip(restricted.coarseSpans)
	for _, r := range both.Wide {
		restricted.coarseSpans = append(restricted.coarseSpans, Coarse{Width: r.Width, Span: r.Span})
	}
	v.snapshotState = &restricted
}

// findAbsence is find for one of several clusters. It names the silent nodes, or examines the suspects.
func (f missingNodeFinder) findAbsence(g metricGroup, reported *rows.NodeSet) (*federation.Absence, error) {
	if f.plan.previousSpan.Empty() {
		return nil, nil
	}
	if f.plan.partial.Suspects != nil {
		return f.examineSuspects(reported)
	}
	c, silent, err := f.findSilentNodes(g, reported)
	if err != nil {
		return nil, err
	}
	a := &federation.Absence{Before: c.Before, Reported: c.Reported, Expected: c.Expected}

	// The gateway gives up once the names exceed its limit, so it needs no further ones.
	missing := silent.nodes
	for nameBytes := 0; len(missing) > 0 && nameBytes <= federation.MaxSuspectBytes; missing = missing[1:] {
		id := f.nodes.ID(missing[0])
		nameBytes += len(id)
		a.Silent = append(a.Silent, federation.SilentNode{MissingNode: window.MissingNode{Node: id}})
	}
	return a, f.memory.Need(querymem.Response, len(a.Silent), silentNodeBytes)
}

func (f missingNodeFinder) examineSuspects(reported *rows.NodeSet) (*federation.Absence, error) {
	a := &federation.Absence{Before: f.plan.grid.alignOutward(f.plan.previousSpan)}
	if err := f.memory.Need(querymem.Response, len(f.plan.partial.Suspects), absentNodeBytes+silentNodeBytes); err != nil {
		return nil, err
	}

	known, err := f.lookUpNodes(f.plan.partial.Suspects...)
	if err != nil {
		return nil, err
	}

	known = f.nodeFilter.filter(known)
	f.ended = new(rows.NodeSet)
	missing, err := f.filterSilentNodes(slices.DeleteFunc(slices.Clone(known), reported.Has), a.Before)
	if err != nil {
		return nil, err
	}
	replaced, err := f.findReplacedNodes(missing, a.Before)
	if err != nil {
		return nil, err
	}
	a.Replaced = f.idsOf(replaced.AppendTo(nil))

	silent := f.ended.AppendTo(missing.nodes)
	slices.Sort(silent)
	a.Present, a.Ended = f.idsOf(slices.DeleteFunc(known, newNodeSet(silent).Has)), f.idsOf(f.ended.AppendTo(nil))
	lastSeen, err := f.findLastSeen(silent, a.Before)
	counts := make([]uint64, len(silent))
	if err == nil && !f.plan.onlyNamesMissingNodes {
		counts, a.CountedSeconds, err = f.countPreviousValues(silent)
	}
	if err != nil {
		return nil, err
	}
	for i, node := range silent {
		// The catalogue also has nodes of metrics that the caller may not see, so name only those with values.
		if lastSeen[node] > a.Before.From || counts[i] > 0 {
			seen := window.MissingNode{Node: f.nodes.ID(node), LastSeen: lastSeen[node]}
			a.Silent = append(a.Silent, federation.SilentNode{MissingNode: seen, Count: counts[i]})
		}
	}
	return a, nil
}
