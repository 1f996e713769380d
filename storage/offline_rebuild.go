package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Loss describes data that could not be read from a damaged file.
type Loss struct {
	Kind   LossKind
	Metric window.Metric // empty if any metric may be affected
	Span   window.Span   // window.MinTime and window.MaxTime are open ends
}

// LossKind is the kind of data that a Loss concerns.
type LossKind string

// The kinds of Loss.
const (
	LossOfValues        LossKind = "values"        // results for the span may be wrong
	LossOfResolution    LossKind = "resolution"    // values remain, but only in wider buckets
	LossOfName          LossKind = "name"          // the metric or one of its nodes has a substitute name
	LossOfLiveness      LossKind = "liveness"      // idle series may appear absent
	LossOfGaps          LossKind = "gaps"          // rates may show a spike after a sender's outage
	LossOfDeletes       LossKind = "deletes"       // deleted values may return from Prometheus
	LossOfCheckpoints   LossKind = "checkpoints"   // the next point of each stream is only a baseline; the ledger of loads is empty
	LossOfPending       LossKind = "pending"       // samples of incomplete scrapes are missing
	LossOfDeduplication LossKind = "deduplication" // some producers and idempotency keys of the span are forgotten
	LossOfWrites        LossKind = "writes"        // writes that arrived in the span are missing, whatever their timestamps
)

// Rebuild writes everything that is readable in a damaged state file to a new file that passes
// VerifyFile, and returns the losses. The damaged file is only read, and must have no writer.
func Rebuild(ctx context.Context, damagedPath, newPath string) ([]Loss, error) {
	if _, err := os.Lstat(newPath); err == nil {
		return nil, fmt.Errorf("rebuild into %s: %w", newPath, os.ErrExist)
	}
	file, err := os.Open(damagedPath)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // the file was only read
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}

	losses, err := rebuildFrom(ctx, file, info.Size(), newPath)
	if err != nil {
		return nil, fmt.Errorf("rebuild %s: %w", damagedPath, err)
	}
	return losses, nil
}

// rebuildFrom is Rebuild for an open file.
func rebuildFrom(ctx context.Context, file io.ReaderAt, sizeBytes int64, newPath string) ([]Loss, error) {
	err := errors.New("it is not a state file, or its first two pages are destroyed")
	reader := &remainsReader{file: file}
	for _, source := range boltfile.FindRemains(reader, sizeBytes) {
		r := &rebuilder{ctx: ctx, source: source}
		run := func(into *boltfile.File) error {
			err := r.run(into)
			return cmp.Or(reader.systemErr, err)
		}

		var into *boltfile.File
		if into, err = boltfile.Rewrite(newPath, newPath+".rebuild", os.OpenFile, run); err == nil {
			return r.losses, into.Close()
		}
		if !errors.As(err, new(*DamagedError)) {
			break
		}
	}
	return nil, cmp.Or(reader.systemErr, err)
}

// remainsReader remembers a system error. boltfile.Remains skips each page that it cannot read, but such
// a page may be intact, and must not become a loss.
type remainsReader struct {
	file      io.ReaderAt
	systemErr error
}

func (r *remainsReader) ReadAt(p []byte, offset int64) (int, error) {
	n, err := r.file.ReadAt(p, offset)
	if fileops.IsSystemError(err) {
		r.systemErr = err
	}
	return n, err
}

// rebuilder copies the readable records of a damaged file, and then derives the missing ones. It keeps
// the records of all metrics in rowTx.metricRows. See "Rebuilding a damaged file" in DESIGN.md.
type rebuilder struct {
	*rowTx
	ctx    context.Context
	source *boltfile.Remains
	losses []Loss

	metrics          []*metric // by number
	hadArchive       bool
	archived         []archive.Numbered // the readable records of the archive, which the new file does not have
	uncommittedBytes int
	holesByTable     map[string]rows.Holes
	storedEnds       map[*metric][]rows.Ends // from the damaged file; nil if the metric's record is lost
	renamedNodes     rows.NodeSet
}

