package storage

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// remover carries out deletes, quarantines and releases in one transaction; see removal.
type remover struct {
	*rowTx
	totalSets *totalSetRecords
	moved     quarantineMoveBuffer

	// One log entry can have a removal for each of 100,000 metrics, so no step may visit all of them.
	positionByMetric map[uint32]int // see findPending; nil until it is called
	finishedCount    int            // removals that this transaction has taken from the pending ones

	// One removal can have a million nodes and thousands of buckets, so its set is decoded once.
	decodedSet   []byte
	decodedNodes rows.NodeSet
}

// findPending returns the index in pendingRemovals of the removal that changes a metric. There is at
// most one.
func (rm *remover) findPending(metric uint32) (int, bool) {
	if rm.positionByMetric == nil {
		rm.positionByMetric = make(map[uint32]int)
		for i := range rm.fileState.pendingRemovals {
			rm.indexPending(i)
		}
	}
	position, ok := rm.positionByMetric[metric]
	return position - rm.finishedCount, ok && position >= rm.finishedCount
}

func (rm *remover) indexPending(i int) {
	r := &rm.fileState.pendingRemovals[i]
	rm.positionByMetric[r.metric] = rm.finishedCount + i
	if r.isQuarantineOrRelease {
		rm.positionByMetric[r.destinationMetric] = rm.finishedCount + i
	}
}

// planRemovals runs the first phase of a delete, quarantine or release for some metrics. In the second
// phase, executeRemovals deletes the rows.
//
// The file must contain exactly the values that the metrics had before the command. Planning reads only rows
// that every member has, so its result does not depend on flush timing.
func (rm *remover) planRemovals(run *removalRun, removals []removal) error {
	isPending := func(metric uint32) bool {
		_, ok := rm.findPending(metric)
		return ok
	}
	if anyRemovalAffects(removals, isPending) {
		// finish the earlier delete, or its rows would be subtracted twice
		if err := rm.executeRemovals(math.MaxInt); err != nil {
			return err
		}
	}
	if err := rm.rollUpToCutoffs(run.cutoffs); err != nil {
		return err
	}
	if err := rm.undoPartialRollups(); err != nil {
		return err
	}
	if len(rm.seriesChanges) > 0 { // the counters must include the rows that were just written or moved
		if err := rm.writeCounters(); err != nil {
			return err
		}
		rm.seriesChanges = rm.seriesChanges[:0]
	}

	// Later values must not be merged with the expired rows that the command leaves unchanged. A late step
	// finds the cutoffs advanced already.
	rm.fileState.cutoffs = rm.fileState.cutoffs.atLeast(run.tierCutoffs)

	// The series of recalled metrics share one oversized page until the commit, and bbolt shifts all later keys
	// of a page for each that it deletes. So the last metric is planned first.
	nodes := rm.view.selectNodes(run.nodes)
	earlier := len(rm.fileState.pendingRemovals)
	for i, r := range slices.Backward(removals) {
		rm.yielder.maybeYield(i, rollupRowsPerYield)
		if err := rm.planRemoval(run, nodes, &r); err != nil {
			return err
		}
	}

	// Moved rows are inserted, which is faster in ascending order.
	slices.Reverse(rm.fileState.pendingRemovals[earlier:])
	for i := earlier; i < len(rm.fileState.pendingRemovals); i++ {
		rm.indexPending(i)
	}
	return nil
}

