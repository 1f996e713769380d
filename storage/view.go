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
	db      *DB
	gen     *boltfile.File
	tx      *bbolt.Tx
	file    state  // of the transaction
	live    state  // when the heads were taken
	index   uint64 // that the view shows
	shown   *state // at that index: file or live
	cluster Cluster
	names   *catalogue
	chosen  *selection // what it is a view of; nil for everything
	metrics []*metric  // at least those of the view
	nodes   nodeIDs    // likewise

	// table is that of the producers when the heads were taken, encoded. Only
	// begin with producers sets it.
	producers []byte
	marks     []markRecord // likewise

	heads [2]headView // the flushing and the current one, oldest first

	rows *rows.Reader // of tx
}

// headView is one head as of the view. A head that the transaction holds has no deltas.
type headView struct {
	head     *head
	last     uint64 // index of its last entry
	deltas   uint32
	liveness livenessLog
}

// begin takes a view for the metrics of a selection, or for all when c is nil. Its cost
// does not depend on their number.
//
// The order makes it consistent without a lock: first the heads, then the
// transaction, then away with each head that the transaction already holds. A
// flush that commits in between is seen as a whole, in the file.
//
// Who asks for metrics of which a delete is under way waits for it, and helps.
func (db *DB) begin(ctx context.Context, c *selection) (*view, error) {
	for {
		v := &view{db: db, chosen: c}
		db.mu.RLock()
		err := v.freeze()
		db.mu.RUnlock()
		if err == nil {
			v.step()
			err = v.finish()
		}
		switch {
		case err == nil:
			return v, nil
		case !errors.Is(err, errRemoving):
			return nil, err
		}
		if err := db.Flush(ctx); err != nil {
			return nil, fmt.Errorf("wait for a delete: %w", err)
		}
	}
}

// beginWithProducers is begin for everything, with the producers at the index of
// the view.
func (db *DB) beginWithProducers(ctx context.Context) (*view, error) {
	for {
		v := &view{db: db}
		db.mu.RLock()
		err := v.freeze()
		if err == nil {
			v.producers, v.marks = db.producers.append(nil, db.live.expiryMs), db.marks.list(db.markClockMs())
		}
		db.mu.RUnlock()
		if err == nil {
			v.step()
			err = v.finish()
		}
		if err == nil {
			err = v.alive(ctx)
		}
		if err != nil {
			v.close()
			if errors.Is(err, errRemoving) {
				err = db.waitForDeletes(ctx, nil)
			}
			if err != nil {
				return nil, err
			}
			continue
		}
		if v.file.index <= v.live.index {
			return v, nil
		}
		v.close() // a flush of later entries came between
	}
}

// finish begins the transaction and drops the heads that it holds.
func (v *view) finish() error {
	if err := fileops.Guard(v.open); err != nil {
		v.close()
		return err
	}
	for i := range v.heads {
		if v.heads[i].last <= v.file.index {
			v.heads[i] = headView{last: v.heads[i].last}
		}
	}
	v.shown = &v.live
	if v.file.index > v.live.index {
		v.shown = &v.file
	}
	v.index = v.shown.index
	// The transaction may know names that came after the heads were taken.
	v.db.mu.RLock()
	v.metrics, v.nodes = slices.Clip(v.names.metrics), v.names.nodes
	if v.chosen != nil && v.shown == &v.file {
		v.chosen.lookUp(v.names)
	}
	v.db.mu.RUnlock()
	if concernsAny(v.file.removals, v.concerns()) { // of those too
		v.close()
		return errRemoving
	}
	return nil
}

// freeze takes the heads. DB.mu is held.
func (v *view) freeze() error {
	db, c := v.db, v.chosen
	if err := db.usable(); err != nil {
		return err
	}
	if db.cluster.ID == "" {
		return ErrNotInitialised
	}
	if c != nil {
		c.lookUp(db.names)
	}
	if db.removing(v.concerns()) {
		return errRemoving
	}
	if !db.gen.Acquire() {
		return ErrClosed
	}
	v.gen, v.cluster, v.names, v.live, v.index = db.gen, db.cluster, db.names, db.live, db.live.index
	if h := db.flushing; h != nil {
		v.heads[0] = headView{h, h.end.index, h.deltas, h.liveness}
	}
	v.heads[1] = headView{db.current, db.live.index, db.current.deltas, db.current.liveness}
	return nil
}

func (v *view) open() error {
	var err error
	if v.tx, err = v.gen.Begin(false); err != nil {
		return err
	}
	v.rows = &rows.Reader{Tx: v.tx}
	v.db.views.add(v)
	v.step()
	v.file, err = readState(v.tx)
	return err
}

// concerns chooses the metrics of the view; nil is all.
func (v *view) concerns() func(uint32) bool {
	if v.chosen == nil {
		return nil
	}
	return v.chosen.concerns
}

func (v *view) step() {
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
	if v.gen != nil {
		v.gen.Release()
		v.gen = nil
	}
}

// alive returns why a reader has to stop.
func (v *view) alive(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-v.db.done:
		return v.db.stopped()
	default:
		return nil
	}
}

// cells returns the head's buckets of a metric, oldest first. Several of one
// start, from both heads, are neighbours. DB.mu is not held.
func (v *view) cells(number uint32) []bucketView {
	if v.heads[0].deltas == 0 && v.heads[1].deltas == 0 {
		return nil
	}
	var cells []bucketView
	v.db.mu.RLock()
	for _, h := range v.heads {
		if h.deltas > 0 {
			cells = h.head.view(cells, number, h.deltas)
		}
	}
	v.db.mu.RUnlock()
	slices.SortStableFunc(cells, func(a, b bucketView) int { return cmp.Compare(a.start, b.start) })
	return cells
}

// storedSeries returns the counters of the series in the file.
func (v *view) storedSeries() rows.Series { return v.rows.Series(v.file.nodes) }

// baseRow returns the fleet row of a base bucket in the file, with a nil sketch if there is none.
// record is that of the metric in the file.
func (v *view) baseRow(m *metric, record *rows.MetricRow, start int64) (rows.FleetRow, error) {
	bucket := v.cluster.Tiers.Base().Bucket(start)
	if record.EndsOf(0).Clip(window.Span{From: start, To: start + 1}).Empty() {
		return rows.FleetRow{}, nil
	}
	row, err := v.rows.Fleet(bucket.Width).Get(m.number, start)
	if err != nil {
		return row, damagedAt(rows.FleetTable(bucket.Width), rowName(m.name, window.AllNodes, bucket), err)
	}
	return row, nil
}

// fileRow returns the catalogue row of a metric in the file, the zero one when it
// has none.
func (v *view) fileRow(m *metric) (rows.MetricRow, error) {
	if !v.file.hasRecord(m.number) {
		return rows.MetricRow{Name: m.name}, nil
	}
	return readMetricRow(v.tx, m.number)
}
