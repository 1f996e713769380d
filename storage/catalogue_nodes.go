package storage

import (
	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// nodeExtents bounds the starts of the base buckets in which each node has values, of any
// metric or shadow, and the time in which it was live. Like the extent of a metric, the bounds
// only grow while the file is open. DB.mu guards it.
type nodeExtents []*groupExtent // by node group; nil without values or signals

// groupExtent is the extents of a node group. Nodes are numbered as they appear, so they
// share the lower bound.
type groupExtent struct {
	first, last int64                  // of all nodes
	ends        [rows.GroupSize]uint32 // last of each, in extentUnits from MinTime and rounded up; 0 for none
}

// extentUnit is the resolution of a node's upper bound, in seconds. With a smaller one, all
// time would not fit 32 bits. With a larger one, listings read the counters of more nodes
// that stopped just before their span.
const extentUnit = 80

// extend adds the starts from first to last to the extent of a node.
func (x *nodeExtents) extend(node uint32, first, last int64) {
	group := node / rows.GroupSize
	if more := int(group) + 1 - len(*x); more > 0 {
		*x = append(*x, make([]*groupExtent, more)...)
	}
	g := (*x)[group]
	if g == nil {
		g = &groupExtent{first: first, last: last}
		(*x)[group] = g
	}
	g.first, g.last = min(g.first, first), max(g.last, last)
	end := &g.ends[node%rows.GroupSize]
	*end = max(*end, uint32((min(max(last, window.MinTime), window.MaxTime)-window.MinTime)/extentUnit+1))
}

// selectNodes returns the nodes below limit whose bounds are accepted. accepts must accept all
// bounds that contain accepted ones.
func (x nodeExtents) selectNodes(limit uint32, accepts func(first, last int64) bool) *rows.NodeSet {
	nodes := new(rows.NodeSet)
	for group, g := range x {
		if g == nil || !accepts(g.first, g.last) {
			continue
		}
		for slot, end := range g.ends {
			if n := uint32(group*rows.GroupSize + slot); end != 0 && n < limit && accepts(g.first, window.MinTime+int64(end)*extentUnit) {
				nodes.Add(n)
			}
		}
	}
	return nodes
}

// readSeries sets the extents of the metrics and nodes, and the nodes of each metric, from
// the file. If a record is damaged or missing, nothing is ruled out for any node, so that
// the reader of the metric finds the damage.
func (c *catalogue) readSeries(tx *bbolt.Tx) {
	missing := c.readExtents(tx)
	series := (&rows.Reader{Tx: tx}).Series(c.nodes.len())
	for _, m := range c.metrics {
		for s, err := range series.Of(m.number) {
			if m.hasCorruptSeries = err != nil; err == nil {
				c.addSeries(m, s.Node)
				c.nodeExtents.extend(s.Node, s.First, s.Last)
				missing--
			}
		}
	}
	if missing != 0 {
		c.extendNodes(nil, allTime)
		for _, m := range c.metrics {
			m.mayHaveOtherNodes = true
		}
	}
}

// extendNodes adds a span to the extents of an encoded set of nodes. An empty or damaged
// set stands for all nodes.
func (c *catalogue) extendNodes(set []byte, span window.Span) {
	if nodes, err := rows.AppendNumbers(nil, set, c.nodes.len()); err == nil && len(nodes) > 0 {
		for _, n := range nodes {
			c.nodeExtents.extend(n, span.From, span.To-1)
		}
		return
	}
	for n := range c.nodes.len() {
		c.nodeExtents.extend(n, span.From, span.To-1)
	}
}
