package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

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
		v := &view{stopSignal: &db.stopSignal, openViews: &db.openViews, health: db.health, headLock: db.mu.RLocker(), selection: c}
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
	if db.hasPendingRemoval(v.selection.dependsOnMetric) {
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

// openSelectorView opens a snapshot for the metrics of a selector, or for their quarantined values
// if quarantined is set. It returns window.ErrUnknownMetric if the caller can see no candidate
// metric.
func (db *DB) openSelectorView(ctx context.Context, sel window.Selector, quarantined bool, extra ...LabelCondition) (*view, error) {
	_, closed := sel.Metric()
	c := &metricSelection{selector: sel, extraLabelConditions: extra, allowsExtraLabels: !closed, metricVisibility: metricVisibilityOf(ctx)}
	if quarantined {
		c.quarantinedMetricPrefix = rows.ShadowMark
	}
	v, err := db.openView(ctx, c)
	if err != nil {
		return nil, err
	}
	if err = v.checkVisible(); err == nil && c.usesLabelIndex {
		c.filters, err = v.catalogue.buildLabelFilters(ctx, c.family, c.conditions())
	}
	if err != nil {
		v.close()
		return nil, err
	}
	return v, nil
}

// hasPendingRemoval reports whether a delete or quarantine is pending for a metric for which
// isRelevant returns true. DB.mu is held.
func (db *DB) hasPendingRemoval(isRelevant func(metric uint32) bool) bool {
	affects := func(s headSegment) bool { return s.removal.affectsMetric(isRelevant) }
	return slices.ContainsFunc(db.currentHead.segmentsBeforeRemovals, affects) ||
		db.frozenHead != nil && slices.ContainsFunc(db.frozenHead.segmentsBeforeRemovals, affects) ||
		anyRemovalAffects(db.flushedState.pendingRemovals, isRelevant)
}

// Settled flushes until no delete or quarantine is pending for the metrics that a selector matches.
func (db *DB) Settled(ctx context.Context, name window.Metric) error {
	numbers := make(map[uint32]bool)
	for _, m := range db.currentCatalogue().lookUpMetric(name) {
		numbers[m.number] = true
	}
	isRelevant := func(n uint32) bool { return numbers[n] }
	for {
		db.mu.RLock()
		busy, err := db.hasPendingRemoval(isRelevant), db.stoppedError()
		db.mu.RUnlock()
		if err != nil || !busy {
			return err
		}
		if err := db.Flush(ctx); err != nil {
			return fmt.Errorf("wait for a delete: %w", err)
		}
	}
}

// Removing returns the number of deletes, quarantines and releases that are not fully executed in
// the file yet, counted per metric.
func (db *DB) Removing() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	n := len(db.flushedState.pendingRemovals) + len(db.currentHead.segmentsBeforeRemovals)
	if db.frozenHead != nil {
		n += len(db.frozenHead.segmentsBeforeRemovals)
	}
	return n
}
