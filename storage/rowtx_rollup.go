package storage

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// runRollupStep performs one rollup step. It rolls up the next metric of the current bucket,
// reading about budget rows at most, or advances to the next bucket that has rows.
func (tx *rowTx) runRollupStep(tier int, target int64, budget int) error {
	w := tx.tiers[tier].Width
	rolledUp, progress := &tx.fileState.rolledUpUntil[tier], &tx.fileState.rollupProgress[tier]
	start := w.Floor(*rolledUp)
	end := start + int64(w)
	number, ok, err := tx.nextMetricWithRows(tier-1, start, end, progress.Metric)
	if err != nil {
		return err
	}
	if !ok || number >= rows.FirstTotal {
		number, ok = tx.nextTotalWithRows(tier-1, start, end, progress.Metric)
	}
	if ok {
		if !tx.newState.hasMetricRecord(number) {
			return newDamagedError(rows.NodeTable(tx.tiers[tier-1].Width), "key with an unknown metric number", rows.ErrNodeSet)
		}
		if number > progress.Metric {
			*progress = rows.SeriesKey{Metric: number, Node: 0}
		}
		return tx.rollUpMetric(tier, start, tx.catalogue.metricByNumber(number), budget)
	}
	next, ok, err := tx.nextBucketStart(tier-1, end)
	if err != nil {
		return err
	}
	if ok {
		*rolledUp = min(target, max(end, w.Floor(next)))
	} else {
		*rolledUp = target
	}
	*progress = rows.SeriesKey{}
	return nil
}

// nextBucketStart returns the start of a tier's first bucket at or after from.
func (tx *rowTx) nextBucketStart(tier int, from int64) (int64, bool, error) {
	r, err := tx.firstNodeRow(tier, rows.Key{Start: from}, window.MaxTime)
	return r.Start, r.Value != nil, err
}

// firstNodeRow returns the first node row at or after from that starts before end.
func (tx *rowTx) firstNodeRow(tier int, from rows.Key, end int64) (rows.Record, error) {
	r, err := tx.nodeRows(tier).First(from, end)
	if err != nil {
		return r, newDamagedError(rows.NodeTable(tx.tiers[tier].Width), "key "+rows.KeyText(r.Append(nil)), err)
	}
	return r, nil
}

// nextMetricWithRows returns the lowest metric number, at or above from, that has rows in [start,
// end) of a tier.
func (tx *rowTx) nextMetricWithRows(tier int, start, end int64, from uint32) (least uint32, found bool, err error) {
	least = math.MaxUint32
	for at := start; at < end && least > from; {
		k := rows.Key{Start: at, Metric: from}
		r, err := tx.firstNodeRow(tier, k, at+1)
		if err != nil {
			return 0, false, err
		}
		if r.Value != nil {
			least, found = min(least, r.Metric), true
		}
		at = max(at+int64(tx.tiers[tier].Width), tx.nodeRows(tier).SkipGap(k))
	}
	return least, found, nil
}

// nextTotalWithRows finds the next total that has rows in [start, end) of a tier, beginning at the
// number from. It reads fleet rows, because some totals have no node rows. A total with unreadable
// rows is returned too, so that the rollup reports the error.
func (tx *rowTx) nextTotalWithRows(tier int, start, end int64, from uint32) (uint32, bool) {
	for n := max(from, rows.FirstTotal); tx.newState.hasMetricRecord(n); n++ {
		m := tx.catalogue.metricByNumber(n)
		if values, _ := tx.catalogue.timeBounds(m); !values.Overlaps(window.Span{From: start, To: end}) {
			continue // any rows here are stale, and the builder deletes them
		}
		_, changed := tx.metricRows[m]
		if tx.eachFleetRow(m, tier, window.Span{From: start, To: end}, func(rows.FleetRowAt, []uint32) error { return errFound }) != nil {
			return n, true
		}
		if !changed { // reading the rows loaded the total's catalogue record, which need not be written back
			delete(tx.metricRows, m)
		}
	}
	return 0, false
}

// finerBucket is one input bucket of a metric's rollup.
type finerBucket struct {
	start          int64
	remainingNodes []uint32 // nodes that have not been rolled up yet
}

