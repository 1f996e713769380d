package storage

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// writeRows merges head buckets into the stored rows, tier by tier. Within a tier it writes fleet
// rows and then node rows, each in key order. It first calls beforeWrite with the buckets of each tier.
// It omits the rows that the cutoffs and retention rules of expiry allow to be dropped.
func (tx *rowTx) writeRows(metrics map[uint32]bucketList, expiry *state, beforeWrite func([]bucketWrite) error) error {
	pending := tx.collectPendingBuckets(metrics)
	parts := make([]bucketWrite, 0, len(pending))
	for tier := range tx.tiers {
		var err error
		parts, err = tx.planBucketWrites(parts[:0], tier, pending, expiry)
		if err == nil {
			err = beforeWrite(parts)
		}
		if err != nil {
			return err
		}
		width := tx.tiers[tier].Width
		for p := range inKeyOrder(parts, rows.ChunkBuckets*width) {
			if p.firstNodeNotRolledUp > 0 {
				continue
			}
			if err := tx.writeFleetRow(p); err != nil {
				return err
			}
		}
		if tier == 0 {
			if err := tx.updateCounters(pending, parts); err != nil {
				return err
			}
		}
		from := expiry.rowDropCutoff(tier, nodeRows)
		for p := range inKeyOrder(parts, width) {
			p.concatenatePendingDeltas()
			if p.pendingBuckets[0].start < from || !p.metric.hasNodeRows() {
				continue
			}
			if err := tx.writeNodeRows(p); err != nil {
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

// inKeyOrder yields writes that are sorted by metric and start, in the order of a table whose keys begin with
// the start of a period. In any other order, a long history would not fit into the table's cache, and each metric
// would encode the blocks again. bbolt would also shift all later keys of the transaction for each new block.
func inKeyOrder(parts []bucketWrite, period window.Width) iter.Seq[*bucketWrite] {
	type position struct {
		periodStart int64
		index       int
	}
	order := make([]position, len(parts))
	for i := range parts {
		order[i] = position{period.Floor(parts[i].start), i}
	}
	slices.SortFunc(order, func(a, b position) int {
		if a.periodStart != b.periodStart {
			return cmp.Compare(a.periodStart, b.periodStart)
		}
		return a.index - b.index
	})

	return func(yield func(*bucketWrite) bool) {
		for _, p := range order {
			if !yield(&parts[p.index]) {
				return
			}
		}
	}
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
func (tx *rowTx) collectPendingBuckets(metrics map[uint32]bucketList) []pendingBucket {
	buckets, deltas := 0, 0
	for _, m := range metrics {
		buckets += m.count()
		for _, b := range m.all {
			deltas += len(b.deltas)
		}
	}
	pending, all := make([]pendingBucket, 0, buckets), make([]delta, 0, deltas)
	for _, number := range slices.Sorted(maps.Keys(metrics)) {
		m := tx.catalogue.metricByNumber(number)
		for start, b := range metrics[number].all {
			first := len(all)
			for _, d := range b.deltas {
				all = append(all, *d) // a copy, because the flush replaces its sketch
			}
			c := pendingBucket{metric: m, start: start, deltas: all[first:], headBucket: b}
			if len(c.deltas) == 1 {
				c.fleetSketch = c.deltas[0].sketch
			}
			pending = append(pending, c)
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
	soleNodeSketch []byte   // the existing fleet sketch, if it has one node and this write needs its node row
	omitsNodeRow   bool     // true if the new fleet row also serves as the node row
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
func (tx *rowTx) planBucketWrites(parts []bucketWrite, tier int, pending []pendingBucket, expiry *state) ([]bucketWrite, error) {
	var row *rows.MetricRow
	w := tx.tiers[tier].Width
	for i := range pending {
		c := &pending[i]
		start := w.Floor(c.start)
		if i == 0 || pending[i-1].metric != c.metric {
			var err error
			if row, err = tx.metricRow(c.metric); err != nil {
				return nil, err
			}
		}
		rolledUp, upTo := tx.isRolledUp(tier, start, c.metric.number)
		hasExpired := expiry.mayDropRow(c.metric, tier, fleetRows, c.start)
		if hasExpired || !rolledUp || finestTierAfterDeletes(row.LowResolutionSpans, start) > tier {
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
func (tx *rowTx) isRolledUp(tier int, start int64, metric uint32) (ok bool, upTo uint32) {
	w, rolledUp, progress := tx.tiers[tier].Width, tx.fileState.rolledUpUntil[tier], tx.fileState.rollupProgress[tier]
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
func (tx *rowTx) updateCounters(pending []pendingBucket, parts []bucketWrite) error {
	if n := slices.IndexFunc(pending, func(c pendingBucket) bool { return c.metric.asTotal != nil }); n >= 0 {
		pending = pending[:n] // drop the totals, which sort after the metrics and have no counters
	}
	most := 0
	for i := range pending {
		most += len(pending[i].deltas)
	}
	tx.seriesChanges = slices.Grow(tx.seriesChanges, most)
	for i := range pending {
		c := &pending[i]
		row, err := tx.metricRow(c.metric)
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
			tx.seriesChanges = append(tx.seriesChanges, change)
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

// writeFleetRow merges p's pending data into the bucket's fleet row, and sets the fields of p that
// describe the old and the new row.
func (tx *rowTx) writeFleetRow(p *bucketWrite) error {
	old, err := tx.fleetTable(p.tier).Get(p.metric.number, p.start)
	if p.isNewBucket = old.Sketch == nil; !p.isNewBucket {
		p.storedNodes, err = rows.AppendNumbers(nil, old.Set, tx.newState.nodeCount)
	}
	if err == nil {
		err = tx.mergeIntoFleetSketch(p, old.Sketch)
	}
	if err != nil {
		return tx.rowError(p.tier, p.metric, fleetRowNodeNumber, p.start, err)
	}
	tx.nodeSet.Reset()
	for _, n := range p.storedNodes {
		tx.nodeSet.Add(n)
	}
	for i := range p.pendingBuckets {
		for _, d := range p.pendingBuckets[i].deltas {
			tx.nodeSet.Add(d.nodeNumber)
		}
	}
	if p.omitsNodeRow = tx.omitsNodeRow(); len(p.storedNodes) == 1 && !p.omitsNodeRow {
		p.soleNodeSketch = old.Sketch
	}
	return tx.storeFleetRow(p.tier, p.metric, p.start)
}

// mergeIntoFleetSketch merges the new data in p with the stored sketch, into tx.fleetSketch. It also
// keeps the merge of the new data alone in p.pendingBuckets[0], so that the next tier can reuse it.
func (tx *rowTx) mergeIntoFleetSketch(p *bucketWrite, stored []byte) error {
	tx.sketchesToMerge = tx.sketchesToMerge[:0]
	for i := range p.pendingBuckets {
		fleet, err := tx.fleetSketchOf(&p.pendingBuckets[i])
		if err != nil {
			return err
		}
		tx.sketchesToMerge = append(tx.sketchesToMerge, fleet)
	}
	merged, row, err := tx.mergeWithStoredSketch(stored, tx.sketchesToMerge)
	p.pendingBuckets[0].fleetSketch, tx.fleetSketch = merged, append(tx.fleetSketch[:0], row...)
	return err
}

func (tx *rowTx) fleetSketchOf(c *pendingBucket) ([]byte, error) {
	if c.fleetSketch != nil {
		return c.fleetSketch, nil
	}

	b := c.headBucket
	c.metric.mergeCacheMu.Lock()
	defer c.metric.mergeCacheMu.Unlock()
	merged, err := b.mergeAndCacheDeltas(b.deltas, 0, tx.acc, tx.cluster.Precision, &tx.yielder)
	return merged.sketch, err
}

// mergeWithStoredSketch merges new sketches into a stored sketch. The first result is the merge of
// the new sketches alone, for the next tier to reuse. The second result is the sketch to store, and
// is valid until the next call. A lone sketch is returned without re-encoding, because it is
// already canonical.
func (tx *rowTx) mergeWithStoredSketch(stored []byte, sketches [][]byte) (merged, row []byte, err error) {
	merged = sketches[0]
	if len(sketches) > 1 {
		if err := tx.mergeSketches(&tx.mergedSketch, sketches...); err != nil {
			return nil, nil, err
		}
		merged = tx.slab.Copy(tx.mergedSketch)
	}
	if stored == nil {
		return merged, merged, nil
	}
	if err := tx.mergeSketches(&tx.mergedSketch, stored, merged); err != nil {
		return nil, nil, err
	}
	return merged, tx.mergedSketch, nil
}

// writeNodeRows writes the node rows of one bucket. It replaces each node's deltas in p by their
// merge, which the next tier reuses. If a new row has only one delta, that delta is stored without
// re-encoding.
func (tx *rowTx) writeNodeRows(p *bucketWrite) error {
	deltas := p.pendingBuckets[0].deltas
	if len(p.storedNodes) == 1 {
		k := rows.Key{Start: p.start, Metric: p.metric.number, Node: p.storedNodes[0]}
		if p.omitsNodeRow {
			tx.nodeRows(p.tier).Delete(k) // it exists if the bucket was written in an earlier cluster format
		} else {
			tx.nodeRows(p.tier).Put(k, p.soleNodeSketch)
		}
	}
	if p.omitsNodeRow {
		deltas[0].sketch, p.pendingBuckets[0].deltas = p.pendingBuckets[0].fleetSketch, deltas[:1]
		return tx.writer.Err
	}
	merged := deltas[:0]
	stored := p.storedNodes
	for i := 0; len(deltas) > 0; i++ {
		tx.yielder.maybeYield(i, deltasPerYield)
		node, n := deltas[0].nodeNumber, 1
		if p.firstNodeNotRolledUp > 0 && node >= p.firstNodeNotRolledUp {
			break // the rollup will read the remaining nodes from the finer tier
		}
		for n < len(deltas) && deltas[n].nodeNumber == node {
			n++
		}
		var isStored bool
		stored, isStored = seekInSortedSet(stored, node)
		if p.firstNodeNotRolledUp > 0 {
			// The bucket has no fleet row yet that could list the node.
			value, err := tx.nodeRows(p.tier).Get(rows.Key{Start: p.start, Metric: p.metric.number, Node: node})
			isStored = value != nil
			if err != nil {
				return tx.rowError(p.tier, p.metric, node, p.start, err)
			}
		}
		d, err := tx.writeNodeRow(p, deltas[:n], isStored)
		if err != nil {
			return err
		}
		merged, deltas = append(merged, d), deltas[n:]
	}
	p.pendingBuckets[0].deltas = merged
	return tx.writer.Err
}

// writeNodeRow merges the deltas of one node into its row, and returns the merge of the deltas
// alone.
func (tx *rowTx) writeNodeRow(p *bucketWrite, deltas []delta, isStored bool) (merged delta, err error) {
	merged = deltas[0]
	k := rows.Key{Start: p.start, Metric: p.metric.number, Node: merged.nodeNumber}
	var stored []byte
	if isStored {
		if stored, err = tx.nodeRow(p.tier, p.metric, k.Node, k.Start); err != nil {
			return merged, err
		}
	}
	tx.sketchesToMerge = tx.sketchesToMerge[:0]
	for _, d := range deltas {
		tx.sketchesToMerge = append(tx.sketchesToMerge, d.sketch)
	}
	var row []byte
	if merged.sketch, row, err = tx.mergeWithStoredSketch(stored, tx.sketchesToMerge); err != nil {
		return merged, tx.rowError(p.tier, p.metric, k.Node, k.Start, err)
	}
	tx.nodeRows(p.tier).Put(k, row)
	tx.rowsWritten++
	return merged, tx.writer.Err
}
