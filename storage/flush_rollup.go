package storage

import (
	"cmp"
	"errors"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// rollUpDue rolls up every bucket that the log clock at the head's end has passed,
// tier by tier, each from the next finer one. What is too much for one transaction
// stays for the next: the watermark is that of what is done.
//
// A damaged row stays where it is, found by whoever asks for it: nothing behind it
// is rolled up, and nothing of it dropped, until the member gets another file.
func (f *flusher) rollUpDue() error {
	for tier := 1; tier < len(f.tiers); tier++ {
		w := f.tiers[tier].Width
		for target := f.rollupTarget(tier); f.fileState.rolledUp[tier] < target; {
			if f.rowsRolledUp >= f.txBudget {
				f.hasBacklog = true
				return nil
			}
			if err := f.rollUpNext(tier, target, f.txBudget-f.rowsRolledUp); err != nil {
				return f.tolerateCorruption(err)
			}
		}
		start, ok, err := f.nextStart(tier-1, f.fileState.rolledUp[tier])
		if err != nil {
			return f.tolerateCorruption(err)
		}
		if ok {
			f.nextRollupAt = min(f.nextRollupAt, w.Floor(start)+int64(w)+int64(window.SealGrace.Seconds()))
		}
	}
	return f.w.Err
}

// tolerateCorruption logs a *DamagedError, and returns any other error.
func (f *flusher) tolerateCorruption(err error) error {
	if !errors.As(err, new(*DamagedError)) {
		return err
	}
	f.db.logCorruptionOnce(err)
	return f.w.Err
}

// rollupTarget returns up to when a tier is to be rolled up.
func (f *flusher) rollupTarget(tier int) int64 {
	target := f.tiers.Sealed(f.newState.clockMs / 1000)[tier]
	if w := f.tiers[tier].Width; f.fileState.rollupProgress[tier] != (rows.SeriesKey{}) {
		// A bucket that was begun is finished even if the clock was put back: totals wait for it.
		target = max(target, w.Floor(f.fileState.rolledUp[tier])+int64(w))
	}
	if tier > 1 {
		target = min(target, f.tiers[tier].Width.Floor(f.fileState.rolledUp[tier-1]))
	}
	return target
}

// rollUpNext rolls up one metric of the bucket that is next, or as many nodes of it as
// take so many rows, or goes on to the next bucket that has rows.
func (f *flusher) rollUpNext(tier int, target int64, budget int) error {
	w := f.tiers[tier].Width
	rolledUp, progress := &f.fileState.rolledUp[tier], &f.fileState.rollupProgress[tier]
	start := w.Floor(*rolledUp)
	end := start + int64(w)
	number, ok, err := f.nextMetric(tier-1, start, end, progress.Metric)
	if err != nil {
		return err
	}
	if !ok || number >= rows.FirstTotal {
		number, ok = f.nextTotal(tier-1, start, end, progress.Metric)
	}
	if ok {
		if !f.frozen.endState.hasRecord(number) {
			return newDamagedError(rows.NodeTable(f.tiers[tier-1].Width), "a key that names nothing", rows.ErrNodeSet)
		}
		if number > progress.Metric {
			*progress = rows.SeriesKey{Metric: number, Node: 0}
		}
		return f.rollUpMetric(tier, start, f.db.metricByNumber(number), budget)
	}
	next, ok, err := f.nextStart(tier-1, end)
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

// nextStart returns the start of a tier's first bucket at or after from.
func (f *flusher) nextStart(tier int, from int64) (int64, bool, error) {
	r, err := f.firstNodeRow(tier, rows.Key{Start: from}, window.MaxTime)
	return r.Start, r.Value != nil, err
}

// firstNodeRow returns the first node row from a key on that starts before end.
func (f *flusher) firstNodeRow(tier int, from rows.Key, end int64) (rows.Record, error) {
	r, err := f.nodeRows(tier).First(from, end)
	if err != nil {
		return r, newDamagedError(rows.NodeTable(f.tiers[tier].Width), "key "+rows.KeyText(r.Append(nil)), err)
	}
	return r, nil
}

// nextMetric returns the least metric, at or above from, that a tier has in
// [start, end).
func (f *flusher) nextMetric(tier int, start, end int64, from uint32) (least uint32, found bool, err error) {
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

// nextTotal is nextMetric for totals. It goes by fleet rows, because some have no others.
// It also returns a total that may have lost a row there, which rolling up then reports.
func (f *flusher) nextTotal(tier int, start, end int64, from uint32) (uint32, bool) {
	for n := max(from, rows.FirstTotal); f.frozen.endState.hasRecord(n); n++ {
		m := f.db.metricByNumber(n)
		_, changed := f.metricRows[m]
		if f.eachFleetRow(m, tier, window.Span{From: start, To: end}, func(rows.FleetRowAt, []uint32) error { return errFound }) != nil {
			return n, true
		}
		if !changed { // its record was only read
			delete(f.metricRows, m)
		}
	}
	return 0, false
}

// logCorruptionOnce tells the operator of a damaged row once.
func (db *DB) logCorruptionOnce(err error) {
	if !db.durable.corruptionLogged {
		db.durable.corruptionLogged = true
		db.log.Error("a damaged row cannot be rolled up or packed; this member needs another snapshot", "path", db.path, "error", err)
	}
}

// finerBucket is the finer bucket of one metric on its way into a coarser one.
type finerBucket struct {
	start   int64
	numbers []uint32 // of the nodes that are still to come
}

// rollUpMetric rolls up one bucket of one metric, from the node on to which that has
// come: its node rows, as many as take so many finer ones, and with the last of them
// its fleet row. All that is needed is read before the first row is written.
func (f *flusher) rollUpMetric(tier int, start int64, m *metric, budget int) error {
	progress := &f.fileState.rollupProgress[tier]
	finer, fleets, err := f.finerBuckets(tier, start, m, progress.Node)
	if err != nil {
		return err
	}
	if len(finer) == 0 {
		return f.rowError(tier-1, m, allNodes, start, rows.ErrMissing)
	}
	var nodes []uint32
	if m.hasNodeRows() {
		nodes = f.set.AppendTo(nil)
	}
	first, _ := slices.BinarySearch(nodes, progress.Node)
	merged, err := f.rollUpNodes(tier, start, m, finer, nodes[first:], budget)
	if err != nil {
		return err
	}
	if rest := nodes[first+len(merged):]; len(rest) > 0 {
		*progress = rows.SeriesKey{Metric: m.number, Node: rest[0]}
	} else {
		if err := f.rollUpFleet(tier, start, m, fleets); err != nil {
			return err
		}
		*progress = rows.SeriesKey{Metric: m.number + 1, Node: 0}
	}
	for i, row := range merged {
		f.yielder.yield(i, yieldDeltas)
		f.nodeRows(tier).Put(rows.Key{Start: start, Metric: m.number, Node: nodes[first+i]}, row)
	}
	f.rowsWritten += len(merged)
	return f.w.Err
}

// rollUpNodes returns the rows of the first nodes, as many as take so many finer
// rows, but one at least.
func (f *flusher) rollUpNodes(tier int, start int64, m *metric, finer []finerBucket, nodes []uint32, budget int) ([][]byte, error) {
	rows := make([][]byte, 0, min(len(nodes), budget))
	var sketches [][]byte
	for i, node := range nodes {
		if i > 0 && budget <= 0 {
			break
		}
		f.yielder.yield(i, yieldRows)
		sketches = sketches[:0]
		for k := range finer {
			b := &finer[k]
			if len(b.numbers) == 0 || b.numbers[0] != node {
				continue
			}
			value, err := f.nodeRow(tier-1, m, node, b.start)
			if err != nil {
				return nil, err
			}
			b.numbers, sketches = b.numbers[1:], append(sketches, value)
		}
		if err := f.rollUp(&f.merged, sketches); err != nil {
			return nil, f.rowError(tier-1, m, node, start, err)
		}
		rows = append(rows, f.slab.Copy(f.merged))
		budget -= len(sketches)
		f.rowsRolledUp += len(sketches)
	}
	return rows, nil
}

// rollUpFleet writes the fleet row of a bucket, for the nodes in f.set.
func (f *flusher) rollUpFleet(tier int, start int64, m *metric, finer [][]byte) error {
	if err := f.rollUp(&f.fleet, finer); err != nil {
		return f.rowError(tier-1, m, allNodes, start, err)
	}
	f.rowsRolledUp += len(finer)
	return f.putFleet(tier, m, start)
}

// undoPartialRollups deletes the rows of buckets that are rolled up for some of the nodes only,
// since a delete knows of none without a fleet row.
func (f *flusher) undoPartialRollups() error {
	for tier := range f.fileState.rollupProgress {
		p := &f.fileState.rollupProgress[tier]
		if p.Node == 0 {
			continue
		}
		from := rows.Key{Start: f.tiers[tier].Width.Floor(f.fileState.rolledUp[tier]), Metric: p.Metric}
		for {
			r, err := f.firstNodeRow(tier, from, from.Start+1)
			if err = cmp.Or(err, f.w.Err); err != nil {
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

// finerBuckets finds the rows of the bucket, those of nodes from one on, with the fleet
// sketches, and sets f.set to the nodes of all of them.
func (f *flusher) finerBuckets(tier int, start int64, m *metric, from uint32) (finer []finerBucket, fleets [][]byte, err error) {
	f.set.Reset()
	span := window.Span{From: start, To: start + int64(f.tiers[tier].Width)}
	err = f.eachFleetRow(m, tier-1, span, func(row rows.FleetRowAt, numbers []uint32) error {
		for _, n := range numbers {
			f.set.Add(n)
		}
		first, _ := slices.BinarySearch(numbers, from)
		fleets = append(fleets, row.Sketch)
		finer = append(finer, finerBucket{start: row.Start, numbers: slices.Clone(numbers[first:])})
		return nil
	})
	return finer, fleets, err
}

// rollUp merges sketches into dst[:0]. One alone is canonical as it is.
func (f *flusher) rollUp(dst *[]byte, sketches [][]byte) error {
	if len(sketches) == 1 {
		*dst = append((*dst)[:0], sketches[0]...)
		return nil
	}
	return f.merge(dst, sketches...)
}
