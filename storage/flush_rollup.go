package storage

import (
	"cmp"
	"errors"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// rollUpDueBuckets rolls up the buckets that are due, building each tier from the next finer one.
// It takes the time from the frozen head's log clock. Once the transaction's row budget is used up,
// it leaves the rest to the next transaction. state.rolledUpUntil records only completed buckets.
//
// A corrupt row stays in place, and queries that read it report the error. Later buckets are
// neither rolled up nor dropped until the file is replaced.
func (f *flusher) rollUpDueBuckets() error {
	for tier := 1; tier < len(f.tiers); tier++ {
		w := f.tiers[tier].Width
		for target := f.rollupTargetTime(tier); f.fileState.rolledUpUntil[tier] < target; {
			if f.rowsRolledUp >= f.txRowBudget {
				f.hasMaintenanceBacklog = true
				return nil
			}
			if err := f.runRollupStep(tier, target, f.txRowBudget-f.rowsRolledUp); err != nil {
				return f.logAndIgnoreCorruption(err)
			}
		}
		start, ok, err := f.nextBucketStart(tier-1, f.fileState.rolledUpUntil[tier])
		if err != nil {
			return f.logAndIgnoreCorruption(err)
		}
		if ok {
			f.nextRollupAt = min(f.nextRollupAt, w.Floor(start)+int64(w)+int64(window.SealGrace.Seconds()))
		}
	}
	return f.writer.Err
}

// logAndIgnoreCorruption logs and suppresses a *DamagedError. It returns any other error.
func (f *flusher) logAndIgnoreCorruption(err error) error {
	if !errors.As(err, new(*DamagedError)) {
		return err
	}
	f.db.logCorruptionOnce(err)
	return f.writer.Err
}

// rollupTargetTime returns the time up to which a tier should be rolled up.
func (f *flusher) rollupTargetTime(tier int) int64 {
	target := f.tiers.Sealed(f.newState.clockMs / 1000)[tier]
	if w := f.tiers[tier].Width; f.fileState.rollupProgress[tier] != (rows.SeriesKey{}) {
		// Finish a partly rolled-up bucket even if the clock was rewound, because the totals
		// builder waits for it.
		target = max(target, w.Floor(f.fileState.rolledUpUntil[tier])+int64(w))
	}
	if tier > 1 {
		target = min(target, f.tiers[tier].Width.Floor(f.fileState.rolledUpUntil[tier-1]))
	}
	return target
}

// runRollupStep performs one rollup step. It rolls up the next metric of the current bucket,
// reading about budget rows at most, or advances to the next bucket that has rows.
func (f *flusher) runRollupStep(tier int, target int64, budget int) error {
	w := f.tiers[tier].Width
	rolledUp, progress := &f.fileState.rolledUpUntil[tier], &f.fileState.rollupProgress[tier]
	start := w.Floor(*rolledUp)
	end := start + int64(w)
	number, ok, err := f.nextMetricWithRows(tier-1, start, end, progress.Metric)
	if err != nil {
		return err
	}
	if !ok || number >= rows.FirstTotal {
		number, ok = f.nextTotalWithRows(tier-1, start, end, progress.Metric)
	}
	if ok {
		if !f.frozenHead.stateAtFreeze.hasMetricRecord(number) {
			return newDamagedError(rows.NodeTable(f.tiers[tier-1].Width), "key with an unknown metric number", rows.ErrNodeSet)
		}
		if number > progress.Metric {
			*progress = rows.SeriesKey{Metric: number, Node: 0}
		}
		return f.rollUpMetric(tier, start, f.catalogue.metricByNumber(number), budget)
	}
	next, ok, err := f.nextBucketStart(tier-1, end)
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
func (f *flusher) nextBucketStart(tier int, from int64) (int64, bool, error) {
	r, err := f.firstNodeRow(tier, rows.Key{Start: from}, window.MaxTime)
	return r.Start, r.Value != nil, err
}

// firstNodeRow returns the first node row at or after from that starts before end.
func (f *flusher) firstNodeRow(tier int, from rows.Key, end int64) (rows.Record, error) {
	r, err := f.nodeRows(tier).First(from, end)
	if err != nil {
		return r, newDamagedError(rows.NodeTable(f.tiers[tier].Width), "key "+rows.KeyText(r.Append(nil)), err)
	}
	return r, nil
}

// nextMetricWithRows returns the lowest metric number, at or above from, that has rows in [start,
// end) of a tier.
func (f *flusher) nextMetricWithRows(tier int, start, end int64, from uint32) (least uint32, found bool, err error) {
	least = math.MaxUint32
	for at := start; at < end && least > from; {
		k := rows.Key{Start: at, Metric: from}
		r, err := f.firstNodeRow(tier, k, at+1)
		if err != nil {
			return 0, false, err
		}
		if r.Value != nil {
			least, found = min(least, r.Metric), true
		}
		at = max(at+int64(f.tiers[tier].Width), f.nodeRows(tier).SkipGap(k))
	}
	return least, found, nil
}

// nextTotalWithRows finds the next total that has rows in [start, end) of a tier, beginning at the
// number from. It reads fleet rows, because some totals have no node rows. A total with unreadable
// rows is returned too, so that the rollup reports the error.
func (f *flusher) nextTotalWithRows(tier int, start, end int64, from uint32) (uint32, bool) {
	for n := max(from, rows.FirstTotal); f.frozenHead.stateAtFreeze.hasMetricRecord(n); n++ {
		m := f.catalogue.metricByNumber(n)
		_, changed := f.metricRows[m]
		if f.eachFleetRow(m, tier, window.Span{From: start, To: end}, func(rows.FleetRowAt, []uint32) error { return errFound }) != nil {
			return n, true
		}
		if !changed { // reading the rows loaded the total's catalogue record, which need not be written back
			delete(f.metricRows, m)
		}
	}
	return 0, false
}

// logCorruptionOnce logs the first corrupt row that maintenance finds.
func (db *DB) logCorruptionOnce(err error) {
	if !db.fileCache.corruptionLogged {
		db.fileCache.corruptionLogged = true
		db.log.Error("a damaged row cannot be rolled up or packed; this member needs another snapshot", "path", db.path, "error", err)
	}
}

// finerBucket is one input bucket of a metric's rollup.
type finerBucket struct {
	start          int64
	remainingNodes []uint32 // nodes that have not been rolled up yet
}

// rollUpMetric starts or resumes the rollup of one bucket of one metric. The budget argument is
// roughly the most rows of the finer tier that it may read. It writes the fleet row only in the
// call that finishes the last node. All reads precede the first write.
func (f *flusher) rollUpMetric(tier int, start int64, m *metric, budget int) error {
	progress := &f.fileState.rollupProgress[tier]
	finer, fleets, err := f.finerBuckets(tier, start, m, progress.Node)
	if err != nil {
		return err
	}
	if len(finer) == 0 {
		return f.rowError(tier-1, m, fleetRowNodeNumber, start, rows.ErrMissing)
	}
	var nodes []uint32
	if m.hasNodeRows() {
		nodes = f.nodeSet.AppendTo(nil)
	}
	first, _ := slices.BinarySearch(nodes, progress.Node)
	merged, err := f.rollUpNodeRows(tier, start, m, finer, nodes[first:], budget)
	if err != nil {
		return err
	}
	if rest := nodes[first+len(merged):]; len(rest) > 0 {
		*progress = rows.SeriesKey{Metric: m.number, Node: rest[0]}
	} else {
		if err := f.rollUpFleetRow(tier, start, m, fleets); err != nil {
			return err
		}
		*progress = rows.SeriesKey{Metric: m.number + 1, Node: 0}
	}
	for i, row := range merged {
		f.yielder.maybeYield(i, deltasPerYield)
		f.nodeRows(tier).Put(rows.Key{Start: start, Metric: m.number, Node: nodes[first+i]}, row)
	}
	f.rowsWritten += len(merged)
	return f.writer.Err
}

// rollUpNodeRows merges the finer rows of each node in turn, and returns the merged rows. It stops
// early after reading about budget rows, but always merges at least one node.
func (f *flusher) rollUpNodeRows(tier int, start int64, m *metric, finer []finerBucket, nodes []uint32, budget int) ([][]byte, error) {
	rows := make([][]byte, 0, min(len(nodes), budget))
	var sketches [][]byte
	for i, node := range nodes {
		if i > 0 && budget <= 0 {
			break
		}
		f.yielder.maybeYield(i, rollupRowsPerYield)
		sketches = sketches[:0]
		for k := range finer {
			b := &finer[k]
			if len(b.remainingNodes) == 0 || b.remainingNodes[0] != node {
				continue
			}
			value, err := f.nodeRow(tier-1, m, node, b.start)
			if err != nil {
				return nil, err
			}
			b.remainingNodes, sketches = b.remainingNodes[1:], append(sketches, value)
		}
		if err := f.mergeForRollup(&f.mergedSketch, sketches); err != nil {
			return nil, f.rowError(tier-1, m, node, start, err)
		}
		rows = append(rows, f.slab.Copy(f.mergedSketch))
		budget -= len(sketches)
		f.rowsRolledUp += len(sketches)
	}
	return rows, nil
}

// rollUpFleetRow writes the fleet row of a bucket, for the nodes in f.nodeSet.
func (f *flusher) rollUpFleetRow(tier int, start int64, m *metric, finer [][]byte) error {
	if err := f.mergeForRollup(&f.fleetSketch, finer); err != nil {
		return f.rowError(tier-1, m, fleetRowNodeNumber, start, err)
	}
	f.rowsRolledUp += len(finer)
	return f.putFleetRow(tier, m, start)
}

// undoPartialRollups deletes the node rows of buckets whose rollup is unfinished. Such a bucket has
// no fleet row yet. A delete would miss its node rows, because it finds them through the fleet row.
func (f *flusher) undoPartialRollups() error {
	for tier := range f.fileState.rollupProgress {
		p := &f.fileState.rollupProgress[tier]
		if p.Node == 0 {
			continue
		}
		from := rows.Key{Start: f.tiers[tier].Width.Floor(f.fileState.rolledUpUntil[tier]), Metric: p.Metric}
		for {
			r, err := f.firstNodeRow(tier, from, from.Start+1)
			if err = cmp.Or(err, f.writer.Err); err != nil {
				return err
			}
			if r.Value == nil || r.Metric != p.Metric {
				break
			}
			f.nodeRows(tier).Delete(r.Key)
			from = r.Key
		}
		p.Node = 0
	}
	return nil
}

// finerBuckets returns the input buckets of a rollup and their fleet sketches. Each bucket lists
// only the nodes whose number is at least from. f.nodeSet is set to the union of all nodes of the
// buckets.
func (f *flusher) finerBuckets(tier int, start int64, m *metric, from uint32) (finer []finerBucket, fleets [][]byte, err error) {
	f.nodeSet.Reset()
	span := window.Span{From: start, To: start + int64(f.tiers[tier].Width)}
	err = f.eachFleetRow(m, tier-1, span, func(row rows.FleetRowAt, numbers []uint32) error {
		for _, n := range numbers {
			f.nodeSet.Add(n)
		}
		first, _ := slices.BinarySearch(numbers, from)
		fleets = append(fleets, row.Sketch)
		finer = append(finer, finerBucket{start: row.Start, remainingNodes: slices.Clone(numbers[first:])})
		return nil
	})
	return finer, fleets, err
}

// mergeForRollup merges sketches into dst[:0]. A single sketch is already canonical and is copied.
func (f *flusher) mergeForRollup(dst *[]byte, sketches [][]byte) error {
	if len(sketches) == 1 {
		*dst = append((*dst)[:0], sketches[0]...)
		return nil
	}
	return f.mergeSketches(dst, sketches...)
}
