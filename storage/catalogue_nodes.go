package storage

import (
	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// nodeTimeBounds holds, for each node, time bounds that cover its values in any metric and the time
// in which it was live. The bounds only grow while the file is open. DB.mu guards it.
type nodeTimeBounds []*nodeGroupTimeBounds // indexed by node number / 64; nil for a group without data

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

// widenBounds widens the time bounds of a node to include [first, last].
func (x *nodeTimeBounds) widenBounds(node uint32, first, last int64) {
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

// selectNodes returns the nodes whose time bounds pass the accepts callback. It considers only node
// numbers less than limit. A callback that accepts a time range must also accept every wider range.
func (x nodeTimeBounds) selectNodes(limit uint32, accepts func(first, last int64) bool) *rows.NodeSet {
	nodes := new(rows.NodeSet)
	for group, g := range x {
		if g == nil || !accepts(g.earliestTime, g.latestTime) {
			continue
		}
		for slot, end := range g.latestTimeByNode {
			if n := uint32(group*rows.GroupSize + slot); end != 0 && n < limit && accepts(g.earliestTime, window.MinTime+int64(end)*nodeBoundSeconds) {
				nodes.Add(n)
			}
		}
	}
	return nodes
}

// loadSeriesAndTimeBounds reads from the file which nodes each metric has, and when each metric and
// node has data. If a series record is corrupt or missing, the catalogue treats every node as a
// possible match. A query then reaches the corrupt record and reports it.
func (c *catalogue) loadSeriesAndTimeBounds(tx *bbolt.Tx) {
	missing := c.loadMetricTimeBounds(tx)
	series := (&rows.Reader{Tx: tx}).Series(c.nodes.len())
	for _, m := range c.metrics {
		for s, err := range series.Of(m.number) {
			if m.hasCorruptSeries = err != nil; err == nil {
				c.addSeries(m, s.Node)
				c.nodeTimeBounds.widenBounds(s.Node, s.First, s.Last)
				missing--
			}
		}
	}
	if missing != 0 {
		c.extendNodeTimeBounds(nil, allTime)
		for _, m := range c.metrics {
			m.nodeSetIncomplete = true
		}
	}
}

// extendNodeTimeBounds adds a span to the time bounds of an encoded set of nodes. An empty or
// corrupt set means all nodes.
func (c *catalogue) extendNodeTimeBounds(set []byte, span window.Span) {
	if nodes, err := rows.AppendNumbers(nil, set, c.nodes.len()); err == nil && len(nodes) > 0 {
		for _, n := range nodes {
			c.nodeTimeBounds.widenBounds(n, span.From, span.To-1)
		}
		return
	}
	for n := range c.nodes.len() {
		c.nodeTimeBounds.widenBounds(n, span.From, span.To-1)
	}
}
