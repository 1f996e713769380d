package storage

import (
	"errors"
	"log/slog"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// defaultRowsPerTx is how many rows one transaction may roll up, delete or expire. A larger
	// value works off a backlog in fewer transactions, but each takes longer and needs more memory.
	//
	// It also sets the budget for all transactions of a flush: defaultRowsPerTx, plus twice the
	// number of rows that the flush wrote.
	defaultRowsPerTx = 1 << 16

	// smallHeadRows is the largest flush, in rows, that shares its transaction with maintenance.
	// That maintenance is limited to smallHeadRows rows too. A small store thus needs only one
	// transaction per flush. A larger flush commits first, which releases the head's memory sooner.
	smallHeadRows = 1 << 12

	// maxRollupLagSeconds is how far, in seconds, rollups may lag the log clock while the head is
	// filling up quickly. The lag affects only query speed, because queries read finer rows
	// instead.
	maxRollupLagSeconds = 600
)

// flusher writes heads to a state file, and maintains the file's rows. It keeps in memory those records
// of the file that the next transaction needs. It is not safe for concurrent use, and is unusable after
// an error.
type flusher struct {
	catalogue *catalogue
	log       *slog.Logger
	onDamage  func(error) // receives the corrupt rows that maintenance skips

	state           state
	cluster         Cluster
	raftConfigIndex uint64
	producers       *dedup.Stored
	totalSets       totalSetRecords
	liveness        livenessWriter
	gaps            gapWriter
	sweep           *ruleSweep // nil if none is running

	hasMaintenanceBacklog bool  // the last transaction left work, such as rollups or expiry
	rowBudget             int   // rows that maintenance may still process before the next flush
	nextRollupAt          int64 // log clock, in seconds, at which the next rollup is due
	corruptionLogged      bool  // a corrupt row is logged only once
	// oldestFlushedRowByTier holds, per tier, the time of the oldest unpacked fleet row that the
	// last flush wrote; see rows.Fleet.OldestRecent. More rows may arrive from that time on, so
	// packing should stop before it.
	oldestFlushedRowByTier []int64
}

func newFlusher(l *loadedFile, log *slog.Logger) *flusher {
	return &flusher{
		catalogue: l.catalogue, log: log, state: l.state, cluster: l.cluster, raftConfigIndex: l.raftConfig.index,
		producers: l.storedProducers, totalSets: totalSetRecords{l.totalSets, make(map[uint32]*storedTotalSet)},
		hasMaintenanceBacklog: len(l.state.pendingRemovals) > 0,
	}
}

// isUpToDate reports whether the file has the given entry and Raft configuration, and needs no maintenance.
func (f *flusher) isUpToDate(index, raftConfigIndex uint64) bool {
	return index == f.state.index && raftConfigIndex == f.raftConfigIndex && !f.hasMaintenanceBacklog
}

// writeHead writes a frozen head in one transaction, and renews the budget for maintenance. Everything it
// stores is as of the head's last entry. beforeCommit is a test hook, and may be nil.
func (f *flusher) writeHead(file *boltfile.File, h *head, rowsPerTx int, beforeCommit func()) (rowCounts, error) {
	f.rowBudget = rowsPerTx
	return f.commit(file, &flushTx{frozenHead: h, beforeCommit: beforeCommit})
}

// canMaintain reports whether there is maintenance work, and a budget for it.
func (f *flusher) canMaintain() bool { return f.hasMaintenanceBacklog && f.rowBudget > 0 }

// maintain runs one transaction of rollups, packing, deletes and expiry.
func (f *flusher) maintain(file *boltfile.File, rowsPerTx int) (rowCounts, error) {
	empty := &head{stateAtFreeze: f.state, cluster: f.cluster, raftConfig: raftConfiguration{index: f.raftConfigIndex}}
	return f.commit(file, &flushTx{frozenHead: empty, isMaintenance: true, txRowBudget: min(f.rowBudget, max(1, rowsPerTx))})
}

func (f *flusher) commit(file *boltfile.File, tx *flushTx) (rowCounts, error) {
	h := tx.frozenHead
	tx.flusher, tx.rowTx = f, newRowTx(f.catalogue, h.cluster, f.state, h.stateAtFreeze)
	f.hasMaintenanceBacklog, f.nextRollupAt = false, math.MaxInt64
	if err := tx.update(file, tx.write); err != nil {
		return rowCounts{}, err
	}
	f.state, f.cluster, f.raftConfigIndex = tx.newState, h.cluster, h.raftConfig.index
	f.totalSets.commit()
	spent := tx.rowsRolledUp + tx.rowsPacked + tx.rowsDropped + tx.rowsScanned
	if tx.isMaintenance {
		spent = max(1, spent) // so that maintenance ends even without progress
	}
	f.rowBudget -= spent
	return tx.rowCounts, nil
}

