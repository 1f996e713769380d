package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// view is a consistent snapshot of the state at one log index: a read transaction, plus the lengths
// of both heads. It keeps the file open until it is closed.
type view struct {
	db            *DB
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

	// encodedProducers is the encoded deduplication table when the heads were captured. Only
	// openViewWithProducers sets it.
	encodedProducers []byte
	marks            []marks.Record // set only by openViewWithProducers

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
// 1. Capture the heads. 2. Begin the read transaction. 3. Drop each head that a flush has committed
// in between, because the transaction has its data.
func (db *DB) openView(ctx context.Context, c *metricSelection) (*view, error) {
	for {
		v := &view{db: db, selection: c}
		db.mu.RLock()
		err := v.captureHeads()
		db.mu.RUnlock()
		if err == nil {
			v.callViewHook()
			err = v.beginTxAndDropFlushedHeads()
		}
		switch {
		case err == nil:
			return v, nil
		case !errors.Is(err, errRemovalPending):
			return nil, err
		}
		if err := db.Flush(ctx); err != nil {
			return nil, fmt.Errorf("wait for a delete: %w", err)
		}
	}
}

// openViewWithProducers opens a snapshot for all metrics. It also captures the deduplication table
// and the marks at the snapshot's index.
func (db *DB) openViewWithProducers(ctx context.Context) (*view, error) {
	for {
		v := &view{db: db}
		db.mu.RLock()
		err := v.captureHeads()
		if err == nil {
			v.encodedProducers, v.marks = db.producers.Append(nil, db.appliedState.expiryClockMs), db.marks.Unexpired(db.markExpiryClockMs())
		}
		db.mu.RUnlock()
		if err == nil {
			v.callViewHook()
			err = v.beginTxAndDropFlushedHeads()
		}
		if err == nil {
			err = v.checkAborted(ctx)
		}
		if err != nil {
			v.close()
			if errors.Is(err, errRemovalPending) {
				err = db.waitForRemovals(ctx, nil)
			}
			if err != nil {
				return nil, err
			}
			continue
		}
		if v.fileState.index <= v.appliedState.index {
			return v, nil
		}
		v.close() // a flush of later entries committed in between; retry
	}
}

// beginTxAndDropFlushedHeads begins the read transaction and drops the heads that it already
// contains.
func (v *view) beginTxAndDropFlushedHeads() error {
	if err := fileops.Guard(v.beginTx); err != nil {
		v.close()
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
		v.close()
		return errRemovalPending
	}
	return nil
}

// captureHeads records the current length of both heads and acquires the file. DB.mu is held.
func (v *view) captureHeads() error {
	db, c := v.db, v.selection
	if err := db.checkUsable(); err != nil {
		return err
	}
	if db.cluster.ID == "" {
		return ErrNotInitialised
	}
	if c != nil {
		db.catalogue.findCandidates(c)
	}
	if db.hasPendingRemoval(v.metricFilter()) {
		return errRemovalPending
	}
	if !db.file.Acquire() {
		return ErrClosed
	}
	v.file, v.cluster, v.catalogue, v.appliedState, v.index = db.file, db.cluster, db.catalogue, db.appliedState, db.appliedState.index
	if h := db.frozenHead; h != nil {
		v.heads[0] = headView{h, h.stateAtFreeze.index, h.deltaCount, h.liveness, h.gaps}
	}
	v.heads[1] = headView{db.currentHead, db.appliedState.index, db.currentHead.deltaCount, db.currentHead.liveness, db.currentHead.gaps}
	return nil
}

func (v *view) beginTx() error {
	var err error
	if v.tx, err = v.file.Begin(false); err != nil {
		return err
	}
	v.rowReader = &rows.Reader{Tx: v.tx}
	v.db.openViews.add(v)
	v.callViewHook()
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

func (v *view) callViewHook() {
	if v.db.testHookOpenView != nil {
		v.db.testHookOpenView()
	}
}

func (v *view) close() {
	if v.tx != nil {
		// Rollback fails only if the transaction has already ended.
		_ = v.tx.Rollback()
		v.tx = nil
		v.db.openViews.remove(v)
	}
	if v.file != nil {
		v.file.Release()
		v.file = nil
	}
}

// checkAborted returns an error if ctx is done or the DB has stopped.
func (v *view) checkAborted(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-v.db.stopped:
		return v.db.stoppedError()
	default:
		return nil
	}
}

// headBuckets returns the head buckets of a metric, oldest first. Buckets with the same start, from
// different heads, are adjacent. DB.mu must not be held.
func (v *view) headBuckets(number uint32) []bucketView {
	if v.heads[0].deltaCount == 0 && v.heads[1].deltaCount == 0 {
		return nil
	}
	var headBuckets []bucketView
	v.db.mu.RLock()
	for _, h := range v.heads {
		if h.deltaCount > 0 {
			headBuckets = h.head.appendBucketViews(headBuckets, number, h.deltaCount)
		}
	}
	v.db.mu.RUnlock()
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
