package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// executeRemovals applies the pending deletes, quarantines and releases to the rows, in log order,
// until budget rows have been examined. In each bucket, it deletes the rows of the selected nodes
// and rebuilds the fleet row from the remaining node rows.
func (f *flusher) executeRemovals(budget int) error {
	for len(f.fileState.pendingRemovals) > 0 {
		r := &f.fileState.pendingRemovals[0]
		m := f.catalogue.metricByNumber(r.metric)
		for r.currentTier < len(f.tiers) {
			done, err := f.executeRemovalInTier(r, m, budget)
			if err != nil {
				return err
			}
			if !done {
				f.hasMaintenanceBacklog = true
				return f.writeMovedRows()
			}
			r.advanceProgressTo(r.currentTier+1, window.MinTime)
		}
		if err := f.writeMovedRows(); err != nil {
			return err
		}
		f.fileState.pendingRemovals = f.fileState.pendingRemovals[1:]
	}
	return f.writer.Err
}

// executeRemovalInTier continues a delete or quarantine in its current tier, and reports whether
// that tier is finished.
func (f *flusher) executeRemovalInTier(r *removal, m *metric, budget int) (done bool, err error) {
	w := f.tiers[r.currentTier].Width
	record, err := f.metricRow(m)
	if err != nil {
		return false, err
	}
	span := window.Span{From: max(r.rewrittenUntil, w.Floor(r.span.From)), To: min(r.affectedRowsEnd, r.span.To)}
	for row, err := range f.fleetTable(r.currentTier).Rows(r.metric, record.Ends[r.currentTier].Clip(span)) {
		if err != nil {
			return false, f.rowError(r.currentTier, m, fleetRowNodeNumber, row.Start, err)
		}
		if !r.hasRewrittenBucket(r.currentTier, row.Start, w) {
			if err := f.applyRemovalToBucket(r, m, r.currentTier, row.Start); err != nil {
				return false, err
			}
		}
		r.advanceProgressTo(r.currentTier, row.Start+int64(w))
		if f.quarantineMoveBuffer.rowCount >= moveBatchRows {
			if err := f.writeMovedRows(); err != nil {
				return false, err
			}
		}
		if f.rowsScanned++; f.rowsScanned >= budget {
			return false, f.writer.Err
		}
	}
	return true, nil
}

// applyRemovalToEdgeBuckets rewrites the buckets that a delete or quarantine covers only partly. It
// rebuilds their remaining values from finer rows, so it goes from the finest tier to the coarsest.
// It must run in planRemoval, because the finer rows may expire afterwards.
func (f *flusher) applyRemovalToEdgeBuckets(r *removal, m *metric) error {
	for tier := range f.tiers {
		w := f.tiers[tier].Width
		for _, edge := range []int64{r.span.From, r.span.To} {
			start := w.Floor(edge)
			if start == edge || r.hasRewrittenBucket(tier, start, w) {
				continue
			}
			if err := f.applyRemovalToBucket(r, m, tier, start); err != nil {
				return err
			}
			r.markBucketDone(tier, start)
		}
	}
	return nil
}

// applyRemovalsBeforeWrite applies pending deletes and quarantines to the buckets that are about to
// be written. Otherwise they would remove the new values too.
//
// It also completes pending moves into the base buckets that are about to be written. Only the
// first write to a bucket counts that bucket as new, so moved rows must arrive before late values.
func (f *flusher) applyRemovalsBeforeWrite(parts []bucketWrite) error {
	for i := range f.fileState.pendingRemovals {
		r := &f.fileState.pendingRemovals[i]
		for j := range parts {
			p := &parts[j]
			isSource, isTarget := p.metric.number == r.metric, r.isQuarantineOrRelease && p.metric.number == r.destinationMetric && p.tier == 0
			if !isSource && !isTarget || r.hasRewrittenBucket(p.tier, p.start, f.tiers[p.tier].Width) {
				continue
			}
			if err := f.applyRemovalToBucket(r, f.catalogue.metricByNumber(r.metric), p.tier, p.start); err != nil {
				return err
			}
			r.markBucketDone(p.tier, p.start)
		}
		if err := f.writeMovedRows(); err != nil {
			return err
		}
	}
	return nil
}