// newTotalsBuilder prepares one transaction of the totals builder. It returns nil if nothing can be built.
func (f *flusher) newTotalsBuilder(rowsPerTx int) *totalsBuilder {
	// During a delete or a partial rollup, the source rows are not final.
	isRemoving := len(f.state.pendingRemovals)+len(f.state.unfinishedRemovals) > 0
	partial := slices.ContainsFunc(f.state.rollupProgress, func(p rows.SeriesKey) bool { return p != rows.SeriesKey{} })
	if partial || isRemoving || len(f.totalSets.pending()) == 0 {
		return nil
	}
	tx := newRowTx(f.catalogue, f.cluster, f.state, f.state)
	return &totalsBuilder{rowTx: tx, totalSets: &f.totalSets, onDamage: f.reportCorruption, rowsPerTx: rowsPerTx}
}

// reportCorruption reports a corrupt row that maintenance has found. Only the first is logged.
func (f *flusher) reportCorruption(err error) {
	f.onDamage(err)
	if !f.corruptionLogged {
		f.corruptionLogged = true
		f.log.Error("a damaged row cannot be rolled up, packed or added to a total", "error", err)
	}
}

// flushTx is one transaction of a flusher. It writes a frozen head, rolls up due buckets, packs finished
// fleet rows for faster range reads, and drops expired rows.
type flushTx struct {
	*rowTx
	flusher       *flusher
	frozenHead    *head
	isMaintenance bool // the head is empty: the transaction only maintains stored rows
	txRowBudget   int  // number of rows that rollups, deletes and expiry may process
	beforeCommit  func()
}

func (f *flushTx) write() error {
	h := f.frozenHead
	if err := f.restoreRecalled(h); err != nil {
		return err
	}
	if f.cluster.ID != "" {
		if err := f.writeTiers(); err != nil {
			return err
		}
	}
	if err := f.flusher.liveness.write(f.rowTx, h.liveness); err != nil {
		return err
	}
	if err := f.flusher.gaps.write(f.rowTx, h); err != nil {
		return err
	}
	for _, r := range h.deletes {
		f.writer.Put(rows.TableDeletes, r.key(), r.append(nil))
	}
	f.writeNewCatalogueNames()
	f.flusher.totalSets.write(f.writer)
	if !f.isMaintenance {
		f.flusher.producers.Replay(h.producerChanges, f.newState.expiryClockMs)
		f.flusher.producers.Write(f.writer)
		f.newState.pendingList.write(f.writer)
	}
	if f.cluster.Format.separatesLayouts() { // in the transaction that stores the format
		marks.SeparateLayouts(f.writer)
	}
	h.changedMarks.Write(f.writer, f.newState.markCount, func(i int) { f.yielder.maybeYield(i, deltasPerYield) })
	f.rowsWritten += h.changedMarks.Len()
	f.writeMeta()
	if f.beforeCommit != nil {
		f.beforeCommit()
	}
	return nil
}

// writeTiers writes the rows of all tiers: it merges the head's deltas into the stored rows, rolls
// up due buckets, packs finished fleet rows, and drops expired rows.
func (f *flushTx) writeTiers() error {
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
	remover := &remover{rowTx: f.rowTx, totalSets: &f.flusher.totalSets}
	for _, c := range f.frozenHead.segmentsBeforeRemovals {
		if err := f.writeRows(c.bucketsByMetric, &f.fileState, remover.applyRemovalsBeforeWrite); err != nil {
			return err
		}
		if err := remover.planRemovals(c.run, c.removals); err != nil {
			return err
		}
	}
	if err := f.writeRows(f.frozenHead.bucketsByMetric, &f.fileState, remover.applyRemovalsBeforeWrite); err != nil {
		return err
	}
	if !f.isMaintenance {
		f.flusher.rowBudget += 2 * f.rowsWritten
		if f.rowsWritten <= smallHeadRows {
			f.txRowBudget = min(f.flusher.rowBudget, smallHeadRows)
		}
	}
	// After a large write, txRowBudget is 0, so deletes and expiry wait for a later transaction.
	// They would be slow in this one: bbolt splits pages only at commit, and each delete from an
	// oversized page shifts all later rows.
	if err := remover.executeRemovals(f.txRowBudget); err != nil {
		return err
	}
	if err := remover.executeExcessRemovals(); err != nil {
		return err
	}
	noRemovals := len(f.fileState.pendingRemovals) == 0
	f.flusher.hasMaintenanceBacklog = !noRemovals
	if noRemovals { // rollups and expiry wait until no delete or quarantine is pending
		if err := f.rollUpDueBuckets(); err != nil {
			return err
		}
	}
	f.newState.rolledUpUntil, f.newState.rollupProgress = f.fileState.rolledUpUntil, f.fileState.rollupProgress
	f.newState.pendingRemovals = f.fileState.pendingRemovals
	if noRemovals {
		f.packCompletedFleetRows()
	}
	// The later steps of a command need the rows that were retained at its entry.
	if noRemovals && len(f.newState.unfinishedRemovals) == 0 {
		f.dropExpiredRows()
		if err := f.sweepExpiredNames(); err != nil {
			return err
		}
	}
	return f.writeCounters()
}

