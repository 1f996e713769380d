package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/federation"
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
	metrics       []*metric        // includes every metric of the snapshot, and maybe later ones
	nodes         index.NodeIDs    // includes every node of the snapshot, and maybe later ones

	heads [2]headView // the frozen head, then the current head

	rowReader       *rows.Reader // reads the row tables of tx
	metricRowReader metricRowReader
}

// errRemovalPending means that a reader must wait for a pending delete or quarantine.
var errRemovalPending = errors.New("a delete or quarantine is in progress")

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
	// Copy the catalogue's lists only now. The transaction may contain metrics and nodes that were
	// added after the heads were captured.
	if v.selection != nil && v.snapshotState == &v.fileState {
		v.catalogue.findCandidates(v.selection)
	}
	v.metrics, v.nodes = v.catalogue.names()
	// The file may have a pending delete that was not yet known when the heads were captured.
	if anyRemovalAffects(v.fileState.pendingRemovals, v.selection.dependsOnMetric) {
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
			headBuckets = h.head.appendBucketViews(headBuckets, number, h.deltaCount)
		}
	}
	v.headLock.Unlock()
	slices.SortStableFunc(headBuckets, func(a, b bucketView) int { return cmp.Compare(a.start, b.start) })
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

// storedMetricRow returns the stored catalogue record of a metric, or an empty record if the metric
// has not been flushed yet.
func (v *view) storedMetricRow(m *metric) (rows.MetricRow, error) {
	if !v.fileState.hasMetricRecord(m.number) {
		return rows.MetricRow{Name: m.name}, nil
	}
	return v.metricRowReader.read(v.tx, m.number)
}

// eachSeries calls fn for every stored series of a metric, and checks that there are as many as the
// metric's record counts.
func (v *view) eachSeries(ctx context.Context, m *metric, fn func(uint32, rows.Counters)) error {
	if m.number >= v.fileState.metricCount {
		return nil
	}
	row, err := readMetricRow(v.tx, m.number)
	if err != nil {
		return err
	}
	n := uint32(0)
	for series, err := range v.seriesTable().Of(m.number) {
		if err != nil {
			return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", m.name), err)
		}
		fn(series.Node, series.Counters)
		if n++; n%contextCheckInterval == 0 {
			if err := v.checkAborted(ctx); err != nil {
				return err
			}
		}
	}
	if n != row.Nodes {
		return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", m.name), fmt.Errorf("found %d series of the metric, but its record counts %d", n, row.Nodes))
	}
	return nil
}

// checkVisible returns window.ErrUnknownMetric if the caller may see none of the metrics that the
// selector could match.
func (v *view) checkVisible() error {
	c := v.selection
	sel, quarantined := c.selector, c.quarantinedMetricPrefix != ""
	switch {
	case slices.ContainsFunc(c.candidates, c.metricVisibility.includes):
		return nil
	case c.allowsExtraLabels:
		return unknownMetricError(sel.Name(), quarantined)
	}
	var named []*metric // metrics with the selector's name that have had values
	for _, f := range v.catalogue.families([]string{sel.Name()}) {
		named = v.catalogue.keepMetricsIn(slices.Clone(f.metrics), allTime, nil)
	}
	if !quarantined && sel.String() == sel.Name() && slices.ContainsFunc(named, c.metricVisibility.includes) {
		return fmt.Errorf(`%q exists only with labels; query "%s{*}" to select all of them: %w`, sel, sel, window.ErrUnknownMetric)
	}
	return unknownMetricError(sel.String(), quarantined)
}

// unknownMetricError returns the error for a metric without values, or without quarantined values
// if quarantined is set.
func unknownMetricError(name string, quarantined bool) error {
	if quarantined {
		return fmt.Errorf("nothing of %q is quarantined: %w", name, window.ErrUnknownMetric)
	}
	return fmt.Errorf("%q: %w", name, window.ErrUnknownMetric)
}

