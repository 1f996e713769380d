package storage

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Each set of totals records its unbuilt span: the time in which its rows are missing or stale. The
// builder recomputes each such row from the source metrics' rows of the same tier. It works from
// the newest time to the oldest, because dashboards mostly query recent data.
//
// Each transaction rebuilds the newest part of the unbuilt span, and stores the shortened span. It
// replaces rows instead of adding to them, so deltas that a row received meanwhile are not counted
// twice. A crash loses only the current transaction.

// totalsBuilder recomputes missing or stale rows of totals in one transaction.
type totalsBuilder struct {
	*rowTx
	totalSets *totalSetRecords
	onDamage  func(error)
	rowsPerTx int

	rowsRead          int
	residentSnapshots map[*metric]*metricSnapshot
	archivedSnapshots map[uint32]*metricSnapshot // by number
	totalSetQueue     []uint32                   // numbers of the sets of totals that are waiting for their turn to be built
	// the set of totals being built; nil once the transaction has finished building
	currentTotalSet *totalSet

	// familiesToPlan have got all rows of their coarse totals, which may now replace other sets.
	familiesToPlan []*metricFamily
}

// nextTotalSet returns the next set of totals to build, in round-robin order, or nil if all are
// built.
func (b *totalsBuilder) nextTotalSet() *totalSet {
	if len(b.totalSetQueue) == 0 {
		if b.totalSetQueue = b.totalSets.pending(); len(b.totalSetQueue) == 0 {
			return nil
		}
	}
	number := b.totalSetQueue[0]
	b.totalSetQueue = b.totalSetQueue[1:]
	return b.catalogue.totalSetByNumber(number)
}

// run performs the transaction. A corrupt row is no error, because it stops the builder before the commit.
func (b *totalsBuilder) run(file *boltfile.File) error {
	err := b.update(file, b.build)
	if err == nil {
		b.totalSets.commit()
	} else if b.currentTotalSet != nil && isDamage(err) {
		b.totalSets.abandon(b.currentTotalSet)
		b.onDamage(err)
		return nil
	}
	return err
}

func (b *totalsBuilder) build() error {
	b.residentSnapshots = make(map[*metric]*metricSnapshot)
	b.archivedSnapshots = make(map[uint32]*metricSnapshot)
	for b.currentTotalSet = b.nextTotalSet(); b.currentTotalSet != nil; b.currentTotalSet = b.nextTotalSet() {
		if err := b.rebuildNewestStaleSpan(); err != nil {
			return err
		}
		if g := b.currentTotalSet; g.isCoarse() && b.totalSets.edit(g).Unbuilt.Empty() {
			b.familiesToPlan = append(b.familiesToPlan, g.family)
		}
		if b.rowsRead >= b.rowsPerTx {
			break
		}
	}
	b.currentTotalSet = nil
	b.totalSets.write(b.writer)
	return b.writeCounters()
}

// unbuiltTotal is a total that needs rebuilding, with the metrics to rebuild it from.
// Metrics without rows in the current span are left out.
type unbuiltTotal struct {
	*total
	row     *rows.MetricRow // catalogue record, including the changes of this transaction
	sources []source
}

// rebuildNewestStaleSpan rebuilds the newest missing or stale rows of the current set of totals. It
// picks a span of time whose rows fit into one transaction.
func (b *totalsBuilder) rebuildNewestStaleSpan() error {
	record := b.totalSets.edit(b.currentTotalSet)
	totals, err := b.unbuiltTotals(record)
	if err != nil {
		return err
	}
	metrics, err := b.view.readFamily(context.Background(), b.currentTotalSet.family.name, seesAllMetrics)
	if err != nil {
		return err
	}

	base, unbuilt := int64(b.tiers.Base()), record.Unbuilt
	for length := max(record.nextRebuildSpanSeconds, base); ; length /= 2 {
		slice := window.Span{From: max(unbuilt.From, unbuilt.To-length), To: unbuilt.To}
		runs := b.bucketsStartingIn(slice, unbuilt.From)

		// The shortest span cannot be divided, so it gets all its sources.
		maxSources := math.MaxInt
		if length > base {
			maxSources = b.rowsPerTx + 2*metrics.resident.count()
		}
		sources, err := b.findSources(metrics, totals, runs, maxSources)
		if err != nil {
			return err
		}
		if sources > maxSources {
			continue
		}

		// Allow more rows if there are many source metrics. Otherwise the transaction would spend
		// most of its time seeking to each metric.
		limit := b.rowsPerTx + 8*sources

		// Counting reads every row, which is needless if even full buckets are far below the limit.
		size := maxFleetRows(sources+len(totals), runs, limit)
		if size >= limit/2 || b.currentTotalSet.hasNodeRows {
			if size, err = b.countRows(totals, runs, limit); err != nil {
				return err
			}
		}
		if size > limit && length > base {
			continue
		}

		for tier, run := range runs {
			if err := b.rebuildTotalsInBuckets(totals, tier, run); err != nil {
				return err
			}
		}
		record.Unbuilt.To = slice.From
		record.nextRebuildSpanSeconds = length
		if size < limit/2 && sources < maxSources/2 {
			record.nextRebuildSpanSeconds = min(2*length, allTime.Seconds())
		}
		return nil
	}
}