// prepareTotalRecords prepares the catalogue records for totals that are new, or that were switched
// on or off, in the frozen head.
func (f *flushTx) prepareTotalRecords() error {
	for _, g := range f.frozenHead.changedTotalSets {
		record := f.flusher.totalSets.edit(g)
		// only planTotals switches sets on or off, so no lock is needed
		record.Retired = g.isSwitchedOff()
		record.Unbuilt = allTime
		if f.archive != nil {
			f.putTotalSummaries(f.catalogue.totalsOf(g))
		}
	}
	for n := f.fileState.numTotals; n < f.newState.numTotals; n++ {
		if _, err := f.metricRow(f.catalogue.metricByNumber(rows.FirstTotal + n)); err != nil {
			return err
		}
	}
	return nil
}

// rollUpDueBuckets rolls up the buckets that are due, building each tier from the next finer one.
// It takes the time from the frozen head's log clock. Once the transaction's row budget is used up,
// it leaves the rest to the next transaction. state.rolledUpUntil records only completed buckets.
//
// A corrupt row stays in place, and queries that read it report the error. Later buckets are
// neither rolled up nor dropped until the file is replaced.
func (f *flushTx) rollUpDueBuckets() error {
	for tier := 1; tier < len(f.tiers); tier++ {
		w := f.tiers[tier].Width
		for target := f.rollupTargetTime(tier); f.fileState.rolledUpUntil[tier] < target; {
			if f.rowsRolledUp >= f.txRowBudget {
				f.flusher.hasMaintenanceBacklog = true
				return nil
			}
			if err := f.runRollupStep(tier, target, f.txRowBudget-f.rowsRolledUp); err != nil {
				return f.logAndIgnoreCorruption(err)
			}
		}
		start, ok, err := f.nextBucketStart(tier-1, f.fileState.rolledUpUntil[tier])
		if err != nil {
			return f.logAndIgnoreCorruption(err)
		}
		if ok {
			f.flusher.nextRollupAt = min(f.flusher.nextRollupAt, w.Floor(start)+int64(w)+int64(window.SealGrace.Seconds()))
		}
	}
	return f.writer.Err
}

// logAndIgnoreCorruption logs and suppresses a *DamagedError. It returns any other error.
func (f *flushTx) logAndIgnoreCorruption(err error) error {
	if !errors.As(err, new(*DamagedError)) {
		return err
	}
	f.flusher.reportCorruption(err)
	return f.writer.Err
}

// rollupTargetTime returns the time up to which a tier should be rolled up.
func (f *flushTx) rollupTargetTime(tier int) int64 {
	target := f.tiers.Sealed(f.newState.clockMs / 1000)[tier]
	w := f.tiers[tier].Width
	if f.fileState.rollupProgress[tier] != (rows.SeriesKey{}) {
		// Finish a partly rolled-up bucket even if the clock was rewound, because the totals
		// builder waits for it.
		target = max(target, w.Floor(f.fileState.rolledUpUntil[tier])+int64(w))
	}
	if tier > 1 {
		target = min(target, f.tiers[tier].Width.Floor(f.fileState.rolledUpUntil[tier-1]))
	}
	return target
}

// maxPackDelaySeconds limits how long late fleet rows can postpone packing, which regroups a
// completed span's rows by metric. A row that arrives after packing forces a rewrite, which leaves
// a page less full. Prometheus sends at most two hours of backlog after an outage. A longer delay
// would cost queries more seeks.
const maxPackDelaySeconds = 2 * 3600

