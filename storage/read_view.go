package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/unknownmetric"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// view is a consistent snapshot of the state at one log index: a read transaction, plus the lengths
// of both heads. It keeps the file open until it is closed.
type view struct {
	*stopSignal
	openViews *readerSet[*view]
	health    *healthMonitor
	headLock  sync.Locker // excludes Apply, which appends to the current head

	file          *boltfile.File
	tx            *bbolt.Tx
	fileState     state  // state stored in the read transaction
	appliedState  state  // in-memory state when the heads were captured
	index         uint64 // log index of the snapshot
	snapshotState *state // fileState or appliedState, whichever has the higher log index; see also restrictTo
	cluster       Cluster
	catalogue     *catalogue
	selection     *metricSelection // metrics for which the snapshot was opened; nil means all metrics
	residents     *residents       // includes every metric and node of the snapshot that is not in the archive
	archive       *archive.Archive // nil if the file has none
	nodes         nodeReader

	stateOfAllNames *state // snapshotState before restrictToName; nil until that is called

	heads [2]headView // the frozen head, then the current head

	rowReader       *rows.Reader // reads the row tables of tx
	metricRowReader metricRowReader
	livenessEvents  *livenessEventIndex // nil until first use
}

// newFileView returns a view of a transaction without the heads. The caller excludes archiving while it
// uses the view, and need not close it.
func newFileView(reader *rows.Reader, c *catalogue, cluster Cluster, s state) *view {
	v := &view{stopSignal: new(stopSignal), tx: reader.Tx, rowReader: reader, fileState: s, cluster: cluster, catalogue: c}
	v.snapshotState = &v.fileState
	v.residents = c.residents
	v.openCatalogue()
	return v
}

// openCatalogue prepares the reading of metrics and nodes. The transaction may contain some that were
// added after the heads were captured, so it must have begun.
func (v *view) openCatalogue() {
	v.nodes = nodeReader{view: v, count: v.catalogue.countNodes(v.residents)}
	if v.fileState.archive.exists() {
		v.archive = newArchive(v.rowReader)
	}
}

func newArchive(reader *rows.Reader) *archive.Archive {
	return &archive.Archive{Rows: reader, Damaged: func(table, key string, err error) error { return newDamagedError(table, key, err) }}
}

// errArchiveChanged means that metrics or nodes were archived while a reader was opening the file.
var errArchiveChanged = errors.New("the archive has changed")

// errRemovalPending means that a reader must wait for a pending delete or quarantine.
var errRemovalPending = errors.New("a delete or quarantine is in progress")

// errRemovalUnfinished means that a reader must wait for further steps of a delete or quarantine.
var errRemovalUnfinished = errors.New("a delete or quarantine waits for its next step from the leader")

// headView is a snapshot of one head. It is empty if the read transaction already contains the
// head.
type headView struct {
	head       *head
	lastIndex  uint64 // log index of the head's last entry
	deltaCount uint32
	liveness   livenessLog
	gaps       []rows.Gap
}

// beginTxAndDropFlushedHeads begins the read transaction and drops the heads that it already
// contains.
func (v *view) beginTxAndDropFlushedHeads(testHook func()) error {
	if err := v.guard(func() error { return v.beginTx(testHook) }); err != nil {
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
	if v.fileState.archive.version != v.residents.archiveVersion {
		return errArchiveChanged
	}
	v.openCatalogue()
	// The file may have a pending delete that was not yet known when the heads were captured.
	if !v.selection.isEmpty() && anyRemovalAffects(v.fileState.pendingRemovals, v.catalogue.dependsOn(v.selection)) {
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

// guard runs fn under fileops.Guard, and reports the damage that fn meets.
func (v *view) guard(fn func() error) error { return v.health.observe(v.file, fileops.Guard(fn)) }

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
			headBuckets = h.head.addBucketViews(headBuckets, number, h.deltaCount)
		}
	}
	v.headLock.Unlock()
	return headBuckets
}

// seriesTable returns the counters of the series in the file.
func (v *view) seriesTable() rows.Series { return v.rowReader.Series(v.fileState.nodeCount) }

func (v *view) idsOf(nodes []uint32) []string { return lists.Map(nodes, v.nodes.ID) }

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

