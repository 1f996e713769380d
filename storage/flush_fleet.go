package storage

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// writeFleet merges a part into its fleet row, and sets p.stored and p.isNew.
func (f *flusher) writeFleet(p *part) error {
	table := rows.FleetTable(f.tiers[p.tier].Width)
	k := rows.FleetKey{Metric: p.metric.number, Start: p.start}
	f.key = k.Append(f.key[:0])
	old := f.w.Table(table).Get(f.key)
	f.set.Reset()
	var gap uint64
	var sketch []byte
	var err error
	if p.isNew = old == nil; !p.isNew {
		var row rows.FleetRow
		row, err = rows.ParseFleetRow(table, f.key, old)
		gap, sketch = row.Gap, row.Sketch
		if err == nil {
			p.stored, err = rows.AppendNumbers(nil, row.Set, f.h.end.nodes)
		}
		for _, n := range p.stored {
			f.set.Add(n)
		}
	} else {
		gap, err = f.link(p.tier, p.metric, k)
	}
	if err == nil {
		err = f.mergeFleet(p, sketch)
	}
	if err != nil {
		return f.damaged(p.tier, p.metric, allNodes, p.start, err)
	}
	for i := range p.cells {
		for _, d := range p.cells[i].sorted {
			f.set.Add(d.node)
		}
	}
	f.putFleet(table, k, gap)
	return f.w.Err
}

// putFleet stores the fleet row of the nodes in f.set and the sketch in f.fleet.
func (f *flusher) putFleet(table string, k rows.FleetKey, gap uint64) {
	f.numbers = f.set.AppendTo(f.numbers[:0])
	f.front = rows.AppendNodeSet(f.front[:0], f.numbers)
	f.key = k.Append(f.key[:0])
	row := rows.FleetRow{Gap: gap, Set: f.front, Sketch: f.fleet}
	f.row = row.Append(f.row[:0], table, f.key)
	f.w.PutSealed(table, f.key, f.slab.Copy(f.row))
	f.rows++
}

// link puts a new row into the chain of its metric and tier: it returns the gap
// of the row, and makes the one behind it, which late data have, point at it.
func (f *flusher) link(tier int, m *metric, k rows.FleetKey) (gap uint64, err error) {
	stored, err := f.metricRow(m)
	if err != nil {
		return 0, err
	}
	w := f.tiers[tier].Width
	table := rows.FleetTable(w)
	ends := &stored.Chains[tier]
	f.key = k.Append(f.key[:0])
	key, value := f.w.Table(table).Cursor().Seek(f.key)
	var next rows.FleetKey
	if key != nil {
		next, err = rows.ParseFleetKey(key)
	}
	if key == nil || err == nil && next.Metric != k.Metric {
		if ends.Some {
			gap = uint64(k.Start-ends.Last) / uint64(w)
		}
		ends.Extend(k.Start)
		return gap, nil
	}
	var row rows.FleetRow
	if err == nil {
		row, err = rows.ParseFleetRow(table, key, value)
	}
	if err != nil {
		return 0, fmt.Errorf("the row behind it: %w", err)
	}
	step := uint64(next.Start-k.Start) / uint64(w)
	if row.Gap > 0 {
		gap = row.Gap - step
	}
	row.Gap = step
	ends.Extend(k.Start)
	f.key = append(f.key[:0], key...)
	f.row = row.Append(f.row[:0], table, f.key)
	f.w.PutSealed(table, f.key, f.slab.Copy(f.row))
	return gap, f.w.Err
}

// mergeFleet sets f.fleet to the fleet sketches of the part's cells merged with
// what is stored, and leaves the merge of the cells in the first of them.
func (f *flusher) mergeFleet(p *part, stored []byte) error {
	f.sketches = f.sketches[:0]
	for i := range p.cells {
		fleet, err := f.cellFleet(&p.cells[i])
		if err != nil {
			return err
		}
		f.sketches = append(f.sketches, fleet)
	}
	merged, row, err := f.combine(stored, f.sketches)
	p.cells[0].fleet, f.fleet = merged, append(f.fleet[:0], row...)
	return err
}

func (f *flusher) cellFleet(c *cell) ([]byte, error) {
	b := c.bucket
	switch {
	case c.fleet != nil:
		return c.fleet, nil
	case len(b.deltas) == 1:
		return b.deltas[0].sketch, nil
	}
	c.metric.fleetMu.Lock()
	defer c.metric.fleetMu.Unlock()
	merged, err := b.mergeOf(b.deltas, 0, f.acc, f.precision, &f.yielder)
	return merged.sketch, err
}

// combine merges sketches, which are to be merged again for the next tier, and what is
// stored to a row. One alone is canonical as it is.
func (f *flusher) combine(stored []byte, sketches [][]byte) (merged, row []byte, err error) {
	if merged = sketches[0]; len(sketches) > 1 {
		if err := f.merge(&f.merged, sketches...); err != nil {
			return nil, nil, err
		}
		merged = f.slab.Copy(f.merged)
	}
	if stored == nil {
		return merged, merged, nil
	}
	if err := f.merge(&f.merged, stored, merged); err != nil {
		return nil, nil, err
	}
	return merged, f.slab.Copy(f.merged), nil
}

// merge merges sketches into dst[:0].
func (f *flusher) merge(dst *[]byte, sketches ...[]byte) error {
	f.acc.Reset(f.precision)
	for _, b := range sketches {
		if err := f.acc.MergeBinary(b); err != nil {
			return err
		}
	}
	var err error
	*dst, err = f.acc.AppendBinary((*dst)[:0])
	return err
}

// rowName names a row for people.
func rowName(metric, node string, b window.Bucket) string {
	return fmt.Sprintf("metric %q, node %q, bucket %v", metric, node, b)
}