// unbuiltTotals returns the totals to rebuild, which are the stored totals of the current set. As a
// side effect, it trims record.Unbuilt to exclude time without any data.
func (b *totalsBuilder) unbuiltTotals(record *storedTotalSet) ([]unbuiltTotal, error) {
	var totals []unbuiltTotal
	var used window.Span
	for _, t := range b.catalogue.totalsOf(b.currentTotalSet) {
		if !b.fileState.hasMetricRecord(t.number) {
			break // this total and the later ones are not flushed yet
		}
		row, err := b.metricRow(&t.metric)
		if err != nil {
			return nil, err
		}
		totals = append(totals, unbuiltTotal{total: t, row: row})
		b.rowsRead++

		values, _ := b.catalogue.timeBounds(&t.metric)
		used = spanset.Enclosing(used, values)
		for _, c := range row.Ends {
			if c.Exists {
				used = spanset.Enclosing(used, window.Span{From: c.First, To: c.Last + 1})
			}
		}
	}

	// Trim the unbuilt span, but keep at least one second of it. A wide bucket that starts earlier
	// may overlap that second, and must be rebuilt.
	u := &record.Unbuilt
	u.To = max(min(u.To, used.To), u.From+1)
	u.From = min(max(u.From, used.From), u.To-1)
	return totals, nil
}

// findSources sets the sources of the totals to their metrics that may have rows in the given buckets, and
// returns their number. It stops once that exceeds limit.
func (b *totalsBuilder) findSources(metrics *familyReader, totals []unbuiltTotal, runs []window.Run, limit int) (count int, _ error) {
	byValue := make(map[string]*unbuiltTotal, len(totals))
	for i := range totals {
		totals[i].sources = nil
		byValue[totals[i].labelValue] = &totals[i]
	}
	if b.currentTotalSet.isSwitchedOff() { // its rows are only deleted
		return 0, nil
	}

	var span window.Span
	for _, run := range runs {
		span = spanset.Enclosing(span, run.Span)
	}

	_, err := wasFound(metrics.eachIn(span, nil, func(sets labelSets, selected *rows.NodeSet) error {
		if count += selected.Count; count > limit {
			return errFound
		}
		positions := selected.AppendTo(nil)
		groups, err := groupByLabels(sets, positions, b.currentTotalSet.labelNames())
		if err != nil {
			return err
		}

		totalOfClass := lists.Map(groups.labels, func(labels []window.Label) *unbuiltTotal {
			return byValue[joinLabelValues(labels, b.currentTotalSet.labelNames())]
		})
		for i, position := range positions {
			if t := totalOfClass[groups.Classes[i]]; t != nil { // otherwise the total is not flushed yet
				src, err := b.sourceAt(sets, position)
				if err != nil {
					return err
				}
				t.sources = append(t.sources, src)
			}
		}
		return nil
	}))

	b.rowsRead += count
	return count, err
}

func (b *totalsBuilder) sourceAt(sets labelSets, position uint32) (source, error) {
	if chunk, ok := sets.(*archivedSets); ok {
		return b.loadAhead(newArchivedSource(&chunk.Entries[position]))
	}

	m, err := sets.metricAt(position)
	if err == nil && b.residentSnapshots[m] == nil {
		b.residentSnapshots[m], err = b.view.newMetricSnapshot(m)
	}
	if err != nil {
		return source{}, err
	}
	return newSource(b.residentSnapshots[m], ""), nil
}

// maxLoadedAhead bounds the archived metrics that a transaction keeps, at under 1 KiB each.
const maxLoadedAhead = 1 << 15

