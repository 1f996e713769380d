package index

import (
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// nodeIDsPerBlock is how many node ids share one allocation. A larger value saves little, and
// leaves more of the newest ids unpacked.
const nodeIDsPerBlock = 64

// NodeIDs lists node IDs by node number. IDs of replaced pods are never removed, so they are
// packed, with five bytes of overhead each. The list is append-only, so a copy can be read while
// the original grows.
type NodeIDs struct {
	packedBlocks []*packedNodeIDs
	unpackedIDs  []string // the newest IDs, not yet packed; fewer than nodeIDsPerBlock
}

// packedNodeIDs holds nodeIDsPerBlock consecutive ids.
type packedNodeIDs struct {
	concatenatedIDs string
	idOffsets       [nodeIDsPerBlock + 1]uint32 // offset of each ID in concatenatedIDs, followed by the total length
}

// Len returns the number of nodes.
func (l *NodeIDs) Len() uint32 {
	return uint32(len(l.packedBlocks)*nodeIDsPerBlock + len(l.unpackedIDs))
}

// ID returns the ID of the node with the given number, which must be in the list. It does not
// allocate.
func (l *NodeIDs) ID(node uint32) string {
	block, i := int(node/nodeIDsPerBlock), node%nodeIDsPerBlock
	if block == len(l.packedBlocks) {
		return l.unpackedIDs[i]
	}
	b := l.packedBlocks[block]
	return b.concatenatedIDs[b.idOffsets[i]:b.idOffsets[i+1]]
}

// Append adds a copy of an id.
func (l *NodeIDs) Append(id string) {
	if l.unpackedIDs = append(l.unpackedIDs, strings.Clone(id)); len(l.unpackedIDs) < nodeIDsPerBlock {
		return
	}
	b := &packedNodeIDs{concatenatedIDs: strings.Join(l.unpackedIDs, "")}
	for i, id := range l.unpackedIDs {
		b.idOffsets[i+1] = b.idOffsets[i] + uint32(len(id))
	}
	// do not reuse unpackedIDs: copies of the list still read it
	l.packedBlocks, l.unpackedIDs = append(l.packedBlocks, b), nil
}

// TimeBounds holds, for each node, time bounds that cover its values in any metric and the time
// in which it was live. The bounds only grow.
type TimeBounds []*nodeGroupTimeBounds // indexed by node number / 64; nil for a group without data

// nodeGroupTimeBounds holds the time bounds of 64 consecutive nodes. Nodes are numbered in order of
// first appearance, so neighbours start at similar times and can share one lower bound.
type nodeGroupTimeBounds struct {
	earliestTime, latestTime int64 // bounds over all nodes of the group
	// latestTimeByNode holds each node's upper time bound, in units of nodeBoundSeconds since
	// window.MinTime, rounded up. It is 0 for a node without data.
	latestTimeByNode [rows.GroupSize]uint32
}

// nodeBoundSeconds is the unit in which the time of each node's latest data is kept. With a smaller
// unit, valid times would not fit in 32 bits. With a larger unit, listings would examine more nodes
// that stopped just before the listed span.
const nodeBoundSeconds = 80

// Widen widens the time bounds of a node to include [first, last].
func (x *TimeBounds) Widen(node uint32, first, last int64) {
	group := node / rows.GroupSize
	if more := int(group) + 1 - len(*x); more > 0 {
		*x = append(*x, make([]*nodeGroupTimeBounds, more)...)
	}
	g := (*x)[group]
	if g == nil {
		g = &nodeGroupTimeBounds{earliestTime: first, latestTime: last}
		(*x)[group] = g
	}
	g.earliestTime, g.latestTime = min(g.earliestTime, first), max(g.latestTime, last)
	end := &g.latestTimeByNode[node%rows.GroupSize]
	*end = max(*end, uint32((min(max(last, window.MinTime), window.MaxTime)-window.MinTime)/nodeBoundSeconds+1))
}

// Select returns the nodes whose time bounds pass the accepts callback. It considers only node
// numbers less than limit. A callback that accepts a time range must also accept every wider range.
func (x TimeBounds) Select(limit uint32, accepts func(first, last int64) bool) *rows.NodeSet {
	nodes := new(rows.NodeSet)
	for group, g := range x {
		if g == nil || !accepts(g.earliestTime, g.latestTime) {
			continue
		}
		for slot, end := range g.latestTimeByNode {
			n := uint32(group*rows.GroupSize + slot)
			if end != 0 && n < limit && accepts(g.earliestTime, window.MinTime+int64(end)*nodeBoundSeconds) {
				nodes.Add(n)
			}
		}
	}
	return nodes
}
