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

// deletesOfSelector holds the past spans of the recorded deletes that have one selector.
type deletesOfSelector struct {
	namesLabels bool
	byNode      map[string][]window.Span
	byPattern   []spanOfNodes
	// These are the latest end of those without a list of nodes, and the same without those that may be widened.
	endForAllNodes, certainEnd int64
}

type spanOfNodes struct {
	window.Span
	nodes window.NodeMatcher
}

func (d *deletesOfSelector) add(deletion *Deletion) {
	nodes, _ := window.CompileNodes(deletion.Nodes) // Check has validated the patterns
	ids, isExact := nodes.Exact()
	for _, id := range ids {
		d.byNode[id] = append(d.byNode[id], deletion.Span)
	}
	if !isExact {
		d.byPattern = append(d.byPattern, spanOfNodes{deletion.Span, nodes})
	}
	if nodes.All() {
		d.endForAllNodes = max(d.endForAllNodes, deletion.Span.To)
	}
	if nodes.All() && !deletion.Span.Empty() {
		d.certainEnd = max(d.certainEnd, deletion.Span.To)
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
	for _, d := range filter.Reveal() {
		if bySelector[d.Metric] == nil {
			if bySelector[d.Metric], err = s.indexSelector(parseSelector(window.Metric(d.Metric))); err != nil {
				return err
			}
		}
		bySelector[d.Metric].add(&d)
	}
	return nil
}

// readDeletedTexts returns the texts of the metrics whose name has a delete, and of all nodes if a delete lists any.
func (s *nameScanner) readDeletedTexts() (erasure.Dictionary, error) {
	names, hasNodes := make(map[uint64]bool), false
	err := s.eachDelete(s.ctx, deleteRange{}, func(r *deleteRecord) error {
		names[r.nameHash()] = true
		hasNodes = hasNodes || len(r.Nodes) > 0
		return nil
	})

	texts := make(erasure.Dictionary)
	for node := uint32(0); hasNodes && node < s.fileState.nodeCount; node++ {
		texts.Add(s.nodes.ID(node))
	}
	for number := uint32(0); err == nil && len(names) > 0 && number < s.fileState.metricCount; number++ {
		var m *metric
		if m, err = s.metricByNumber(number); err == nil && names[erasure.Hash(m.nameWithLabels().Name())] {
			texts.AddMetric(m.nameWithLabels())
		}
		err = cmp.Or(err, s.checkAborted(s.ctx))
	}
	return texts, err
}

func (s *nameScanner) indexSelector(sel window.Selector) (*deletesOfSelector, error) {
	d := &deletesOfSelector{namesLabels: namesLabels(sel), byNode: make(map[string][]window.Span), endForAllNodes: math.MinInt64, certainEnd: math.MinInt64}
	return d, s.eachOfSelector(s.ctx, sel, func(sets labelSets, positions *rows.NodeSet) error {
		for position := range positions.All {
			number := sets.numberAt(position)
			s.deletes[number] = append(s.deletes[number], d)
		}
		return nil
	}, "", rows.ShadowMark)
}

// findDeletedTime returns the time that the deletes have covered for a series.
func (s *nameScanner) findDeletedTime(metric uint32, node string) (deleted spanset.Set) {
	for _, d := range s.deletes[metric] {
		for _, span := range d.byNode[node] {
			deleted = spanset.Add(deleted, span)
		}
		for _, p := range d.byPattern {
			if p.nodes.Match(node) {
				deleted = spanset.Add(deleted, p.Span)
			}
		}
	}
	return deleted
}

// coversLiveSpans reports whether a series was live only in its deleted time, so that no other result depends on it. A
// later span that has only an end marker does not count, because a stopped sender leaves one.
func (s *nameScanner) coversLiveSpans(deleted spanset.Set, spans []rows.LiveSpan) bool {
	return len(deleted) > 0 && !slices.ContainsFunc(spans, func(span rows.LiveSpan) bool {
		isLaterEndMarker := span.First == span.Last && span.Signal == rows.SignalEnd && !span.Reported && span.First >= deleted[0].From
		return !isLaterEndMarker && len(spanset.Subtract(spanset.Set{liveTimeOfSpan(span, s.cluster.Tiers.Base())}, deleted)) > 0
	})
}