// planRemoval updates the counters of one metric and records any loss of time resolution. If the removal
// changes any rows, it becomes pending.
func (rm *remover) planRemoval(run *removalRun, nodes *nodeSelection, r *removal) error {
	p, err := rm.newRemovalPlanner(r, nodes)
	if err != nil {
		return err
	}
	stale := rm.spanOfStaleTotals(r, p.metric, p.metricRecord)
	var staleInDestination window.Span
	if r.isQuarantineOrRelease {
		staleInDestination = rm.spanOfStaleTotals(r, p.destinationMetric, p.destinationRecord)
	}

	earlierSpans := p.metricRecord.LowResolutionSpans
	if run.isWhole {
		err = p.planWholeMetric()
	} else {
		err = p.planPartialRemoval()
	}
	if err != nil {
		return err
	}
	if !run.isWhole && len(p.affectedNodes) == 0 {
		return nil
	}

	// Without other values, the delete equals that of all nodes. A low-resolution span would coarsen the merged queries of
	// its time as soon as the metric gets a new value.
	takesAllNodes := nodes.matcher.All()
	if !takesAllNodes && r.freesEmptiedMetric && p.metricRecord.Count == 0 {
		takesAllNodes = true
		p.metricRecord.LowResolutionSpans, p.removed.Lost = earlierSpans, nil
	}

	run.counts.add(run, p.metric, &p.removed, p.affectedNodes)
	rm.invalidateTotals(p.metric, stale)
	if r.isQuarantineOrRelease {
		rm.invalidateTotals(p.destinationMetric, staleInDestination)
	}

	if !takesAllNodes {
		r.nodeSet = rows.AppendNodeSet(nil, p.affectedNodes)
	}
	r.affectedRowsEnd = window.MinTime
	for i, c := range p.metricRecord.Ends {
		if c.Exists {
			r.affectedRowsEnd = max(r.affectedRowsEnd, c.Last+int64(rm.tiers[i].Width))
		}
	}
	r.currentTier, r.rewrittenUntil = 0, window.MinTime
	if err := rm.applyRemovalToEdgeBuckets(r, p.metric); err != nil {
		return err
	}
	rm.fileState.pendingRemovals = append(rm.fileState.pendingRemovals, *r)
	rm.indexPending(len(rm.fileState.pendingRemovals) - 1)
	return rm.writeMovedRows()
}

// spanOfStaleTotals returns the span in which a metric's totals must be rebuilt after a removal.
//
// The rebuild includes the spans in which earlier deletes reduced the metric's time resolution. If
// the metric now loses all its values, it no longer limits the resolution of queries. They then
// need fine rows of the totals in those spans too.
func (rm *remover) spanOfStaleTotals(r *removal, m *metric, row *rows.MetricRow) window.Span {
	values, _ := rm.catalogue.timeBounds(m)
	span := r.span.Intersect(values)
	for _, c := range row.LowResolutionSpans {
		span = spanset.Enclosing(span, c.Span)
	}
	return span
}

// invalidateTotals schedules a rebuild of a metric's totals in a span.
func (rm *remover) invalidateTotals(m *metric, span window.Span) {
	for _, g := range rm.catalogue.totalSetsOf(m.family) {
		if record := rm.totalSets.edit(g); !record.Retired {
			record.Unbuilt = spanset.Enclosing(record.Unbuilt, span).Intersect(allTime)
		}
	}
}

// rollUpToCutoffs makes sure that all expired rows have been rolled up into the next tier. There is
// rarely anything to do, because rows are normally rolled up hours before they expire.
func (rm *remover) rollUpToCutoffs(cutoffs retentionCutoffs) error {
	need := func(tier int) int64 { return max(cutoffs.nodeRows[tier-1], cutoffs.fleetRows[tier-1]) }
	late := false
	for tier := 1; tier < len(rm.tiers); tier++ {
		late = late || rm.fileState.rolledUpUntil[tier] < need(tier)
	}
	if !late {
		return nil
	}
	// Rollups must not run while a delete or quarantine has rewritten only some of its rows.
	if err := rm.executeRemovals(math.MaxInt); err != nil {
		return err
	}
	for tier := 1; tier < len(rm.tiers); tier++ {
		// Roll up to the retention cutoff. rollupTargetTime follows the log clock, which may be
		// earlier than the cutoff after a rewind.
		for rm.fileState.rolledUpUntil[tier] < need(tier) {
			if err := rm.runRollupStep(tier, need(tier), math.MaxInt); err != nil {
				return err
			}
		}
	}
	return nil
}

