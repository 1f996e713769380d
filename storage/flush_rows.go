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
	f.tiers, f.precision = f.frozen.cluster.Tiers, f.frozen.cluster.Precision
	f.acc = f.db.getAccumulator(f.precision)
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
		return nil, f.rowError(tier, m, node, start, err)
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
	if len(f.fileState.rolledUp) == 0 { // the file was not initialised
		f.fileState.initTiers(len(f.tiers))
		for _, t := range f.tiers {
			f.w.CreateTier(t.Width)
		}
	}
	f.fileState.removals = cloneRemovals(f.fileState.removals)
	f.fileState.rolledUp, f.fileState.rollupProgress = slices.Clone(f.fileState.rolledUp), slices.Clone(f.fileState.rollupProgress)
	for _, c := range f.frozen.segments {
		if err := f.writeRows(c.metrics); err != nil {
			return err
		}
		if err := f.planRemoval(c.removal); err != nil {
			return err
		}
	}
	if err := f.writeRows(f.frozen.metrics); err != nil {
		return err
	}
	if !f.isMaintenance {
		f.totalBudget = f.db.rowsPerTx + 2*f.rowsWritten
		if f.rowsWritten <= smallHeadRows {
			f.txBudget = min(f.totalBudget, smallHeadRows)
		}
	}
	// Not beside a large head: what a transaction has put lies in pages that are
	// not split yet, and to delete a row from one moves all that are behind it.
	if err := f.executeRemovals(f.txBudget); err != nil {
		return err
	}
	settled := len(f.fileState.removals) == 0
	if settled { // else rows would be rolled up that are to go, and such be dropped as are needed
		if err := f.rollUpDue(); err != nil {
			return err
		}
	}
	f.newState.rolledUp, f.newState.rollupProgress, f.newState.removals = f.fileState.rolledUp, f.fileState.rollupProgress, f.fileState.removals
	if settled {
		f.packClosedSpans()
		f.dropExpired()
	}
	return f.writeCounters()
}

// writeRows writes a part of the head tier by tier, and in each fleet rows and
// node rows in the order of their keys.
func (f *flusher) writeRows(metrics map[uint32]map[int64]*headBucket) error {
	cells := f.collectCells(metrics)
	parts := make([]bucketWrite, 0, len(cells))
	for tier := range f.tiers {
		var err error
		parts, err = f.groupCells(parts[:0], tier, cells)
		if err == nil {
			err = f.cleanBeforeWrite(parts)
		}
		if err != nil {
			return err
		}
		for i := range parts {
			if parts[i].nodeLimit > 0 {
				continue
			}
			if err := f.writeFleet(&parts[i]); err != nil {
				return err
			}
		}
		if tier == 0 {
			if err := f.updateCounters(cells, parts); err != nil {
				return err
			}
		}
		slices.SortFunc(parts, func(a, b bucketWrite) int {
			return cmp.Or(cmp.Compare(a.start, b.start), cmp.Compare(a.metric.number, b.metric.number))
		})
		from := f.fileState.dropCutoffs(false)[tier]
		for i := range parts {
			p := &parts[i]
			p.joinCells()
			if p.cells[0].start < from || !p.metric.hasNodeRows() {
				continue
			}
			if err := f.writeNodes(p); err != nil {
				return err
			}
			if p.nodeLimit > 0 {
				p.cells[0] = flushCell{} // no coarser tier has rows of it
			}
		}
		cells = slices.DeleteFunc(cells, func(c flushCell) bool { return c.metric == nil })
	}
	return nil
}

// flushCell is what the head has of a metric in one bucket, on its way into the file. What
// was merged for the rows of a tier is one cell for the next: each delta is merged
// once, and not again for every tier.
type flushCell struct {
	metric *metric
	start  int64       // of the first base bucket
	deltas []delta     // by node, if it has node rows; those of the cells behind it follow in memory
	bucket *headBucket // what the fleet sketch is made of
	fleet  []byte      // nil until it is needed
}

// collectCells returns buckets of the head by metric and start.
func (f *flusher) collectCells(metrics map[uint32]map[int64]*headBucket) []flushCell {
	buckets, deltas := 0, 0
	for _, m := range metrics {
		buckets += len(m)
		for _, b := range m {
			deltas += len(b.deltas)
		}
	}
	cells, all := make([]flushCell, 0, buckets), make([]delta, 0, deltas)
	for _, number := range slices.Sorted(maps.Keys(metrics)) {
		m := f.db.metricByNumber(number)
		for _, start := range slices.Sorted(maps.Keys(metrics[number])) {
			b, first := metrics[number][start], len(all)
			all = append(all, b.deltas...)
			cells = append(cells, flushCell{metric: m, start: start, deltas: all[first:], bucket: b})
			if m.hasNodeRows() {
				sortByNode(all[first:])
			}
		}
	}
	return cells
}

