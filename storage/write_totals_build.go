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
		maxRows := math.MaxInt
		if length > base {
			maxRows = limit
		}

		// Read everything first: a read between two writes would make the table encode the changed block again.
		rebuilds, size, err := b.readRebuilds(totals, runs, maxRows)
		if errors.Is(err, errTooManyRows) {
			continue
		}
		if err != nil {
			return err
		}
		b.rowsRead += size

		for i := range rebuilds {
			if err := b.replaceRows(&rebuilds[i]); err != nil {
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

// snapshot wraps the total so that the query code can read it.
func (t unbuiltTotal) snapshot() *metricSnapshot {
	return &metricSnapshot{metric: &t.metric, row: *t.row}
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

// totalRebuild holds the rows that replace those of a total, in consecutive buckets of one tier.
type totalRebuild struct {
	total     *metric
	tier      int
	nodesFrom int64 // the total has node rows in the buckets that start at or after this time

	oldStarts []int64
	oldNodes  [][]uint32 // for each of oldStarts, the nodes with a node row
	buckets   map[int64]*totalSourceRows
}

var errTooManyRows = errors.New("too many rows for one transaction")

// readRebuilds reads the rows of the totals and their sources in the given buckets, and returns their number. It
// fails with errTooManyRows once that exceeds limit.
func (b *totalsBuilder) readRebuilds(totals []unbuiltTotal, runs []window.Run, limit int) (rebuilds []totalRebuild, size int, _ error) {
	count := func(rows int) error {
		if size += rows; size > limit {
			return errTooManyRows
		}
		return nil
	}

	for tier, run := range runs {
		if run.Span.Empty() {
			continue
		}
		nodesFrom := window.MaxTime
		if b.currentTotalSet.hasNodeRows {
			nodesFrom = b.fileState.rowDropCutoff(tier, nodeRows)
		}

		for _, t := range totals {
			r := totalRebuild{total: &t.metric, tier: tier, nodesFrom: nodesFrom}
			if err := b.readSourceRows(&r, t.sources, run, count); err != nil {
				return nil, 0, err
			}
			if err := b.readOldRows(&r, t.snapshot(), run, count); err != nil {
				return nil, 0, err
			}
			if len(r.buckets)+len(r.oldStarts) > 0 {
				rebuilds = append(rebuilds, r)
			}
		}
	}
	return rebuilds, size, nil
}

// readSourceRows reads the rows of the metrics that a total includes. It passes their number to count as it goes.
func (b *totalsBuilder) readSourceRows(r *totalRebuild, sources []source, run window.Run, count func(rows int) error) error {
	r.buckets = make(map[int64]*totalSourceRows)
	var m *metricSnapshot // of the source being read
	add := func(src bucketRows) (err error) {
		if finestTierAfterDeletes(m.row.LowResolutionSpans, src.Start) > src.tier {
			return count(1) // a delete has made this tier's fleet rows unusable at this time
		}
		into := r.buckets[src.Start]
		if into == nil {
			into = new(totalSourceRows)
			r.buckets[src.Start] = into
		}
		first := len(into.nodes)
		if into.nodes, err = b.appendFleetRowNodes(into.nodes, src); err != nil {
			return err
		}
		into.fleetSketches = append(into.fleetSketches, src.fleetRow.Sketch)
		if src.Start < r.nodesFrom {
			return count(1)
		}

		if err := count(1 + len(into.nodes) - first); err != nil {
			return err
		}
		for _, node := range into.nodes[first:] {
			value, err := b.nodeRow(src.tier, m.metric, node, src.Start)
			if err != nil {
				return err
			}
			into.nodeRows = append(into.nodeRows, delta{sketch: value, nodeNumber: node})
		}
		return nil
	}

	for _, src := range sources {
		var err error
		if m, err = b.view.load(src); err == nil {
			err = b.view.eachBucketOf(m, []window.Run{run}, add)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// readOldRows lists the stored rows of a total. It passes their number to count as it goes.
func (b *totalsBuilder) readOldRows(r *totalRebuild, total *metricSnapshot, run window.Run, count func(rows int) error) error {
	return b.view.eachBucketOf(total, []window.Run{run}, func(old bucketRows) (err error) {
		var nodes []uint32
		if old.Start >= r.nodesFrom {
			if nodes, err = b.appendFleetRowNodes(nil, old); err != nil {
				return err
			}
		}

		r.oldStarts = append(r.oldStarts, old.Start)
		r.oldNodes = append(r.oldNodes, nodes)
		return count(1 + len(nodes))
	})
}

// replaceRows deletes the old rows of a total, and writes the merges of its sources.
func (b *totalsBuilder) replaceRows(r *totalRebuild) error {
	for i, start := range r.oldStarts {
		for _, node := range r.oldNodes[i] {
			b.nodeRows(r.tier).Delete(rows.Key{Start: start, Metric: r.total.number, Node: node})
		}
		if err := b.deleteFleetRow(r.tier, r.total, start); err != nil {
			return err
		}
	}

	for _, start := range slices.Sorted(maps.Keys(r.buckets)) {
		if err := b.writeBucket(r.total, r.tier, start, r.buckets[start]); err != nil {
			return err
		}
	}
	return nil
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
		if err := b.mergeForRollup(&b.mergedSketch, b.sketchesToMerge); err != nil {
			return b.rowError(tier, m, node, start, err)
		}
		b.nodeRows(tier).Put(rows.Key{Start: start, Metric: m.number, Node: node}, b.mergedSketch)
	}
	if err := b.mergeForRollup(&b.fleetSketch, from.fleetSketches); err != nil {
		return b.rowError(tier, m, fleetRowNodeNumber, start, err)
	}
	b.nodeSet.Reset()
	for _, node := range from.nodes {
		b.nodeSet.Add(node)
	}
	return b.putFleetRow(tier, m, start)
}
