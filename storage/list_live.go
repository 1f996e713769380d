package storage

import (
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A listing includes a series that was live in the listed span, even if it had no values there.
// Liveness rows cost more to read than value counters. Listings therefore call the functions in
// this file only for candidates without values.

// liveScanBatchSize is how many metrics anyMetricLive checks in one scan of the liveness rows. A
// larger value seeks less often, but does more needless work before the first match.
const liveScanBatchSize = 32

// anyMetricLive reports whether any metric of a list has a selected series that was live in the
// filter's span. The list has n elements, and position(i) gives element i as an index into
// l.metrics. These indexes must ascend.
func (l *familyLister) anyMetricLive(n int, position func(int) int) (bool, error) {
	l.applyNodeFilter()
	var buf [liveScanBatchSize]*metric
	for i := n - 1; i >= 0; {
		batch := buf[:0]
		for ; i >= 0 && len(batch) < liveScanBatchSize; i-- {
			if p := position(i); l.isSelectedAndVisible(p) {
				batch = append(batch, l.metrics[p])
			}
		}
		slices.Reverse(batch)
		err := l.eachLiveSeries(batch, func(*metric, uint32, []window.Span) error { return errFound })
		if errors.Is(err, errFound) {
			return true, nil
		}
		if err != nil {
			return false, err
		}
	}
	return false, nil
}

// appendLiveIDs appends the IDs of the candidate nodes that were live in a matching metric, and
// removes these nodes from the candidates.
func (l *familyLister) appendLiveIDs(ids []string) ([]string, error) {
	if l.applyNodeFilter(); l.candidateNodes().Count == 0 {
		return ids, nil
	}
	err := l.eachLiveSeries(l.matchingInFamily(), func(_ *metric, node uint32, _ []window.Span) error {
		ids = append(ids, l.nodes.ID(node))
		l.candidateNodeSet.Remove(node)
		return nil
	})
	return ids, err
}

// appendLiveNodes appends the candidate nodes that were live in a metric and are not in nodes yet.
func (l *listingEvaluator) appendLiveNodes(nodes []uint32, m *metric) ([]uint32, error) {
	// Exclude the nodes that are already in the list from the candidates while scanning. For most
	// metrics no candidate remains, so no liveness row is read.
	known := len(nodes)
	for _, n := range nodes {
		l.candidateNodeSet.Remove(n)
	}
	err := l.eachLiveSeries([]*metric{m}, func(_ *metric, node uint32, _ []window.Span) error {
		nodes = append(nodes, node)
		return nil
	})
	for _, n := range nodes[:known] {
		l.candidateNodeSet.Add(n)
	}
	return nodes, err
}

// applyNodeFilter removes the candidate nodes that filter.Node rejects, so that their liveness rows
// are not read. It tests only nodes that may have a metric of this name.
func (l *familyLister) applyNodeFilter() {
	if l.filter.Node == nil || l.nodeFilterApplied {
		return
	}
	l.nodeFilterApplied = true
	candidates := l.candidateNodes()
	for _, group := range l.catalogue.livenessGroups(l.family, candidates) {
		for slot := range rows.SetBits(candidates.Word(group)) {
			l.acceptsNode(group*rows.GroupSize + uint32(slot))
		}
	}
}
