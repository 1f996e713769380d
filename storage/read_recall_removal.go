package storage

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A delete, quarantine or release may select every label set that a name ever had. An entry that applies it
// at once recalls only those that it may change. Only logs from before ClusterFormat9 have such entries.

// removalOf returns the metrics, nodes and span of a valid delete, quarantine or release, or else nil.
func removalOf(e *Entry) *Deletion {
	switch {
	case e.Kind == KindDelete && e.Deletion != nil && e.Deletion.Check() == nil:
		return e.Deletion
	case e.Kind == KindQuarantine && e.Quarantine != nil && e.Quarantine.Check() == nil:
		return &e.Quarantine.Deletion
	}
	return nil
}

// removalFinder finds the needs of a delete, quarantine or release that is applied at once.
type removalFinder struct {
	needsFinder
	ctx context.Context
	run *removalRun

	// span is that of the removal in whole buckets of any tier, because a moved row is dated at its start.
	span window.Span
	// The selected nodes, and their node / 64. Both are nil for all nodes.
	nodes, groups *rows.NodeSet

	deleted []*metric // the metrics of a delete, including shadows
}

// findNeedsOfRemoval finds the facts about the quarantine rules that a removal is compared with. Unless
// steps follow, it also finds the metrics that the removal may change.
func findNeedsOfRemoval(ctx context.Context, n needsFinder, e *Entry) (err error) {
	run := newRemovalRun(newRemovalCommand(e), nil)
	if n.needs.labelUses, err = n.findLabelUses(ctx, run); err != nil || e.InSteps {
		return err
	}

	tiers := n.cluster.Tiers
	f := &removalFinder{needsFinder: n, ctx: ctx, run: run, span: run.Span.Outward(tiers[len(tiers)-1].Width)}
	if err := f.findNodes(); err != nil || !f.needs.matchesAnyNode {
		return err
	}

	if run.kind != removalDelete {
		return f.findMoved()
	}
	if err := f.eachOfSelector(ctx, run.selector, f.addDeleted, run.sourcePrefixes()...); err != nil {
		return err
	}
	return f.findLivenessRows(ctx, run, f.deleted)
}

func (f *removalFinder) findNodes() (err error) {
	f.nodes, err = f.matchAllNodes(f.run.nodes)
	f.needs.matchesAnyNode = f.nodes == nil || f.nodes.Count > 0
	if f.nodes == nil {
		return err
	}

	f.groups = new(rows.NodeSet)
	for node := range f.nodes.All {
		f.groups.Add(node / rows.GroupSize)
	}
	return err
}

// mayChange reports whether the removal may change a metric. That is assumed of any which the state
// machine will see.
func (f *removalFinder) mayChange(m *metric) bool {
	if m.archived == nil || f.needs.metrics[m.number] != nil {
		return true
	}

	hasAny := func(r archive.Range, set *rows.NodeSet) bool { return !r.Empty() && (set == nil || r.Intersects(set)) }
	if f.run.deletesLiveness() && hasAny(m.archived.Groups, f.groups) {
		return true
	}
	if f.run.isWhole && len(m.archived.Row.LowResolutionSpans) > 0 {
		return true
	}
	return m.archived.Values().Overlaps(f.span) && hasAny(m.archived.Nodes, f.nodes)
}

func (f *removalFinder) addDeleted(sets labelSets, positions *rows.NodeSet) error {
	if chunk, ok := sets.(*archivedSets); ok && !f.run.deletesLiveness() { // this saves loading the others
		for position := range positions.All {
			if e := &chunk.Entries[position]; !e.Values.Overlaps(f.span) {
				f.noteUnchanged(e.Values, e.Live)
				positions.Remove(position)
			}
		}
	}

	return forEachMetric(func(m *metric) error {
		if !f.mayChange(m) {
			f.noteUnchanged(m.archived.Values(), m.archived.Live)
			return nil
		}

		f.deleted = append(f.deleted, m)
		f.addMetric(m)
		return nil
	})(sets, positions)
}

func (f *removalFinder) noteUnchanged(values, live window.Span) {
	f.needs.unchangedSpan = spanset.Enclosing(f.needs.unchangedSpan, spanset.Enclosing(values, live))
}

// findMoved finds the sources and destinations of a quarantine or release. Each source must get a
// destination, even if it has nothing to move, because that takes a number.
func (f *removalFinder) findMoved() error {
	if f.archive == nil {
		return nil
	}

	return f.eachOfSelector(f.ctx, f.run.selector, forEachMetric(func(source *metric) error {
		destination, err := f.findMetric(source.counterpartName())
		if err != nil || destination != nil && !f.mayChange(source) {
			return err
		}
		f.addMetric(source)
		f.addMetric(destination)
		return nil
	}), f.run.sourcePrefixes()...)
}

// findLivenessRows finds the liveness rows that a command changes in some of its metrics. It reorders them.
func (f needsFinder) findLivenessRows(ctx context.Context, run *removalRun, metrics []*metric) error {
	if !run.deletesLiveness() {
		return nil
	}

	slices.SortFunc(metrics, compareMetricNumbers)
	nodes := f.selectNodes(run.nodes)
	return f.newLivenessScan(ctx, nil, allTime).eachRow(metrics, func(m *metric, group uint32, row *rows.LivenessRow) error {
		if mask := nodes.maskOf(group); mask&row.Present != 0 {
			f.needs.livenessRows[m.number] = append(f.needs.livenessRows[m.number], nodesOfGroup{group, mask})
		}
		return nil
	})
}