func (r *rebuilder) run(into *boltfile.File) error {
	tx, err := into.Begin(true)
	if err != nil {
		return err
	}
	r.rowTx = newRowTx(newCatalogue(), Cluster{}, state{}, state{})
	r.use(tx)
	defer func() { _ = r.writer.Tx.Rollback() }() // the last transaction only verifies
	if err := r.copyMeta(); err != nil {
		return err
	}
	r.acc = evaluate.GetAccumulator(r.cluster.Precision)
	defer evaluate.PutAccumulator(r.acc)
	for _, step := range []func() error{
		r.copyCatalogue, r.copyRows, r.copyArchivedSeries, r.finishRemovals, r.reconcileAndRecount,
		r.copyHistoryTables, r.copyProducers, r.copyMarks, r.copyArchivedLayouts, r.copyPendingList, r.writeState,
	} {
		if err := cmp.Or(step(), r.commit()); err != nil {
			return err
		}
	}
	v := verifier{ctx: r.ctx, stopSignal: new(stopSignal)}
	if err := v.check(r.writer.Tx, into.Disk); err != nil || len(v.Damaged) == 0 {
		return err
	}
	return v.Damaged[0]
}

// commit commits the transaction and begins the next one, which invalidates all tables and values.
func (r *rebuilder) commit() error {
	w, db := r.writer, r.writer.Tx.DB()
	if w.Err == nil && r.cluster.Format >= ClusterFormat7 {
		w.StartDigests()
	}
	if w.Err = cmp.Or(w.Err, r.ctx.Err()); w.Err != nil || w.Flush() != nil {
		return w.Err
	}
	if w.Err = w.Tx.Commit(); w.Err != nil {
		return w.Err
	}
	tx, err := db.Begin(true)
	w.Err = err
	if err == nil {
		r.use(tx)
		r.uncommittedBytes = 0
	}
	return err
}

func (r *rebuilder) commitIfDue(writtenBytes int) error {
	if r.uncommittedBytes += writtenBytes; r.uncommittedBytes < migrationTxBytes {
		return r.writer.Err
	}
	return r.commit()
}

// copyValues copies the readable values of a table that is not stored in blocks, and returns their number.
func (r *rebuilder) copyValues(table string) (count uint64, isIntact bool) {
	values, condition := rows.ReadableValues(r.source, table)
	for key, value := range values {
		if old, err := r.writer.Value(table, key); err == nil && old == nil { // a misplaced page may repeat a key
			count++
			r.writer.PutSealed(table, key, bytes.Clone(value))
		}
		if r.commitIfDue(len(key)+len(value)) != nil {
			break // the writer keeps the error
		}
	}
	return count, condition == rows.Intact
}

// copyMeta copies the records without which nothing else can be interpreted.
func (r *rebuilder) copyMeta() error {
	if _, isIntact := r.copyValues(rows.TableMeta); !isIntact {
		return newDamagedError(rows.TableMeta, "all", errors.New("the settings and the log position are unreadable"))
	}
	format, err := readFormat(r.writer.Tx)
	if err != nil {
		return err
	}
	if format.layout == layoutUnpacked {
		return errors.New("it has the table layout of release 0.2.0 or earlier")
	}
	if r.cluster, err = readCluster(r.writer.Tx); err != nil || r.cluster.ID == "" {
		return cmp.Or(err, ErrNotInitialised)
	}
	s, err := readState(r.writer.Tx)
	// The member builds totals and the archive, and repeats unfinished rollups by itself.
	s.numTotalSets, s.numTotals = 0, 0
	r.hadArchive = s.archive.exists()
	s.archive = archiveState{}
	r.writer.Put(rows.TableMeta, []byte(metaKeyFormat), appendFormat(nil, r.cluster.Format))

	clear(s.rollupProgress)
	r.tiers, r.fileState, r.newState = r.cluster.Tiers, s, s
	if r.source.IsPrevious {
		r.losses = append(r.losses, Loss{Kind: LossOfWrites, Span: window.Span{From: s.clockMs / 1000, To: window.MaxTime}})
	}
	return err
}