// matchingMetrics returns the metrics that match the selector and are visible to the caller, sorted
// by number. It may omit those without values in a span. The caller may modify the result.
func (v *view) matchingMetrics(span window.Span) []*metric {
	c := v.selection
	var found []*metric
	if c.usesLabelIndex {
		times := timeFilter{firstBefore: span.To, lastFrom: span.From}
		found = metricsAt(c.candidates, v.catalogue.matchingMetricIndexes(c.family, len(c.candidates), c.filters, times))
	} else {
		found = slices.DeleteFunc(slices.Clone(c.candidates), func(m *metric) bool { return c.allowsExtraLabels && !c.matches(m) })
	}
	// visibility is the same for all metrics of a name, and checkVisible has checked this name
	if c.metricVisibility.dependsOnlyOnMetricName {
		return found
	}
	return slices.DeleteFunc(found, func(m *metric) bool { return !c.metricVisibility.includes(m) })
}

// matchingMetricsIn returns the matching metrics that may have values in a span. If nodes is not
// nil, it skips metrics that have none of those nodes.
func (v *view) matchingMetricsIn(span window.Span, nodes *rows.NodeSet) []*metric {
	return v.catalogue.keepMetricsIn(v.matchingMetrics(span), span, nodes)
}

// metricSnapshot is a metric or total that a query reads, as of the snapshot.
type metricSnapshot struct {
	metric *metric
	// metricForResultLabels supplies the labels and unit of the result. A total has no labels of
	// its own, so it uses any metric that it includes.
	metricForResultLabels *metric
	parsedLabels          []window.Label // selectable labels of that metric; only a total has them at hand
	row                   rows.MetricRow // stored catalogue record
	headBuckets           []bucketView   // sorted by start
}

// newMetricSnapshot returns a metric's stored record and head buckets as of the snapshot.
func (v *view) newMetricSnapshot(m *metric) (*metricSnapshot, error) {
	row, err := v.storedMetricRow(m)
	return &metricSnapshot{m, m, nil, row, v.headBuckets(m.number)}, err
}

// resultLabels returns the named labels, like window.Metric.Group.
func (t *metricSnapshot) resultLabels(names []string) []window.Label {
	if t.parsedLabels == nil {
		return t.metricForResultLabels.nameWithLabels().Group(names)
	}
	return lists.Map(names, func(name string) window.Label {
		return window.Label{Name: name, Value: valueOrEmpty(t.parsedLabels, name)}
	})
}

// hasValues reports whether the metric has a value that was not deleted, at any time.
func (t *metricSnapshot) hasValues() bool { return t.row.Count > 0 || len(t.headBuckets) > 0 }

// endsBefore reports whether all values in the view are older than a time.
func (t *metricSnapshot) endsBefore(at int64) bool {
	return (t.row.Count == 0 || t.row.Last < at) && countBucketsBefore(t.headBuckets, at) == len(t.headBuckets)
}

// nodesActiveIn returns the nodes that may have values of any metric in a span.
func (v *view) nodesActiveIn(span window.Span) *rows.NodeSet {
	return v.catalogue.activeNodes(v.nodes.Len(), timeFilter{firstBefore: span.To, lastFrom: span.From}, v.cluster.Tiers)
}

// metricsWithSelectedNodes filters the given metrics or totals, keeping those that may have values
// from one of the nodes.
func (v *view) metricsWithSelectedNodes(targets []*metricSnapshot, nodes []uint32) (some []*metricSnapshot) {
	for _, i := range v.catalogue.findMetricsOfNodes(len(targets), func(i int) *metric { return targets[i].metric }, newNodeSet(nodes)) {
		some = append(some, targets[i])
	}
	return some
}

// lookUpSeries calls add with the stored counters of each given node that has values.
func (v *view) lookUpSeries(m *metric, chosen []uint32, add func(uint32, rows.Counters)) error {
	for _, node := range chosen {
		c, err := v.seriesTable().Get(rows.SeriesKey{Metric: m.number, Node: node})
		if err != nil {
			return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q, node %q", m.name, v.nodes.ID(node)), err)
		}
		if c.Count > 0 {
			add(node, c)
		}
	}
	return nil
}

