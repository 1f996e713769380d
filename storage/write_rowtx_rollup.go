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
	finerWidth := tx.tiers[tier-1].Width
	number, ok, err := tx.fleetTable(tier-1).NextMetric(window.Span{From: start, To: end}, progress.Metric)
	if err != nil {
		return fleetScanError(finerWidth, start, err)
	}
	if !ok {
		number = math.MaxUint32
	}
	if err := tx.checkNoRowsLost(tier-1, window.Span{From: start, To: end}, progress.Metric, number); err != nil {
		return err
	}
	if ok {
		if !tx.newState.hasMetricRecord(number) {
			return newDamagedError(rows.FleetTable(finerWidth), "key with an unknown metric number", rows.ErrNodeSet)
		}
		if number > progress.Metric {
			*progress = rows.SeriesKey{Metric: number, Node: 0}
		}
		m, err := tx.metricByNumber(number)
		if err != nil {
			return err
		}
		return tx.rollUpMetric(tier, start, m, budget)
	}
	next, ok, err := tx.nextBucketStart(tier-1, end)
	if err != nil {
		return err
	}
	if ok {
		target = min(target, max(end, w.Floor(next)))
	}
	if err := tx.checkNoRowsLost(tier-1, window.Span{From: end, To: target}, 0, math.MaxUint32); err != nil {
		return err
	}
	*rolledUp, *progress = target, rows.SeriesKey{}
	return nil
}

// checkNoRowsLost is called for the metric numbers in [from, to) that have no fleet rows in a span. It fails
// if the catalogue expects a first or last row there, because the rollup would hide that loss from queries.
func (tx *rowTx) checkNoRowsLost(tier int, span window.Span, from, to uint32) error {
	if from >= to || span.Empty() {
		return nil
	}
	numbers, err := tx.metricsWithValuesIn(span)
	if err != nil {
		return err
	}

	first, _ := slices.BinarySearch(numbers, from)
	for _, n := range numbers[first:] {
		if n >= to {
			break
		}
		if err := tx.checkNoRowLost(tier, span, n); err != nil {
			return err
		}
	}
	return nil
}

func (tx *rowTx) checkNoRowLost(tier int, span window.Span, number uint32) error {
	m, err := tx.metricByNumber(number)
	if err != nil {
		return err
	}
	_, isChanged := tx.metricRows[m]
	record, err := tx.metricRow(m)
	if err != nil {
		return err
	}
	if !isChanged { // the record need not be written back
		delete(tx.metricRows, m)
		delete(tx.archivedMetrics, number)
	}

	var row rows.FleetRowAt
	if err := tx.checkNoRowSkipped(tier, record.Ends[tier], span, &row); err != nil {
		return tx.rowError(tier, m, fleetRowNodeNumber, row.Start, err)
	}
	return nil
}

// metricsWithValuesIn returns the sorted numbers of the stored metrics and totals that may have values
// in a span.
func (tx *rowTx) metricsWithValuesIn(span window.Span) ([]uint32, error) {
	if numbers, ok := tx.expectedMetrics[span]; ok {
		return numbers, nil
	}

	numbers, err := tx.view.archivedNumbersWithValuesIn(span)
	if err != nil {
		return nil, err
	}
	numbers = append(numbers, tx.catalogue.numbersWithValuesIn(span)...)
	numbers = slices.DeleteFunc(numbers, func(n uint32) bool { return !tx.fileState.hasMetricRecord(n) })
	slices.Sort(numbers)

	clear(tx.expectedMetrics) // a rollup does not return to an earlier span
	tx.expectedMetrics[span] = slices.Compact(numbers)
	return tx.expectedMetrics[span], nil
}

// nextBucketStart returns a lower bound for the start of a tier's first bucket at or after from.
func (tx *rowTx) nextBucketStart(tier int, from int64) (int64, bool, error) {
	start, err := tx.fleetTable(tier).NextStart(from)
	if err != nil {
		return 0, false, fleetScanError(tx.tiers[tier].Width, start, err)
	}
	return start, start < window.MaxTime, nil
}

// firstNodeRow returns the first node row at or after from that starts before end.
func (tx *rowTx) firstNodeRow(tier int, from rows.Key, end int64) (rows.Record, error) {
	r, err := tx.nodeRows(tier).First(from, end)
	if err != nil {
		return r, newDamagedError(rows.NodeTable(tx.tiers[tier].Width), "key "+rows.KeyText(r.Append(nil)), err)
	}
	return r, nil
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
	if m.hasNodeRows() && !tx.omitsNodeRow() {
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
	return tx.storeFleetRow(tier, m, start)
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