// copyCatalogue copies the metrics and nodes. Those whose record is lost keep their rows under a substitute name.
func (r *rebuilder) copyCatalogue() error {
	r.writer.Table(rows.TableMetrics)
	r.writer.Table(rows.TableNodes)
	r.copyValues(rows.TableMetrics)
	r.copyValues(rows.TableNodes)
	if err := r.copyArchivedMetrics(); err != nil {
		return err
	}

	r.storedEnds = make(map[*metric][]rows.Ends)
	for n := range r.newState.metricCount {
		row, err := readMetricRow(r.writer.Tx, n)
		m, _ := r.catalogue.ensureMetric(cmp.Or(row.Name, fmt.Sprint("lost_metric_", n)))
		for tier := 0; err == nil && tier < len(r.tiers); tier++ {
			r.storedEnds[m] = append(r.storedEnds[m], row.EndsOf(tier))
		}
		row.Name, row.Ends = m.name, make([]rows.Ends, len(r.tiers))
		r.metricRows[m] = &row
		r.metrics = append(r.metrics, m)
	}
	for n := range r.newState.nodeCount {
		key := rows.NumberKey(nil, n)
		id, err := readRecord(r.writer.Tx, rows.TableNodes, key, "node", rows.ParseNodeRow)
		if err != nil {
			id = fmt.Sprint("lost-node-", n)
			r.writer.Put(rows.TableNodes, key, []byte(id))
			r.renamedNodes.Add(n)
		}
		r.catalogue.ensureNode(id)
	}
	return nil
}

