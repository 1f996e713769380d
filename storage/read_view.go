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
	deletes    []deleteRecord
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

	return unknownMetricError(c.describeCandidates(), c.quarantinedMetricPrefix != "")
}

// unknownMetricError returns the error for a metric without values, or without quarantined values
// if quarantined is set.
func unknownMetricError(name string, quarantined bool) error {
	if quarantined {
		return UnknownMetricError{Cause: fmt.Sprintf("nothing of %q is quarantined", name)}
	}
	return UnknownMetricError{Cause: fmt.Sprintf("%q", name)}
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

// eachMetricWithGaps visits the selected metrics that may have a needed gap in span, each with the span in which the
// values of those gaps are stored.
func (v *view) eachMetricWithGaps(span window.Span, isNeeded gapFilter, visit func(*metric, window.Span) error) error {
	r := v.selection.selected
	add := forEachMetric(func(m *metric) error {
		if read := v.catalogue.gapReadSpan(m, span, isNeeded); !read.Empty() {
			return visit(m, read)
		}
		return nil
	})

	if r.exact != nil || v.catalogue.mayHaveGaps(r.resident.list, isNeeded) {
		if err := r.visitResident(anyTime, add); err != nil {
			return err
		}
	}

	hasGaps := func(e archive.Extent) bool { return isNeeded(e.Gaps) }
	return r.eachChunk(overlapping(span), hasGaps, func(sets labelSets, positions *rows.NodeSet) error {
		entries := sets.(*archivedSets).Entries
		v.catalogue.keepWhere(positions, func(p uint32) bool { return isNeeded(entries[p].Gaps) })
		return add(sets, positions)
	})
}

// quarantineApplies reports whether the rule r hides values from the query. That requires a queried
// metric that r selects. The metric does not count if a later rule has released it for the
// requested nodes and time.
func (v *view) quarantineApplies(ctx context.Context, r *Ruling, later quarantineRuleList, requested *Quarantine) (bool, error) {
	var releases []window.Selector
	for i := range later {
		if o := &later[i]; v.cluster.Format >= ClusterFormat2 && o.Release && o.isActive() && o.Metric != r.Metric && o.Covers(requested) {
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
		v.heads[0] = headView{h, h.stateAtFreeze.index, h.deltaCount, h.liveness, h.gaps, h.deletes}
	}
	h := ms.currentHead
	v.heads[1] = headView{h, ms.appliedState.index, h.deltaCount, h.liveness, h.gaps, h.deletes}
	return nil
}