// executeRemovals applies the pending deletes, quarantines and releases to the rows, in log order,
// until budget rows have been examined. In each bucket, it deletes the rows of the selected nodes
// and rebuilds the fleet row from the remaining node rows.
func (rm *remover) executeRemovals(budget int) error {
	for len(rm.fileState.pendingRemovals) > 0 {
		// The metrics of one command share a buffer, because the block of their rows would otherwise be stored
		// again for each.
		r := &rm.fileState.pendingRemovals[0]
		if rm.moved.logIndex != r.logIndex {
			if err := rm.writeMovedRows(); err != nil {
				return err
			}
		}

		m := rm.catalogue.metricByNumber(r.metric)
		for r.currentTier < len(rm.tiers) {
			done, err := rm.executeRemovalInTier(r, m, budget)
			if err != nil {
				return err
			}
			if !done {
				return rm.writeMovedRows()
			}
			r.advanceProgressTo(r.currentTier+1, window.MinTime)
		}
		rm.fileState.pendingRemovals = rm.fileState.pendingRemovals[1:]
		rm.finishedCount++
	}
	return cmp.Or(rm.writeMovedRows(), rm.writer.Err)
}

// maxPendingRemovalBytes limits the pending removals in the state record, which every flush writes and every
// reader decodes. With less, more transactions would exceed their budget of rows.
const maxPendingRemovalBytes = 4 << 20

// executeExcessRemovals ignores the budget of rows if the pending removals are too large to be stored. Only a
// command that was applied at once, or a member that lags behind, has that many.
func (rm *remover) executeExcessRemovals() error {
	size := 0
	for i := range rm.fileState.pendingRemovals {
		if size += len(rm.fileState.pendingRemovals[i].append(nil)); size > maxPendingRemovalBytes {
			return rm.executeRemovals(math.MaxInt)
		}
	}
	return nil
}

// executeRemovalInTier continues a delete or quarantine in its current tier, and reports whether
// that tier is finished.
func (rm *remover) executeRemovalInTier(r *removal, m *metric, budget int) (done bool, err error) {
	w := rm.tiers[r.currentTier].Width
	record, err := rm.metricRow(m)
	if err != nil {
		return false, err
	}
	span := window.Span{From: max(r.rewrittenUntil, w.Floor(r.span.From)), To: min(r.affectedRowsEnd, r.span.To)}
	for row, err := range rm.fleetTable(r.currentTier).Rows(r.metric, record.Ends[r.currentTier].Clip(span)) {
		if err != nil {
			return false, rm.rowError(r.currentTier, m, fleetRowNodeNumber, row.Start, err)
		}
		if !r.hasRewrittenBucket(r.currentTier, row.Start, w) {
			if err := rm.applyRemovalToBucket(r, m, r.currentTier, row.Start); err != nil {
				return false, err
			}
		}
		r.advanceProgressTo(r.currentTier, row.Start+int64(w))
		if rm.moved.rowCount >= moveBatchRows {
			if err := rm.writeMovedRows(); err != nil {
				return false, err
			}
		}
		if rm.rowsScanned++; rm.rowsScanned >= budget {
			return false, rm.writer.Err
		}
	}
	return true, nil
}

