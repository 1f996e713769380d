package storage

import (
	"cmp"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// useTiers prepares for writing rows, and returns the function that ends it.
func (f *flusher) useTiers() (done func()) {
	f.tiers, f.precision = f.h.cluster.Tiers, f.h.cluster.Precision
	f.acc = f.db.accumulator(f.precision)
	return func() { f.db.accumulators.Put(f.acc) }
}

// nodeRows returns the node rows of a tier.
func (f *flusher) nodeRows(tier int) *rows.Table { return f.w.Nodes(f.tiers[tier].Width) }

// fleetOf returns the fleet rows of a tier.
func (f *flusher) fleetOf(tier int) *rows.Fleet { return f.w.Fleet(f.tiers[tier].Width) }

// nodeRow returns a node row that must exist.
func (f *flusher) nodeRow(tier int, m *metric, node uint32, start int64) ([]byte, error) {
	value, err := f.nodeRows(tier).Need(rows.Key{Start: start, Metric: m.number, Node: node})
	if err != nil {
		return nil, f.damaged(tier, m, node, start, err)
	}
	return value, nil
}

// writeTiers writes the rows of all tiers: it merges the head's deltas into the stored
// rows, rolls up due buckets, packs closed spans, and drops expired rows.
func (f *flusher) writeTiers() error {
	defer f.useTiers()()
	if err := f.beginTotals(); err != nil {
		return err
	}
	if len(f.before.rolledUp) == 0 { // the file was not initialised
		f.before.begin(len(f.tiers))
		for _, t := range f.tiers {
			f.w.CreateTier(t.Width)
		}
	}
	f.before.removals = cloneRemovals(f.before.removals)
	f.before.rolledUp, f.before.progress = slices.Clone(f.before.rolledUp), slices.Clone(f.before.progress)
	for _, c := range f.h.cuts {
		if err := f.writeRows(c.metrics); err != nil {
			return err
		}
		if err := f.beginDelete(c.removal); err != nil {
			return err
		}
	}
	if err := f.writeRows(f.h.metrics); err != nil {
		return err
	}
	if !f.tidying {
		f.allowance = f.db.work + 2*f.rows
		if f.rows <= besidesHead {
			f.work = min(f.allowance, besidesHead)
		}
	}
	// Not beside a large head: what a transaction has put lies in pages that are
	// not split yet, and to delete a row from one moves all that are behind it.
	if err := f.carryOut(f.work); err != nil {
		return err
	}
	settled := len(f.before.removals) == 0
	if settled { // else rows would be rolled up that are to go, and such be dropped as are needed
		if err := f.rollUpDue(); err != nil {
			return err
		}
	}
	f.end.rolledUp, f.end.progress, f.end.removals = f.before.rolledUp, f.before.progress, f.before.removals
	if settled {
		f.pack()
		f.drop()
	}
	return f.writeCounters()
}

// writeRows writes a part of the head tier by tier, and in each fleet rows and
// node rows in the order of their keys.
func (f *flusher) writeRows(metrics map[uint32]map[int64]*headBucket) error {
	cells := f.cells(metrics)
	parts := make([]part, 0, len(cells))
	for tier := range f.tiers {
		var err error
		parts, err = f.parts(parts[:0], tier, cells)
		if err == nil {
			err = f.cleanParts(parts)
		}
		if err != nil {
			return err
		}
		for i := range parts {
			if parts[i].upTo > 0 {
				continue
			}
			if err := f.writeFleet(&parts[i]); err != nil {
				return err
			}
		}
		if tier == 0 {
			if err := f.count(cells, parts); err != nil {
				return err
			}
		}
		slices.SortFunc(parts, func(a, b part) int {
			return cmp.Or(cmp.Compare(a.start, b.start), cmp.Compare(a.metric.number, b.metric.number))
		})
		from := f.before.dropped(false)[tier]
		for i := range parts {
			p := &parts[i]
			p.join()
			if p.cells[0].start < from || !p.metric.hasNodeRows() {
				continue
			}
			if err := f.writeNodes(p); err != nil {
				return err
			}
			if p.upTo > 0 {
				p.cells[0] = cell{} // no coarser tier has rows of it
			}
		}
		cells = slices.DeleteFunc(cells, func(c cell) bool { return c.metric == nil })
	}
	return nil
}

// cell is what the head has of a metric in one bucket, on its way into the file. What
// was merged for the rows of a tier is one cell for the next: each delta is merged
// once, and not again for every tier.
type cell struct {
	metric *metric
	start  int64       // of the first base bucket
	sorted []delta     // by node, if it has node rows; those of the cells behind it follow in memory
	bucket *headBucket // what the fleet sketch is made of
	fleet  []byte      // nil until it is needed
}

// cells returns buckets of the head by metric and start.
func (f *flusher) cells(metrics map[uint32]map[int64]*headBucket) []cell {
	buckets, deltas := 0, 0
	for _, m := range metrics {
		buckets += len(m)
		for _, b := range m {
			deltas += len(b.deltas)
		}
	}
	cells, all := make([]cell, 0, buckets), make([]delta, 0, deltas)
	for _, number := range slices.Sorted(maps.Keys(metrics)) {
		m := f.db.metricNumbered(number)
		for _, start := range slices.Sorted(maps.Keys(metrics[number])) {
			b, first := metrics[number][start], len(all)
			all = append(all, b.deltas...)
			cells = append(cells, cell{metric: m, start: start, sorted: all[first:], bucket: b})
			if m.hasNodeRows() {
				sortByNode(all[first:])
			}
		}
	}
	return cells
}

func (db *DB) metricNumbered(number uint32) *metric {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.names.numbered(number)
}

// part is the cells of one bucket of a tier on their way into its rows.
type part struct {
	metric *metric
	tier   int
	start  int64 // of the tier's bucket
	cells  []cell
	stored []uint32 // the nodes that the file's fleet row had
	isNew  bool     // the file had no fleet row

	// upTo, unless it is 0, says that the bucket is rolled up for nodes below it only,
	// and has no fleet row.
	upTo uint32
}

// join makes the cells of a part one, but for their fleet sketches.
func (p *part) join() {
	first := &p.cells[0]
	if len(p.cells) == 1 {
		return
	}
	for i := 1; i < len(p.cells); i++ {
		// It moves towards the front, over nothing that is still to come.
		first.sorted = append(first.sorted, p.cells[i].sorted...)
		p.cells[i] = cell{}
	}
	p.cells = p.cells[:1]
	if p.metric.hasNodeRows() {
		sortByNode(first.sorted)
	}
}

// parts groups cells by the buckets of a tier, as far as the file has rows for
// them: the base tier all that are not dropped, the others those that are rolled
// up already. What is not will find the deltas in the finer rows.
func (f *flusher) parts(parts []part, tier int, cells []cell) ([]part, error) {
	var row *rows.MetricRow
	w := f.tiers[tier].Width
	from := f.before.dropped(true)[tier]
	for i := range cells {
		c := &cells[i]
		start := w.Floor(c.start)
		if i == 0 || cells[i-1].metric != c.metric {
			var err error
			if row, err = f.metricRow(c.metric); err != nil {
				return nil, err
			}
		}
		rolledUp, upTo := f.isRolledUp(tier, start, c.metric.number)
		if c.start < from || !rolledUp || coarsenedTo(row.Coarsened, start) > tier {
			continue
		}
		if n := len(parts); n > 0 && parts[n-1].metric == c.metric && parts[n-1].start == start {
			p := &parts[n-1]
			p.cells = p.cells[:len(p.cells)+1] // neighbours: no cell between is left out
			continue
		}
		parts = append(parts, part{metric: c.metric, tier: tier, start: start, cells: cells[i : i+1], upTo: upTo})
	}
	return parts, nil
}

// isRolledUp reports whether the bucket of a tier at start has rows, as those of the
// base tier always have, and if these are of nodes below some number only, which.
func (f *flusher) isRolledUp(tier int, start int64, metric uint32) (ok bool, upTo uint32) {
	w, rolledUp, progress := f.tiers[tier].Width, f.before.rolledUp[tier], f.before.progress[tier]
	switch {
	case tier == 0 || start+int64(w) <= rolledUp:
		return true, 0
	case start == w.Floor(rolledUp) && metric == progress.Metric:
		return progress.Node > 0, progress.Node
	}
	return start == w.Floor(rolledUp) && metric < progress.Metric, 0
}

// count adds the cells to the counters. parts are those of the base tier.
func (f *flusher) count(cells []cell, parts []part) error {
	if n := slices.IndexFunc(cells, func(c cell) bool { return c.metric.total != nil }); n >= 0 {
		cells = cells[:n] // totals come last, and have no counters
	}
	most := 0
	for i := range cells {
		most += len(cells[i].sorted)
	}
	f.series = slices.Grow(f.series, most)
	for i := range cells {
		c := &cells[i]
		row, err := f.metricRow(c.metric)
		if err != nil {
			return err
		}
		var stored []uint32
		isNew, inHole := false, coarsenedTo(row.Coarsened, c.start) > 0
		if len(parts) > 0 && parts[0].metric == c.metric && parts[0].start == c.start {
			stored, isNew = parts[0].stored, parts[0].isNew
			parts = parts[1:]
		}
		var count uint64
		inTime := false
		for deltas := c.sorted; len(deltas) > 0; {
			change := seriesChange{SeriesKey: rows.SeriesKey{Metric: c.metric.number, Node: deltas[0].node}, start: c.start}
			late := true
			for len(deltas) > 0 && deltas[0].node == change.Node {
				change.count += deltas[0].count
				late = late && deltas[0].late
				deltas = deltas[1:]
			}
			var had bool
			stored, had = member(stored, change.Node)
			change.stored = had || late || inHole
			inTime = inTime || !late
			count += change.count
			f.series = append(f.series, change)
		}
		row.Add(count, c.start, !isNew || !inTime)
	}
	return nil
}

// member looks for a number in an ascending set, and returns what of the set
// comes behind it.
func member(set []uint32, n uint32) (rest []uint32, ok bool) {
	for len(set) > 0 && set[0] < n {
		set = set[1:]
	}
	return set, len(set) > 0 && set[0] == n
}

// allNodes stands for the fleet where a node number is asked for.
const allNodes = ^uint32(0)

func (f *flusher) damaged(tier int, m *metric, node uint32, start int64, err error) error {
	w := f.tiers[tier].Width
	id, table := window.AllNodes, rows.FleetTable(w)
	if node != allNodes {
		f.db.mu.RLock()
		id, table = f.db.names.nodes.id(node), rows.NodeTable(w)
		f.db.mu.RUnlock()
	}
	return damagedAt(table, rowName(m.name, id, window.Bucket{Start: start, Width: w}), err)
}