// loadAhead loads an archived source while its neighbours in the file are at hand. Otherwise each tier loads
// it again, total by total, and decompresses a whole block for it.
func (b *totalsBuilder) loadAhead(src source) (_ source, err error) {
	src.snapshot = b.archivedSnapshots[src.number]
	if src.snapshot == nil && len(b.archivedSnapshots) < maxLoadedAhead {
		src.snapshot, err = b.view.load(src)
		b.archivedSnapshots[src.number] = src.snapshot
	}
	return src, err
}

// bucketsStartingIn returns, for each tier, the buckets that start within a span. A tier may have
// none. The oldest argument is the start of all unbuilt time. A span that begins there also gets
// the bucket that contains its start.
func (b *totalsBuilder) bucketsStartingIn(span window.Span, oldest int64) []window.Run {
	runs := make([]window.Run, len(b.tiers))
	for tier, t := range b.tiers {
		from := t.Width.Ceil(span.From)
		if span.From == oldest {
			from = t.Width.Floor(span.From)
		}
		from = max(from, b.fileState.rowDropCutoffOf(b.currentTotalSet.family.name, tier, fleetRows))
		runs[tier] = window.Run{Width: t.Width, Span: window.Span{From: from, To: t.Width.Ceil(span.To)}}
	}
	return runs
}

// eachRow calls fn for the fleet rows of a metric or total in a run of buckets.
func (b *totalsBuilder) eachRow(t *metricSnapshot, run window.Run, fn func(bucketRows) error) error {
	if run.Span.Empty() {
		return nil
	}
	return b.view.eachBucketOf(t, []window.Run{run}, fn)
}

// snapshot wraps the total so that the query code can read it.
func (t unbuiltTotal) snapshot() *metricSnapshot {
	return &metricSnapshot{metric: &t.metric, row: *t.row}
}

// maxFleetRows returns how many fleet rows some metrics can have in the given buckets, but at most limit.
func maxFleetRows(metrics int, runs []window.Run, limit int) int {
	var buckets int64
	for _, run := range runs {
		buckets += max(0, run.Buckets())
	}
	return int(min(int64(metrics)*min(buckets, int64(limit)), int64(limit)))
}

// countRows returns how many rows must be read or deleted to rebuild the totals in the given
// buckets. It stops counting once the number exceeds limit.
func (b *totalsBuilder) countRows(totals []unbuiltTotal, runs []window.Run, limit int) (n int, err error) {
	count := func(src bucketRows) (err error) {
		n++
		if b.currentTotalSet.hasNodeRows {
			b.nodeNumberBuf, err = b.appendFleetRowNodes(b.nodeNumberBuf[:0], src)
			n += len(b.nodeNumberBuf)
		}
		if err == nil && n > limit {
			return errFound
		}
		return err
	}
	for _, t := range totals {
		for _, src := range append(slices.Clip(t.sources), newSource(t.snapshot(), "")) {
			snapshot, err := b.view.load(src)
			if err != nil {
				return 0, err
			}

			for _, run := range runs {
				if err := b.eachRow(snapshot, run, count); errors.Is(err, errFound) {
					return n, nil
				} else if err != nil {
					return 0, err
				}
			}
		}
	}
	return n, nil
}

// appendFleetRowNodes appends the nodes of the fleet row in src to dst.
func (b *totalsBuilder) appendFleetRowNodes(dst []uint32, src bucketRows) ([]uint32, error) {
	dst, err := rows.AppendNumbers(dst, src.fleetRow.Set, b.fileState.nodeCount)
	if err != nil {
		return nil, b.rowError(src.tier, src.metric, fleetRowNodeNumber, src.Start, err)
	}
	return dst, nil
}

// totalSourceRows holds the rows of a total's source metrics in one bucket.
type totalSourceRows struct {
	fleetSketches [][]byte
	nodes         []uint32 // node numbers of the fleet rows, unsorted and with duplicates
	nodeRows      []delta  // empty if the total has only fleet rows
}

// rebuildTotalsInBuckets replaces the rows of totals in consecutive buckets of one tier.
func (b *totalsBuilder) rebuildTotalsInBuckets(totals []unbuiltTotal, tier int, run window.Run) (err error) {
	if run.Span.Empty() {
		return nil
	}
	nodesFrom := window.MaxTime
	if b.currentTotalSet.hasNodeRows {
		nodesFrom = b.fileState.rowDropCutoffs(nodeRows)[tier]
	}
	// Read everything first: a read between two writes would make the table encode the changed block again.
	sources := make([]map[int64]*totalSourceRows, len(totals))
	for i, t := range totals {
		if sources[i], err = b.readSourceRows(t, run, nodesFrom); err != nil {
			return err
		}
	}
	for i, t := range totals {
		if err := b.deleteRows(t, tier, run, nodesFrom); err != nil {
			return err
		}
		for _, start := range slices.Sorted(maps.Keys(sources[i])) {
			if err := b.writeBucket(&t.metric, tier, start, sources[i][start]); err != nil {
				return err
			}
		}
	}
	return nil
}