// findNeedsOfStep finds the metrics that a step makes its command reach.
func (f needsFinder) findNeedsOfStep(step *RemovalStep) error {
	at := f.appliedState.unfinishedRemovals.ofIndex(step.Command)
	if at < 0 {
		return nil
	}

	u := &f.appliedState.unfinishedRemovals[at]
	var reached []*metric
	for _, number := range step.Metrics {
		if !u.awaits(number) {
			continue
		}
		m, err := f.metricByNumber(number)
		if err != nil {
			return err
		}
		reached = append(reached, m)
	}
	return f.addReached(newRemovalRun(u.removalCommand, nil), reached)
}

// findNeedsOfWrite finds the metrics that unfinished commands must reach before an entry writes to them.
func (f needsFinder) findNeedsOfWrite(e *Entry) error {
	for i := range f.appliedState.unfinishedRemovals {
		u := &f.appliedState.unfinishedRemovals[i]
		run := newRemovalRun(u.removalCommand, nil)

		var reached []*metric
		for _, text := range metricsWrittenBy(e, u.name()) {
			for _, prefix := range run.sourcePrefixes() {
				m, err := f.findMetric(prefix + text)
				if err != nil {
					return err
				}
				if m != nil && u.awaits(m.number) && run.selector.Match(window.Metric(text)) {
					reached = append(reached, m)
				}
			}
		}

		if err := f.addReached(run, reached); err != nil {
			return err
		}
	}
	return nil
}

// metricsWrittenBy returns the distinct metrics of a name for which an entry has values or reports.
func metricsWrittenBy(e *Entry, name string) (texts []string) {
	add := func(text string) {
		if window.Metric(text).Name() == name {
			texts = append(texts, text)
		}
	}

	for i := range e.Batches {
		for _, d := range e.Batches[i].Deltas {
			add(d.Metric)
		}
	}
	for i := range e.Marked {
		for _, d := range e.Marked[i].Deltas {
			add(d.Metric)
		}
		for _, r := range e.Marked[i].Reports {
			add(r.Metric)
		}
	}

	slices.Sort(texts)
	return slices.Compact(texts)
}

// addReached adds the metrics that a command reaches with the entry, and all that their removal needs.
func (f needsFinder) addReached(run *removalRun, metrics []*metric) error {
	slices.SortFunc(metrics, compareMetricNumbers)
	for _, m := range metrics {
		f.needs.reachedByCommand[run.index] = append(f.needs.reachedByCommand[run.index], m.number)
		f.addMetric(m)
		if run.kind == removalDelete {
			continue
		}

		destination, err := f.findMetric(m.counterpartName())
		if err != nil {
			return err
		}
		f.addMetric(destination)
	}
	return f.findLivenessRows(context.Background(), run, metrics)
}

// findLabelUses returns the labelUse of each selector that the command may compare with another one of the
// same name, under its text without *. Any command may end a release of another name; see pruneEndedRules.
func (v *view) findLabelUses(ctx context.Context, run *removalRun) (map[string]labelUse, error) {
	if run.kind == removalDelete && !run.isWhole {
		return nil, nil // it changes no rule
	}

	rules := slices.DeleteFunc(slices.Clone(v.snapshotState.quarantineRules), func(r Ruling) bool { return !r.isActive() })
	textsByName := map[string]map[string]bool{run.name(): {run.Metric: true}}
	for _, r := range rules {
		if name := window.Metric(r.Metric).Name(); r.Release && textsByName[name] == nil {
			textsByName[name] = make(map[string]bool)
		}
	}
	for _, r := range rules {
		if texts := textsByName[window.Metric(r.Metric).Name()]; texts != nil {
			texts[r.Metric] = true
		}
	}

	uses := make(map[string]labelUse)
	for _, texts := range textsByName {
		if len(texts) < 2 {
			continue
		}
		for text := range texts {
			text = withoutStar(text)
			use, err := v.findLabelUse(ctx, parseSelector(window.Metric(text)))
			if err != nil {
				return nil, err
			}
			uses[text] = use
		}
	}
	return uses, nil
}

func (v *view) findLabelUse(ctx context.Context, sel window.Selector) (labelUse, error) {
	use := labelUse{make(map[string]bool), make(map[string]bool)}
	text, _ := sel.Metric()
	ambiguous := slices.DeleteFunc(text.Labels(), window.Label.IsResource)
	if isOpen(sel) || len(ambiguous) == 0 {
		return use, nil
	}

	return use, v.eachOfSelector(ctx, sel, forEachMetric(func(m *metric) error {
		stored := m.nameWithLabels().Labels()
		for _, l := range ambiguous {
			if hasLabel(stored, l.Name) {
				use.ordinaryLabels[l.Name] = true
			} else {
				use.resourceLabels[l.Name] = true
			}
		}
		return nil
	}), "", rows.ShadowMark)
}
