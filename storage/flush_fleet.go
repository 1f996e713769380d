package storage

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// writeFleetRow merges p's pending data into the bucket's fleet row, and sets p.storedNodes and
// p.isNewBucket.
func (f *flusher) writeFleetRow(p *bucketWrite) error {
	old, err := f.fleetTable(p.tier).Get(p.metric.number, p.start)
	if p.isNewBucket = old.Sketch == nil; !p.isNewBucket {
		p.storedNodes, err = rows.AppendNumbers(nil, old.Set, f.frozenHead.stateAtFreeze.nodeCount)
	}
	if err == nil {
		err = f.mergeIntoFleetSketch(p, old.Sketch)
	}
	if err != nil {
		return f.rowError(p.tier, p.metric, fleetRowNodeNumber, p.start, err)
	}
	f.nodeSet.Reset()
	for _, n := range p.storedNodes {
		f.nodeSet.Add(n)
	}
	for i := range p.pendingBuckets {
		for _, d := range p.pendingBuckets[i].deltas {
			f.nodeSet.Add(d.nodeNumber)
		}
	}
	return f.putFleetRow(p.tier, p.metric, p.start)
}

// putFleetRow stores the fleet row of the nodes in f.nodeSet and the sketch in f.fleetSketch.
func (f *flusher) putFleetRow(tier int, m *metric, start int64) error {
	record, err := f.metricRow(m)
	if err != nil {
		return err
	}
	// Before appending a row, check that the metric's current last row exists. Its loss could not
	// be detected afterwards; see rows.Ends.CheckNoneSkipped. Ignore a read error, because later
	// reads will report it.
	ends := &record.Ends[tier]
	if ends.Exists && ends.Last < start && ends.Last >= f.fileState.rowDropCutoff(tier, true) {
		if last, err := f.fleetTable(tier).Get(m.number, ends.Last); err == nil && last.Sketch == nil {
			return f.rowError(tier, m, fleetRowNodeNumber, ends.Last, rows.ErrMissing)
		}
	}
	ends.Extend(start)
	f.nodeNumberBuf = f.nodeSet.AppendTo(f.nodeNumberBuf[:0])
	f.encodedNodeSet = rows.AppendNodeSet(f.encodedNodeSet[:0], f.nodeNumberBuf)
	f.fleetTable(tier).Put(m.number, start, rows.FleetRow{Set: f.encodedNodeSet, Sketch: f.fleetSketch})
	f.rowsWritten++
	return f.writer.Err
}

// deleteFleetRow deletes a fleet row. If it was the metric's first or last row, the catalogue
// record is updated.
func (f *flusher) deleteFleetRow(tier int, m *metric, start int64) error {
	record, err := f.metricRow(m)
	if err != nil {
		return err
	}
	fleet, ends := f.fleetTable(tier), &record.Ends[tier]
	fleet.Delete(m.number, start)
	f.rowsDropped++
	end, rest := &ends.Last, fleet.RowsBackward(m.number, window.Span{From: ends.First, To: start})
	switch start {
	case ends.Last:
	case ends.First:
		end, rest = &ends.First, fleet.Rows(m.number, window.Span{From: start, To: ends.Last + 1})
	default:
		return f.writer.Err
	}
	for row, err := range rest {
		if err != nil {
			return f.rowError(tier, m, fleetRowNodeNumber, row.Start, err)
		}
		*end = row.Start
		return f.writer.Err
	}
	*ends = rows.Ends{}
	return f.writer.Err
}

// eachFleetRow calls fn for each fleet row of a tier that starts in span, oldest first, with the
// row's nodes. fn may modify rows that it has already received.
func (f *flusher) eachFleetRow(m *metric, tier int, span window.Span, fn func(row rows.FleetRowAt, nodes []uint32) error) error {
	record, err := f.metricRow(m)
	if err != nil {
		return err
	}
	var numbers []uint32
	ends, cursor := record.Ends[tier], f.fleetTable(tier).Cursor(m.number)
	for span = ends.Clip(span); !span.Empty(); {
		row, err := cursor.Next(span)
		if err == nil {
			err = f.checkNoRowSkipped(tier, ends, span, &row)
		}
		if err == nil && row.Sketch == nil {
			break
		}
		if err == nil {
			numbers, err = rows.AppendNumbers(numbers[:0], row.Set, f.frozenHead.stateAtFreeze.nodeCount)
		}
		if err != nil {
			return f.rowError(tier, m, fleetRowNodeNumber, row.Start, err)
		}
		span.From = row.Start + 1
		if err := fn(row, numbers); err != nil {
			return err
		}
	}
	return nil
}

// checkNoRowSkipped detects the loss of a metric's first or last fleet row, whose times the
// catalogue records in ends. The row argument is the row that a scan has just returned. If the scan
// skipped a lost row, checkNoRowSkipped returns rows.ErrMissing, and sets row.Start to the lost
// row's start. Expired rows do not count as lost.
func (f *flusher) checkNoRowSkipped(tier int, ends rows.Ends, span window.Span, row *rows.FleetRowAt) error {
	span.From = max(span.From, f.fileState.rowDropCutoff(tier, true))
	if start, ok := ends.CheckNoneSkipped(span, *row); ok {
		row.Start = start
		return rows.ErrMissing
	}
	return nil
}