func (db *DB) metricByNumber(number uint32) *metric {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.catalogue.byNumber(number)
}

// bucketWrite is the cells of one bucket of a tier on their way into its rows.
type bucketWrite struct {
	metric      *metric
	tier        int
	start       int64 // of the tier's bucket
	cells       []flushCell
	storedNodes []uint32 // the nodes that the file's fleet row had
	isNew       bool     // the file had no fleet row

	// upTo, unless it is 0, says that the bucket is rolled up for nodes below it only,
	// and has no fleet row.
	nodeLimit uint32
}

// joinCells makes the cells of a part one, but for their fleet sketches.
func (p *bucketWrite) joinCells() {
	first := &p.cells[0]
	if len(p.cells) == 1 {
		return
	}
	for i := 1; i < len(p.cells); i++ {
		// It moves towards the front, over nothing that is still to come.
		first.deltas = append(first.deltas, p.cells[i].deltas...)
		p.cells[i] = flushCell{}
	}
	p.cells = p.cells[:1]
	if p.metric.hasNodeRows() {
		sortByNode(first.deltas)
	}
}

// groupCells groups cells by the buckets of a tier, as far as the file has rows for
// them: the base tier all that are not dropped, the others those that are rolled
// up already. What is not will find the deltas in the finer rows.
func (f *flusher) groupCells(parts []bucketWrite, tier int, cells []flushCell) ([]bucketWrite, error) {
	var row *rows.MetricRow
	w := f.tiers[tier].Width
	from := f.fileState.dropCutoffs(true)[tier]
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
		parts = append(parts, bucketWrite{metric: c.metric, tier: tier, start: start, cells: cells[i : i+1], nodeLimit: upTo})
	}
	return parts, nil
}

// isRolledUp reports whether the bucket of a tier at start has rows, as those of the
// base tier always have, and if these are of nodes below some number only, which.
func (f *flusher) isRolledUp(tier int, start int64, metric uint32) (ok bool, upTo uint32) {
	w, rolledUp, progress := f.tiers[tier].Width, f.fileState.rolledUp[tier], f.fileState.rollupProgress[tier]
	switch {
	case tier == 0 || start+int64(w) <= rolledUp:
		return true, 0
	case start == w.Floor(rolledUp) && metric == progress.Metric:
		return progress.Node > 0, progress.Node
	}
	return start == w.Floor(rolledUp) && metric < progress.Metric, 0
}

// updateCounters adds the cells to the counters. parts are those of the base tier.
func (f *flusher) updateCounters(cells []flushCell, parts []bucketWrite) error {
	if n := slices.IndexFunc(cells, func(c flushCell) bool { return c.metric.total != nil }); n >= 0 {
		cells = cells[:n] // totals come last, and have no counters
	}
	most := 0
	for i := range cells {
		most += len(cells[i].deltas)
	}
	f.series = slices.Grow(f.series, most)
	for i := range cells {
		c := &cells[i]
		row, err := f.metricRow(c.metric)
		if err != nil {
			return err
		}
		var stored []uint32
		isNew, inCoarsened := false, coarsenedTo(row.Coarsened, c.start) > 0
		if len(parts) > 0 && parts[0].metric == c.metric && parts[0].start == c.start {
			stored, isNew = parts[0].storedNodes, parts[0].isNew
			parts = parts[1:]
		}
		var count uint64
		inTime := false
		for deltas := c.deltas; len(deltas) > 0; {
			change := seriesChange{SeriesKey: rows.SeriesKey{Metric: c.metric.number, Node: deltas[0].node}, start: c.start}
			late := true
			for len(deltas) > 0 && deltas[0].node == change.Node {
				change.count += deltas[0].count
				late = late && deltas[0].late
				deltas = deltas[1:]
			}
			var had bool
			stored, had = seekNumber(stored, change.Node)
			change.bucketExists = had || late || inCoarsened
			inTime = inTime || !late
			count += change.count
			f.series = append(f.series, change)
		}
		row.Add(count, c.start, !isNew || !inTime)
	}
	return nil
}

// seekNumber looks for a number in an ascending set, and returns what of the set
// comes behind it.
func seekNumber(set []uint32, n uint32) (rest []uint32, ok bool) {
	for len(set) > 0 && set[0] < n {
		set = set[1:]
	}
	return set, len(set) > 0 && set[0] == n
}

// allNodes stands for the fleet where a node number is asked for.
const allNodes = ^uint32(0)

func (f *flusher) rowError(tier int, m *metric, node uint32, start int64, err error) error {
	w := f.tiers[tier].Width
	id, table := window.AllNodes, rows.FleetTable(w)
	if node != allNodes {
		f.db.mu.RLock()
		id, table = f.db.catalogue.nodes.id(node), rows.NodeTable(w)
		f.db.mu.RUnlock()
	}
	return newDamagedError(table, rowName(m.name, id, window.Bucket{Start: start, Width: w}), err)
}
