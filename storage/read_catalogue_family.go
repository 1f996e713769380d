package storage

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// familyReader finds the metrics of one name in a view that meet some conditions and are visible. It
// yields each metric once, whether it is resident or archived. It may also yield resident metrics that are
// newer than the view.
type familyReader struct {
	view       *view
	ctx        context.Context
	name       string // with rows.ShadowMark for shadow metrics
	conditions []LabelCondition
	visibility metricVisibility
	// exact is a selector that names a single metric, or nil. The conditions then follow from it.
	exact *window.Selector

	family   *metricFamily // nil if none is resident
	resident *residentSets
	// lowResolution holds the resident metrics with low-resolution spans, whatever their labels.
	lowResolution []*metric
	// filters is the result of the conditions on the resident label index, once hasFilters is set.
	filters    []labelFilter
	hasFilters bool

	archived *archive.Family // nil if there is none
	recalled *rows.NodeSet   // the metrics in resident that the archive may still list
}

// visitSets receives the positions of some metrics of a name, which it may modify. There is at least one.
type visitSets func(sets labelSets, positions *rows.NodeSet) error

var seesAllMetrics = metricVisibility{dependsOnlyOnMetricName: true}

// readFamily returns a reader for the metrics of a name that meet the conditions.
func (v *view) readFamily(ctx context.Context, name string, visibility metricVisibility, conditions ...LabelCondition) (*familyReader, error) {
	return v.newFamilyReader(&familyReader{ctx: ctx, name: name, conditions: conditions, visibility: visibility})
}

// readSelector returns a reader for the metrics that a selector matches, or for their shadows if prefix is
// rows.ShadowMark. Only an open selector may have further conditions.
func (v *view) readSelector(
	ctx context.Context, prefix string, sel window.Selector, visibility metricVisibility, further ...LabelCondition,
) (*familyReader, error) {
	r := &familyReader{ctx: ctx, name: prefix + sel.Name(), conditions: slices.Clone(further), visibility: visibility}
	for _, condition := range sel.Conditions() {
		r.conditions = append(r.conditions, condition)
	}

	if text, closed := sel.Metric(); closed {
		r.exact = &sel
		for _, l := range text.Labels() {
			r.conditions = append(r.conditions, match.In(l.Name, l.Value))
		}
	}
	return v.newFamilyReader(r)
}

func (v *view) newFamilyReader(r *familyReader) (_ *familyReader, err error) {
	r.view = v
	r.resident = &residentSets{catalogue: v.catalogue}
	if r.visibility.hidesName(strings.TrimPrefix(r.name, rows.ShadowMark)) {
		return r, nil
	}

	r.snapshotResidents()
	if v.archive != nil {
		r.archived, err = v.archive.Family(r.name)
	}
	return r, err
}

func (r *familyReader) snapshotResidents() {
	r.view.catalogue.mu.RLock()
	defer r.view.catalogue.mu.RUnlock()

	list := r.view.residents.listsByName[r.name]
	if list == nil {
		r.recalled = new(rows.NodeSet)
		return
	}

	r.family = list.family
	r.recalled = newNodeSet(list.recalled)
	r.lowResolution = slices.Clip(list.lowResolution)
	if r.exact != nil {
		text, _ := r.exact.Metric()
		r.resident.metrics = r.view.residents.selectMetrics(strings.TrimSuffix(r.name, text.Name()), text)
		return
	}
	r.resident = &residentSets{r.view.catalogue, slices.Clip(list.metrics), list, list.labels}
}

// withConditions returns a reader with other conditions, or with none. r must not be exact.
func (r *familyReader) withConditions(conditions ...LabelCondition) *familyReader {
	other := *r
	other.conditions = conditions
	other.filters = nil
	other.hasFilters = false
	return &other
}

// each visits the resident metrics, and then the archived ones in the order of their numbers. It may omit
// metrics that neither had values nor were live at the accepted times.
func (r *familyReader) each(times timeFilter, visit visitSets) error {
	if err := r.visitResident(times, visit); err != nil {
		return err
	}
	return r.eachChunk(times, nil, visit)
}

// visitResident is each for the resident metrics.
func (r *familyReader) visitResident(times timeFilter, visit visitSets) (err error) {
	s := r.resident
	if s.labels == nil {
		positions := new(rows.NodeSet)
		for position, m := range s.metrics {
			if r.exact != nil || len(r.conditions) == 0 || meetsAllConditions(m.nameWithLabels(), r.conditions) {
				positions.Add(uint32(position))
			}
		}
		return r.visitVisible(s, positions, visit)
	}

	if !r.hasFilters {
		if r.filters, err = r.view.catalogue.buildLabelFilters(r.ctx, s.labels, r.conditions); err != nil {
			return err
		}
		r.hasFilters = true
	}

	return r.visitVisible(s, s.matchFilters(r.filters, times), visit)
}

