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
	nodes   []string   // likewise

	// table is that of the producers when the heads were taken, encoded. Only
	// begin with producers sets it.
	producers []byte
	marks     []markRecord // likewise

	heads [2]headView // the flushing and the current one, oldest first
}

// headView is one head. A head that the transaction holds has no buckets.
type headView struct {
	last    uint64          // index of its last entry
	some    map[uint32]bool // metrics with a value at any time
	buckets map[uint32][]bucketView

	liveness livenessLog
}

// errSwapped says that another file was swapped in, and what was looked up
// before is void.
var errSwapped = errors.New("swapped")

// spanFor says from a state what span a reader wants to see. Nil is all time.
type spanFor func(*state) window.Span

// begin takes a view of some metrics in a span, or of all metrics when c is nil.
//
// The order makes it consistent without a lock: first the heads, then the
// transaction, then away with each head that the transaction already holds. A
// flush that commits in between is seen as a whole, in the file.
//
// Who asks for metrics of which a delete is under way waits for it, and helps.
func (db *DB) begin(c *selection, r spanFor) (*view, error) {
	for {
		v, err := db.tryBegin(c, r)
		if !errors.Is(err, errRemoving) {
			return v, err
		}
		if err := db.Flush(context.Background()); err != nil {
			return nil, err
		}
	}
}

// tryBegin is begin for who can not wait for a delete: it returns errRemoving.
func (db *DB) tryBegin(c *selection, r spanFor) (*view, error) {
	v := &view{db: db, chosen: c}
	db.mu.RLock()
	err := v.freeze(r)
	db.mu.RUnlock()
	if err != nil {
		return nil, err
	}
	v.step()
	if err := v.finish(); err != nil {
		return nil, err
	}
	return v, nil
}

// beginWithProducers is begin for everything, with the producers at the index of
// the view.
func (db *DB) beginWithProducers(ctx context.Context) (*view, error) {
	for {
		v := &view{db: db}
		db.mu.RLock()
		err := v.freeze(nil)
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
	v.metrics, v.nodes = slices.Clip(v.names.metrics), slices.Clip(v.names.nodes)
	if v.chosen != nil && v.shown == &v.file {
		v.chosen.update(v.shown)
	}
	v.db.mu.RUnlock()
	if concernsAny(v.file.removals, v.concerns()) { // of those too
		v.close()
		return errRemoving
	}
	return nil
}

// freeze takes the heads. DB.mu is held.
func (v *view) freeze(r spanFor) error {
	db, c := v.db, v.chosen
	if err := db.usable(); err != nil {
		return err
	}
	if db.cluster.ID == "" {
		return ErrNotInitialised
	}
	if c != nil {
		if c.names != db.names {
			return errSwapped
		}
		c.update(&db.live)
	}
	if db.removing(v.concerns()) {
		return errRemoving
	}
	if !db.gen.Acquire() {
		return ErrClosed
	}
	v.gen, v.cluster, v.names, v.live, v.index = db.gen, db.cluster, db.names, db.live, db.live.index
	span := everything
	if r != nil {
		span = r(&v.live)
	}
	if db.flushing != nil {
		v.heads[0] = freezeHead(db.flushing, db.flushing.end.index, c, span)
	}
	v.heads[1] = freezeHead(db.current, db.live.index, c, span)
	return nil
}

func freezeHead(h *head, last uint64, c *selection, span window.Span) headView {
	hv := headView{last: last, buckets: make(map[uint32][]bucketView), some: make(map[uint32]bool), liveness: h.liveness}
	for _, metrics := range h.parts() {
		if c == nil || c.open { // a selector asks whether others of the name have values
			for number := range metrics {
				hv.some[number] = true
			}
			continue
		}
		for _, m := range c.candidates {
			if _, ok := metrics[m.number]; ok {
				hv.some[m.number] = true
			}
		}
	}
	if c == nil {
		for number := range hv.some {
			hv.buckets[number] = h.view(nil, number, span)
		}
		return hv
	}
	for _, m := range c.metrics {
		if hv.some[m.number] {
			hv.buckets[m.number] = h.view(nil, m.number, span)
		}
	}
	return hv
}

func (v *view) open() error {
	var err error
	if v.tx, err = v.gen.Begin(false); err != nil {
		return err
	}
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
	return v.chosen.concerns()
}

// counted reports whether the metric of a row has a value that was not deleted,
// at any time.
func (v *view) counted(m *metric, row *rows.MetricRow) bool {
	return row.Count > 0 || v.heads[0].some[m.number] || v.heads[1].some[m.number]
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
// start, from both heads, are neighbours.
func (v *view) cells(number uint32) []bucketView {
	cells := slices.Concat(v.heads[0].buckets[number], v.heads[1].buckets[number])
	slices.SortStableFunc(cells, func(a, b bucketView) int { return cmp.Compare(a.start, b.start) })
	return cells
}

// table returns a table of rows; nil when it has none yet.
func (v *view) table(name string) *bbolt.Bucket { return v.tx.Bucket([]byte(name)) }

// rows.FleetTable returns a tier's table of fleet rows: nil when no row of the metric
// can be in it, an error when there must be. row is the metric's in the file.
func (v *view) fleetTable(m *metric, row *rows.MetricRow, tier int) (*bbolt.Bucket, error) {
	if !row.Chain(tier).Some {
		return nil, nil
	}
	name := rows.FleetTable(v.cluster.Tiers[tier].Width)
	t := v.table(name)
	if t == nil {
		return nil, damagedAt(name, fmt.Sprintf("metric %q", m.name), rows.ErrNoTable)
	}
	return t, nil
}

// fileRow returns the catalogue row of a metric in the file, the zero one when it
// has none.
func (v *view) fileRow(m *metric) (rows.MetricRow, error) {
	if m.number >= v.file.metrics {
		return rows.MetricRow{Name: m.name}, nil
	}
	return readMetricRow(v.tx, m.number)
}
