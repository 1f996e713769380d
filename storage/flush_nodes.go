package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// writeNodes writes the node rows of a part, and leaves one delta of each node for the
// next tier. One delta and no row: it is stored as the head has it.
func (f *flusher) writeNodes(p *bucketWrite) error {
	deltas := p.cells[0].deltas
	merged := deltas[:0]
	stored := p.storedNodes
	for i := 0; len(deltas) > 0; i++ {
		f.yielder.yield(i, yieldDeltas)
		node, n := deltas[0].node, 1
		if p.nodeLimit > 0 && node >= p.nodeLimit {
			break // it will find them in the finer rows
		}
		for n < len(deltas) && deltas[n].node == node {
			n++
		}
		var isStored bool
		if stored, isStored = seekNumber(stored, node); p.nodeLimit > 0 {
			var err error
			if isStored, err = f.hasRow(p, node); err != nil {
				return err
			}
		}
		d, err := f.writeNode(p, deltas[:n], isStored)
		if err != nil {
			return err
		}
		merged, deltas = append(merged, d), deltas[n:]
	}
	p.cells[0].deltas = merged
	return f.w.Err
}

// hasRow looks for a node's row where no fleet row tells.
func (f *flusher) hasRow(p *bucketWrite, node uint32) (bool, error) {
	value, err := f.nodeRows(p.tier).Get(rows.Key{Start: p.start, Metric: p.metric.number, Node: node})
	if err != nil {
		return false, f.rowError(p.tier, p.metric, node, p.start, err)
	}
	return value != nil, nil
}

// writeNode merges deltas of one node into its row, and returns the merge of them.
func (f *flusher) writeNode(p *bucketWrite, deltas []delta, isStored bool) (merged delta, err error) {
	merged = deltas[0]
	k := rows.Key{Start: p.start, Metric: p.metric.number, Node: merged.node}
	var stored []byte
	if isStored {
		if stored, err = f.nodeRow(p.tier, p.metric, k.Node, k.Start); err != nil {
			return merged, err
		}
	}
	f.sketches = f.sketches[:0]
	for _, d := range deltas {
		f.sketches = append(f.sketches, d.sketch)
	}
	var row []byte
	if merged.sketch, row, err = f.mergeWithStored(stored, f.sketches); err != nil {
		return merged, f.rowError(p.tier, p.metric, k.Node, k.Start, err)
	}
	f.nodeRows(p.tier).Put(k, row)
	f.rowsWritten++
	return merged, f.w.Err
}