// checkVisible returns window.ErrUnknownMetric if the caller may see none of the metrics that the
// selector could match.
func (v *view) checkVisible(ctx context.Context) error {
	c := v.selection
	if found, err := c.candidates.anyMetric(func(*metric) (bool, error) { return true, nil }); found || err != nil {
		return err
	}

	sel, quarantined := c.selector, c.quarantinedMetricPrefix != ""
	if isOpen(sel) {
		return unknownMetricError(sel.Name(), quarantined)
	}
	return unknownMetricError(sel.String(), quarantined)
}

// unknownMetricError returns the error for a metric without values, or without quarantined values
// if quarantined is set.
func unknownMetricError(name string, quarantined bool) error {
	if quarantined {
		return unknownmetric.Error{Cause: fmt.Sprintf("nothing of %q is quarantined", name)}
	}
	return unknownmetric.Error{Cause: fmt.Sprintf("%q", name)}
}

// metricSnapshot is a metric or total that a query reads, as of the snapshot.
type metricSnapshot struct {
	metric      *metric
	row         rows.MetricRow // stored catalogue record
	headBuckets []bucketView   // sorted by start
}

// newMetricSnapshot returns a metric's stored record and head buckets as of the snapshot.
func (v *view) newMetricSnapshot(m *metric) (*metricSnapshot, error) {
	if m.archived != nil {
		return &metricSnapshot{metric: m, row: m.archived.Row}, nil
	}

	row, err := v.storedMetricRow(m)
	return &metricSnapshot{m, row, v.headBuckets(m.number)}, err
}

// hasValues reports whether the metric has a value that was not deleted, at any time.
func (t *metricSnapshot) hasValues() bool { return t.row.Count > 0 || len(t.headBuckets) > 0 }

// endsBefore reports whether all values in the view are older than a time.
func (t *metricSnapshot) endsBefore(at int64) bool {
	return (t.row.Count == 0 || t.row.Last < at) && countBucketsBefore(t.headBuckets, at) == len(t.headBuckets)
}

// findGaps returns the selected metrics that may have a gap in span, each with the span in which the
// values of those gaps are stored.
func (v *view) findGaps(span window.Span) (map[*metric]window.Span, error) {
	found := make(map[*metric]window.Span)
	r := v.selection.selected
	add := forEachMetric(func(m *metric) error {
		if read := v.catalogue.gapReadSpan(m, span); !read.Empty() {
			found[m] = read
		}
		return nil
	})

	if r.exact != nil || v.catalogue.mayHaveGaps(r.resident.list, span) {
		if err := r.visitResident(anyTime, add); err != nil {
			return nil, err
		}
	}

	hasGaps := func(e archive.Extent) bool { return e.Gaps.Overlaps(span) }
	return found, r.eachChunk(overlapping(span), hasGaps, func(sets labelSets, positions *rows.NodeSet) error {
		entries := sets.(*archivedSets).Entries
		v.catalogue.keepWhere(positions, func(p uint32) bool { return entries[p].Gaps.Overlaps(span) })
		return add(sets, positions)
	})
}

// quarantineApplies reports whether the rule r hides values from the query. That requires a queried
// metric that r selects. The metric does not count if a later rule has released it for the
// requested nodes and time.
func (v *view) quarantineApplies(ctx context.Context, r *Ruling, later quarantineRuleList, requested *Quarantine) (bool, error) {
	var releases []window.Selector
	for i := range later {
		if o := &later[i]; v.cluster.Format >= ClusterFormat2 && o.Release && o.isActive() && o.Metric != r.Metric && o.covers(requested) {
			releases = append(releases, parseSelector(window.Metric(o.Metric)))
		}
	}
	hides := func(m window.Metric) bool {
		return v.selection.selector.Match(m) && !slices.ContainsFunc(releases, func(o window.Selector) bool { return o.Match(m) })
	}

	text := window.Metric(r.Metric)
	rule := parseSelector(text)
	isStored := false
	test := forEachMetric(func(m *metric) error {
		if m.number >= v.snapshotState.metricCount {
			return nil
		}

		isStored = true
		if hides(m.nameWithLabels()) && rule.Match(m.nameWithLabels()) {
			return errFound
		}
		return nil
	})

	var err error
	if isOpen(rule) {
		// Only a metric with a shadow can have hidden values.
		err = v.eachOfSelector(ctx, v.selection.selector, test, rows.ShadowMark)
	} else if v.cluster.Format >= ClusterFormat2 {
		err = v.eachOfSelector(ctx, rule, test, "", rows.ShadowMark)
	}
	if err != nil {
		return wasFound(err)
	}
	return !isStored && !isOpen(rule) && hides(text), nil
}

