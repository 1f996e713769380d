package storage

import (
	"cmp"
	"math"
	"slices"
	"strings"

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
	texts := make(erasure.Dictionary)
	metrics, err := s.readDeletedNames(texts)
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
			text := window.Metric(d.selector)
			candidates := metrics[erasure.Hash(text.Name())].Candidates(d.needs)
			bySelector[d.selector] = s.indexSelector(parseSelector(text), candidates)
		}
		bySelector[d.selector].add(d)

		if err := s.checkAborted(s.ctx); err != nil {
			return err
		}
	}
	return nil
}

// numberedMetric is a visible or quarantined metric, without its record.
type numberedMetric struct {
	number uint32
	text   window.Metric
}

// readDeletedNames returns the metrics of each name that has a delete, by the hash of that name. It adds their names to a
// dictionary, and their labels and all nodes if a delete needs them.
func (s *nameScanner) readDeletedNames(texts erasure.Dictionary) (map[uint64]*erasure.Index[*numberedMetric], error) {
	metrics := make(map[uint64]*erasure.Index[*numberedMetric])
	hasLabels := make(map[uint64]bool)
	hasNodes := false
	err := s.eachDelete(s.ctx, deleteRange{}, func(r *deleteRecord) error {
		metrics[r.nameHash()] = new(erasure.Index[*numberedMetric])
		hasLabels[r.nameHash()] = hasLabels[r.nameHash()] || !strings.HasSuffix(r.Metric, "{*}")
		hasNodes = hasNodes || len(r.Nodes) > 0
		return nil
	})
	if err != nil || len(metrics) == 0 {
		return nil, err
	}

	for node := uint32(0); hasNodes && node < s.fileState.nodeCount; node++ {
		texts.Add(s.nodes.ID(node))
	}
	for number := range s.fileState.metricCount {
		m, err := s.metricByNumber(number)
		if err = cmp.Or(err, s.checkAborted(s.ctx)); err != nil {
			return nil, err
		}

		text := m.nameWithLabels()
		name := erasure.Hash(text.Name())
		switch {
		case hasLabels[name]:
			texts.AddMetric(text)
			metrics[name].Add(&numberedMetric{number, text}, erasure.LabelValues(text)...)
		case metrics[name] != nil:
			texts[name] = text.Name()
			metrics[name].Add(&numberedMetric{number, text})
		}
	}
	return metrics, nil
}

// indexSelector returns an empty list of deletes, which it adds to s.deletes for the candidates that a selector matches.
func (s *nameScanner) indexSelector(sel window.Selector, candidates []*numberedMetric) *deletesOfSelector {
	d := &deletesOfSelector{namesLabels: namesLabels(sel), byNode: make(map[string][]*mergedDeletes), endForAllNodes: math.MinInt64, certainEnd: math.MinInt64}
	for _, m := range candidates {
		if sel.Match(m.text) {
			s.deletes[m.number] = append(s.deletes[m.number], d)
		}
	}
	return d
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
