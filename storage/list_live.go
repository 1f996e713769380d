package storage

import (
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A series without values in the span of a listing is listed if it was live there. Counters are
// cheaper to read than liveness, so listings use the functions in this file only for the candidates
// that the counters did not confirm.

// liveScanBatch is how many metrics anyMetricLive scans together. A larger value seeks less often, but
// plans more rows that are not needed.
const liveScanBatch = 32

// anyMetricLive reports whether a matching metric at one of n ascending positions has a
// selected series that was live in the span.
func (l *familyLister) anyMetricLive(n int, position func(int) int) (bool, error) {
	l.applyNodeFilter()
	var room [liveScanBatch]*metric
	for i := n - 1; i >= 0; {
		batch := room[:0]
		for ; i >= 0 && len(batch) < liveScanBatch; i-- {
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

// appendLiveIDs appends the ids of the wanted nodes that were live in a matching metric, and
// removes them from the wanted ones.
func (l *familyLister) appendLiveIDs(ids []string) ([]string, error) {
	if l.applyNodeFilter(); l.wantedNodes().Count == 0 {
		return ids, nil
	}
	err := l.eachLiveSeries(l.matchingInFamily(), func(_ *metric, node uint32, _ []window.Span) error {
		ids = append(ids, l.nodes.id(node))
		l.wantedNodeSet.Remove(node)
		return nil
	})
	return ids, err
}

// appendLiveNodes appends the wanted nodes that were live in a metric and are not among nodes.
func (l *listingEvaluator) appendLiveNodes(nodes []uint32, m *metric) ([]uint32, error) {
	// Exclude the known nodes for now; most metrics then have no row to read.
	known := len(nodes)
	for _, n := range nodes {
		l.wantedNodeSet.Remove(n)
	}
	err := l.eachLiveSeries([]*metric{m}, func(_ *metric, node uint32, _ []window.Span) error {
		nodes = append(nodes, node)
		return nil
	})
	for _, n := range nodes[:known] {
		l.wantedNodeSet.Add(n)
	}
	return nodes, err
}

// applyNodeFilter evaluates the node condition for the wanted nodes that the family may have, so that
// no row is read for the others.
func (l *familyLister) applyNodeFilter() {
	if l.filter.Node == nil || l.nodeFilterApplied {
		return
	}
	l.nodeFilterApplied = true
	wanted := l.wantedNodes()
	var groups []uint32
	l.db.mu.RLock()
	for group := range wanted.Words() {
		if l.family.livenessNodeGroups.has(group) {
			groups = append(groups, group)
		}
	}
	l.db.mu.RUnlock()
	for _, group := range groups {
		for slot := range rows.SetBits(wanted.Word(group)) {
			l.wantsNode(group*rows.GroupSize + uint32(slot))
		}
	}
}
