package storage

import (
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// needsNoArchive makes eachFamily visit only resident metrics.
func needsNoArchive(*archive.Family) bool { return false }

// recentMetrics returns the selected metrics that were recently written. l must list resident metrics.
func (l *familyLister) recentMetrics() []*metric {
	resident := l.sets.(*residentSets)
	written := l.catalogue.keepRecentlyWritten(resident.list, l.selected)
	return lists.Map(written.AppendTo(nil), func(position uint32) *metric { return resident.metrics[position] })
}

// addLiveUntil adds the nodes of one name to the result of DB.LiveUntil.
func (l *familyLister) addLiveUntil(untilByNode map[string]int64, since int64) error {
	groups := make(map[uint32]*nodeGroupProgress)
	l.catalogue.eachRecentGroup(l.recentMetrics(), func(g *nodeGroupRecentSeries) {
		progress := groups[g.number]
		if progress == nil {
			progress = new(nodeGroupProgress)
			groups[g.number] = progress
		}
		progress.add(g, since, l.snapshotState.clockMs/60_000, l.catalogue.recentSeries.baseWidth)
	})

	for number, g := range groups {
		for slot := range rows.SetBits(g.nodeMask) {
			node := number*rows.GroupSize + uint32(slot)
			if l.selectsNode(node) {
				untilByNode[l.nodes.ID(node)] = g.nodes[slot].until
			}
		}
	}
	return l.needEntries(len(untilByNode))
}

// arrivedUntil returns the least recentSeries.arrivedUntil of the selected series, or window.MaxTime.
func (l *familyLister) arrivedUntil(span window.Span) int64 {
	until := window.MaxTime
	metrics := l.recentMetrics()
	base := l.catalogue.recentSeries.baseWidth
	selected := l.selectRecentNodes(metrics)
	l.catalogue.eachRecentGroup(metrics, func(g *nodeGroupRecentSeries) {
		for slot := range rows.SetBits(g.nodeMask & selected[g.number]) {
			s := &g.series[g.indexOfNode(uint32(slot))]
			until = min(until, s.arrivedUntil(span, base))
		}
	})
	return until
}

// selectRecentNodes returns the selected nodes that have recently written one of the metrics, as masks
// by node / 64. The filter's callback runs without the lock of the catalogue.
func (l *familyLister) selectRecentNodes(metrics []*metric) map[uint32]uint64 {
	masks := make(map[uint32]uint64)
	l.catalogue.eachRecentGroup(metrics, func(g *nodeGroupRecentSeries) {
		masks[g.number] |= g.nodeMask
	})

	for number, mask := range masks {
		for slot := range rows.SetBits(mask) {
			if !l.selectsNode(number*rows.GroupSize + uint32(slot)) {
				masks[number] &^= 1 << slot
			}
		}
	}
	return masks
}