// applyRemovalToBucket applies a delete, quarantine or release to the rows of one bucket.
func (f *flusher) applyRemovalToBucket(r *removal, m *metric, tier int, start int64) error {
	w := f.tiers[tier].Width
	row, err := f.fleetTable(tier).Get(m.number, start)
	if err == nil && row.Sketch == nil {
		return f.writer.Err
	}
	var nodes []uint32
	if err == nil {
		nodes, err = rows.AppendNumbers(nil, row.Set, f.frozenHead.stateAtFreeze.nodeCount)
	}
	if err != nil {
		return f.rowError(tier, m, fleetRowNodeNumber, start, err)
	}
	f.rowsScanned += len(nodes)
	inside := r.span.From <= start && start+int64(w) <= r.span.To
	if start < r.nodeRowCutoffs[tier] {
		stored, err := f.metricRow(m)
		if err == nil && (r.selectsAllNodes() && inside || finestTierAfterDeletes(stored.LowResolutionSpans, start) > tier) {
			err = f.deleteFleetRow(tier, m, start)
		}
		return err
	}
	left, changed, err := f.deleteNodeRows(r, m, tier, start, inside, nodes)
	switch {
	case err != nil || !changed:
		return err
	case len(left) == 0:
		return f.deleteFleetRow(tier, m, start)
	}
	if err := f.mergeNodeRows(m, tier, start, left); err != nil {
		return err
	}
	f.nodeSet.Reset()
	for _, n := range left {
		f.nodeSet.Add(n)
	}
	return f.putFleetRow(tier, m, start)
}

// deleteNodeRows deletes the rows of the selected nodes in one bucket, and returns the nodes that
// still have rows. If the deleted span covers the bucket only partly, the rows are rebuilt from the
// values outside that span.
func (f *flusher) deleteNodeRows(r *removal, m *metric, tier int, start int64, inside bool, nodes []uint32) (left []uint32, changed bool, err error) {
	for _, n := range nodes {
		selected := r.selectsAllNodes()
		if !selected {
			if selected, err = rows.HasNumber(r.nodeSet, n); err != nil {
				return nil, false, err
			}
		}
		if !selected {
			left = append(left, n)
			continue
		}
		changed = true
		key := rows.Key{Start: start, Metric: m.number, Node: n}
		row, err := f.nodeRow(tier, m, n, start)
		if err != nil {
			return nil, false, err
		}
		if err := f.bufferMovedRow(r, tier, start, n, row); err != nil {
			return nil, false, f.rowError(tier, m, n, start, err)
		}
		var outside [][]byte
		if !inside {
			if outside, err = f.remainingFinerRows(r, m, tier, start, n); err != nil {
				return nil, false, err
			}
		}
		if len(outside) == 0 {
			f.nodeRows(tier).Delete(key)
			f.rowsDropped++
			continue
		}
		if err := f.mergeForRollup(&f.mergedSketch, outside); err != nil {
			return nil, false, f.rowError(tier, m, n, start, err)
		}
		f.nodeRows(tier).Put(key, f.mergedSketch)
		left = append(left, n)
	}
	return left, changed, f.writer.Err
}

// remainingFinerRows returns the sketches from which a node's row in a partly deleted bucket is
// rebuilt. These are the node's rows in the next finer tier, except the rows entirely inside the
// deleted span.
func (f *flusher) remainingFinerRows(r *removal, m *metric, tier int, start int64, node uint32) (sketches [][]byte, err error) {
	w, finer := f.tiers[tier].Width, f.tiers[tier-1].Width
	span := window.Span{From: start, To: start + int64(w)}
	err = f.eachFleetRow(m, tier-1, span, func(row rows.FleetRowAt, nodes []uint32) error {
		if _, ok := seekInSortedSet(nodes, node); !ok {
			return nil
		}
		value, err := f.nodeRow(tier-1, m, node, row.Start)
		// Skip finer buckets inside the span: their rows may not have been deleted yet.
		if err == nil && (r.span.From > row.Start || row.Start+int64(finer) > r.span.To) {
			sketches = append(sketches, value)
		}
		return err
	})
	return sketches, err
}

// mergeNodeRows sets f.fleetSketch to the merge of the rows of some nodes in a bucket.
func (f *flusher) mergeNodeRows(m *metric, tier int, start int64, nodes []uint32) error {
	f.acc.Reset(f.precision)
	for _, n := range nodes {
		value, err := f.nodeRow(tier, m, n, start)
		if err != nil {
			return err
		}
		if err := f.acc.MergeCompact(value); err != nil {
			return f.rowError(tier, m, n, start, err)
		}
	}
	f.fleetSketch = f.acc.AppendCompact(f.fleetSketch[:0])
	return nil
}
