package storage

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The builder recomputes the rows of totals in their unbuilt spans, from the rows of the included
// metrics in the same tier. It works from the newest time to the oldest, because dashboards mostly
// query recent data. One transaction replaces all rows that begin in a slice of time, and stores
// the shortened span. Replacing is idempotent, so deltas that a row received meanwhile do no harm,
// and a crash loses only the current transaction.

// buildsPerTick is how many transactions of the builder may run between two periodic flushes. Each reads
// about DB.rowsPerTx rows, in some 0.15 s. More builds faster, and leaves less CPU to the rest.
const buildsPerTick = 8

// buildTotals runs up to the given number of builder transactions. It stops when there is nothing
// to build, or when the head fills up. The first transaction runs even then, or a busy member would
// maintain totals that it can never use.
func (db *DB) buildTotals(transactions int) error {
	for range transactions {
		if more, err := db.buildOnce(); err != nil || !more {
			return err
		}
		db.mu.RLock()
		crowded := db.isHeadFillingUp()
		db.mu.RUnlock()
		if crowded || len(db.flushRequests) > 0 {
			break
		}
	}
	return nil
}

func (db *DB) buildOnce() (more bool, err error) {
	select {
	case <-db.quit:
		return false, nil
	default:
	}
	db.writeLock <- struct{}{}
	defer func() { <-db.writeLock }()
	if err := db.stopReason(); err != nil {
		return false, err
	}
	// During a delete or a partial rollup, the source rows are not final.
	s := &db.durable.state
	busy := len(s.removals) > 0 || slices.ContainsFunc(s.rollupProgress, func(p rows.SeriesKey) bool { return p != rows.SeriesKey{} })
	b := &totalsBuilder{flusher: newFlusher(db, db.emptyStoredHead()), sourceTargets: make(map[*metric]*queryTarget)}
	if busy || len(b.pendingGroupings()) == 0 || db.diskLow() {
		return false, nil
	}
	db.mu.Lock()
	db.maintaining = true
	db.mu.Unlock()
	db.builderTxCount.Add(1)
	err = fileops.Guard(func() error { return b.run(db.file) }) // db.file changes only under writeLock
	db.mu.Lock()
	db.maintaining = false
	db.wakeApply()
	db.mu.Unlock()
	db.releaseMapped(db.file)
	damaged := errors.As(err, new(*DamagedError)) || errors.Is(err, fileops.ErrPages)
	switch {
	case damaged && b.current != nil: // the error occurred before the commit, so the file is intact
		db.durable.groupings[b.current.number].corrupt = true
		db.log.Error("cannot build totals from a corrupt row; this member needs a new snapshot", "path", db.path, "error", err)
	case err != nil:
		return false, db.fail(err)
	}
	return true, nil
}

// totalsBuilder is one transaction of the builder.
type totalsBuilder struct {
	*flusher
	reader           *search // reads the transaction as a query would, and so detects missing rows
	sourceTargets    map[*metric]*queryTarget
	remainingInRound []uint32  // groupings still to be visited in the current round
	current          *grouping // nil once all slices are built
}

// pendingGroupings returns the numbers of the groupings to build, newest unbuilt span first. It returns
// retired groupings only if no others are pending.
func (b *totalsBuilder) pendingGroupings() []uint32 {
	record := func(n uint32) *storedGrouping { return cmp.Or(b.groupings[n], &b.db.durable.groupings[n]) }
	var active, retired []uint32
	for n := range b.fileState.groupings {
		switch g := record(n); {
		case g.corrupt || g.Unbuilt.Empty():
		case g.Retired:
			retired = append(retired, n)
		default:
			active = append(active, n)
		}
	}
	if len(active) == 0 {
		active = retired
	}
	slices.SortStableFunc(active, func(x, y uint32) int { return cmp.Compare(record(y).Unbuilt.To, record(x).Unbuilt.To) })
	return active
}

