package storage

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A delete, quarantine or release may select every label set that a name ever had. It recalls only those
// that it may change, and the leader refuses it if even these are too many.

// removalBytesPerMetric estimates the memory that a removal needs for each metric that it recalls, until
// its flush has ended. A quarantine needs as much again for the new shadow.
const removalBytesPerMetric = 2 << 10

var errTooManyRecalled = errors.New("too many metrics to recall")

// CheckRemovalSize returns a *window.InputError if applying a delete, quarantine or release would need
// more memory for past label sets than Options.ArchiveMemoryBytes. Apply has no such limit, so the leader
// must check an entry before it logs it.
func (db *DB) CheckRemovalSize(ctx context.Context, e *Entry) error {
	d := removalOf(e)
	if d == nil || !db.HasArchive() {
		return nil
	}

	most := db.maxArchivedMetrics(removalBytesPerMetric)
	if e.Kind == KindQuarantine && !e.Quarantine.Release {
		most /= 2
	}

	err := db.readCatalogue(ctx, func(v *view) error { return findNeedsOfRemoval(ctx, newNeedsFinder(v, new(entryNeeds)), e, most) })
	if errors.Is(err, errTooManyRecalled) {
		return tooManyPastLabelSetsError("metric", d.Metric+" covers", most)
	}
	return err
}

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

// removalFinder finds the needs of a delete, quarantine or release.
type removalFinder struct {
	needsFinder
	ctx        context.Context
	selector   window.Selector
	maxMetrics int

	// span is that of the removal in whole buckets of any tier, because a moved row is dated at its start.
	span window.Span
	// The selected nodes, and their node / 64. Both are nil for all nodes.
	nodes, groups   *rows.NodeSet
	deletesLiveness bool

	deleted []*metric // the metrics whose liveness is deleted
}

// findNeedsOfRemoval finds the metrics that a removal may change, the nodes that it selects, and the
// metrics of the quarantine rules that it is compared with. It fails if that recalls more than maxMetrics.
func findNeedsOfRemoval(ctx context.Context, n needsFinder, e *Entry, maxMetrics int) error {
	d := removalOf(e)
	tiers := n.cluster.Tiers
	f := &removalFinder{
		needsFinder: n, ctx: ctx, selector: parseSelector(window.Metric(d.Metric)), maxMetrics: maxMetrics,
		span: d.Span.Outward(tiers[len(tiers)-1].Width), deletesLiveness: e.Kind == KindDelete && d.Span.IsAll(),
	}

	if f.archive != nil {
		if err := cmp.Or(f.findMetricsOfRules(), f.findNodes(d.Nodes)); err != nil {
			return err
		}
	}

	switch {
	case e.Kind == KindDelete:
		if err := f.eachOfSelector(ctx, f.selector, f.addDeleted, "", rows.ShadowMark); err != nil {
			return err
		}
		return f.findLivenessRows()
	case e.Quarantine.Release:
		return f.findMoved(rows.ShadowMark, "")
	}
	return f.findMoved("", rows.ShadowMark)
}

func (f *removalFinder) add(m *metric) error {
	f.addMetric(m)
	if len(f.needs.metrics) > f.maxMetrics {
		return errTooManyRecalled
	}
	return nil
}

// findMetricsOfRules finds the metrics that ruleScopeResolver may look up. Any removal may end a release
// of another name; see pruneEndedRules.
func (f *removalFinder) findMetricsOfRules() error {
	rules := f.snapshotState.quarantineRules
	names := map[string]bool{f.selector.Name(): true}
	for _, r := range rules {
		if r.isActive() && r.Release {
			names[window.Metric(r.Metric).Name()] = true
		}
	}

	selectors := []window.Selector{f.selector}
	for _, r := range rules {
		if r.isActive() && names[window.Metric(r.Metric).Name()] {
			selectors = append(selectors, parseSelector(window.Metric(r.Metric)))
		}
	}

	for _, sel := range slices.DeleteFunc(selectors, isOpen) {
		if err := f.eachOfSelector(f.ctx, sel, forEachMetric(f.add), "", rows.ShadowMark); err != nil {
			return err
		}
	}
	return nil
}

func (f *removalFinder) findNodes(patterns []string) error {
	matcher, err := window.CompileNodes(patterns)
	if err != nil || matcher.All() {
		return err
	}
	if f.nodes, err = f.matchNodes(matcher); err != nil {
		return err
	}

	f.groups = new(rows.NodeSet)
	for group, word := range f.nodes.Words() {
		if word == 0 {
			continue
		}

		f.groups.Add(group)
		if err := f.addNodeGroup(group); err != nil {
			return err
		}
	}
	return nil
}

func (f *removalFinder) matchNodes(matcher window.NodeMatcher) (*rows.NodeSet, error) {
	if ids, exact := matcher.Exact(); exact {
		numbers, err := f.lookUpNodes(ids...)
		return newNodeSet(numbers), err
	}

	nodes := new(rows.NodeSet)
	for group := range countNodeGroups(f.view.nodes.Len()) {
		ids, err := f.view.nodes.idsOfGroup(group)
		if err != nil {
			return nil, err
		}
		nodes.AddWord(group, matchNodeGroup(ids, matcher))
	}
	return nodes, nil
}

// mayChange reports whether the removal may change a metric. That is assumed of any which the state
// machine will see.
func (f *removalFinder) mayChange(m *metric) bool {
	if m.archived == nil || f.needs.metrics[m.number] != nil {
		return true
	}

	hasAny := func(r archive.Range, set *rows.NodeSet) bool { return !r.Empty() && (set == nil || r.Intersects(set)) }
	if f.deletesLiveness && hasAny(m.archived.Groups, f.groups) {
		return true
	}
	return m.archived.Values().Overlaps(f.span) && hasAny(m.archived.Nodes, f.nodes)
}

func (f *removalFinder) addDeleted(sets labelSets, positions *rows.NodeSet) error {
	if chunk, ok := sets.(*archivedSets); ok && !f.deletesLiveness { // this saves loading the others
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

		if f.deletesLiveness && !m.holdsQuarantinedValues {
			f.deleted = append(f.deleted, m)
		}
		return f.add(m)
	})(sets, positions)
}

func (f *removalFinder) noteUnchanged(values, live window.Span) {
	f.needs.unchangedSpan = spanset.Enclosing(f.needs.unchangedSpan, spanset.Enclosing(values, live))
}

func (f *removalFinder) findLivenessRows() error {
	slices.SortFunc(f.deleted, compareMetricNumbers)
	f.needs.livenessRows = make(map[uint32][]uint32)

	return f.newLivenessScan(f.ctx, nil, allTime).eachRow(f.deleted, func(m *metric, group uint32, _ *rows.LivenessRow) error {
		f.needs.livenessRows[m.number] = append(f.needs.livenessRows[m.number], group)
		return nil
	})
}

// findMoved finds the sources and destinations of a quarantine or release, whose names have the given
// prefixes. Each source must get a destination, even if it has nothing to move, because that takes a number.
func (f *removalFinder) findMoved(from, into string) error {
	if f.archive == nil {
		return nil
	}

	return f.eachOfSelector(f.ctx, f.selector, forEachMetric(func(source *metric) error {
		destination, err := f.findMetric(into + string(source.nameWithLabels()))
		if err != nil || destination != nil && !f.mayChange(source) {
			return err
		}
		return cmp.Or(f.add(source), f.add(destination))
	}), from)
}
