package storage

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// LiveUntil returns, by node, the time up to which all its selected series are known to be live. A
// sender that keeps up moves this time within one of its intervals. The time is window.MaxTime if
// the series have ended.
//
// Series that fell silent before since do not count, unless the node has none that reported later.
// LiveUntil reads only the in-memory index of the series written in the last hour, and ignores f.Span.
func (db *DB) LiveUntil(ctx context.Context, f Filter, since int64) (map[string]int64, error) {
	untilByNode := make(map[string]int64)
	err := db.eachFamily(ctx, f, func(l *familyLister) error {
		groups := make(map[uint32]*nodeGroupProgress)
		for metrics := range slices.Chunk(l.matchingInFamily(), contextCheckInterval) {
			db.mu.RLock()
			for _, m := range metrics {
				for number, g := range m.recentSeries.seriesByNodeGroup {
					progress := groups[number]
					if progress == nil {
						progress = new(nodeGroupProgress)
						groups[number] = progress
					}
					progress.add(g, since, l.cluster.Tiers.Base())
				}
			}
			db.mu.RUnlock()
		}
		for number, g := range groups {
			for slot := range rows.SetBits(g.nodeMask) {
				// The index may have nodes that are newer than the snapshot.
				if node := number*rows.GroupSize + uint32(slot); node < l.nodes.Len() && (f.Node == nil || f.Node(l.nodes.ID(node))) {
					untilByNode[l.nodes.ID(node)] = g.nodes[slot].until
				}
			}
		}
		return ctx.Err()
	})
	return untilByNode, err
}

// nodeGroupProgress collects the result of LiveUntil for 64 consecutive nodes.
type nodeGroupProgress struct {
	nodeMask uint64
	nodes    [rows.GroupSize]struct{ last, until int64 }
}

func (p *nodeGroupProgress) add(g *nodeGroupRecentSeries, since int64, base window.Width) {
	for slot := range rows.SetBits(g.nodeMask) {
		s, n := &g.series[g.indexOfNode(uint32(slot))], &p.nodes[slot]
		last, until := min(s.Last, since), window.MaxTime
		if s.hasNotEnded() {
			until = liveTimeOfSpan(s.LiveSpan, base).To
		}
		if p.nodeMask&(1<<slot) == 0 || last > n.last || last == n.last && until < n.until {
			n.last, n.until = last, until
		}
	}
	p.nodeMask |= g.nodeMask
}