// eachChunk is each for the archived metrics. If isNeeded is not nil, it is asked before each chunk is read.
func (r *familyReader) eachChunk(times timeFilter, isNeeded func(archive.Extent) bool, visit visitSets) error {
	if r.archived == nil {
		return nil
	}
	extents, err := r.view.archive.Chunks(r.archived, times.firstBefore, times.lastFrom)
	if err != nil {
		return err
	}

	for _, extent := range extents {
		if isNeeded != nil && !isNeeded(extent) {
			continue
		}
		if err := r.view.checkAborted(r.ctx); err != nil {
			return err
		}
		chunk, err := r.view.archive.Chunk(r.archived, extent.ID)
		if err != nil {
			return err
		}

		sets := &archivedSets{chunk, r.view}
		positions, err := r.matchChunk(sets, times)
		if err == nil {
			err = r.visitVisible(sets, positions, visit)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *familyReader) matchChunk(sets *archivedSets, times timeFilter) (*rows.NodeSet, error) {
	positions := new(rows.NodeSet)
	for position := range sets.Entries {
		e := &sets.Entries[position]
		if span := e.Span(); (span.Empty() || times.acceptsSpan(span)) && !r.recalled.Has(e.Number) {
			positions.Add(uint32(position))
		}
	}

	for _, condition := range r.conditions {
		if err := sets.keepMatching(positions, condition); err != nil {
			return nil, err
		}
	}
	if r.exact == nil {
		return positions, nil
	}

	text, _ := r.exact.Metric()
	if err := sets.keepWithoutOtherLabels(positions, text.Labels()); err != nil {
		return nil, err
	}
	return positions, keepMetrics(sets, positions, func(m *metric) bool { return r.exact.Match(m.nameWithLabels()) })
}

func (r *familyReader) visitVisible(sets labelSets, positions *rows.NodeSet, visit visitSets) (err error) {
	if !r.visibility.dependsOnlyOnMetricName {
		err = keepMetrics(sets, positions, r.visibility.includes)
	}

	if err != nil || positions.Count == 0 {
		return err
	}
	return visit(sets, positions)
}

// keepMetrics removes the positions of the metrics that keep rejects. It loads each metric.
func keepMetrics(sets labelSets, positions *rows.NodeSet, keep func(*metric) bool) error {
	for position := range positions.All {
		m, err := sets.metricAt(position)
		if err != nil {
			return err
		}
		if !keep(m) {
			positions.Remove(position)
		}
	}
	return nil
}

// keepWhere removes the positions that keep rejects, with the catalogue locked.
func (c *catalogue) keepWhere(positions *rows.NodeSet, keep func(position uint32) bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	for position := range positions.All {
		if !keep(position) {
			positions.Remove(position)
		}
	}
}

// eachIn visits the metrics that may have values in a span. If nodes is not nil, the values must be from
// one of those nodes.
func (r *familyReader) eachIn(span window.Span, nodes *rows.NodeSet, visit visitSets) error {
	return r.each(overlapping(span), r.restrictVisitor(span, nodes, visit))
}

// searchBatchWords is how many words of 64 positions searchIn examines before it visits them. With more, a
// search that ends early does more needless work. With fewer, it locks the catalogue more often.
const searchBatchWords = 8

// searchIn is eachIn for a visitor that may end the search early. It examines the metrics in small batches,
// so it may visit the same labelSets several times.
func (r *familyReader) searchIn(span window.Span, nodes *rows.NodeSet, visit visitSets) error {
	if nodes != nil && nodes.Count == 0 {
		return nil
	}

	visit = r.restrictVisitor(span, nodes, visit)
	batch := new(rows.NodeSet)
	return r.each(overlapping(span), func(sets labelSets, positions *rows.NodeSet) error {
		for first := positions.Ceil(0); first >= 0; {
			word := uint32(first / 64)
			end := word + searchBatchWords
			for batch.Reset(); word < end; word++ {
				batch.AddWord(word, positions.Word(word))
			}

			if err := visit(sets, batch); err != nil {
				return err
			}
			first = positions.Ceil(int64(end) * 64)
		}
		return nil
	})
}

// restrictVisitor returns a visitor that passes only the metrics of eachIn to visit.
func (r *familyReader) restrictVisitor(span window.Span, nodes *rows.NodeSet, visit visitSets) visitSets {
	return func(sets labelSets, positions *rows.NodeSet) error {
		r.view.catalogue.keepWhere(positions, func(p uint32) bool {
			values, _ := sets.boundsAt(p)
			return values.Overlaps(span)
		})

		if nodes != nil {
			if err := r.keepMetricsOfNodes(sets, positions, nodes); err != nil {
				return err
			}
		}
		if positions.Count == 0 {
			return nil
		}
		return visit(sets, positions)
	}
}

// keepMetricsOfNodes removes the positions of the metrics that have none of the nodes. It reads the series
// of unlisted nodes from the file, because archiving must not change the plan of a query.
func (r *familyReader) keepMetricsOfNodes(sets labelSets, positions, nodes *rows.NodeSet) error {
	var unconfirmed []uint32
	r.view.catalogue.keepWhere(positions, func(p uint32) bool {
		isPossible := sets.mayHaveAnyNode(p, nodes)
		if isPossible && sets.mayHaveOnlyUnlistedNodes(p, nodes) {
			unconfirmed = append(unconfirmed, p)
		}
		return isPossible
	})

	for _, position := range unconfirmed {
		m, err := sets.metricAt(position)
		if err != nil {
			return err
		}

		found := false
		err = r.view.eachValueSpan(r.ctx, m, seriesChoice{scan: true, within: nodes}, func(node uint32, _ window.Span) {
			found = found || nodes.Has(node)
		})
		if err != nil {
			return err
		}
		if !found {
			positions.Remove(position)
		}
	}
	return nil
}

// eachWithLowResolution calls fn for the metrics that may have a low-resolution span that overlaps a span.
// isNeeded is asked before an archived one is loaded. The resident ones need not meet the conditions or be visible.
func (r *familyReader) eachWithLowResolution(span window.Span, isNeeded func(*archive.Entry) bool, fn func(*metric) error) error {
	for _, m := range r.lowResolution {
		if err := fn(m); err != nil {
			return err
		}
	}
	if r.archived == nil || !r.archived.LowResolution.Overlaps(span) {
		return nil
	}

	return r.eachChunk(overlapping(span.Intersect(r.archived.LowResolution)), nil, func(sets labelSets, positions *rows.NodeSet) error {
		entries := sets.(*archivedSets).Entries
		r.view.catalogue.keepWhere(positions, func(p uint32) bool { return entries[p].LowResolution.Overlaps(span) && isNeeded(&entries[p]) })
		return forEachMetric(fn)(sets, positions)
	})
}

// forEachMetric returns a visitor that loads the metrics one by one.
func forEachMetric(fn func(*metric) error) visitSets {
	return func(sets labelSets, positions *rows.NodeSet) error {
		for position := range positions.All {
			m, err := sets.metricAt(position)
			if err == nil {
				err = fn(m)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
}

// stopAtFirst is a visitor that ends a search with errFound.
func stopAtFirst(labelSets, *rows.NodeSet) error { return errFound }

// wasFound converts the result of a search that ends with errFound.
func wasFound(err error) (bool, error) {
	if errors.Is(err, errFound) {
		return true, nil
	}
	return false, err
}

// anyIn reports whether eachIn would visit a metric.
func (r *familyReader) anyIn(span window.Span, nodes *rows.NodeSet) (bool, error) {
	if nodes != nil {
		return wasFound(r.eachIn(span, nodes, stopAtFirst))
	}

	return wasFound(r.each(overlapping(span), func(sets labelSets, positions *rows.NodeSet) error {
		r.view.catalogue.mu.RLock()
		defer r.view.catalogue.mu.RUnlock()

		for position := range positions.All {
			if values, _ := sets.boundsAt(position); values.Overlaps(span) {
				return errFound
			}
		}
		return nil
	}))
}

// anyMetric reports whether a metric passes a test. It is fast if the newest one does. r must be exact, or
// have no conditions.
func (r *familyReader) anyMetric(passes func(*metric) (bool, error)) (bool, error) {
	test := func(m *metric) error {
		ok, err := passes(m)
		if ok && err == nil {
			return errFound
		}
		return err
	}

	for _, m := range slices.Backward(r.resident.metrics) {
		if !r.visibility.includes(m) {
			continue
		}
		if err := test(m); err != nil {
			return wasFound(err)
		}
	}
	return wasFound(r.eachChunk(anyTime, nil, forEachMetric(test)))
}
