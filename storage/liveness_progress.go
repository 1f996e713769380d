package storage

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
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
			l.catalogue.addProgress(groups, metrics, since)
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
