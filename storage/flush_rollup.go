package storage

import (
	"bytes"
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
		for target := f.target(tier); f.before.rolledUp[tier] < target; {
			if f.rolledUp >= f.work {
				f.backlog = true
				return nil
			}
			err := f.rollUpNext(tier, target, f.work-f.rolledUp)
			var damaged *DamagedError
			if errors.As(err, &damaged) {
				f.db.noteDamage(err)
				return nil
			}
			if err != nil {
				return err
			}
		}
		if start, ok := f.nextStart(tier-1, f.before.rolledUp[tier]); ok {
			f.rollUpFrom = min(f.rollUpFrom, w.Floor(start)+int64(w)+int64(window.SealGrace.Seconds()))
		}
	}
	return f.w.Err
}

// target returns up to when a tier is to be rolled up.
func (f *flusher) target(tier int) int64 {
	target := f.tiers.Sealed(f.end.clockMs / 1000)[tier]
	if w := f.tiers[tier].Width; f.before.progress[tier] != (rows.SeriesKey{}) {
		// A bucket that was begun is finished even if the clock was put back: totals wait for it.
		target = max(target, w.Floor(f.before.rolledUp[tier])+int64(w))
	}
	if tier > 1 {
		target = min(target, f.tiers[tier].Width.Floor(f.before.rolledUp[tier-1]))
	}
	return target
}

// rollUpNext rolls up one metric of the bucket that is next, or as many nodes of it as
// take so many rows, or goes on to the next bucket that has rows.
func (f *flusher) rollUpNext(tier int, target int64, budget int) error {
	w := f.tiers[tier].Width
	rolledUp, progress := &f.before.rolledUp[tier], &f.before.progress[tier]
	start := w.Floor(*rolledUp)
	end := start + int64(w)
	number, ok := f.nextMetric(tier-1, start, end, progress.Metric)
	if !ok || number >= rows.FirstTotal {
		number, ok = f.nextTotal(tier-1, start, end, progress.Metric)
	}
	if ok {
		if !f.h.end.hasRecord(number) {
			return damagedAt(rows.NodeTable(f.tiers[tier-1].Width), "a key that names nothing", rows.ErrNodeSet)
		}
		if number > progress.Metric {
			*progress = rows.SeriesKey{Metric: number, Node: 0}
		}
		return f.rollUpMetric(tier, start, f.db.metricNumbered(number), budget)
	}
	if next, ok := f.nextStart(tier-1, end); ok {
		*rolledUp = min(target, max(end, w.Floor(next)))
	} else {
		*rolledUp = target
	}
	*progress = rows.SeriesKey{}
	return nil
}

// nextStart returns the start of a tier's first bucket at or after from.
func (f *flusher) nextStart(tier int, from int64) (int64, bool) {
	t := f.w.Existing(rows.NodeTable(f.tiers[tier].Width))
	if t == nil {
		return 0, false
	}
	key, _ := t.Cursor().Seek(rows.NodeKey{Start: from}.Append(f.key[:0]))
	k, err := rows.ParseNodeKey(key)
	return k.Start, err == nil
}

// nextMetric returns the least metric, at or above from, that a tier has in
// [start, end).
func (f *flusher) nextMetric(tier int, start, end int64, from uint32) (uint32, bool) {
	t := f.w.Existing(rows.NodeTable(f.tiers[tier].Width))
	if t == nil {
		return 0, false
	}
	least, found := uint32(math.MaxUint32), false
	cursor := t.Cursor()
	for at := start; at < end; {
		key, _ := cursor.Seek(rows.NodeKey{Start: at, Metric: from, Node: 0}.Append(f.key[:0]))
		k, err := rows.ParseNodeKey(key)
		switch {
		case err != nil || k.Start >= end:
			return least, found
		case k.Start > at:
			at = k.Start
			continue
		}
		if !found || k.Metric < least {
			least, found = k.Metric, true
		}
		at += int64(f.tiers[tier].Width)
	}
	return least, found
}

// nextTotal is nextMetric for totals. It goes by fleet rows, because some have no others.
// It also returns a total that may have lost a row there, which rolling up then reports.
func (f *flusher) nextTotal(tier int, start, end int64, from uint32) (uint32, bool) {
	for n := max(from, rows.FirstTotal); f.h.end.hasRecord(n); n++ {
		span := window.Span{From: start, To: end}
		if err := f.chainedRows(f.db.metricNumbered(n), tier, span, func(rows.FleetRowAt) error { return errFound }); err != nil {
			return n, true
		}
	}
	return 0, false
}

// chainedRows calls fn for the fleet rows of a tier that start in a span, and fails if their
// chain lacks one.
func (f *flusher) chainedRows(m *metric, tier int, span window.Span, fn func(rows.FleetRowAt) error) error {
	record := f.changes[m]
	if record == nil { // metricRow would have it written again
		stored, err := readMetricRow(f.w.Tx, m.number)
		if err != nil {
			return err
		}
		record = &stored
	}
	w := f.tiers[tier].Width
	links := rows.ChainCheck{Width: w, From: span.From, Ends: record.Chain(tier)}
	for row, err := range rows.FleetRows(f.w.Tx, w, m.number, window.Span{From: span.From, To: window.MaxTime}, false) {
		if err == nil {
			err = links.Follow(row.Start, &row.FleetRow)
		}
		if err != nil {
			return f.damaged(tier, m, allNodes, row.Start, err)
		}
		if row.Start >= span.To {
			return nil
		}
		if err := fn(row); err != nil {
			return err
		}
	}
	if err := links.End(); err != nil {
		return f.damaged(tier, m, allNodes, span.From, err)
	}
	return nil
}