// nextGrouping returns the grouping to work on, in round-robin order, or nil if all are built.
func (b *totalsBuilder) nextGrouping() *grouping {
	if len(b.remainingInRound) == 0 {
		if b.remainingInRound = b.pendingGroupings(); len(b.remainingInRound) == 0 {
			return nil
		}
	}
	number := b.remainingInRound[0]
	b.remainingInRound = b.remainingInRound[1:]
	b.db.mu.RLock()
	defer b.db.mu.RUnlock()
	return b.db.catalogue.groupings[number]
}

func (b *totalsBuilder) run(file *boltfile.File) error {
	tx, err := file.Begin(true)
	if err != nil {
		return err
	}
	// Rollback does nothing after a commit.
	defer func() { _ = tx.Rollback() }()
	b.w = newWriter(tx)
	defer b.beginRowWrites()()
	b.db.mu.RLock()
	v := &view{db: b.db, tx: tx, rows: &b.w.Reader, fileState: b.fileState, visibleState: &b.fileState, cluster: b.frozen.cluster, nodes: b.db.catalogue.nodes}
	b.db.mu.RUnlock()
	b.reader = &search{view: v, ctx: context.Background()}
	for b.current = b.nextGrouping(); b.current != nil; b.current = b.nextGrouping() {
		if err := b.buildSlice(); err != nil {
			return err
		}
		if b.reader.rows >= b.db.rowsPerTx {
			break
		}
	}
	b.current = nil
	if err := b.writeCounters(); err != nil {
		return err
	}
	b.writeGroupings()
	if err := b.w.Flush(); err != nil {
		return err
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	b.db.commitGroupings(b.groupings)
	return nil
}

// unbuiltTotal is a total with its source metrics that may have rows in the unbuilt span.
type unbuiltTotal struct {
	*total
	sources []*queryTarget
}

// buildSlice builds the newest slice of the current grouping's unbuilt span. The length of
// slices adapts to the rows in them.
func (b *totalsBuilder) buildSlice() error {
	record := b.grouping(b.current)
	totals, err := b.unbuiltTotals(record)
	if err != nil {
		return err
	}
	limit := b.db.rowsPerTx
	for _, t := range totals {
		limit += 8 * len(t.sources) // otherwise seeking to each source would dominate the work
	}
	base, unbuilt := int64(b.tiers.Base()), record.Unbuilt
	for length := max(record.sliceSeconds, base); ; length /= 2 {
		slice := window.Span{From: max(unbuilt.From, unbuilt.To-length), To: unbuilt.To}
		runs := b.runsOf(slice, unbuilt.From)
		size, err := b.countRows(totals, runs, limit)
		if err != nil {
			return err
		}
		if size > limit && length > base {
			continue
		}
		for _, t := range totals {
			for tier, run := range runs {
				if err := b.rebuild(t, tier, run); err != nil {
					return err
				}
			}
		}
		if record.Unbuilt.To, record.sliceSeconds = slice.From, length; size < limit/2 {
			record.sliceSeconds = min(2*length, allTime.Seconds())
		}
		return nil
	}
}

// unbuiltTotals returns the stored totals of the current grouping. It narrows the unbuilt span to
// the time in which they or their source metrics have rows.
func (b *totalsBuilder) unbuiltTotals(record *storedGrouping) ([]unbuiltTotal, error) {
	wide := record.Unbuilt.Outward(b.tiers[len(b.tiers)-1].Width)
	var totals []unbuiltTotal
	var members [][]*metric
	var used window.Span
	b.db.mu.RLock()
	for _, t := range b.current.totals {
		if b.fileState.hasRecord(t.number) {
			totals, used = append(totals, unbuiltTotal{total: t}), enclosingSpan(used, t.extent)
			members = append(members, slices.DeleteFunc(slices.Clone(t.sourceMetrics), func(m *metric) bool { return !m.extent.Overlaps(wide) }))
		}
	}
	b.db.mu.RUnlock()
	for i := range totals {
		row, err := b.metricRow(&totals[i].metric)
		if err != nil {
			return nil, err
		}
		for _, c := range row.Ends {
			if c.Some {
				used = enclosingSpan(used, window.Span{From: c.First, To: c.Last + 1})
			}
		}
		for _, m := range members[i] {
			if b.sourceTargets[m] == nil {
				if b.sourceTargets[m], err = b.reader.view.target(m); err != nil {
					return nil, err
				}
			}
			totals[i].sources = append(totals[i].sources, b.sourceTargets[m])
		}
		b.reader.rows += 1 + len(members[i])
	}
	// Keep at least one second, because a wide bucket that starts earlier may overlap the span.
	u := &record.Unbuilt
	u.To = max(min(u.To, used.To), u.From+1)
	u.From = min(max(u.From, used.From), u.To-1)
	return totals, nil
}

// runsOf returns, per tier, the buckets that begin in a slice of time. The oldest slice also gets
// the buckets that begin earlier and overlap it. A run may be empty.
func (b *totalsBuilder) runsOf(slice window.Span, oldest int64) []window.Run {
	runs, dropped := make([]window.Run, len(b.tiers)), b.fileState.dropCutoffs(true)
	for tier, t := range b.tiers {
		from := t.Width.Ceil(slice.From)
		if slice.From == oldest {
			from = t.Width.Floor(slice.From)
		}
		runs[tier] = window.Run{Width: t.Width, Span: window.Span{From: max(from, dropped[tier]), To: t.Width.Ceil(slice.To)}}
	}
	return runs
}

// eachRow calls fn for the fleet rows of a metric or total in a run.
func (b *totalsBuilder) eachRow(t *queryTarget, run window.Run, fn func(bucketSource) error) error {
	if run.Span.Empty() {
		return nil
	}
	b.reader.queryTarget, b.reader.runs = t, append(b.reader.runs[:0], run)
	return b.reader.eachTargetSource(fn)
}

// storedTarget returns a total with its catalogue record as modified by this transaction.
func (b *totalsBuilder) storedTarget(t *total) (*queryTarget, error) {
	row, err := b.metricRow(&t.metric)
	if err != nil {
		return nil, err
	}
	return &queryTarget{metric: &t.metric, row: *row}, nil
}

// countRows returns the number of rows that rebuilding the runs reads or deletes, or a
// number above the limit.
func (b *totalsBuilder) countRows(totals []unbuiltTotal, runs []window.Run, limit int) (n int, err error) {
	count := func(src bucketSource) (err error) {
		if n++; b.current.byNode {
			b.numbers, err = b.nodesOf(b.numbers[:0], src)
			n += len(b.numbers)
		}
		if err == nil && n > limit {
			return errFound
		}
		return err
	}
	for _, t := range totals {
		stored, err := b.storedTarget(t.total)
		if err != nil {
			return 0, err
		}
		for _, source := range append(slices.Clip(t.sources), stored) {
			for _, run := range runs {
				if err := b.eachRow(source, run, count); errors.Is(err, errFound) {
					return n, nil
				} else if err != nil {
					return 0, err
				}
			}
		}
	}
	return n, nil
}

// nodesOf appends the nodes of the fleet row in src to dst.
func (b *totalsBuilder) nodesOf(dst []uint32, src bucketSource) ([]uint32, error) {
	dst, err := rows.AppendNumbers(dst, src.row.Set, b.fileState.nodes)
	if err != nil {
		return nil, b.rowError(src.tier, b.reader.metric, allNodes, src.Start, err)
	}
	return dst, nil
}

// totalBucket holds the rows of a total's source metrics in one bucket.
type totalBucket struct {
	fleets [][]byte
	nodes  []uint32 // unsorted, with duplicates
	rows   []delta  // node rows, if the total has any
}

// rebuild replaces the rows of a total in one run.
func (b *totalsBuilder) rebuild(t unbuiltTotal, tier int, run window.Run) error {
	if run.Span.Empty() {
		return nil
	}
	nodesFrom := window.MaxTime
	if t.grouping.byNode {
		nodesFrom = b.fileState.dropCutoffs(false)[tier]
	}
	buckets, err := b.readMemberRows(t, run, nodesFrom)
	if err != nil {
		return err
	}
	if err := b.deleteRows(t.total, tier, run, nodesFrom); err != nil {
		return err
	}
	for _, start := range slices.Sorted(maps.Keys(buckets)) {
		if err := b.writeBucket(&t.metric, tier, start, buckets[start]); err != nil {
			return err
		}
	}
	return nil
}

// readMemberRows reads the fleet rows of a total's source metrics in a run, and their node rows
// from nodesFrom on.
func (b *totalsBuilder) readMemberRows(t unbuiltTotal, run window.Run, nodesFrom int64) (map[int64]*totalBucket, error) {
	buckets := make(map[int64]*totalBucket)
	add := func(src bucketSource) (err error) {
		m := b.reader.queryTarget
		if coarsenedTo(m.row.Coarsened, src.Start) > src.tier {
			return nil // a stale row in a coarsened span, which no query reads
		}
		into := buckets[src.Start]
		if into == nil {
			into = new(totalBucket)
			buckets[src.Start] = into
		}
		first := len(into.nodes)
		if into.nodes, err = b.nodesOf(into.nodes, src); err != nil {
			return err
		}
		into.fleets = append(into.fleets, src.row.Sketch)
		if b.reader.rows++; src.Start < nodesFrom {
			return nil
		}
		for _, node := range into.nodes[first:] {
			value, err := b.nodeRow(src.tier, m.metric, node, src.Start)
			if err != nil {
				return err
			}
			into.rows = append(into.rows, delta{sketch: value, node: node})
			b.reader.rows++
		}
		return nil
	}
	for _, source := range t.sources {
		if err := b.eachRow(source, run, add); err != nil {
			return nil, err
		}
	}
	return buckets, nil
}

// deleteRows deletes a total's fleet rows in a run, and its node rows from nodesFrom on.
func (b *totalsBuilder) deleteRows(t *total, tier int, run window.Run, nodesFrom int64) error {
	stored, err := b.storedTarget(t)
	if err != nil {
		return err
	}
	var old []bucketSource
	if err := b.eachRow(stored, run, func(src bucketSource) error { old = append(old, src); return nil }); err != nil {
		return err
	}
	for _, src := range old {
		if b.reader.rows++; src.Start >= nodesFrom {
			if b.numbers, err = b.nodesOf(b.numbers[:0], src); err != nil {
				return err
			}
			for _, node := range b.numbers {
				b.nodeRows(tier).Delete(rows.Key{Start: src.Start, Metric: t.number, Node: node})
			}
			b.reader.rows += len(b.numbers)
		}
		if err := b.deleteFleet(tier, &t.metric, src.Start); err != nil {
			return err
		}
	}
	return b.w.Err
}

// writeBucket writes the rows of a total in a bucket that has none.
func (b *totalsBuilder) writeBucket(m *metric, tier int, start int64, from *totalBucket) error {
	sortByNode(from.rows)
	for i, rest := 0, from.rows; len(rest) > 0; i++ {
		b.yielder.yield(i, yieldRows)
		node := rest[0].node
		for b.sketches = b.sketches[:0]; len(rest) > 0 && rest[0].node == node; rest = rest[1:] {
			b.sketches = append(b.sketches, rest[0].sketch)
		}
		if err := b.merge(&b.merged, b.sketches...); err != nil {
			return b.rowError(tier, m, node, start, err)
		}
		b.nodeRows(tier).Put(rows.Key{Start: start, Metric: m.number, Node: node}, b.merged)
	}
	if err := b.merge(&b.fleetSketch, from.fleets...); err != nil {
		return b.rowError(tier, m, allNodes, start, err)
	}
	b.nodeSet.Reset()
	for _, node := range from.nodes {
		b.nodeSet.Add(node)
	}
	return b.putFleet(tier, m, start)
}