// eachOfSelector visits the metrics that a selector matches, visible or not. The prefixes are "" for
// ordinary metrics, and rows.ShadowMark for their shadows.
func (v *view) eachOfSelector(ctx context.Context, sel window.Selector, visit visitSets, prefixes ...string) error {
	for _, prefix := range prefixes {
		r, err := v.readSelector(ctx, prefix, sel, seesAllMetrics)
		if err == nil {
			err = r.each(anyTime, visit)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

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
	for {
		v := &view{stopSignal: &db.stopSignal, openViews: &db.openViews, health: db.health, headLock: db.mu.RLocker(), selection: c}
		err := db.captureHeads(v, capture)
		if err == nil {
			db.callViewHook()
			err = v.beginTxAndDropFlushedHeads(db.callViewHook)
		}
		if err == nil {
			if grid, ok := federation.GridOf(ctx); ok {
				v.restrictTo(grid)
			}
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

// captureHeads records the applied state and the current length of both heads. DB.mu is held.
func (v *view) captureHeads(ms *memoryState) error {
	if ms.cluster.ID == "" {
		return ErrNotInitialised
	}
	if !v.selection.isEmpty() && ms.hasPendingRemoval(ms.catalogue.dependsOn(v.selection)) {
		return errRemovalPending
	}
	v.cluster, v.catalogue, v.appliedState = ms.cluster, ms.catalogue, ms.appliedState
	v.residents = ms.catalogue.residents
	if h := ms.frozenHead; h != nil {
		v.heads[0] = headView{h, h.stateAtFreeze.index, h.deltaCount, h.liveness, h.gaps}
	}
	h := ms.currentHead
	v.heads[1] = headView{h, ms.appliedState.index, h.deltaCount, h.liveness, h.gaps}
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

// hasPendingRemoval reports whether a delete or quarantine is pending for a metric for which
// isRelevant returns true. DB.mu is held.
func (ms *memoryState) hasPendingRemoval(isRelevant func(metric uint32) bool) bool {
	affects := func(s headSegment) bool { return anyRemovalAffects(s.removals, isRelevant) }
	return slices.ContainsFunc(ms.currentHead.segmentsBeforeRemovals, affects) ||
		ms.frozenHead != nil && slices.ContainsFunc(ms.frozenHead.segmentsBeforeRemovals, affects) ||
		anyRemovalAffects(ms.flushedState.pendingRemovals, isRelevant)
}

// Settled waits until a new delete or quarantine of the metrics that a selector matches can begin: the last
// one of their name has all its steps, and none is pending for the metrics.
func (db *DB) Settled(ctx context.Context, name window.Metric) error {
	sel := parseSelector(name)
	if err := db.waitUntil(ctx, func(db *DB) bool { return !db.appliedState.unfinishedRemovals.blocks(sel.Name()) }); err != nil {
		return fmt.Errorf("wait for an earlier delete or quarantine of %s: %w", sel.Name(), err)
	}

	isRelevant := func(n uint32) bool {
		m := db.catalogue.metricsByNumber[n] // the metric of a pending removal is resident
		return sel.Match(m.nameWithLabels())
	}
	return db.flushUntil(ctx, func() bool { return !db.hasPendingRemoval(isRelevant) })
}

// Removing returns the number of deletes, quarantines and releases that are not fully executed in
// the file yet, counted per metric. It omits the metrics that are left to further steps.
func (db *DB) Removing() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.countPendingRemovals()
}

// countPendingRemovals is Removing with DB.mu held.
func (ms *memoryState) countPendingRemovals() int {
	return len(ms.flushedState.pendingRemovals) + ms.currentHead.countRemovals() + ms.frozenHead.countRemovals()
}
