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
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// view is the state at one index: a read transaction, and how long the deltas
// of both heads were. It holds the file open and is to be closed.
type view struct {
	db           *DB
	handle       *boltfile.File
	tx           *bbolt.Tx
	fileState    state  // of the transaction
	liveState    state  // when the heads were taken
	index        uint64 // that the view shows
	visibleState *state // at that index: file or live
	cluster      Cluster
	catalogue    *catalogue
	selection    *selection // what it is a view of; nil for everything
	metrics      []*metric  // at least those of the view
	nodes        nodeIDs    // likewise

	// table is that of the producers when the heads were taken, encoded. Only
	// begin with producers sets it.
	producers []byte
	marks     []markRecord // likewise

	heads [2]headView // the flushing and the current one, oldest first

	rows *rows.Reader // of tx
}

// headView is one head as of the view. A head that the transaction holds has no deltas.
type headView struct {
	head      *head
	lastIndex uint64 // index of its last entry
	deltas    uint32
	liveness  livenessLog
}

// openView takes a view for the metrics of a selection, or for all when c is nil. Its cost
// does not depend on their number.
//
// The order makes it consistent without a lock: first the heads, then the
// transaction, then away with each head that the transaction already holds. A
// flush that commits in between is seen as a whole, in the file.
//
// Who asks for metrics of which a delete is under way waits for it, and helps.
func (db *DB) openView(ctx context.Context, c *selection) (*view, error) {
	for {
		v := &view{db: db, selection: c}
		db.mu.RLock()
		err := v.captureHeads()
		db.mu.RUnlock()
		if err == nil {
			v.callViewHook()
			err = v.beginRead()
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

// openViewWithProducers is begin for everything, with the producers at the index of
// the view.
func (db *DB) openViewWithProducers(ctx context.Context) (*view, error) {
	for {
		v := &view{db: db}
		db.mu.RLock()
		err := v.captureHeads()
		if err == nil {
			v.producers, v.marks = db.producers.append(nil, db.live.expiryMs), db.marks.list(db.markClockMs())
		}
		db.mu.RUnlock()
		if err == nil {
			v.callViewHook()
			err = v.beginRead()
		}
		if err == nil {
			err = v.checkAborted(ctx)
		}
		if err != nil {
			v.close()
			if errors.Is(err, errRemovalPending) {
				err = db.waitForDeletes(ctx, nil)
			}
			if err != nil {
				return nil, err
			}
			continue
		}
		if v.fileState.index <= v.liveState.index {
			return v, nil
		}
		v.close() // a flush of later entries came between
	}
}

// beginRead begins the transaction and drops the heads that it holds.
func (v *view) beginRead() error {
	if err := fileops.Guard(v.beginTx); err != nil {
		v.close()
		return err
	}
	for i := range v.heads {
		if v.heads[i].lastIndex <= v.fileState.index {
			v.heads[i] = headView{lastIndex: v.heads[i].lastIndex}
		}
	}
	v.visibleState = &v.liveState
	if v.fileState.index > v.liveState.index {
		v.visibleState = &v.fileState
	}
	v.index = v.visibleState.index
	// The transaction may know names that came after the heads were taken.
	v.db.mu.RLock()
	v.metrics, v.nodes = slices.Clip(v.catalogue.metrics), v.catalogue.nodes
	if v.selection != nil && v.visibleState == &v.fileState {
		v.selection.findCandidates(v.catalogue)
	}
	v.db.mu.RUnlock()
	if anyRemovalAffects(v.fileState.removals, v.metricFilter()) { // of those too
		v.close()
		return errRemovalPending
	}
	return nil
}

// captureHeads takes the heads. DB.mu is held.
func (v *view) captureHeads() error {
	db, c := v.db, v.selection
	if err := db.checkUsable(); err != nil {
		return err
	}
	if db.cluster.ID == "" {
		return ErrNotInitialised
	}
	if c != nil {
		c.findCandidates(db.catalogue)
	}
	if db.hasPendingRemoval(v.metricFilter()) {
		return errRemovalPending
	}
	if !db.file.Acquire() {
		return ErrClosed
	}
	v.handle, v.cluster, v.catalogue, v.liveState, v.index = db.file, db.cluster, db.catalogue, db.live, db.live.index
	if h := db.flushing; h != nil {
		v.heads[0] = headView{h, h.endState.index, h.deltaCount, h.liveness}
	}
	v.heads[1] = headView{db.current, db.live.index, db.current.deltaCount, db.current.liveness}
	return nil
}

func (v *view) beginTx() error {
	var err error
	if v.tx, err = v.handle.Begin(false); err != nil {
		return err
	}
	v.rows = &rows.Reader{Tx: v.tx}
	v.db.views.add(v)
	v.callViewHook()
	v.fileState, err = readState(v.tx)
	return err
}

// metricFilter chooses the metrics of the view; nil is all.
func (v *view) metricFilter() func(uint32) bool {
	if v.selection == nil {
		return nil
	}
	return v.selection.dependsOn
}

func (v *view) callViewHook() {
	if v.db.onView != nil {
		v.db.onView()
	}
}

func (v *view) close() {
	if v.tx != nil {
		// A read transaction that ends twice is the only error there is.
		_ = v.tx.Rollback()
		v.tx = nil
		v.db.views.remove(v)
	}
	if v.handle != nil {
		v.handle.Release()
		v.handle = nil
	}
}

// checkAborted returns why a reader has to stop.
func (v *view) checkAborted(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-v.db.done:
		return v.db.stopReason()
	default:
		return nil
	}
}

// headBuckets returns the head's buckets of a metric, oldest first. Several of one
// start, from both heads, are neighbours. DB.mu is not held.
func (v *view) headBuckets(number uint32) []bucketView {
	if v.heads[0].deltas == 0 && v.heads[1].deltas == 0 {
		return nil
	}
	var cells []bucketView
	v.db.mu.RLock()
	for _, h := range v.heads {
		if h.deltas > 0 {
			cells = h.head.appendBucketViews(cells, number, h.deltas)
		}
	}
	v.db.mu.RUnlock()
	slices.SortStableFunc(cells, func(a, b bucketView) int { return cmp.Compare(a.start, b.start) })
	return cells
}

// storedSeries returns the counters of the series in the file.
func (v *view) storedSeries() rows.Series { return v.rows.Series(v.fileState.nodes) }

// baseRow returns the fleet row of a base bucket in the file, with a nil sketch if there is none.
// record is that of the metric in the file.
func (v *view) baseRow(m *metric, record *rows.MetricRow, start int64) (rows.FleetRow, error) {
	bucket := v.cluster.Tiers.Base().Bucket(start)
	if record.EndsOf(0).Clip(window.Span{From: start, To: start + 1}).Empty() {
		return rows.FleetRow{}, nil
	}
	row, err := v.rows.Fleet(bucket.Width).Get(m.number, start)
	if err != nil {
		return row, newDamagedError(rows.FleetTable(bucket.Width), rowName(m.name, window.AllNodes, bucket), err)
	}
	return row, nil
}

// fileRow returns the catalogue row of a metric in the file, the zero one when it
// has none.
func (v *view) fileRow(m *metric) (rows.MetricRow, error) {
	if !v.fileState.hasRecord(m.number) {
		return rows.MetricRow{Name: m.name}, nil
	}
	return readMetricRow(v.tx, m.number)
}
