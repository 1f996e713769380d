package index

import "github.com/distributed-median-tracker/dmt/storage/internal/rows"

// nodeTTLMinutes is how long a silent node stays in NodeMetrics. A larger value
// keeps more replaced pods in memory. A smaller one slows down queries of older windows, which must
// then scan more liveness rows.
const nodeTTLMinutes = 24 * 60

// NodeMetrics lists the metrics of each recently active node, so that a query can find a missing
// node's liveness rows. Each row covers one metric and 64 consecutive nodes. Without the index, the
// query would read the rows of all metrics of those 64 nodes. The index affects only speed, not
// results.
//
// A node's list is created when the node first appears, or at Open. The list only grows, so it is
// complete for every snapshot. An evicted list is not recreated until the next Open.
type NodeMetrics map[uint32]*nodeMetricsGroup

// nodeMetricsGroup holds the index entries of 64 consecutive nodes. Such nodes usually send
// together, which gives Apply good locality.
type nodeMetricsGroup struct {
	nodeMask uint64 // bit i is set if nodes[i] is valid
	nodes    [rows.GroupSize]nodeMetricsEntry
}

type nodeMetricsEntry struct {
	metricNumbers  RunSet // numbers of the metrics for which the node had a value or report
	lastLiveMinute int64  // log clock, in minutes, at which the node was last live
}

// AddNode creates an empty entry for a node.
func (x NodeMetrics) AddNode(node uint32, liveMinute int64) {
	g := x[node/rows.GroupSize]
	if g == nil {
		g = new(nodeMetricsGroup)
		x[node/rows.GroupSize] = g
	}
	g.nodeMask |= 1 << (node % rows.GroupSize)
	g.nodes[node%rows.GroupSize] = nodeMetricsEntry{lastLiveMinute: liveMinute}
}

// find returns the entry of a node, or nil if it has none.
func (x NodeMetrics) find(node uint32) *nodeMetricsEntry {
	if g := x[node/rows.GroupSize]; g != nil && g.nodeMask>>(node%rows.GroupSize)&1 == 1 {
		return &g.nodes[node%rows.GroupSize]
	}
	return nil
}

// Add records that a node had a value or report for a metric.
func (x NodeMetrics) Add(node, metric uint32) {
	if n := x.find(node); n != nil {
		n.metricNumbers.Add(metric)
	}
}

// Evict drops the nodes that have not been alive for nodeTTLMinutes.
func (x NodeMetrics) Evict(now int64, alive func(node uint32) bool) {
	for group, g := range x {
		for slot := range rows.SetBits(g.nodeMask) {
			// A time after now means that the clock was rewound.
			if n := &g.nodes[slot]; alive(group*rows.GroupSize+uint32(slot)) || n.lastLiveMinute > now {
				n.lastLiveMinute = now
			} else if now-n.lastLiveMinute > nodeTTLMinutes {
				*n, g.nodeMask = nodeMetricsEntry{}, g.nodeMask&^(1<<slot)
			}
		}
		if g.nodeMask == 0 {
			delete(x, group)
		}
	}
}

// AddMetrics collects the metric numbers of some nodes into the metrics set. The nodes are given as
// a group of 64 consecutive nodes and a bit mask within that group. It returns false if one of them
// is not in the index.
func (x NodeMetrics) AddMetrics(metrics *rows.NodeSet, group uint32, slots uint64) bool {
	for slot := range rows.SetBits(slots) {
		n := x.find(group*rows.GroupSize + uint32(slot))
		if n == nil {
			return false
		}
		n.metricNumbers.AddTo(metrics)
	}
	return true
}

// NodeMetricsLoader builds a NodeMetrics from all stored rows, in key order.
type NodeMetricsLoader struct {
	index     NodeMetrics
	nowMinute int64 // log clock, in minutes

	nodeGroup       uint32
	indexedNodeMask uint64           // bit mask of the group's nodes that have an index entry
	groupRows       []metricNodeMask // liveness rows read so far for the current 64 nodes
}

// metricNodeMask is the bit mask of the nodes in one metric's liveness row.
type metricNodeMask struct {
	metric   uint32
	nodeMask uint64
}

// NewLoader returns a loader that fills x, at the given minute of log clock.
func (x NodeMetrics) NewLoader(nowMinute int64) *NodeMetricsLoader {
	return &NodeMetricsLoader{index: x, nowMinute: nowMinute}
}

// AddRow adds the next liveness row. Call Finish after the last one.
func (b *NodeMetricsLoader) AddRow(k rows.LivenessKey, row *rows.LivenessRow) {
	if k.Group != b.nodeGroup {
		b.Finish()
		b.nodeGroup = k.Group
	}
	b.groupRows = append(b.groupRows, metricNodeMask{k.Metric, row.Present})
	for slot := range rows.SetBits(row.Present &^ b.indexedNodeMask) {
		if written := row.Series[slot].WrittenMinute; b.nowMinute-written <= nodeTTLMinutes {
			b.indexedNodeMask |= 1 << slot
			b.index.AddNode(k.Group*rows.GroupSize+uint32(slot), written)
		}
	}
}

// Finish adds the metrics of the current 64 nodes to the index. It runs after the last
// liveness row of these nodes, because only then is it known which nodes need an index entry.
func (b *NodeMetricsLoader) Finish() {
	for _, r := range b.groupRows {
		for slot := range rows.SetBits(r.nodeMask & b.indexedNodeMask) {
			b.index.Add(b.nodeGroup*rows.GroupSize+uint32(slot), r.metric)
		}
	}
	b.indexedNodeMask, b.groupRows = 0, b.groupRows[:0]
}
