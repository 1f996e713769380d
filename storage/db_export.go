package storage

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

// Sketches exports the stored sketches for the metrics, nodes and span of a validated query, and
// returns the index of the snapshot. Hours and Except are rejected, and other fields are ignored. There is one
// row per metric, node and bucket of the finest retained tier, sorted by metric, time and node. A row with
// coarse values has their bucket width; see Coarse.
//
// It returns the same errors as Query, and rejects a span with selected values that only fleet rows
// still hold. If onPart is too slow, or BoundExports aborts the export, it
// returns ErrSlowReader once onPart returns. onPart owns the rows, and must not read from the DB.
//
// grid is as in federation.Options.Grid.
func (db *DB) Sketches(ctx context.Context, q window.Query, grid federation.Grid, onPart func([]Row) error) (index uint64, err error) {
	if err := checkExportWindow(q); err != nil {
		return 0, err
	}
	q.Period, q.CalendarStep = "", 0 // so that the span is only widened
	q.ByWeekday, q.ByHour = false, false

	limits := db.queryLimits.withoutRowLimit()
	limits.maxLabelSets = math.MaxInt // an export has one cursor at a time, and the resident metrics are in memory anyway

	err = streamParts(ctx, db, onPart, func(ctx context.Context, s *partStream[[]Row]) error {
		return db.withPlanner(ctx, queryRequest{query: q, sharedGrid: grid}, limits, func(p *planner) error {
			release := s.pin(p.view, 0, pinnedExportError{})
			defer release()

			e := &sketchExporter{rowMerger: newRowMerger(p.scanner), send: s.send, lastSentAt: time.Now()}
			defer evaluate.PutAccumulator(e.acc)
			index = p.index
			return e.run(p)
		})
	})
	return index, err
}

// EachBucketWithValues visits the buckets that Sketches would return, and the quarantined ones, without reading a
// sketch. It may visit one repeatedly. It also reports whether the name has any values, at any time.
func (db *DB) EachBucketWithValues(ctx context.Context, q BucketsQuery) (nameHasValues bool, _ error) {
	limits := db.queryLimits.withoutRowLimit()
	limits.maxLabelSets = math.MaxInt

	_, began := db.Rulings()
	for _, isQuarantined := range []bool{false, true} {
		req := queryRequest{query: window.Query{Metric: window.Metric(q.Name), Span: q.Span, Quarantined: isQuarantined}}
		err := db.withPlanner(ctx, req, limits, func(p *planner) error { return p.eachBucketWithValues(q) })
		if err != nil && !errors.Is(err, window.ErrUnknownMetric) {
			return false, err
		}
		nameHasValues = nameHasValues || err == nil
	}

	// A release between the two views would hide its values from both.
	if list, _ := db.Rulings(); slices.ContainsFunc(list, func(r Ruling) bool { return max(r.Index, r.Ended) > began }) {
		return db.EachBucketWithValues(ctx, q)
	}
	return nameHasValues, nil
}

// Walk calls fn for every row of the logical content, with head and file merged, and returns the
// index of the snapshot. Fleet rows come first, by metric and time, and then node rows, by time,
// metric and node. Metrics and nodes are ordered by their first appearance in the log. Each time is
// covered once, in the finest tier that retains it. Walk stops at the first error from fn.
func (db *DB) Walk(ctx context.Context, fn func(Row) error) (index uint64, err error) {
	v, err := db.openView(ctx, nil)
	if err != nil {
		return 0, err
	}
	defer v.close()
	return v.index, v.walk(ctx, fn)
}

// Hash returns a SHA-256 of the logical content, and the index that it reflects. It covers the
// cluster settings, log clock, catalogue, producers and every row. Members that applied the same
// entries have the same hash, regardless of when they flushed.
func (db *DB) Hash(ctx context.Context) ([32]byte, uint64, error) {
	p, err := db.Pin(ctx)
	if err != nil {
		return [32]byte{}, 0, err
	}
	defer p.Close()
	sum, _, err := p.Hash(ctx, nil)
	return sum, p.Index(), err
}

// Pin takes a snapshot at the applied index. If it is called between two Apply calls on the same
// goroutine, that is exactly the last entry's index. It costs as much as starting a query, plus
// encoding the producers. Any pending delete is executed first.
func (db *DB) Pin(ctx context.Context) (*Pin, error) {
	p := &Pin{new(pinnedState)}
	for {
		v, err := db.openViewAndCapture(ctx, nil, func() { p.capture(&db.memoryState) })
		if err != nil {
			return nil, err
		}
		p.view = v
		err = v.checkAborted(ctx)
		if err == nil && v.fileState.index <= v.appliedState.index {
			return p, nil
		}
		v.close()
		if err != nil {
			return nil, err
		}
		// A flush of later entries committed in between, so the producers and marks are outdated.
	}
}
