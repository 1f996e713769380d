package storage

import (
	"cmp"
	"fmt"
	"slices"
	"unique"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// source is a metric or total that a query reads. A long query may have millions of archived ones, so
// these are loaded only while their rows are read.
type source struct {
	snapshot *metricSnapshot // nil for an archived metric
	unit     unique.Handle[string]
	number   uint32

	// The other fields describe an archived metric.
	node       uint32 // its only node, or severalNodes
	firstValue int64
}

const severalNodes = fleetRowNodeNumber

// sourceBytes estimates the memory of a source for package querymem, including the growth of its list.
const sourceBytes = 48

func compareSources(a, b source) int { return cmp.Compare(a.number, b.number) }

func newSource(t *metricSnapshot, unit string) source {
	s := source{snapshot: t, unit: noUnit, number: t.metric.number}
	if unit != "" {
		s.unit = unique.Make(unit)
	}
	return s
}

func newArchivedSource(e *archive.Entry) source {
	s := source{unit: noUnit, number: e.Number, node: severalNodes, firstValue: e.Values.From}
	if e.NodeCount == 1 {
		s.node = e.NewestNode
	}
	return s
}

// soleNode returns the node of a source that is known to have had no other. The catalogue is locked.
func (s source) soleNode() (node uint32, ok bool) {
	if s.snapshot == nil {
		return s.node, s.node != severalNodes
	}

	m := s.snapshot.metric
	if m.nodeSetIncomplete || m.hasCorruptSeries || !m.unlistedNodes.Empty() {
		return 0, false
	}
	for first, last := range m.nodesWithValues.Runs {
		if first != last || ok {
			return 0, false
		}
		node, ok = first, true
	}
	return node, ok
}

// mayHaveAnyNode is like metric.mayHaveAnyNode. The catalogue is locked.
func (s source) mayHaveAnyNode(nodes *rows.NodeSet) bool {
	if s.snapshot == nil {
		return s.node == severalNodes || nodes.Has(s.node)
	}
	return s.snapshot.metric.mayHaveAnyNode(nodes)
}

// load returns the snapshot of a source.
func (v *view) load(s source) (*metricSnapshot, error) {
	if s.snapshot != nil {
		return s.snapshot, nil
	}

	m, err := v.loadArchivedMetric(s.number)
	if err != nil {
		return nil, err
	}
	return v.newMetricSnapshot(m)
}

// sourceRequest describes the metrics or totals that a query needs.
type sourceRequest struct {
	span    window.Span
	kind    rowKind
	nodes   *rows.NodeSet // if not nil, metrics that have none of these nodes are skipped
	groupBy []string

	needsOnlyNodeSets bool // totals without node rows can serve a request for node rows
}

// addSource receives a source with its values of the labels in groupBy. It may retain the labels.
type addSource func(s source, labels []window.Label) error

// chooseSources finds the totals that can serve a request, or else the selected metrics that may have
// values in its span.
func (s *scanner) chooseSources(req sourceRequest, add addSource) error {
	totals, ok, err := s.totalsForRequest(req)
	if err != nil {
		return err
	}
	if !ok {
		return s.eachSelectedSource(req, add)
	}

	if err := s.needLabelSets(len(totals), 0); err != nil {
		return err
	}
	for _, t := range totals {
		snapshot, err := s.newMetricSnapshot(t.metric)
		if err != nil {
			return err
		}

		src := newSource(snapshot, cmp.Or(valueOrEmpty(t.labels, window.UnitLabel), valueOrEmpty(t.labels, window.PrometheusUnitLabel)))
		if t.variesInUnit {
			src.unit = unitOrNone
		}
		if err := add(src, t.groupLabels(req.groupBy)); err != nil {
			return err
		}
	}
	return nil
}

// eachSelectedSource is chooseSources without totals.
func (s *scanner) eachSelectedSource(req sourceRequest, add addSource) error {
	addResident := forEachMetric(func(m *metric) error {
		t, err := s.readMetric(m)
		if err != nil || !t.hasValues() { // a metric without values was deleted, or is newer than the snapshot
			return err
		}

		var labels []window.Label
		if len(req.groupBy) > 0 {
			labels = m.nameWithLabels().Group(req.groupBy)
		}
		return add(newSource(t, m.unit), labels)
	})

	return s.selection.selected.eachIn(req.span, req.nodes, func(sets labelSets, positions *rows.NodeSet) error {
		if chunk, ok := sets.(*archivedSets); ok {
			return s.addArchivedSources(chunk, positions.AppendTo(nil), req.groupBy, add)
		}

		if err := s.needLabelSets(positions.Count, 0); err != nil {
			return err
		}
		return addResident(sets, positions)
	})
}

func (s *scanner) addArchivedSources(chunk *archivedSets, positions []uint32, groupBy []string, add addSource) error {
	groups, err := groupByLabels(chunk, positions, groupBy)
	if err != nil {
		return err
	}
	units, err := chunk.Label(window.UnitLabel)
	prometheusUnits, prometheusErr := chunk.Label(window.PrometheusUnitLabel)
	if err = cmp.Or(err, prometheusErr, s.needLabelSets(0, len(positions))); err != nil {
		return err
	}

	for i, position := range positions {
		src := newArchivedSource(&chunk.Entries[position])
		if unit := cmp.Or(units.ValueOf(int(position)), prometheusUnits.ValueOf(int(position))); unit != "" {
			src.unit = unique.Make(unit)
		}

		if err := cmp.Or(add(src, groups.labels[groups.Classes[i]]), s.countRow()); err != nil {
			return err
		}
	}
	return nil
}

// needLabelSets declares further label sets that the scanner holds: loaded ones, and archived sources.
func (s *scanner) needLabelSets(loaded, archived int) error {
	s.loadedLabelSets += loaded
	s.archivedSources += archived
	return s.checkLabelSets(0)
}

// checkLabelSets applies the limits to the declared label sets, and some that are loaded for a while.
func (s *scanner) checkLabelSets(transient int) error {
	loaded := s.loadedLabelSets + transient
	if most := s.limits.maxLabelSets; loaded > most {
		return &window.InputError{
			Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(most),
			Message: fmt.Sprintf("%s selects %d label sets that have to be read at once, and a query has memory for %d: "+
				"narrow the selector, or filter and group by a single label", s.selection.selector, loaded, most),
		}
	}
	return s.memory.Need(querymem.LabelSets, 1, loaded*labelSetBytes+s.archivedSources*sourceBytes)
}

// listSources returns the result of chooseSources, sorted by number.
func (s *scanner) listSources(req sourceRequest) (sources []source, _ error) {
	err := s.chooseSources(req, func(src source, _ []window.Label) error {
		sources = append(sources, src)
		return nil
	})

	slices.SortFunc(sources, compareSources)
	return sources, err
}
