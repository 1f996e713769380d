package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// indexedMinutes is how long a silent node stays in the livenessIndex. A larger value keeps more
// replaced pods in memory. With a smaller one, queries of older windows read all liveness rows of
// the node's group.
const indexedMinutes = 24 * 60

// livenessIndex lists the metrics of each recently active node. A group of 64 nodes has a liveness
// row for every metric of any of them, so in a large fleet few of those rows concern one missing
// node. The index identifies these rows.
//
// An entry is created when the node first appears, or at Open, and then only grows. It therefore
// lists every metric of the node in any snapshot. A node that returns after its entry was evicted
// gets no entry until the next Open. Results do not depend on the index. DB.mu guards it.
type livenessIndex map[uint32]*indexedGroup

// indexedGroup holds the index entries of 64 consecutive nodes. Such nodes usually send together,
// which gives Apply good locality.
type indexedGroup struct {
	present uint64 // bit i is set if nodes[i] is valid
	nodes   [rows.GroupSize]indexedNode
}

type indexedNode struct {
	metrics    runSet // numbers of the metrics for which the node had a value or report
	liveMinute int64  // log clock at which the node was last seen alive
}

// addNode creates an empty entry for a node.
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

// add records that a node had a value or report for a metric.
func (x livenessIndex) add(node, metric uint32) {
	if n := x.find(node); n != nil {
		n.metrics.add(metric)
	}
}

// evict drops the nodes that have not been alive for indexedMinutes.
func (x livenessIndex) evict(now int64, alive func(node uint32) bool) {
	for group, g := range x {
		for slot := range rows.Slots(g.present) {
			// the clock may have been rewound
			if n := &g.nodes[slot]; alive(group*rows.GroupSize+uint32(slot)) || n.liveMinute > now {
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

// addMetrics adds to metrics the metrics of the nodes in the given slots of a group. It returns
// false if one of these nodes is not indexed.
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

	group        uint32
	indexedSlots uint64     // bit mask of the group's nodes that have an index entry
	rows         []rowSlots // rows of the current group read so far
}

// rowSlots is the bit mask of the nodes in one metric's liveness row.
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
	for slot := range rows.Slots(row.Present &^ b.indexedSlots) {
		if written := row.Series[slot].WrittenMinute; b.now-written <= indexedMinutes {
			b.indexedSlots |= 1 << slot
			b.index.addNode(k.Group*rows.GroupSize+uint32(slot), written)
		}
	}
}

// finishGroup fills in the entries of the current group. Which nodes have an entry is known only
// after its last row.
func (b *livenessIndexer) finishGroup() {
	for _, r := range b.rows {
		for slot := range rows.Slots(r.slots & b.indexedSlots) {
			b.index.add(b.group*rows.GroupSize+uint32(slot), r.metric)
		}
	}
	b.indexedSlots, b.rows = 0, b.rows[:0]
}