// readSourceRows reads the rows of the metrics that a total includes, in consecutive buckets of one
// tier. It reads node rows only for buckets that start at or after nodesFrom.
func (b *totalsBuilder) readSourceRows(t unbuiltTotal, run window.Run, nodesFrom int64) (map[int64]*totalSourceRows, error) {
	buckets := make(map[int64]*totalSourceRows)
	var m *metricSnapshot // of the source being read
	add := func(src bucketRows) (err error) {
		if finestTierAfterDeletes(m.row.LowResolutionSpans, src.Start) > src.tier {
			return nil // a delete has made this tier's fleet rows unusable at this time
		}
		into := buckets[src.Start]
		if into == nil {
			into = new(totalSourceRows)
			buckets[src.Start] = into
		}
		first := len(into.nodes)
		if into.nodes, err = b.appendFleetRowNodes(into.nodes, src); err != nil {
			return err
		}
		into.fleetSketches = append(into.fleetSketches, src.fleetRow.Sketch)
		b.rowsRead++
		if src.Start < nodesFrom {
			return nil
		}
		for _, node := range into.nodes[first:] {
			value, err := b.nodeRow(src.tier, m.metric, node, src.Start)
			if err != nil {
				return err
			}
			into.nodeRows = append(into.nodeRows, delta{sketch: value, nodeNumber: node})
			b.rowsRead++
		}
		return nil
	}
	for _, src := range t.sources {
		var err error
		if m, err = b.view.load(src); err == nil {
			err = b.eachRow(m, run, add)
		}
		if err != nil {
			return nil, err
		}
	}
	return buckets, nil
}

// deleteRows deletes a total's rows in consecutive buckets of one tier. It deletes node rows only
// for buckets that start at or after nodesFrom.
func (b *totalsBuilder) deleteRows(t unbuiltTotal, tier int, run window.Run, nodesFrom int64) (err error) {
	var old []bucketRows
	if err := b.eachRow(t.snapshot(), run, func(src bucketRows) error { old = append(old, src); return nil }); err != nil {
		return err
	}
	for _, src := range old {
		b.rowsRead++
		if src.Start >= nodesFrom {
			if b.nodeNumberBuf, err = b.appendFleetRowNodes(b.nodeNumberBuf[:0], src); err != nil {
				return err
			}
			for _, node := range b.nodeNumberBuf {
				b.nodeRows(tier).Delete(rows.Key{Start: src.Start, Metric: t.number, Node: node})
			}
			b.rowsRead += len(b.nodeNumberBuf)
		}
		if err := b.deleteFleetRow(tier, &t.metric, src.Start); err != nil {
			return err
		}
	}
	return b.writer.Err
}

// writeBucket writes the rows of a total in a bucket that has none.
func (b *totalsBuilder) writeBucket(m *metric, tier int, start int64, from *totalSourceRows) error {
	sortByNode(from.nodeRows)
	for i, rest := 0, from.nodeRows; len(rest) > 0; i++ {
		b.yielder.maybeYield(i, rollupRowsPerYield)
		node := rest[0].nodeNumber
		for b.sketchesToMerge = b.sketchesToMerge[:0]; len(rest) > 0 && rest[0].nodeNumber == node; rest = rest[1:] {
			b.sketchesToMerge = append(b.sketchesToMerge, rest[0].sketch)
		}
		if err := b.mergeSketches(&b.mergedSketch, b.sketchesToMerge...); err != nil {
			return b.rowError(tier, m, node, start, err)
		}
		b.nodeRows(tier).Put(rows.Key{Start: start, Metric: m.number, Node: node}, b.mergedSketch)
	}
	if err := b.mergeSketches(&b.fleetSketch, from.fleetSketches...); err != nil {
		return b.rowError(tier, m, fleetRowNodeNumber, start, err)
	}
	b.nodeSet.Reset()
	for _, node := range from.nodes {
		b.nodeSet.Add(node)
	}
	return b.putFleetRow(tier, m, start)
}
