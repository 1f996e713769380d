package storage

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// deletesOfSelector holds the recorded deletes that have one selector, with their past spans.
type deletesOfSelector struct {
	namesLabels bool
	byNode      map[string][]*mergedDeletes
	byPattern   []*mergedDeletes
	// These are the latest end of those without a list of nodes, and the same without those that may be widened.
	endForAllNodes, certainEnd int64
}

func (d *deletesOfSelector) add(m *mergedDeletes) {
	ids, isExact := m.nodes.Exact()
	for _, id := range ids {
		d.byNode[id] = append(d.byNode[id], m)
	}
	if !isExact {
		d.byPattern = append(d.byPattern, m)
	}
	if m.nodes.All() {
		d.endForAllNodes = max(d.endForAllNodes, m.end)
	}
	if m.nodes.All() && len(m.spans) > 0 {
		d.certainEnd = max(d.certainEnd, m.spans[len(m.spans)-1].To)
	}
}

// wasDeleted reports whether a delete was meant for a metric that began at a time. The delete of a whole name was not meant
// for the label sets that began later. If it may be widened, it was probably not meant for those that still have values.
func (s *nameScanner) wasDeleted(metric uint32, began int64) bool {
	return slices.ContainsFunc(s.deletes[metric], func(d *deletesOfSelector) bool {
		end := d.certainEnd
		if s.emptyMetrics.Has(metric) {
			end = d.endForAllNodes
		}
		return d.namesLabels || began <= end+maxLiveGapSeconds
	})
}

// readDeletes finds the deletes of each stored metric, and the node patterns of all deletes.
func (s *nameScanner) readDeletes() error {
	texts, err := s.readDeletedTexts()
	if err != nil {
		return err
	}

	filter, nodeFilter := DeleteFilter{Texts: texts}, DeleteFilter{Texts: texts}
	err = s.eachDelete(s.ctx, deleteRange{}, func(r *deleteRecord) error {
		r.Span = r.pastSpan(s.cluster.Tiers.Base())
		if r.mayBeWidened() { // it proves no time deleted
			r.Span.From = r.Span.To
		}
		if texts[r.nameHash()] != "" {
			filter.Add(r.Deletion)
		}
		if len(r.Nodes) > 0 {
			nodeFilter.Add(Deletion{Nodes: r.Nodes, NodeWords: r.NodeWords})
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, d := range nodeFilter.Reveal() {
		s.deletedNodes = append(s.deletedNodes, d.Nodes...)
	}

	s.deletes = make(map[uint32][]*deletesOfSelector)
	bySelector := make(map[string]*deletesOfSelector)
	for _, d := range filter.revealMerged() {
		if bySelector[d.selector] == nil {
			if bySelector[d.selector], err = s.indexSelector(parseSelector(window.Metric(d.selector))); err != nil {
				return err
			}
		}
		bySelector[d.selector].add(d)
	}
	return nil
}

// readDeletedTexts returns the texts of the metrics whose name has a delete, and of all nodes if a delete lists any. It also
// sets s.metricsByValue.
func (s *nameScanner) readDeletedTexts() (erasure.Dictionary, error) {
	names, hasNodes := make(map[uint64]bool), false
	err := s.eachDelete(s.ctx, deleteRange{}, func(r *deleteRecord) error {
		names[r.nameHash()] = true
		hasNodes = hasNodes || len(r.Nodes) > 0
		return nil
	})

	texts := make(erasure.Dictionary)
	s.metricsByValue = make(map[uint64][]uint32)
	for node := uint32(0); hasNodes && node < s.fileState.nodeCount; node++ {
		texts.Add(s.nodes.ID(node))
	}
	for number := uint32(0); err == nil && len(names) > 0 && number < s.fileState.metricCount; number++ {
		var m *metric
		if m, err = s.metricByNumber(number); err == nil && names[erasure.Hash(m.nameWithLabels().Name())] {
			texts.AddMetric(m.nameWithLabels())
			for _, l := range m.nameWithLabels().Labels() {
				hash := erasure.Hash(l.Value)
				s.metricsByValue[hash] = append(s.metricsByValue[hash], number)
			}
		}
		err = cmp.Or(err, s.checkAborted(s.ctx))
	}
	return texts, err
}

// maxMetricsOfRareValue is the number of metrics with one label value up to which a sweep matches each of them. A larger
// value reads more records for a common value, and a smaller one searches the index of the name more often.
const maxMetricsOfRareValue = 1000

func (s *nameScanner) indexSelector(sel window.Selector) (*deletesOfSelector, error) {
	d := &deletesOfSelector{namesLabels: namesLabels(sel), byNode: make(map[string][]*mergedDeletes), endForAllNodes: math.MinInt64, certainEnd: math.MinInt64}

	// The archive's index reads a label's values in each chunk, which would be quadratic for the deletes of single users.
	for _, c := range sel.Open().Conditions() {
		value, ok := c.Equals()
		candidates := s.metricsByValue[erasure.Hash(value)]
		if !ok || value == "" || len(candidates) > maxMetricsOfRareValue {
			continue
		}

		for _, number := range candidates {
			m, err := s.metricByNumber(number)
			if err != nil {
				return nil, err
			}
			if sel.Match(m.nameWithLabels()) {
				s.deletes[number] = append(s.deletes[number], d)
			}
		}
		return d, nil
	}

	return d, s.eachOfSelector(s.ctx, sel, func(sets labelSets, positions *rows.NodeSet) error {
		for position := range positions.All {
			number := sets.numberAt(position)
			s.deletes[number] = append(s.deletes[number], d)
		}
		return nil
	}, "", rows.ShadowMark)
}

// isSeriesDeleted reports whether a series was live only in its deleted time, so that no other result depends on it. A later
// span that has only an end marker does not count, because a stopped sender leaves one.
func (s *nameScanner) isSeriesDeleted(metric uint32, node string, spans []rows.LiveSpan) bool {
	var deleted []spanset.Set
	for _, d := range s.deletes[metric] {
		for _, m := range slices.Concat(d.byNode[node], d.byPattern) {
			if len(m.spans) > 0 && m.nodes.Match(node) {
				deleted = append(deleted, m.spans)
			}
		}
	}

	return !slices.ContainsFunc(spans, func(span rows.LiveSpan) bool {
		isEndMarker := span.First == span.Last && span.Signal == rows.SignalEnd && !span.Reported
		rest := spanset.Set{liveTimeOfSpan(span, s.cluster.Tiers.Base())}
		for _, set := range deleted {
			if isEndMarker && span.First >= set[0].From {
				return false
			}
			rest = spanset.Subtract(rest, set)
		}
		return len(rest) > 0
	})
}