// packCompletedFleetRows moves the fleet rows of finished spans from the recent table, which is
// ordered by time, to the packed table, which keeps a metric's rows together. It stays within the
// transaction's row budget, and stops at a corrupt block.
func (f *flushTx) packCompletedFleetRows() {
	d := f.flusher
	if !f.isMaintenance || d.oldestFlushedRowByTier == nil {
		d.oldestFlushedRowByTier = make([]int64, len(f.tiers))
		for tier := range f.tiers {
			d.oldestFlushedRowByTier[tier] = f.fleetTable(tier).OldestRecent
		}
	}
	for tier, t := range f.tiers {
		closed := f.newState.lateDataCutoff(tier)
		abandoned := closed - maxPackDelaySeconds
		upTo := min(closed, max(abandoned, d.oldestFlushedRowByTier[tier]))
		moved, done, err := f.fleetTable(tier).Pack(abandoned, upTo, f.txRowBudget-f.rowsPacked)
		f.rowsPacked += moved
		if err != nil {
			f.flusher.reportCorruption(newDamagedError(rows.RecentTable(t.Width), "rows to be packed", err))
		} else if !done {
			f.flusher.hasMaintenanceBacklog = true
		}
	}
}

// dropExpiredRows deletes rows that have expired and are rolled up, oldest first, within the
// transaction's row budget.
func (f *flushTx) dropExpiredRows() {
	nodes, fleets := f.newState.rowDropCutoffs(nodeRows), f.newState.rowDropCutoffs(fleetRows)
	note := func(n int, done bool) {
		f.rowsDropped += n
		f.flusher.hasMaintenanceBacklog = f.flusher.hasMaintenanceBacklog || !done
	}
	for tier := range f.tiers {
		if nodes[tier] > window.MinTime {
			note(f.nodeRows(tier).Drop(math.MinInt64, nodes[tier], f.txRowBudget-f.rowsDropped))
		}
		if fleets[tier] > window.MinTime {
			note(f.fleetTable(tier).Drop(fleets[tier], f.txRowBudget-f.rowsDropped))
		}
	}
}

// writeNewCatalogueNames stores the head's new nodes, and its new metrics that have only liveness
// reports. Metrics with values were stored with their counters.
func (f *flushTx) writeNewCatalogueNames() {
	for n := f.fileState.metricCount; n < f.newState.metricCount; n++ {
		if m := f.catalogue.metricByNumber(n); f.metricRows[m] == nil {
			row := rows.MetricRow{Name: m.name, Ends: make([]rows.Ends, len(f.tiers))}
			f.writer.Put(rows.TableMetrics, rows.NumberKey(nil, n), row.Append(nil))
		}
	}

	for n := f.fileState.nodeCount; n < f.newState.nodeCount; n++ {
		f.writer.Insert(rows.TableNodes, rows.NumberKey(nil, n), []byte(f.view.nodes.ID(n)))
	}
}

func (f *flushTx) writeMeta() {
	d := f.flusher
	f.writer.Put(rows.TableMeta, []byte(metaKeyState), f.newState.append(nil))
	if f.cluster.ID != "" && !f.cluster.equal(d.cluster) {
		f.writer.Put(rows.TableMeta, []byte(metaKeyCluster), f.cluster.append(nil))
		f.writer.Put(rows.TableMeta, []byte(metaKeyFormat), formatOf(f.cluster.Format, &f.newState).append(nil))
	}
	if f.frozenHead.raftConfig.index != d.raftConfigIndex {
		f.writer.Put(rows.TableMeta, []byte(metaKeyConfiguration), f.frozenHead.raftConfig.append(nil))
	}
}

// FlushInfo describes a committed flush.
type FlushInfo struct {
	Took time.Duration
	// Bytes is the in-memory size of the flushed head.
	Bytes int64
	// RowsWritten counts the rows written, RowsRolledUp the rows read by rollups, and RowsDropped
	// the rows deleted by expiry or by deletes.
	RowsWritten, RowsRolledUp, RowsDropped int
}

// flushCounters counts flushes, rows and compactions since Open.
type flushCounters struct {
	flushes, bytesWritten, rowsWritten, rowsRolledUp, rowsDropped, compactions atomic.Uint64
}

func (t *flushCounters) recordFlush(i FlushInfo) {
	t.flushes.Add(1)
	t.bytesWritten.Add(uint64(i.Bytes))
	t.rowsWritten.Add(uint64(i.RowsWritten))
	t.rowsRolledUp.Add(uint64(i.RowsRolledUp))
	t.rowsDropped.Add(uint64(i.RowsDropped))
}
