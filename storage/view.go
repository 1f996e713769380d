package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// view is a consistent snapshot of the state at one log index: a read transaction, plus the lengths
// of both heads. It keeps the file open until it is closed.
type view struct {
	*stopSignal
	openViews *readerSet[*view]
	headLock  sync.Locker // excludes Apply, which appends to the current head

	file          *boltfile.File
	tx            *bbolt.Tx
	fileState     state  // state stored in the read transaction
	appliedState  state  // in-memory state when the heads were captured
	index         uint64 // log index of the snapshot
	snapshotState *state // points to fileState or appliedState, whichever has the higher log index
	cluster       Cluster
	catalogue     *catalogue
	selection     *metricSelection // metrics for which the snapshot was opened; nil means all metrics
	metrics       []*metric        // includes every metric of the snapshot, and maybe later ones
	nodes         index.NodeIDs    // includes every node of the snapshot, and maybe later ones

	heads [2]headView // the frozen head, then the current head

	rowReader *rows.Reader // reads the row tables of tx
}

// headView is a snapshot of one head. It is empty if the read transaction already contains the
// head.
type headView struct {
	head       *head
	lastIndex  uint64 // log index of the head's last entry
	deltaCount uint32
	liveness   livenessLog
	gaps       []rows.Gap
}

// openView opens a snapshot for the metrics of a selection, or for all metrics if c is nil. Its
// cost does not depend on the number of metrics. If a delete of a selected metric is pending,
// openView flushes until it is done.
//
// Three steps make the snapshot consistent without holding a lock throughout:
//
//  1. Capture the heads.
//  2. Begin the read transaction.
//  3. Drop each head that a flush has committed in between, because the transaction has its data.
func (db *DB) openView(ctx context.Context, c *metricSelection) (*view, error) {
	return db.openViewAndCapture(ctx, c, func() {})
}

// openViewAndCapture is openView, and calls capture with DB.mu held whenever it captures the heads.
func (db *DB) openViewAndCapture(ctx context.Context, c *metricSelection, capture func()) (*view, error) {
	for {
		v := &view{stopSignal: &db.stopSignal, openViews: &db.openViews, headLock: db.mu.RLocker(), selection: c}
		err := db.captureHeads(v, capture)
		if err == nil {
			db.callViewHook()
			err = v.beginTxAndDropFlushedHeads(db.callViewHook)
		}
		if err == nil {
			return v, nil
		}
		if v.close(); !errors.Is(err, errRemovalPending) {
			return nil, err
		}
		if err := db.Flush(ctx); err != nil {
			return nil, fmt.Errorf("wait for a delete: %w", err)
		}
	}
}

// captureHeads acquires the file for a view, and records the current length of both heads.
func (db *DB) captureHeads(v *view, capture func()) (err error) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if v.file, err = db.acquireFileLocked(); err != nil {
		return err
	}
	if db.cluster.ID == "" {
		return ErrNotInitialised
	}
	if v.selection != nil {
		db.catalogue.findCandidates(v.selection)
	}
	if db.hasPendingRemoval(v.metricFilter()) {
		return errRemovalPending
	}
	v.cluster, v.catalogue, v.appliedState = db.cluster, db.catalogue, db.appliedState
	if h := db.frozenHead; h != nil {
		v.heads[0] = headView{h, h.stateAtFreeze.index, h.deltaCount, h.liveness, h.gaps}
	}
	h := db.currentHead
	v.heads[1] = headView{h, db.appliedState.index, h.deltaCount, h.liveness, h.gaps}
	capture()
	return nil
}

func (db *DB) callViewHook() {
	if db.testHookOpenView != nil {
		db.testHookOpenView()
	}
}

// beginTxAndDropFlushedHeads begins the read transaction and drops the heads that it already
// contains.
func (v *view) beginTxAndDropFlushedHeads(testHook func()) error {
	if err := fileops.Guard(func() error { return v.beginTx(testHook) }); err != nil {
		return err
	}
	for i := range v.heads {
		if v.heads[i].lastIndex <= v.fileState.index {
			v.heads[i] = headView{lastIndex: v.heads[i].lastIndex}
		}
	}
	v.snapshotState = &v.appliedState
	if v.fileState.index > v.appliedState.index {
		v.snapshotState = &v.fileState
	}
	v.index = v.snapshotState.index
	// Copy the catalogue's lists only now. The transaction may contain metrics and nodes that were
	// added after the heads were captured.
	if v.selection != nil && v.snapshotState == &v.fileState {
		v.catalogue.findCandidates(v.selection)
	}
	v.metrics, v.nodes = v.catalogue.names()
	// The file may have a pending delete that was not yet known when the heads were captured.
	if anyRemovalAffects(v.fileState.pendingRemovals, v.metricFilter()) {
		return errRemovalPending
	}
	return nil
}

func (v *view) beginTx(testHook func()) error {
	var err error
	if v.tx, err = v.file.Begin(false); err != nil {
		return err
	}
	v.rowReader = &rows.Reader{Tx: v.tx}
	v.openViews.add(v)
	testHook()
	v.fileState, err = readState(v.tx)
	return err
}

// metricFilter returns a predicate for the metrics that the reader depends on, or nil for all.
func (v *view) metricFilter() func(uint32) bool {
	if v.selection == nil {
		return nil
	}
	return v.selection.dependsOnMetric
}

func (v *view) close() {
	if v.tx != nil {
		// Rollback fails only if the transaction has already ended.
		_ = v.tx.Rollback()
		v.tx = nil
		v.openViews.remove(v)
	}
	if v.file != nil {
		v.file.Release()
		v.file = nil
	}
}

// headBuckets returns the head buckets of a metric, oldest first. Buckets with the same start, from
// different heads, are adjacent. DB.mu must not be held.
func (v *view) headBuckets(number uint32) []bucketView {
	if v.heads[0].deltaCount == 0 && v.heads[1].deltaCount == 0 {
		return nil
	}
	var headBuckets []bucketView
	v.headLock.Lock()
	for _, h := range v.heads {
		if h.deltaCount > 0 {
			headBuckets = h.head.appendBucketViews(headBuckets, number, h.deltaCount)
		}
	}
	v.headLock.Unlock()
	slices.SortStableFunc(headBuckets, func(a, b bucketView) int { return cmp.Compare(a.start, b.start) })
	return headBuckets
}

// seriesTable returns the counters of the series in the file.
func (v *view) seriesTable() rows.Series { return v.rowReader.Series(v.fileState.nodeCount) }

// baseFleetRow returns the stored fleet row of a base bucket; its sketch is nil if there is no row.
// record is the metric's stored catalogue record.
func (v *view) baseFleetRow(m *metric, record *rows.MetricRow, start int64) (rows.FleetRow, error) {
	bucket := v.cluster.Tiers.Base().Bucket(start)
	if record.EndsOf(0).Clip(window.Span{From: start, To: start + 1}).Empty() {
		return rows.FleetRow{}, nil
	}
	row, err := v.rowReader.Fleet(bucket.Width).Get(m.number, start)
	if err != nil {
		return row, newDamagedError(rows.FleetTable(bucket.Width), describeRow(m.name, window.AllNodes, bucket), err)
	}
	return row, nil
}

// storedMetricRow returns the stored catalogue record of a metric, or an empty record if the metric
// has not been flushed yet.
func (v *view) storedMetricRow(m *metric) (rows.MetricRow, error) {
	if !v.fileState.hasMetricRecord(m.number) {
		return rows.MetricRow{Name: m.name}, nil
	}
	return readMetricRow(v.tx, m.number)
}
