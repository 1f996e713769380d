package storage

import (
	"cmp"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/accpool"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// beginRowWrites prepares the flusher for writing rows, and returns a cleanup function.
func (f *flusher) beginRowWrites() (done func()) {
	f.tiers, f.precision = f.frozenHead.cluster.Tiers, f.frozenHead.cluster.Precision
	f.acc = accpool.Get(f.precision)
	return func() { accpool.Put(f.acc) }
}

// nodeRows returns the node rows of a tier.
func (f *flusher) nodeRows(tier int) *rows.Table { return f.writer.Nodes(f.tiers[tier].Width) }

// fleetTable returns the fleet rows of a tier.
func (f *flusher) fleetTable(tier int) *rows.Fleet { return f.writer.Fleet(f.tiers[tier].Width) }

// nodeRow returns a node row that must exist.
func (f *flusher) nodeRow(tier int, m *metric, node uint32, start int64) ([]byte, error) {
	value, err := f.nodeRows(tier).GetRequired(rows.Key{Start: start, Metric: m.number, Node: node})
	if err != nil {
		return nil, f.rowError(tier, m, node, start, err)
	}
	return value, nil
}

// writeTiers writes the rows of all tiers: it merges the head's deltas into the stored rows, rolls
// up due buckets, packs finished fleet rows, and drops expired rows.
func (f *flusher) writeTiers() error {
	defer f.beginRowWrites()()
	if err := f.prepareTotalRecords(); err != nil {
		return err
	}
	if len(f.fileState.rolledUpUntil) == 0 { // the file was not initialised
		f.fileState.initTiers(len(f.tiers))
		for _, t := range f.tiers {
			f.writer.CreateTier(t.Width)
		}
	}
	f.fileState.pendingRemovals = cloneRemovals(f.fileState.pendingRemovals)
	f.fileState.rolledUpUntil, f.fileState.rollupProgress = slices.Clone(f.fileState.rolledUpUntil), slices.Clone(f.fileState.rollupProgress)
	for _, c := range f.frozenHead.segmentsBeforeRemovals {
		if err := f.writeRows(c.bucketsByMetric); err != nil {
			return err
		}
		if err := f.planRemoval(c.removal); err != nil {
			return err
		}
	}
	if err := f.writeRows(f.frozenHead.bucketsByMetric); err != nil {
		return err
	}
	if !f.isMaintenance {
		f.flushRowBudget = f.db.maintenanceRowsPerTx + 2*f.rowsWritten
		if f.rowsWritten <= smallHeadRows {
			f.txRowBudget = min(f.flushRowBudget, smallHeadRows)
		}
	}
	// After a large write, txRowBudget is 0, so deletes and expiry wait for a later transaction.
	// They would be slow in this one: bbolt splits pages only at commit, and each delete from an
	// oversized page shifts all later rows.
	if err := f.executeRemovals(f.txRowBudget); err != nil {
		return err
	}
	noRemovals := len(f.fileState.pendingRemovals) == 0
	if noRemovals { // rollups and expiry wait until no delete or quarantine is pending
		if err := f.rollUpDueBuckets(); err != nil {
			return err
		}
	}
	f.newState.rolledUpUntil, f.newState.rollupProgress, f.newState.pendingRemovals = f.fileState.rolledUpUntil, f.fileState.rollupProgress, f.fileState.pendingRemovals
	if noRemovals {
		f.packCompletedFleetRows()
		f.dropExpiredRows()
	}
	return f.writeCounters()
}

// writeRows merges head buckets into the stored rows, tier by tier. Within a tier it writes fleet
// rows and then node rows, each in key order.
func (f *flusher) writeRows(metrics map[uint32]map[int64]*headBucket) error {
	pending := f.collectPendingBuckets(metrics)
	parts := make([]bucketWrite, 0, len(pending))
	for tier := range f.tiers {
		var err error
		parts, err = f.planBucketWrites(parts[:0], tier, pending)
		if err == nil {
			err = f.applyRemovalsBeforeWrite(parts)
		}
		if err != nil {
			return err
		}
		for i := range parts {
			if parts[i].firstNodeNotRolledUp > 0 {
				continue
			}
			if err := f.writeFleetRow(&parts[i]); err != nil {
				return err
			}
		}
		if tier == 0 {
			if err := f.updateCounters(pending, parts); err != nil {
				return err
			}
		}
		slices.SortFunc(parts, func(a, b bucketWrite) int {
			return cmp.Or(cmp.Compare(a.start, b.start), cmp.Compare(a.metric.number, b.metric.number))
		})
		from := f.fileState.rowDropCutoffs(false)[tier]
		for i := range parts {
			p := &parts[i]
			p.concatenatePendingDeltas()
			if p.pendingBuckets[0].start < from || !p.metric.hasNodeRows() {
				continue
			}
			if err := f.writeNodeRows(p); err != nil {
				return err
			}
			if p.firstNodeNotRolledUp > 0 {
				p.pendingBuckets[0] = pendingBucket{} // coarser tiers have no rows for this bucket yet
			}
		}
		pending = slices.DeleteFunc(pending, func(c pendingBucket) bool { return c.metric == nil })
	}
	return nil
}

// pendingBucket holds the unwritten data of one metric and bucket during a flush. The flush writes
// the finest tier first, and reuses each tier's merged sketches for the next tier. Each delta is
// therefore merged only once.
type pendingBucket struct {
	metric *metric
	start  int64 // start of the first base bucket that contributed data
	// deltas is sorted by node if the metric has node rows. All pending buckets keep their deltas
	// consecutively in one backing array.
	deltas      []delta
	headBucket  *headBucket // head bucket whose deltas are merged to compute fleetSketch
	fleetSketch []byte      // merged fleet sketch; nil until needed
}

// collectPendingBuckets returns a pendingBucket for each head bucket, sorted by metric and start.
func (f *flusher) collectPendingBuckets(metrics map[uint32]map[int64]*headBucket) []pendingBucket {
	buckets, deltas := 0, 0
	for _, m := range metrics {
		buckets += len(m)
		for _, b := range m {
			deltas += len(b.deltas)
		}
	}
	pending, all := make([]pendingBucket, 0, buckets), make([]delta, 0, deltas)
	for _, number := range slices.Sorted(maps.Keys(metrics)) {
		m := f.catalogue.metricByNumber(number)
		for _, start := range slices.Sorted(maps.Keys(metrics[number])) {
			b, first := metrics[number][start], len(all)
			all = append(all, b.deltas...)
			pending = append(pending, pendingBucket{metric: m, start: start, deltas: all[first:], headBucket: b})
			if m.hasNodeRows() {
				sortByNode(all[first:])
			}
		}
	}
	return pending
}

// bucketWrite holds the pending data that is written to one bucket of one metric in one tier.
type bucketWrite struct {
	metric         *metric
	tier           int
	start          int64 // start of the bucket in this tier
	pendingBuckets []pendingBucket
	storedNodes    []uint32 // numbers of the nodes in the existing fleet row
	isNewBucket    bool     // true if the file has no fleet row for the bucket

	// firstNodeNotRolledUp is 0 unless the bucket's rollup is unfinished. In that case only the
	// nodes with lower numbers have rows, and the bucket has no fleet row.
	firstNodeNotRolledUp uint32
}

// concatenatePendingDeltas moves the deltas of all of p.pendingBuckets into the first one, and
// drops the others. It does not merge their fleet sketches.
func (p *bucketWrite) concatenatePendingDeltas() {
	first := &p.pendingBuckets[0]
	if len(p.pendingBuckets) == 1 {
		return
	}
	for i := 1; i < len(p.pendingBuckets); i++ {
		// The pending buckets share one backing array, so this append works in place. It overwrites
		// only deltas that are no longer needed.
		first.deltas = append(first.deltas, p.pendingBuckets[i].deltas...)
		p.pendingBuckets[i] = pendingBucket{}
	}
	p.pendingBuckets = p.pendingBuckets[:1]
	if p.metric.hasNodeRows() {
		sortByNode(first.deltas)
	}
}

// planBucketWrites groups the pending data by the buckets of a tier. It skips buckets that have
// expired and been dropped. It also skips buckets that are not rolled up yet, because the rollup
// will bring in their data from the finer tier.
func (f *flusher) planBucketWrites(parts []bucketWrite, tier int, pending []pendingBucket) ([]bucketWrite, error) {
	var row *rows.MetricRow
	w := f.tiers[tier].Width
	from := f.fileState.rowDropCutoffs(true)[tier]
	for i := range pending {
		c := &pending[i]
		start := w.Floor(c.start)
		if i == 0 || pending[i-1].metric != c.metric {
			var err error
			if row, err = f.metricRow(c.metric); err != nil {
				return nil, err
			}
		}
		rolledUp, upTo := f.isRolledUp(tier, start, c.metric.number)
		if c.start < from || !rolledUp || finestTierAfterDeletes(row.LowResolutionSpans, start) > tier {
			continue
		}
		if n := len(parts); n > 0 && parts[n-1].metric == c.metric && parts[n-1].start == start {
			p := &parts[n-1]
			// p.pendingBuckets is a subslice of pending that ends just before c. Grow it to include
			// c.
			p.pendingBuckets = p.pendingBuckets[:len(p.pendingBuckets)+1]
			continue
		}
		parts = append(parts, bucketWrite{metric: c.metric, tier: tier, start: start, pendingBuckets: pending[i : i+1], firstNodeNotRolledUp: upTo})
	}
	return parts, nil
}

// isRolledUp reports whether a metric's bucket has been rolled up into a tier. For the base tier it
// always returns true. If the rollup has done only some of the nodes, it returns true and the
// number of the first node that is not done.
func (f *flusher) isRolledUp(tier int, start int64, metric uint32) (ok bool, upTo uint32) {
	w, rolledUp, progress := f.tiers[tier].Width, f.fileState.rolledUpUntil[tier], f.fileState.rollupProgress[tier]
	switch {
	case tier == 0 || start+int64(w) <= rolledUp:
		return true, 0
	case start == w.Floor(rolledUp) && metric == progress.Metric:
		return progress.Node > 0, progress.Node
	}
	return start == w.Floor(rolledUp) && metric < progress.Metric, 0
}

// updateCounters adds the pending data to the metric and series counters. parts holds the writes of
// the base tier.
func (f *flusher) updateCounters(pending []pendingBucket, parts []bucketWrite) error {
	if n := slices.IndexFunc(pending, func(c pendingBucket) bool { return c.metric.asTotal != nil }); n >= 0 {
		pending = pending[:n] // drop the totals, which sort after the metrics and have no counters
	}
	most := 0
	for i := range pending {
		most += len(pending[i].deltas)
	}
	f.seriesChanges = slices.Grow(f.seriesChanges, most)
	for i := range pending {
		c := &pending[i]
		row, err := f.metricRow(c.metric)
		if err != nil {
			return err
		}
		var stored []uint32
		isNew, isLowResolution := false, finestTierAfterDeletes(row.LowResolutionSpans, c.start) > 0
		if len(parts) > 0 && parts[0].metric == c.metric && parts[0].start == c.start {
			stored, isNew = parts[0].storedNodes, parts[0].isNewBucket
			parts = parts[1:]
		}
		var count uint64
		inTime := false
		for deltas := c.deltas; len(deltas) > 0; {
			change := seriesChange{SeriesKey: rows.SeriesKey{Metric: c.metric.number, Node: deltas[0].nodeNumber}, bucketStart: c.start}
			late := true
			for len(deltas) > 0 && deltas[0].nodeNumber == change.Node {
				change.valueCount += deltas[0].valueCount
				late = late && deltas[0].arrivedAfterExpiry
				deltas = deltas[1:]
			}
			var had bool
			stored, had = seekInSortedSet(stored, change.Node)
			change.isExistingBucket = had || late || isLowResolution
			inTime = inTime || !late
			count += change.valueCount
			f.seriesChanges = append(f.seriesChanges, change)
		}
		row.Add(count, c.start, !isNew || !inTime)
	}
	return nil
}

// seekInSortedSet reports whether the ascending set contains n, and returns the suffix of numbers
// that are at least n.
func seekInSortedSet(set []uint32, n uint32) (rest []uint32, ok bool) {
	for len(set) > 0 && set[0] < n {
		set = set[1:]
	}
	return set, len(set) > 0 && set[0] == n
}

// fleetRowNodeNumber is the node number that denotes a fleet row.
const fleetRowNodeNumber = ^uint32(0)

func (f *flusher) rowError(tier int, m *metric, node uint32, start int64, err error) error {
	w := f.tiers[tier].Width
	id, table := window.AllNodes, rows.FleetTable(w)
	if node != fleetRowNodeNumber {
		_, ids := f.catalogue.names()
		id, table = ids.ID(node), rows.NodeTable(w)
	}
	return newDamagedError(table, describeRow(m.name, id, window.Bucket{Start: start, Width: w}), err)
}
