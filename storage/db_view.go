package storage

import (
	"context"
	"errors"
	"fmt"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// openView opens a snapshot for the metrics of a selection, or for all metrics if c is nil. Its
// cost does not depend on the number of metrics. If a delete of a selected metric is pending,
// openView waits for its steps, and flushes until it is done.
//
// Three steps make the snapshot consistent without holding a lock throughout:
//
//  1. Capture the heads.
//  2. Begin the read transaction.
//  3. Drop each head that a flush has committed in between, because the transaction has its data.
func (db *DB) openView(ctx context.Context, c *metricSelection) (*view, error) {
	for {
		v, err := db.openViewAndCapture(ctx, c, func() {})
		if err != nil || !v.snapshotState.unfinishedRemovals.mayAffect(c) {
			return v, err
		}
		// No step will follow in a backup, and a list of its whole content must not fail because of one name.
		if db.readOnly && c == nil {
			return v, nil
		}
		v.close()

		if err := db.awaitSteps(ctx, func(l unfinishedRemovalList) bool { return l.mayAffect(c) }); err != nil {
			return nil, err
		}
	}
}

// awaitSteps waits until the unfinished commands no longer affect a reader.
func (db *DB) awaitSteps(ctx context.Context, affects func(unfinishedRemovalList) bool) error {
	if db.readOnly {
		return fmt.Errorf("%w: %w", errRemovalUnfinished, ErrReadOnly)
	}
	if err := db.waitUntil(ctx, func(db *DB) bool { return !affects(db.appliedState.unfinishedRemovals) }); err != nil {
		return fmt.Errorf("%w: %w", errRemovalUnfinished, err)
	}
	return nil
}

// openViewAndCapture is openView without the wait for further steps, so the view may show a command half
// done. It calls capture with DB.mu held whenever it captures the heads.
func (db *DB) openViewAndCapture(ctx context.Context, c *metricSelection, capture func()) (*view, error) {
	// A writer that hangs on the disk holds up the locks and the flush below.
	defer progress.BeginWait(ctx)()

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
		v.close()

		switch {
		case errors.Is(err, errArchiveChanged):
			err = db.awaitNextResidents(ctx, v.residents)
		case errors.Is(err, errRemovalPending):
			if err = db.Flush(ctx); err != nil {
				err = fmt.Errorf("wait for a delete: %w", err)
			}
		}
		if err != nil {
			return nil, err
		}
	}
}

// awaitNextResidents waits until the catalogue has followed a change of the archive.
func (db *DB) awaitNextResidents(ctx context.Context, outdated *residents) error {
	return db.waitUntil(ctx, func(db *DB) bool { return db.catalogue.residents != outdated })
}

// readCatalogue calls fn under the guard of a view that does not wait for deletes.
func (db *DB) readCatalogue(ctx context.Context, fn func(*view) error) error {
	v, err := db.openView(ctx, new(metricSelection))
	if err != nil {
		return err
	}
	defer v.close()
	return v.guard(func() error { return fn(v) })
}

// captureHeads acquires the file for a view, and records the current length of both heads.
func (db *DB) captureHeads(v *view, capture func()) (err error) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if v.file, err = db.acquireFileLocked(); err != nil {
		return err
	}
	if err := v.captureHeads(&db.memoryState); err != nil {
		return err
	}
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
	c := &metricSelection{selector: sel, extraLabelConditions: extra, metricVisibility: metricVisibilityOf(ctx)}
	if quarantined {
		c.quarantinedMetricPrefix = rows.ShadowMark
	}
	v, err := db.openView(ctx, c)
	if err != nil {
		return nil, err
	}

	v.restrictToName(sel.Name())
	err = v.guard(func() error {
		if err := v.openSelection(ctx); err != nil {
			return err
		}
		return v.checkVisible(ctx)
	})
	if err != nil {
		v.close()
		return nil, err
	}
	return v, nil
}

// openListingView opens a snapshot for the listing of some names, or of all if names is nil. The listing must
// skip the omitted names, because the snapshot may show their commands half done.
func (db *DB) openListingView(ctx context.Context, names []string, awaits AwaitFunc) (_ *view, omitted []string, _ error) {
	// No step will follow in a backup, and a list of several names must not fail because of one.
	if db.readOnly && len(names) != 1 {
		v, err := db.openView(ctx, nil)
		return v, nil, err
	}

	for {
		var inProgress namesByCommand
		v, err := db.openViewAndCapture(ctx, new(metricSelection), func() { inProgress = db.removalsInProgress() })
		if err != nil {
			return nil, nil, err
		}

		selected := v.selectNamesInProgress(ctx, inProgress, names)
		needed, err := v.findNeededName(ctx, selected, awaits)
		if err == nil && needed == "" {
			return v, selected, nil
		}

		v.close()
		if err == nil {
			err = db.awaitRemovalOf(ctx, needed, v.snapshotState.unfinishedRemovals)
		}
		if err != nil {
			return nil, nil, err
		}
	}
}

// awaitRemovalOf waits for the last step if a name has one of the unfinished commands. Otherwise only rows are left
// to rewrite, and it flushes once.
func (db *DB) awaitRemovalOf(ctx context.Context, name string, unfinished unfinishedRemovalList) error {
	if unfinished.ofName(name) >= 0 {
		return db.awaitSteps(ctx, func(l unfinishedRemovalList) bool { return l.ofName(name) >= 0 })
	}

	if err := db.Flush(ctx); err != nil {
		return fmt.Errorf("wait for a delete: %w", err)
	}
	return nil
}