// eachValueSpan calls add with spans that together enclose the values of each node of a metric: one
// for the file, and one for each delta in the head. Unless all is set, it reads the file only for the
// given nodes.
func (v *view) eachValueSpan(ctx context.Context, m *metric, nodes []uint32, all bool, add func(uint32, window.Span)) error {
	base := v.cluster.Tiers.Base()
	for _, b := range v.headBuckets(m.number) {
		for _, d := range b.deltas {
			add(d.nodeNumber, window.Span{From: b.start, To: b.start + int64(base)})
		}
	}
	stored := func(node uint32, c rows.Counters) {
		if c.Count > 0 {
			add(node, c.Span(base))
		}
	}
	if all {
		return v.eachSeries(ctx, m, stored)
	}
	return v.lookUpSeries(m, nodes, stored)
}

// findGapReadSpans returns the selected metrics that may have a gap in span. It maps the number of
// each to the span in which the values of those gaps are stored.
func (v *view) findGapReadSpans(span window.Span) map[uint32]window.Span {
	if !v.catalogue.mayHaveGaps(v.selection.family, span) {
		return nil
	}
	return v.catalogue.gapReadSpans(v.matchingMetrics(allTime), span)
}

// quarantineApplies reports whether the rule r hides values from the query. That requires a queried
// metric that r selects. The metric does not count if a later rule has released it for the
// requested nodes and time.
func (v *view) quarantineApplies(r *Ruling, later quarantineRuleList, requested *Quarantine) bool {
	var releases []window.Selector
	for i := range later {
		if o := &later[i]; v.cluster.Format >= ClusterFormat2 && o.Release && o.isActive() && o.Metric != r.Metric && o.covers(requested) {
			releases = append(releases, parseSelector(window.Metric(o.Metric)))
		}
	}
	text := window.Metric(r.Metric)
	rule := parseSelector(text)
	hides := func(m window.Metric) bool {
		return v.selection.selector.Match(m) && !slices.ContainsFunc(releases, func(o window.Selector) bool { return o.Match(m) })
	}
	var stored []*metric
	if isOpen(rule) {
		// Only a metric with a shadow can have hidden values.
		shadows := metricSelection{selector: v.selection.selector, quarantinedMetricPrefix: rows.ShadowMark}
		v.catalogue.findCandidates(&shadows)
		stored = shadows.candidates
	} else if v.cluster.Format >= ClusterFormat2 {
		stored = v.catalogue.lookUpMetric(text)
	}
	inView := func(m *metric) bool { return m.number < v.snapshotState.metricCount }
	if !slices.ContainsFunc(stored, inView) {
		return !isOpen(rule) && hides(text)
	}
	return slices.ContainsFunc(stored, func(m *metric) bool {
		return inView(m) && hides(m.nameWithLabels()) && rule.Match(m.nameWithLabels())
	})
}

// totalsForSpan returns totals that can serve a query of fleet rows, or of node rows, in a span. It
// returns false if the individual metrics must be read.
func (v *view) totalsForSpan(span window.Span, groupBy []string, kind rowKind) ([]*metricSnapshot, bool, error) {
	usable := usableTotals{needNodeRows: kind != fleetRows, storedSets: v.fileState.numTotalSets, oldestHead: math.MaxUint64}
	for _, h := range v.heads {
		if h.deltaCount > 0 {
			usable.oldestHead = min(usable.oldestHead, h.head.sequenceNumber)
		}
	}
	for _, p := range v.catalogue.totalsPlans(v.selection, span, groupBy, usable) {
		record, err := readTotalSet(v.tx, p.totalSet.number)
		if err != nil {
			return nil, false, err
		}
		if record.Retired || record.Unbuilt.Overlaps(span) {
			continue
		}
		targets := make([]*metricSnapshot, len(p.totals))
		for i, t := range p.totals {
			if targets[i], err = v.newMetricSnapshot(t.metric); err != nil {
				return nil, false, err
			}
			targets[i].metricForResultLabels, targets[i].parsedLabels = t.firstMetric, t.labels
		}
		return targets, true, nil
	}
	return nil, false, nil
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
		if !errors.Is(err, errRemovalPending) {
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