// applyRemovalToEdgeBuckets rewrites the buckets that a delete or quarantine covers only partly. It
// rebuilds their remaining values from finer rows, so it goes from the finest tier to the coarsest.
// It must run in planRemoval, because the finer rows may expire afterwards.
func (rm *remover) applyRemovalToEdgeBuckets(r *removal, m *metric) error {
	for tier := range rm.tiers {
		w := rm.tiers[tier].Width
		for _, edge := range []int64{r.span.From, r.span.To} {
			start := w.Floor(edge)
			if start == edge || r.hasRewrittenBucket(tier, start, w) {
				continue
			}
			if err := rm.applyRemovalToBucket(r, m, tier, start); err != nil {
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
func (rm *remover) applyRemovalsBeforeWrite(parts []bucketWrite) error {
	partsByRemoval := make(map[int][]*bucketWrite)
	for j := range parts {
		if i, ok := rm.findPending(parts[j].metric.number); ok {
			partsByRemoval[i] = append(partsByRemoval[i], &parts[j])
		}
	}
	for _, i := range slices.Sorted(maps.Keys(partsByRemoval)) {
		r := &rm.fileState.pendingRemovals[i]
		for _, p := range partsByRemoval[i] {
			if p.metric.number != r.metric && p.tier > 0 || r.hasRewrittenBucket(p.tier, p.start, rm.tiers[p.tier].Width) {
				continue
			}
			if err := rm.applyRemovalToBucket(r, rm.catalogue.metricByNumber(r.metric), p.tier, p.start); err != nil {
				return err
			}
			r.markBucketDone(p.tier, p.start)
		}
		if err := rm.writeMovedRows(); err != nil {
			return err
		}
	}
	return nil
}

// applyRemovalToBucket applies a delete, quarantine or release to the rows of one bucket.
func (rm *remover) applyRemovalToBucket(r *removal, m *metric, tier int, start int64) error {
	w := rm.tiers[tier].Width
	row, err := rm.fleetTable(tier).Get(m.number, start)
	if err == nil && row.Sketch == nil {
		return rm.writer.Err
	}
	var nodes []uint32
	if err == nil {
		nodes, err = rows.AppendNumbers(nil, row.Set, rm.newState.nodeCount)
	}
	if err != nil {
		return rm.rowError(tier, m, fleetRowNodeNumber, start, err)
	}
	rm.rowsScanned += len(nodes)
	inside := r.span.From <= start && start+int64(w) <= r.span.To
	if start < r.cutoffs.nodeRows[tier] {
		stored, err := rm.metricRow(m)
		if err == nil && (r.selectsAllNodes() && inside || finestTierAfterDeletes(stored.LowResolutionSpans, start) > tier) {
			err = rm.deleteFleetRow(tier, m, start)
		}
		return err
	}
	left, changed, err := rm.deleteNodeRows(r, m, tier, start, inside, nodes)
	switch {
	case err != nil || !changed:
		return err
	case len(left) == 0:
		return rm.deleteFleetRow(tier, m, start)
	}
	if err := rm.mergeNodeRows(m, tier, start, left); err != nil {
		return err
	}
	rm.nodeSet.Reset()
	for _, n := range left {
		rm.nodeSet.Add(n)
	}
	return rm.putFleetRow(tier, m, start)
}

// deleteNodeRows deletes the rows of the selected nodes in one bucket, and returns the nodes that
// still have rows. If the deleted span covers the bucket only partly, the rows are rebuilt from the
// values outside that span.
func (rm *remover) deleteNodeRows(r *removal, m *metric, tier int, start int64, inside bool, nodes []uint32) (left []uint32, changed bool, err error) {
	if !r.selectsAllNodes() && !bytes.Equal(rm.decodedSet, r.nodeSet) {
		rm.decodedSet = r.nodeSet
		rm.decodedNodes.Reset()
		if err := rm.decodedNodes.Union(r.nodeSet, rm.newState.nodeCount); err != nil {
			return nil, false, err
		}
	}

	var remaining []finerBucket
	for _, n := range nodes {
		if !r.selectsAllNodes() && !rm.decodedNodes.Has(n) {
			left = append(left, n)
			continue
		}
		if !inside && !changed {
			if remaining, err = rm.listRemainingBuckets(r, m, tier, start); err != nil {
				return nil, false, err
			}
		}

		changed = true
		key := rows.Key{Start: start, Metric: m.number, Node: n}
		row, err := rm.nodeRow(tier, m, n, start)
		if err != nil {
			return nil, false, err
		}
		if err := rm.bufferMovedRow(r, tier, start, n, row); err != nil {
			return nil, false, rm.rowError(tier, m, n, start, err)
		}

		var outside [][]byte
		for _, b := range remaining {
			if _, ok := slices.BinarySearch(b.remainingNodes, n); !ok {
				continue
			}
			finerRow, err := rm.nodeRow(tier-1, m, n, b.start)
			if err != nil {
				return nil, false, err
			}
			outside = append(outside, finerRow)
		}
		if len(outside) == 0 {
			rm.nodeRows(tier).Delete(key)
			rm.rowsDropped++
			continue
		}
		if err := rm.mergeForRollup(&rm.mergedSketch, outside); err != nil {
			return nil, false, rm.rowError(tier, m, n, start, err)
		}
		rm.nodeRows(tier).Put(key, rm.mergedSketch)
		left = append(left, n)
	}
	return left, changed, rm.writer.Err
}

// listRemainingBuckets returns the finer buckets from which the node rows of a partly deleted bucket are rebuilt.
func (rm *remover) listRemainingBuckets(r *removal, m *metric, tier int, start int64) (remaining []finerBucket, err error) {
	w, finer := rm.tiers[tier].Width, rm.tiers[tier-1].Width
	span := window.Span{From: start, To: start + int64(w)}
	err = rm.eachFleetRow(m, tier-1, span, func(row rows.FleetRowAt, nodes []uint32) error {
		// Skip finer buckets inside the span: their rows may not have been deleted yet.
		if r.span.From > row.Start || row.Start+int64(finer) > r.span.To {
			remaining = append(remaining, finerBucket{start: row.Start, remainingNodes: slices.Clone(nodes)})
		}
		return nil
	})
	return remaining, err
}

// mergeNodeRows sets rm.fleetSketch to the merge of the rows of some nodes in a bucket.
func (rm *remover) mergeNodeRows(m *metric, tier int, start int64, nodes []uint32) error {
	rm.acc.Reset(rm.cluster.Precision)
	for _, n := range nodes {
		value, err := rm.nodeRow(tier, m, n, start)
		if err != nil {
			return err
		}
		if err := rm.acc.MergeCompact(value); err != nil {
			return rm.rowError(tier, m, n, start, err)
		}
	}
	rm.fleetSketch = rm.acc.AppendCompact(rm.fleetSketch[:0])
	return nil
}

// A quarantine moves values from a metric to its shadow metric, the destination. Only the node rows
// of the finest retained tier are moved; coarser rows are just deleted. Each moved sketch is
// written to the destination like a late delta, into every tier that is already rolled up.
//
// The move must give the same rows and counters on every member, so it follows these rules:
//
//   - It uses the retention cutoffs as of the quarantine's log entry.
//   - Nothing is rolled up or dropped until it is done, and readers of both metrics wait.
//   - Each base bucket of the destination receives the moved rows before any new values.

// moveBatchRows is how many moved rows are buffered before they are merged into the destination
// metric. A larger value rewrites coarse rows less often, and uses more memory.
const moveBatchRows = 1 << 14

// quarantineMoveBuffer buffers rows that a command has removed, and that are not merged into their
// destinations yet.
type quarantineMoveBuffer struct {
	*head
	logIndex uint64 // of the command
	cutoffs  retentionCutoffs
	rowCount int
}

// bufferMovedRow saves a node row before a quarantine or release deletes it, so that the row can be
// added to the destination metric. It saves only rows of the finest retained tier, because coarser
// rows repeat the same values.
func (rm *remover) bufferMovedRow(r *removal, tier int, start int64, node uint32, row []byte) error {
	if !r.isQuarantineOrRelease || rm.tiers.Finest(start, r.cutoffs.nodeRows) != tier {
		return nil
	}
	count, err := sketch.CompactCount(row)
	if err != nil {
		return err
	}
	if rm.moved.head == nil {
		rm.moved = quarantineMoveBuffer{head: newHead(), logIndex: r.logIndex, cutoffs: r.cutoffs}
	}
	rm.moved.add(r.destinationMetric, start, node, &Delta{Sketch: row, Count: count}, start < r.cutoffs.fleetRows[0])
	rm.moved.rowCount++
	return nil
}

// writeMovedRows merges the buffered rows into the destination metric.
func (rm *remover) writeMovedRows() error {
	if rm.moved.rowCount == 0 {
		return nil
	}
	moved := rm.moved
	rm.moved = quarantineMoveBuffer{}

	// The rows must not depend on when a member moves them, so they expire as of the command. Its cutoffs
	// include the retention rules of that time.
	asOfCommand := rm.fileState
	asOfCommand.cutoffs = moved.cutoffs
	asOfCommand.retentionRules = retention.Rules{}

	return rm.writeRows(moved.bucketsByMetric, &asOfCommand, rm.applyRemovalsBeforeWrite)
}