// rollUpMetric starts or resumes the rollup of one bucket of one metric. The budget argument is
// roughly the most rows of the finer tier that it may read. It writes the fleet row only in the
// call that finishes the last node. All reads precede the first write.
func (tx *rowTx) rollUpMetric(tier int, start int64, m *metric, budget int) error {
	progress := &tx.fileState.rollupProgress[tier]
	finer, fleets, err := tx.finerBuckets(tier, start, m, progress.Node)
	if err != nil {
		return err
	}
	if len(finer) == 0 {
		return tx.rowError(tier-1, m, fleetRowNodeNumber, start, rows.ErrMissing)
	}
	var nodes []uint32
	if m.hasNodeRows() {
		nodes = tx.nodeSet.AppendTo(nil)
	}
	first, _ := slices.BinarySearch(nodes, progress.Node)
	merged, err := tx.rollUpNodeRows(tier, start, m, finer, nodes[first:], budget)
	if err != nil {
		return err
	}
	if rest := nodes[first+len(merged):]; len(rest) > 0 {
		*progress = rows.SeriesKey{Metric: m.number, Node: rest[0]}
	} else {
		if err := tx.rollUpFleetRow(tier, start, m, fleets); err != nil {
			return err
		}
		*progress = rows.SeriesKey{Metric: m.number + 1, Node: 0}
	}
	for i, row := range merged {
		tx.yielder.maybeYield(i, deltasPerYield)
		tx.nodeRows(tier).Put(rows.Key{Start: start, Metric: m.number, Node: nodes[first+i]}, row)
	}
	tx.rowsWritten += len(merged)
	return tx.writer.Err
}

// rollUpNodeRows merges the finer rows of each node in turn, and returns the merged rows. It stops
// early after reading about budget rows, but always merges at least one node.
func (tx *rowTx) rollUpNodeRows(tier int, start int64, m *metric, finer []finerBucket, nodes []uint32, budget int) ([][]byte, error) {
	rows := make([][]byte, 0, min(len(nodes), budget))
	var sketches [][]byte
	for i, node := range nodes {
		if i > 0 && budget <= 0 {
			break
		}
		tx.yielder.maybeYield(i, rollupRowsPerYield)
		sketches = sketches[:0]
		for k := range finer {
			b := &finer[k]
			if len(b.remainingNodes) == 0 || b.remainingNodes[0] != node {
				continue
			}
			value, err := tx.nodeRow(tier-1, m, node, b.start)
			if err != nil {
				return nil, err
			}
			b.remainingNodes, sketches = b.remainingNodes[1:], append(sketches, value)
		}
		if err := tx.mergeForRollup(&tx.mergedSketch, sketches); err != nil {
			return nil, tx.rowError(tier-1, m, node, start, err)
		}
		rows = append(rows, tx.slab.Copy(tx.mergedSketch))
		budget -= len(sketches)
		tx.rowsRolledUp += len(sketches)
	}
	return rows, nil
}

// rollUpFleetRow writes the fleet row of a bucket, for the nodes in tx.nodeSet.
func (tx *rowTx) rollUpFleetRow(tier int, start int64, m *metric, finer [][]byte) error {
	if err := tx.mergeForRollup(&tx.fleetSketch, finer); err != nil {
		return tx.rowError(tier-1, m, fleetRowNodeNumber, start, err)
	}
	tx.rowsRolledUp += len(finer)
	return tx.putFleetRow(tier, m, start)
}

// undoPartialRollups deletes the node rows of buckets whose rollup is unfinished. Such a bucket has
// no fleet row yet. A delete would miss its node rows, because it finds them through the fleet row.
func (tx *rowTx) undoPartialRollups() error {
	for tier := range tx.fileState.rollupProgress {
		p := &tx.fileState.rollupProgress[tier]
		if p.Node == 0 {
			continue
		}
		from := rows.Key{Start: tx.tiers[tier].Width.Floor(tx.fileState.rolledUpUntil[tier]), Metric: p.Metric}
		for {
			r, err := tx.firstNodeRow(tier, from, from.Start+1)
			if err = cmp.Or(err, tx.writer.Err); err != nil {
				return err
			}
			if r.Value == nil || r.Metric != p.Metric {
				break
			}
			tx.nodeRows(tier).Delete(r.Key)
			from = r.Key
		}
		p.Node = 0
	}
	return nil
}

// finerBuckets returns the input buckets of a rollup and their fleet sketches. Each bucket lists
// only the nodes whose number is at least from. tx.nodeSet is set to the union of all nodes of the
// buckets.
func (tx *rowTx) finerBuckets(tier int, start int64, m *metric, from uint32) (finer []finerBucket, fleets [][]byte, err error) {
	tx.nodeSet.Reset()
	span := window.Span{From: start, To: start + int64(tx.tiers[tier].Width)}
	err = tx.eachFleetRow(m, tier-1, span, func(row rows.FleetRowAt, numbers []uint32) error {
		for _, n := range numbers {
			tx.nodeSet.Add(n)
		}
		first, _ := slices.BinarySearch(numbers, from)
		fleets = append(fleets, row.Sketch)
		finer = append(finer, finerBucket{start: row.Start, remainingNodes: slices.Clone(numbers[first:])})
		return nil
	})
	return finer, fleets, err
}

// mergeForRollup merges sketches into dst[:0]. A single sketch is already canonical and is copied.
func (tx *rowTx) mergeForRollup(dst *[]byte, sketches [][]byte) error {
	if len(sketches) == 1 {
		*dst = append((*dst)[:0], sketches[0]...)
		return nil
	}
	return tx.mergeSketches(dst, sketches...)
}
