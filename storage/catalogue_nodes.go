package storage

import (
	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// nodeExtent bounds the starts of the base buckets in which a node has values, of any
// metric or shadow. Like the extent of a metric, it only grows while the file is open.
type nodeExtent struct{ first, last int64 }

// noValues is the extent of a new node.
var noValues = nodeExtent{window.MaxTime, window.MinTime}

func (e *nodeExtent) extend(first, last int64) {
	e.first, e.last = min(e.first, first), max(e.last, last)
}

// readSeries sets the extents of the metrics and nodes, and the nodes of each metric, from
// the file. If a record is damaged or missing, nothing is ruled out for any node, so that
// the reader of the metric finds the damage.
func (c *catalogue) readSeries(tx *bbolt.Tx) {
	missing := c.readExtents(tx)
	for s, err := range (&rows.Reader{Tx: tx}).Series(uint32(len(c.nodes))).All() {
		if err == nil && int(s.Metric) < len(c.metrics) {
			c.addSeries(c.metrics[s.Metric], s.Node)
			c.nodeExtents[s.Node].extend(s.First, s.Last)
			missing--
		}
	}
	if missing != 0 {
		c.extendNodes(nil, everything)
		for _, m := range c.metrics {
			m.unseenNodes = true
		}
	}
}

// extendNodes adds a span to the extents of an encoded set of nodes. An empty or damaged
// set stands for all nodes.
func (c *catalogue) extendNodes(set []byte, span window.Span) {
	if nodes, err := rows.AppendNumbers(nil, set, uint32(len(c.nodes))); err == nil && len(nodes) > 0 {
		for _, n := range nodes {
			c.nodeExtents[n].extend(span.From, span.To-1)
		}
		return
	}
	for n := range c.nodeExtents {
		c.nodeExtents[n].extend(span.From, span.To-1)
	}
}
