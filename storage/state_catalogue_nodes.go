package storage

import (
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// nodeGroup holds 64 consecutive nodes, which are resident or archived together.
type nodeGroup struct {
	ids          []string // append-only; only the last group has fewer than 64
	bounds       archive.NodeBounds
	lastUsedHead uint64 // as in metric
}

// groupOf returns the group of a node, or nil if it is archived.
func (r *residents) groupOf(node uint32) *nodeGroup { return r.nodeGroups[node/rows.GroupSize] }

// nodeNumber returns the number of a resident node, and whether there is one.
func (r *residents) nodeNumber(id string) (n uint32, ok bool) {
	n, ok = r.nodeNumbersByID[id]
	return n, ok
}

// ensureNode returns the number of a node, which must not be archived. If it is unknown, it gets the next
// number. ensureNode copies id.
func (r *residents) ensureNode(id string) (n uint32, isNew bool) {
	if n, ok := r.nodeNumber(id); ok {
		return n, false
	}

	n = r.nodeCount
	r.nodeCount++
	if n%rows.GroupSize == 0 {
		r.nodeGroups = append(r.nodeGroups, new(nodeGroup))
	}

	id = strings.Clone(id)
	r.groupOf(n).ids = append(r.groupOf(n).ids, id)
	r.nodeNumbersByID[id] = n
	return n, true
}

// addNodeGroup makes a group resident.
func (r *residents) addNodeGroup(number uint32, g *nodeGroup) {
	r.nodeGroups[number] = g
	for i, id := range g.ids {
		r.nodeNumbersByID[id] = number*rows.GroupSize + uint32(i)
	}
}

// countNodeGroups returns the number of groups that a number of nodes needs.
func countNodeGroups(nodes uint32) uint32 {
	return uint32((uint64(nodes) + rows.GroupSize - 1) / rows.GroupSize)
}

// matchNodeGroup returns a bit for each node of a group that matches.
func matchNodeGroup(ids []string, matcher window.NodeMatcher) (mask uint64) {
	for i, id := range ids {
		if matcher.Match(id) {
			mask |= 1 << i
		}
	}
	return mask
}

// idsOfResidentGroup returns the IDs of a group, or nil if it is archived.
func (r *residents) idsOfResidentGroup(group uint32) []string {
	if g := r.nodeGroups[group]; g != nil {
		return g.ids
	}
	return nil
}