// noteDamage tells the operator of a damaged row once.
func (db *DB) noteDamage(err error) {
	if !db.durable.damaged {
		db.durable.damaged = true
		db.log.Error("a damaged row cannot be rolled up; this member needs another snapshot", "path", db.path, "error", err)
	}
}

// finerBucket is the finer bucket of one metric on its way into a coarser one.
type finerBucket struct {
	start   int64
	numbers []uint32 // of the nodes that are still to come
	cursor  *rows.Cursor
	fresh   bool // the cursor is not at its first row yet
}

// rollUpMetric rolls up one bucket of one metric, from the node on to which that has
// come: its node rows, as many as take so many finer ones, and with the last of them
// its fleet row. All that is needed is read before the first row is written.
func (f *flusher) rollUpMetric(tier int, start int64, m *metric, budget int) error {
	progress := &f.before.progress[tier]
	finer, fleets, err := f.finerBuckets(tier, start, m, progress.Node)
	if err != nil {
		return err
	}
	if len(finer) == 0 {
		return f.damaged(tier-1, m, allNodes, start, rows.ErrMissing)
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
	table := rows.NodeTable(f.tiers[tier].Width)
	for i, row := range merged {
		f.yielder.yield(i, yieldDeltas)
		f.key = rows.NodeKey{Start: start, Metric: m.number, Node: nodes[first+i]}.Append(f.key[:0])
		f.w.PutSealed(table, f.key, row)
	}
	f.rows += len(merged)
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
			value, err := f.rowOf(tier-1, m, node, &finer[k])
			if err != nil {
				return nil, err
			}
			if value != nil {
				sketches = append(sketches, value)
			}
		}
		if err := f.rollUp(&f.merged, sketches); err != nil {
			return nil, f.damaged(tier-1, m, node, start, err)
		}
		rows = append(rows, f.slab.Copy(f.merged))
		budget -= len(sketches)
		f.rolledUp += len(sketches)
	}
	return rows, nil
}

// rollUpFleet writes the fleet row of a bucket, for the nodes in f.set.
func (f *flusher) rollUpFleet(tier int, start int64, m *metric, finer [][]byte) error {
	if err := f.rollUp(&f.fleet, finer); err != nil {
		return f.damaged(tier-1, m, allNodes, start, err)
	}
	f.rolledUp += len(finer)
	k := rows.FleetKey{Metric: m.number, Start: start}
	gap, err := f.link(tier, m, k)
	if err != nil {
		return f.damaged(tier, m, allNodes, start, err)
	}
	f.putFleet(rows.FleetTable(f.tiers[tier].Width), k, gap)
	return f.w.Err
}

// unrollNodes deletes the rows of buckets that are rolled up for some of the nodes only,
// since a delete knows of none without a fleet row.
func (f *flusher) unrollNodes() error {
	for tier := range f.before.progress {
		p := &f.before.progress[tier]
		if p.Node == 0 {
			continue
		}
		w := f.tiers[tier].Width
		k := rows.NodeKey{Start: w.Floor(f.before.rolledUp[tier]), Metric: p.Metric, Node: 0}
		from := k.Append(nil)
		k.Metric++
		if _, err := f.deleteFrom(rows.NodeTable(w), from, k.Append(nil), math.MaxInt); err != nil {
			return err
		}
		p.Node = 0
	}
	return nil
}

// finerBuckets finds the rows of the bucket, those of nodes from one on, with the fleet
// sketches, and sets f.set to the nodes of all of them.
func (f *flusher) finerBuckets(tier int, start int64, m *metric, from uint32) (finer []finerBucket, fleets [][]byte, err error) {
	fine := f.tiers[tier-1].Width
	table := rows.NodeTable(fine)
	nodes := f.w.Existing(table)
	if nodes == nil {
		return nil, nil, damagedAt(table, "all", rows.ErrNoTable)
	}
	f.set.Reset()
	span := window.Span{From: start, To: start + int64(f.tiers[tier].Width)}
	err = f.chainedRows(m, tier-1, span, func(row rows.FleetRowAt) error {
		numbers, err := rows.AppendNumbers(nil, row.Set, f.h.end.nodes)
		if err != nil {
			return f.damaged(tier-1, m, allNodes, row.Start, err)
		}
		for _, n := range numbers {
			f.set.Add(n)
		}
		first, _ := slices.BinarySearch(numbers, from)
		numbers = numbers[first:]
		fleets = append(fleets, row.Sketch)
		finer = append(finer, finerBucket{start: row.Start, numbers: numbers, cursor: rows.NewCursor(table, nodes), fresh: true})
		return nil
	})
	return finer, fleets, err
}

// rowOf returns a node's row in a finer bucket, nil when it has none there.
func (f *flusher) rowOf(tier int, m *metric, node uint32, s *finerBucket) ([]byte, error) {
	if len(s.numbers) == 0 || s.numbers[0] != node {
		return nil, nil
	}
	s.numbers = s.numbers[1:]
	f.key = rows.NodeKey{Start: s.start, Metric: m.number, Node: node}.Append(f.key[:0])
	var key, value []byte
	if s.fresh {
		key, value = s.cursor.Seek(f.key)
	} else {
		key, value = s.cursor.Next()
	}
	s.fresh = false
	if !bytes.Equal(key, f.key) {
		return nil, f.damaged(tier, m, node, s.start, s.cursor.Missing())
	}
	return value, nil
}

// rollUp merges sketches into dst[:0]. One alone is canonical as it is.
func (f *flusher) rollUp(dst *[]byte, sketches [][]byte) error {
	if len(sketches) == 1 {
		*dst = append((*dst)[:0], sketches[0]...)
		return nil
	}
	return f.merge(dst, sketches...)
}
