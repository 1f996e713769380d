package storage

import (
	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// loadSeriesAndTimeBounds reads from the file which nodes each metric has, and when each metric and
// node has data. If a series record is corrupt or missing, the catalogue treats every node as a
// possible match. A query then reaches the corrupt record and reports it.
func (c *catalogue) loadSeriesAndTimeBounds(tx *bbolt.Tx) {
	missing := c.loadMetricTimeBounds(tx)
	series := (&rows.Reader{Tx: tx}).Series(c.nodes.Len())
	for _, m := range c.metrics {
		for s, err := range series.Of(m.number) {
			if m.hasCorruptSeries = err != nil; err == nil {
				c.addSeries(m, s.Node)
				c.nodeTimeBounds.Widen(s.Node, s.First, s.Last)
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
	if nodes, err := rows.AppendNumbers(nil, set, c.nodes.Len()); err == nil && len(nodes) > 0 {
		for _, n := range nodes {
			c.nodeTimeBounds.Widen(n, span.From, span.To-1)
		}
		return
	}
	for n := range c.nodes.Len() {
		c.nodeTimeBounds.Widen(n, span.From, span.To-1)
	}
}