// mergeIntoFleetSketch merges the new data in p with the stored sketch, into f.fleetSketch. It also
// keeps the merge of the new data alone in p.pendingBuckets[0], so that the next tier can reuse it.
func (f *flusher) mergeIntoFleetSketch(p *bucketWrite, stored []byte) error {
	f.sketchesToMerge = f.sketchesToMerge[:0]
	for i := range p.pendingBuckets {
		fleet, err := f.fleetSketchOf(&p.pendingBuckets[i])
		if err != nil {
			return err
		}
		f.sketchesToMerge = append(f.sketchesToMerge, fleet)
	}
	merged, row, err := f.mergeWithStoredSketch(stored, f.sketchesToMerge)
	p.pendingBuckets[0].fleetSketch, f.fleetSketch = merged, append(f.fleetSketch[:0], row...)
	return err
}

func (f *flusher) fleetSketchOf(c *pendingBucket) ([]byte, error) {
	b := c.headBucket
	switch {
	case c.fleetSketch != nil:
		return c.fleetSketch, nil
	case len(b.deltas) == 1:
		return b.deltas[0].sketch, nil
	}
	c.metric.mergeCacheMu.Lock()
	defer c.metric.mergeCacheMu.Unlock()
	merged, err := b.mergeAndCacheDeltas(b.deltas, 0, f.acc, f.precision, &f.yielder)
	return merged.sketch, err
}

// mergeWithStoredSketch merges new sketches into a stored sketch. The first result is the merge of
// the new sketches alone, for the next tier to reuse. The second result is the sketch to store, and
// is valid until the next call. A lone sketch is returned without re-encoding, because it is
// already canonical.
func (f *flusher) mergeWithStoredSketch(stored []byte, sketches [][]byte) (merged, row []byte, err error) {
	if merged = sketches[0]; len(sketches) > 1 {
		if err := f.mergeSketches(&f.mergedSketch, sketches...); err != nil {
			return nil, nil, err
		}
		merged = f.slab.Copy(f.mergedSketch)
	}
	if stored == nil {
		return merged, merged, nil
	}
	if err := f.mergeSketches(&f.mergedSketch, stored, merged); err != nil {
		return nil, nil, err
	}
	return merged, f.mergedSketch, nil
}

// mergeSketches merges sketches into dst[:0].
func (f *flusher) mergeSketches(dst *[]byte, sketches ...[]byte) error {
	f.acc.Reset(f.precision)
	for _, b := range sketches {
		if err := f.acc.MergeCompact(b); err != nil {
			return err
		}
	}
	*dst = f.acc.AppendCompact((*dst)[:0])
	return nil
}

// describeRow describes a row for error messages.
func describeRow(metric, node string, b window.Bucket) string {
	return fmt.Sprintf("metric %q, node %q, bucket %v", metric, node, b)
}

// writeNodeRows writes the node rows of one bucket. It replaces each node's deltas in p by their
// merge, which the next tier reuses. If a new row has only one delta, that delta is stored without
// re-encoding.
func (f *flusher) writeNodeRows(p *bucketWrite) error {
	deltas := p.pendingBuckets[0].deltas
	merged := deltas[:0]
	stored := p.storedNodes
	for i := 0; len(deltas) > 0; i++ {
		f.yielder.maybeYield(i, deltasPerYield)
		node, n := deltas[0].nodeNumber, 1
		if p.firstNodeNotRolledUp > 0 && node >= p.firstNodeNotRolledUp {
			break // the rollup will read the remaining nodes from the finer tier
		}
		for n < len(deltas) && deltas[n].nodeNumber == node {
			n++
		}
		var isStored bool
		if stored, isStored = seekInSortedSet(stored, node); p.firstNodeNotRolledUp > 0 {
			var err error
			if isStored, err = f.hasNodeRow(p, node); err != nil {
				return err
			}
		}
		d, err := f.writeNodeRow(p, deltas[:n], isStored)
		if err != nil {
			return err
		}
		merged, deltas = append(merged, d), deltas[n:]
	}
	p.pendingBuckets[0].deltas = merged
	return f.writer.Err
}

// hasNodeRow reports whether a node row exists, for a bucket that has no fleet row yet.
func (f *flusher) hasNodeRow(p *bucketWrite, node uint32) (bool, error) {
	value, err := f.nodeRows(p.tier).Get(rows.Key{Start: p.start, Metric: p.metric.number, Node: node})
	if err != nil {
		return false, f.rowError(p.tier, p.metric, node, p.start, err)
	}
	return value != nil, nil
}

// writeNodeRow merges the deltas of one node into its row, and returns the merge of the deltas
// alone.
func (f *flusher) writeNodeRow(p *bucketWrite, deltas []delta, isStored bool) (merged delta, err error) {
	merged = deltas[0]
	k := rows.Key{Start: p.start, Metric: p.metric.number, Node: merged.nodeNumber}
	var stored []byte
	if isStored {
		if stored, err = f.nodeRow(p.tier, p.metric, k.Node, k.Start); err != nil {
			return merged, err
		}
	}
	f.sketchesToMerge = f.sketchesToMerge[:0]
	for _, d := range deltas {
		f.sketchesToMerge = append(f.sketchesToMerge, d.sketch)
	}
	var row []byte
	if merged.sketch, row, err = f.mergeWithStoredSketch(stored, f.sketchesToMerge); err != nil {
		return merged, f.rowError(p.tier, p.metric, k.Node, k.Start, err)
	}
	f.nodeRows(p.tier).Put(k, row)
	f.rowsWritten++
	return merged, f.writer.Err
}
