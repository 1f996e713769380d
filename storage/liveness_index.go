package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// indexedMinutes is how long a silent node stays in the livenessIndex. A larger value keeps
// more replaced pods in memory. With a smaller one, queries of older windows read all rows of
// a node group.
const indexedMinutes = 24 * 60

// livenessIndex lists the metrics of recent nodes. A node group has a liveness row for every
// label set of its 64 nodes, so in a large fleet few of its rows concern one missing node.
// The index names these.
//
// An entry begins when the node is first named, or at Open, and then only grows. So it has
// every metric of the node in any view. A node that returns after its entry was dropped gets
// none until the next Open. No result depends on the index. DB.mu guards it.
type livenessIndex map[uint32]*indexedGroup

// indexedGroup holds the entries of a node group. Nodes that are numbered together mostly send
// together, so Apply finds them side by side.
type indexedGroup struct {
	present uint64 // bit i: nodes[i] is an entry
	nodes   [rows.GroupSize]indexedNode
}

type indexedNode struct {
	metrics    runSet // numbers of those with a signal of the node
	liveMinute int64  // log clock at which the node was last seen alive
}

// addNode gives a node an entry without metrics.
func (x livenessIndex) addNode(node uint32, liveMinute int64) {
	g := x[node/rows.GroupSize]
	if g == nil {
		g = new(indexedGroup)
		x[node/rows.GroupSize] = g
	}
	g.present |= 1 << (node % rows.GroupSize)
	g.nodes[node%rows.GroupSize] = indexedNode{liveMinute: liveMinute}
}

// find returns the entry of a node, nil if it has none.
func (x livenessIndex) find(node uint32) *indexedNode {
	if g := x[node/rows.GroupSize]; g != nil && g.present>>(node%rows.GroupSize)&1 == 1 {
		return &g.nodes[node%rows.GroupSize]
	}
	return nil
}

// add notes that a node has a signal of a metric.
func (x livenessIndex) add(node, metric uint32) {
	if n := x.find(node); n != nil {
		n.metrics.add(metric)
	}
}

// evict drops the nodes that have not been alive for indexedMinutes.
func (x livenessIndex) evict(now int64, alive func(node uint32) bool) {
	for group, g := range x {
		for slot := range rows.Slots(g.present) {
			if n := &g.nodes[slot]; alive(group*rows.GroupSize+uint32(slot)) || n.liveMinute > now { // the clock may have been put back
				n.liveMinute = now
			} else if now-n.liveMinute > indexedMinutes {
				*n, g.present = indexedNode{}, g.present&^(1<<slot)
			}
		}
		if g.present == 0 {
			delete(x, group)
		}
	}
}

// addMetrics adds the metrics of some slots of a node group to a set. It reports whether the
// index has all of these nodes.
func (x livenessIndex) addMetrics(metrics *rows.NodeSet, group uint32, slots uint64) bool {
	for slot := range rows.Slots(slots) {
		n := x.find(group*rows.GroupSize + uint32(slot))
		if n == nil {
			return false
		}
		n.metrics.addTo(metrics)
	}
	return true
}

// livenessIndexer builds a livenessIndex from all stored rows, in key order.
type livenessIndexer struct {
	index livenessIndex
	now   int64 // log clock, in minutes

	group  uint32
	recent uint64     // slots of the group that have an entry
	rows   []rowSlots // of the group so far
}

// rowSlots is the slots that the liveness row of a metric has.
type rowSlots struct {
	metric uint32
	slots  uint64
}

func (b *livenessIndexer) addRow(k rows.LivenessKey, row *rows.LivenessRow) {
	if k.Group != b.group {
		b.finishGroup()
		b.group = k.Group
	}
	b.rows = append(b.rows, rowSlots{k.Metric, row.Present})
	for slot := range rows.Slots(row.Present &^ b.recent) {
		if written := row.Series[slot].WrittenMinute; b.now-written <= indexedMinutes {
			b.recent |= 1 << slot
			b.index.addNode(k.Group*rows.GroupSize+uint32(slot), written)
		}
	}
}

// finishGroup fills the entries of the group. Only its last row tells which nodes have one.
func (b *livenessIndexer) finishGroup() {
	for _, r := range b.rows {
		for slot := range rows.Slots(r.slots & b.recent) {
			b.index.add(b.group*rows.GroupSize+uint32(slot), r.metric)
		}
	}
	b.recent, b.rows = 0, b.rows[:0]
}
