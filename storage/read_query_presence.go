package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// presenceRun finds the runs of steps in which each series has values; see evaluate.Form. It reads only
// fleet rows, and usually one for each group and step, however many buckets and label sets these have.
type presenceRun struct {
	*queryRun
	steps []window.Span
	cover tieredCover

	// The other fields describe the steps of one group.
	isComplete []bool // all series of the group have values
	nodeSets
}

// newPresenceRun returns nil if the query needs a result for each step.
func newPresenceRun(r *queryRun) *presenceRun {
	if !r.plan.presenceOnly {
		return nil
	}
	steps := r.plan.listRegularSteps()
	if len(steps) == 0 {
		return nil
	}
	return &presenceRun{queryRun: r, steps: steps, isComplete: make([]bool, len(steps)), nodeSets: newNodeSets(len(steps))}
}

// listRegularSteps returns the steps that have selected time. It returns nil if there are too many, or if the caller
// could not tell the boundaries inside a run from the query and window.Answer.UTCUntil.
func (p *queryPlan) listRegularSteps() (list []window.Span) {
	if p.span.Empty() {
		return nil
	}
	if !p.query.HasSteps() {
		return []window.Span{p.span}
	}

	steps := p.query.Steps(p.splitsBucket)
	if steps.Number(p.span.To-1)-steps.Number(p.span.From) >= window.MaxPoints {
		return nil
	}

	utcUntil := p.findUTCUntil()
	for t := p.span.From; t < p.span.To; {
		step := steps.At(t).Intersect(p.span)
		isLocalAmongUTCDays := step.To < utcUntil && window.Day.Floor(step.To) != step.To
		if isLocalAmongUTCDays || p.splitsBucket(step.To) {
			return nil
		}

		if !p.query.OmitsTime() || spanset.Overlaps(p.selectedTime, step) {
			list = append(list, step)
		}
		t = step.To
	}
	return list
}

// evaluate passes the runs of each group to the evaluator.
func (r *presenceRun) evaluate() error {
	cover, err := r.scanner.coverOf(r.plan.passes[0])
	if err != nil {
		return err
	}
	r.cover = r.scanner.splitByTier(cover)

	for _, g := range r.plan.groups {
		if err := r.readGroup(g); err != nil {
			return err
		}

		if !r.plan.query.ByNode {
			if err := r.appendRuns(g, window.AllNodes, func(step int) bool { return r.isComplete[step] }); err != nil {
				return err
			}
			continue
		}
		for _, node := range r.scanner.sortedByID(g.nodes) {
			if err := r.appendRuns(g, r.scanner.nodes.ID(node), func(step int) bool { return r.nodes[step].Has(node) }); err != nil {
				return err
			}
		}
	}
	return nil
}

// readGroup sets isComplete, and the node sets if the query selects or lists nodes.
func (r *presenceRun) readGroup(g metricGroup) error {
	clear(r.isComplete)
	for i := range r.nodes {
		r.nodes[i].Reset()
	}

	at := 0
	visit := func(b *bucketRows) error {
		at = spanset.Find(r.steps, b.Start, at)
		r.scanner.rowsYielded++

		if r.plan.rowKind == fleetRows {
			r.isComplete[at] = true
		} else {
			before := r.nodes[at].Count
			if err := r.addNodes(r.scanner, at, b); err != nil {
				return err
			}
			if r.nodes[at].Count > before {
				r.isComplete[at] = r.hasAllSeries(g, &r.nodes[at])
			}
		}

		// Further rows of a complete step would add nothing.
		b.skipUntil = r.plan.span.To
		if next := slices.Index(r.isComplete[at:], false); next >= 0 {
			b.skipUntil = r.steps[at+next].From
		}
		return r.scanner.countRow()
	}

	for i := 0; i < len(g.metrics) && slices.Contains(r.isComplete, false); i++ {
		if err := r.scanner.sweep(g.metrics[i:i+1], r.cover, true, visit); err != nil {
			return err
		}
	}
	return nil
}

// hasAllSeries reports whether some nodes give values to each series of a group.
func (r *presenceRun) hasAllSeries(g metricGroup, nodes *rows.NodeSet) bool {
	if !r.plan.query.ByNode {
		return slices.ContainsFunc(g.nodes, nodes.Has)
	}
	return nodes.Count >= len(g.nodes) && !slices.ContainsFunc(g.nodes, func(node uint32) bool { return !nodes.Has(node) })
}

// appendRuns appends a result for each run of steps in which a series has values.
func (r *presenceRun) appendRuns(g metricGroup, node string, hasValues func(step int) bool) error {
	for i := 0; i < len(r.steps); i++ {
		if !hasValues(i) {
			continue
		}

		run := r.steps[i]
		for ; i < len(r.steps) && hasValues(i); i++ {
			run.To = r.steps[i].To
		}
		if err := r.evaluator.Append(window.Result{Labels: g.labels, Node: node, Span: run}); err != nil {
			return err
		}
	}
	return r.scanner.countRow()
}
