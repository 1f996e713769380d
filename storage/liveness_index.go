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
type livenessIndex map[uint32]*indexedNode

type indexedNode struct {
	metrics    runSet // numbers of those with a signal of the node
	liveMinute int64  // log clock at which the node was last seen alive
}

// add notes that a node has a signal of a metric.
func (x livenessIndex) add(node, metric uint32) {
	if n := x[node]; n != nil {
		n.metrics.add(metric)
	}
}

// evict drops the nodes that have not been alive for indexedMinutes.
func (x livenessIndex) evict(now int64, alive func(node uint32) bool) {
	for node, n := range x {
		if alive(node) || n.liveMinute > now { // the clock may have been put back
			n.liveMinute = now
		} else if now-n.liveMinute > indexedMinutes {
			delete(x, node)
		}
	}
}

// addMetrics adds the metrics of some slots of a node group to a set. It reports whether the
// index has all of these nodes.
func (x livenessIndex) addMetrics(metrics *rows.NodeSet, group uint32, slots uint64) bool {
	for slot := range rows.Slots(slots) {
		n := x[group*rows.GroupSize+uint32(slot)]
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
			b.index[k.Group*rows.GroupSize+uint32(slot)] = &indexedNode{liveMinute: written}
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