// copyRows copies the series counters and the sketch rows. It omits the rows of totals and unfinished rollups,
// and those that a retention rule has expired.
func (r *rebuilder) copyRows() error {
	r.holesByTable = make(map[string]rows.Holes)
	r.writer.CreateBlocks(rows.TableSeries)
	if err := r.copyBlocks(rows.TableSeries, func(rows.Key) bool { return true }); err != nil {
		return err
	}
	for tier, t := range r.tiers {
		tables := rows.TierTables(t.Width)
		for _, table := range tables {
			r.writer.CreateBlocks(table)
		}
		for _, table := range tables {
			isFleet := table != rows.NodeTable(t.Width)
			err := r.copyBlocks(table, func(k rows.Key) bool {
				start, ok := k.Start, true
				if isFleet {
					start, ok = r.fleetTable(tier).BucketOf(table, k)
				}
				isRolledUp, _ := r.isRolledUp(tier, start, k.Metric)
				ok = ok && isRolledUp && k.Metric < r.newState.metricCount && !r.fileState.maySweepRow(r.metrics[k.Metric], start)
				if ok && isFleet {
					r.metricRows[r.metrics[k.Metric]].Ends[tier].Extend(start)
				}
				return ok
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *rebuilder) copyBlocks(table string, keep func(rows.Key) bool) (err error) {
	r.holesByTable[table], err = rows.ReadBlocks(r.source, table, func(record rows.Record) error {
		if keep(record.Key) {
			r.writer.Blocks(table).Put(record.Key, record.Value)
		}
		return r.commitIfDue(len(record.Value))
	})
	return err
}

// finishRemovals completes the pending deletes and quarantines. Until then, the tiers of their metrics
// differ, and cannot replace each other's rows.
func (r *rebuilder) finishRemovals() error {
	if len(r.fileState.pendingRemovals) == 0 {
		return nil
	}
	isPending := func(metric uint32) bool {
		return anyRemovalAffects(r.fileState.pendingRemovals, func(n uint32) bool { return n == metric })
	}

	cutoffs := retentionCutoffs{nodeRows: slices.Clone(r.fileState.cutoffs.nodeRows), fleetRows: r.fileState.cutoffs.fleetRows}
	for _, pending := range r.fileState.pendingRemovals {
		for tier, cutoff := range pending.cutoffs.nodeRows {
			cutoffs.nodeRows[tier] = min(cutoffs.nodeRows[tier], cutoff)
		}
	}
	if err := r.withCutoffs(cutoffs, (&reconciler{rebuilder: r, includes: isPending}).run); err != nil {
		return err
	}

	r.newState.pendingRemovals = nil
	err := cmp.Or((&remover{rowTx: r.rowTx}).executeRemovals(math.MaxInt), r.writeCounters())
	r.seriesChanges = nil
	return err
}

// reconcileAndRecount repairs the rows and counters of all metrics. The member continues an unfinished command,
// so the metrics that it has yet to reach are repaired as of its entry.
func (r *rebuilder) reconcileAndRecount() error {
	repair := func(includes func(metric uint32) bool) error {
		if err := (&reconciler{rebuilder: r, includes: includes, comparesTiers: true}).run(); err != nil {
			return err
		}
		return r.recount(includes)
	}

	var repaired rows.NodeSet
	for _, u := range r.fileState.unfinishedRemovals {
		run := newRemovalRun(u.removalCommand, nil)
		var awaited rows.NodeSet
		for _, m := range r.metrics {
			if u.awaits(m.number) && run.takesValuesOf(m) {
				awaited.Add(m.number)
				repaired.Add(m.number)
			}
		}

		if err := r.withCutoffs(u.tierCutoffs, func() error { return repair(awaited.Has) }); err != nil {
			return err
		}
	}
	return repair(func(metric uint32) bool { return !repaired.Has(metric) })
}

// withCutoffs calls fn as if the file had earlier retention cutoffs. A delete, quarantine or release reads the
// rows that were retained at its entry, and the file keeps them until it ends.
func (r *rebuilder) withCutoffs(earlier retentionCutoffs, fn func() error) error {
	current := r.fileState.cutoffs
	defer func() { r.fileState.cutoffs = current }()

	r.fileState.cutoffs = earlier
	return fn()
}

func (r *rebuilder) copyHistoryTables() error {
	copyTable := func(table string, kind LossKind, want uint64) uint64 {
		if want == 0 {
			return 0
		}
		count, isIntact := r.copyValues(table)
		if !isIntact || count != want {
			r.addLossUntil(kind, r.newState.clockMs)
		}
		return count
	}
	r.newState.livenessRowCount = copyTable(rows.TableLiveness, LossOfLiveness, r.newState.livenessRowCount)
	r.newState.gapRowCount = copyTable(rows.TableGaps, LossOfGaps, r.newState.gapRowCount)
	r.newState.deleteRowCount = copyTable(rows.TableDeletes, LossOfDeletes, r.newState.deleteRowCount)
	return nil
}

// copyProducers copies the readable producers, unless they may be outdated and would admit a retry.
func (r *rebuilder) copyProducers() error {
	values, condition := rows.ReadableValues(r.source, rows.TableProducers)
	table, isComplete := dedup.ReadRemains(values)
	if condition == rows.Outdated || condition == rows.Incomplete && isComplete {
		table = dedup.NewTable()
	}
	dedup.NewStored(table).Write(r.writer)
	if condition != rows.Intact || !isComplete {
		r.newState.noteLostProducers()
		r.addLossUntil(LossOfDeduplication, r.newState.clockMs)
	}
	return nil
}

// copyMarks copies the marks if they are intact. Otherwise it keeps the readable layout records, evicts all streams,
// and sets the watermark after every point that may have been counted. It then also drops the whole ledger of loads, because
// the record of a file must agree with its covers.
func (r *rebuilder) copyMarks() error {
	s := &r.newState
	if r.cluster.Format.separatesLayouts() {
		marks.SeparateLayouts(r.writer)
	}
	if s.markCount == 0 {
		return nil
	}

	tables := marks.TablesOf(r.writer.Tx)
	var remains marks.Remains
	isIntact := true
	for _, table := range tables.All() {
		values, condition := rows.ReadableValues(r.source, table)
		remains.Add(table, values)
		isIntact = isIntact && condition == rows.Intact
	}

	if isIntact && remains.Count == s.markCount {
		for _, table := range tables.All() {
			r.copyValues(table)
		}
		return nil
	}

	watermark := marks.Watermark{NewestPointMs: s.clockMs, LastChangeMs: s.clockMs}
	for _, row := range r.metricRows { // a sender's clock may be ahead
		watermark.NewestPointMs = max(watermark.NewestPointMs, 1000*row.Span(r.tiers.Base()).To)
	}
	watermark.Write(r.writer)
	r.addLossUntil(LossOfCheckpoints, watermark.NewestPointMs)

	for key, value := range remains.Layouts {
		r.writer.Put(tables.Layouts(), key[:], value)
	}
	s.markCount = uint32(len(remains.Layouts)) + 1
	return nil
}

// copyPendingList copies the list only if it is whole, because its records refer to each other.
func (r *rebuilder) copyPendingList() error {
	s := &r.newState
	if s.pendingRowCount == 0 {
		return nil
	}

	count, isIntact := r.copyValues(rows.TablePending)
	if !isIntact || count != uint64(s.pendingRowCount) {
		pendingList(nil).write(r.writer)
		s.pendingRowCount = 0
		r.addLossUntil(LossOfPending, s.clockMs)
	}
	return nil
}

func (r *rebuilder) writeState() error {
	r.writer.Put(rows.TableMeta, []byte(metaKeyState), r.newState.append(nil))
	return nil
}

func (r *rebuilder) addLossUntil(kind LossKind, ms int64) {
	r.losses = append(r.losses, Loss{Kind: kind, Span: window.Span{From: window.MinTime, To: ms/1000 + 1}})
}
