package storage

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// writeFleet merges a part into its fleet row, and sets p.stored and p.isNew.
func (f *flusher) writeFleet(p *bucketWrite) error {
	old, err := f.fleetOf(p.tier).Get(p.metric.number, p.start)
	if p.isNew = old.Sketch == nil; !p.isNew {
		p.storedNodes, err = rows.AppendNumbers(nil, old.Set, f.frozen.endState.nodes)
	}
	if err == nil {
		err = f.mergeFleet(p, old.Sketch)
	}
	if err != nil {
		return f.rowError(p.tier, p.metric, allNodes, p.start, err)
	}
	f.set.Reset()
	for _, n := range p.storedNodes {
		f.set.Add(n)
	}
	for i := range p.cells {
		for _, d := range p.cells[i].deltas {
			f.set.Add(d.node)
		}
	}
	return f.putFleet(p.tier, p.metric, p.start)
}

// putFleet stores the fleet row of the nodes in f.set and the sketch in f.fleet.
func (f *flusher) putFleet(tier int, m *metric, start int64) error {
	record, err := f.metricRow(m)
	if err != nil {
		return err
	}
	// Once it is not the last row any more, nothing would reveal its loss; see rows.Ends.Skipped.
	// A block that cannot be read goes on reporting that.
	ends := &record.Ends[tier]
	if ends.Some && ends.Last < start && ends.Last >= f.fileState.dropCutoff(tier, true) {
		if last, err := f.fleetOf(tier).Get(m.number, ends.Last); err == nil && last.Sketch == nil {
			return f.rowError(tier, m, allNodes, ends.Last, rows.ErrMissing)
		}
	}
	ends.Extend(start)
	f.numbers = f.set.AppendTo(f.numbers[:0])
	f.encodedSet = rows.AppendNodeSet(f.encodedSet[:0], f.numbers)
	f.fleetOf(tier).Put(m.number, start, rows.FleetRow{Set: f.encodedSet, Sketch: f.fleet})
	f.rowsWritten++
	return f.w.Err
}

// deleteFleet deletes a fleet row. If it was the first or last of its metric, the record of that
// gets the new one.
func (f *flusher) deleteFleet(tier int, m *metric, start int64) error {
	record, err := f.metricRow(m)
	if err != nil {
		return err
	}
	fleet, ends := f.fleetOf(tier), &record.Ends[tier]
	fleet.Delete(m.number, start)
	f.rowsDropped++
	end, rest := &ends.Last, fleet.RowsBackward(m.number, window.Span{From: ends.First, To: start})
	switch start {
	case ends.Last:
	case ends.First:
		end, rest = &ends.First, fleet.Rows(m.number, window.Span{From: start, To: ends.Last + 1})
	default:
		return f.w.Err
	}
	for row, err := range rest {
		if err != nil {
			return f.rowError(tier, m, allNodes, row.Start, err)
		}
		*end = row.Start
		return f.w.Err
	}
	*ends = rows.Ends{}
	return f.w.Err
}

// eachFleetRow calls fn for the fleet rows of a tier that start in a span, oldest first, with their
// nodes. fn may change the rows that it was given.
func (f *flusher) eachFleetRow(m *metric, tier int, span window.Span, fn func(row rows.FleetRowAt, nodes []uint32) error) error {
	record, err := f.metricRow(m)
	if err != nil {
		return err
	}
	var numbers []uint32
	ends, cursor := record.Ends[tier], f.fleetOf(tier).Cursor(m.number)
	for span = ends.Clip(span); !span.Empty(); {
		row, err := cursor.Next(span)
		if err == nil {
			err = f.checkSkipped(tier, ends, span, &row)
		}
		if err == nil && row.Sketch == nil {
			break
		}
		if err == nil {
			numbers, err = rows.AppendNumbers(numbers[:0], row.Set, f.frozen.endState.nodes)
		}
		if err != nil {
			return f.rowError(tier, m, allNodes, row.Start, err)
		}
		span.From = row.Start + 1
		if err := fn(row, numbers); err != nil {
			return err
		}
	}
	return nil
}

// checkSkipped is rows.Ends.Skipped for any span. With an error it sets the start of row.
func (f *flusher) checkSkipped(tier int, ends rows.Ends, span window.Span, row *rows.FleetRowAt) error {
	span.From = max(span.From, f.fileState.dropCutoff(tier, true))
	if start, ok := ends.Skipped(span, *row); ok {
		row.Start = start
		return rows.ErrMissing
	}
	return nil
}

// mergeFleet sets f.fleet to the fleet sketches of the part's cells merged with
// what is stored, and leaves the merge of the cells in the first of them.
func (f *flusher) mergeFleet(p *bucketWrite, stored []byte) error {
	f.sketches = f.sketches[:0]
	for i := range p.cells {
		fleet, err := f.cellFleet(&p.cells[i])
		if err != nil {
			return err
		}
		f.sketches = append(f.sketches, fleet)
	}
	merged, row, err := f.mergeWithStored(stored, f.sketches)
	p.cells[0].fleet, f.fleet = merged, append(f.fleet[:0], row...)
	return err
}

func (f *flusher) cellFleet(c *flushCell) ([]byte, error) {
	b := c.bucket
	switch {
	case c.fleet != nil:
		return c.fleet, nil
	case len(b.deltas) == 1:
		return b.deltas[0].sketch, nil
	}
	c.metric.fleetMu.Lock()
	defer c.metric.fleetMu.Unlock()
	merged, err := b.mergePrefix(b.deltas, 0, f.acc, f.precision, &f.yielder)
	return merged.sketch, err
}

// mergeWithStored merges sketches, which are to be merged again for the next tier, and what is
// stored to a row, which is valid until the next call. One alone is canonical as it is.
func (f *flusher) mergeWithStored(stored []byte, sketches [][]byte) (merged, row []byte, err error) {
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
	return merged, f.merged, nil
}

// merge merges sketches into dst[:0].
func (f *flusher) merge(dst *[]byte, sketches ...[]byte) error {
	f.acc.Reset(f.precision)
	for _, b := range sketches {
		if err := f.acc.MergeCompact(b); err != nil {
			return err
		}
	}
	*dst = f.acc.AppendCompact((*dst)[:0])
	return nil
}

// rowName names a row for people.
func rowName(metric, node string, b window.Bucket) string {
	return fmt.Sprintf("metric %q, node %q, bucket %v", metric, node, b)
}
