package storage

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/liveneed"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// MetricInfo summarises all values ever ingested for a metric, including expired ones.
type MetricInfo struct {
	Metric window.Metric
	Nodes  int    // number of nodes that ever sent a value of the metric
	Count  uint64 // number of values
	Span   window.Span
	// Buckets is the number of non-empty base buckets. Values that arrived after their base bucket
	// had expired do not increase it.
	Buckets uint64
}

// NodeInfo summarises all values that a node ever sent for one metric, including expired ones.
type NodeInfo struct {
	Node  string
	Count uint64 // number of values
	Span  window.Span
	// Buckets is the number of non-empty base buckets. Values that arrived after their base bucket
	// had expired do not increase it.
	Buckets uint64
}

// Metrics returns every metric that has an unexpired row, sorted by name, and the applied index of
// the list. The counters include expired values and their nodes. It reads no sketches.
func (db *DB) Metrics(ctx context.Context) ([]MetricInfo, uint64, error) {
	return db.listMetrics(ctx, Filter{}, nil)
}

// MetricsOf returns the metrics that match a selector and have an unexpired row, sorted by name,
// and the applied index of the list. The list is empty if nothing matches.
func (db *DB) MetricsOf(ctx context.Context, sel window.Selector) ([]MetricInfo, uint64, error) {
	f := Filter{Names: []string{sel.Name()}}
	if !isOpen(sel) {
		return db.listMetrics(ctx, f, &sel)
	}

	for _, c := range sel.Conditions() {
		f.Labels = append(f.Labels, c)
	}
	return db.listMetrics(ctx, f, nil)
}

// listMetrics lists the metrics of a closed selector, or those of the filter if that is nil. It returns a
// *window.InputError if they include more past label sets than Options.ArchiveMemoryBytes allows.
func (db *DB) listMetrics(ctx context.Context, f Filter, closed *window.Selector) ([]MetricInfo, uint64, error) {
	list := &metricInfoList{closed: closed}
	err := db.withListingEvaluator(ctx, f, func(l *listingEvaluator) error {
		list.listingEvaluator = l
		if err := list.checkSize(db.maxArchivedMetrics(pastMetricBytes)); err != nil {
			return err
		}
		return list.eachPart(forEachMetric(list.add))
	})
	if err != nil {
		return nil, 0, err
	}

	slices.SortFunc(list.infos, func(a, b MetricInfo) int { return cmp.Compare(a.Metric, b.Metric) })
	return list.infos, list.index, nil
}

// metricInfoList collects the metrics that have unexpired rows.
type metricInfoList struct {
	*listingEvaluator
	closed *window.Selector // if not nil, it takes the place of the filter
	infos  []MetricInfo
}

func (l *metricInfoList) eachPart(visit visitSets) error {
	visitName := func(r *familyReader) error { return r.eachIn(l.snapshotState.retainedSpan(fleetRows), nil, visit) }
	if l.closed == nil {
		return l.eachReader(overlapping(l.snapshotState.retainedSpan(fleetRows)), visitName)
	}

	l.restrictToName(l.closed.Name())
	r, err := l.readSelector(l.ctx, "", *l.closed, l.metricVisibility)
	if err != nil {
		return err
	}
	return visitName(r)
}

// checkSize counts the metrics in the indexes, and declares the memory of the list.
func (l *metricInfoList) checkSize(maxArchived int) error {
	all, archived := 0, 0
	err := l.eachPart(func(sets labelSets, positions *rows.NodeSet) error {
		all += positions.Count
		if _, ok := sets.(*archivedSets); ok {
			archived += positions.Count
		}

		if archived > maxArchived {
			return tooManyPastLabelSetsError("selector", "the list has", maxArchived)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return l.memory.Need(querymem.List, all, listedRecordBytes)
}

func (l *metricInfoList) add(m *metric) error {
	if err := l.checkAborted(l.ctx); err != nil {
		return err
	}
	row, err := l.metricRow(m)
	if err != nil {
		return err
	}
	if !l.hasUnexpiredValues(&row) {
		return nil
	}

	l.infos = append(l.infos, MetricInfo{
		Metric: window.Metric(m.name), Nodes: int(row.Nodes), Count: row.Count,
		Span: row.Span(l.cluster.Tiers.Base()), Buckets: row.Buckets,
	})

	l.textBytes += len(m.name)
	return l.memory.Need(querymem.List, 1, len(l.infos)*listedRecordBytes+l.textBytes)
}

// hasUnexpiredValues is false if a metric was deleted, has expired, or is newer than the snapshot.
func (l *listingEvaluator) hasUnexpiredValues(row *rows.MetricRow) bool {
	return row.Count > 0 && row.Last >= l.snapshotState.oldestRetainedTime(fleetRows)
}

// FirstMetrics returns the first metrics in alphabetical order; the argument most limits their
// number. It also returns the total number of metrics per name. It reads only the counters of the
// returned metrics, so it is fast enough for search-as-you-type with 100,000 metrics.
func (db *DB) FirstMetrics(ctx context.Context, most int) (first []MetricInfo, all map[string]int, err error) {
	all = make(map[string]int)
	err = db.withListingEvaluator(ctx, Filter{}, func(l *listingEvaluator) (err error) {
		first, err = l.listFirstMetrics(most, all)
		return err
	})
	return first, all, err
}

// listFirstMetrics implements DB.FirstMetrics. It counts all metrics in countsByName.
func (l *listingEvaluator) listFirstMetrics(most int, countsByName map[string]int) ([]MetricInfo, error) {
	chosen := &firstMetricsChooser{limit: most}
	err := l.eachFamily(nil, func(f *familyLister) error {
		if err := f.deselectEmptyMetrics(); err != nil {
			return err
		}
		if f.selected.Count == 0 {
			return nil
		}

		countsByName[f.name] += f.selected.Count
		return chosen.addPart(f)
	})

	if err = cmp.Or(err, l.memory.Need(querymem.List, len(chosen.metrics), listedRecordBytes)); err != nil {
		return nil, err
	}

	list := &metricInfoList{listingEvaluator: l}
	for _, m := range chosen.metrics {
		l.restrictToName(m.name)
		if err := list.add(m); err != nil {
			return nil, err
		}
	}
	return list.infos, nil
}

// deselectEmptyMetrics removes the metrics without unexpired values from the selection. It reads only
// the counters of those that a delete, quarantine or release has changed.
func (l *familyLister) deselectEmptyMetrics() error {
	retained := l.snapshotState.retainedSpan(fleetRows)
	resident, _ := l.sets.(*residentSets)

	var uncertain []uint32
	l.catalogue.keepWhere(l.selected, func(position uint32) bool {
		if values, _ := l.sets.boundsAt(position); !values.Overlaps(retained) {
			return false
		}
		if resident == nil {
			return true
		}

		m := resident.metrics[position]
		mayHaveMovedValues := m.nodeSetIncomplete && !m.isDeletedWhole
		if !m.hasSeries() && !m.hasCorruptSeries && !mayHaveMovedValues {
			return false
		}
		if m.mayBeEmptied || mayHaveMovedValues {
			uncertain = append(uncertain, position)
		}
		return true
	})

	for _, position := range uncertain {
		m := resident.metrics[position]
		row, err := l.metricRow(m)
		if err := cmp.Or(err, l.checkAborted(l.ctx)); err != nil {
			return err
		}

		if !l.hasUnexpiredValues(&row) {
			l.selected.Remove(position)
		}
	}
	return nil
}

// firstMetricsChooser keeps the alphabetically first metrics.
type firstMetricsChooser struct {
	limit   int
	metrics []*metric // sorted
}

func (c *firstMetricsChooser) hasRoomFor(text string) bool {
	return len(c.metrics) < c.limit || c.limit > 0 && text < c.metrics[c.limit-1].name
}

func (c *firstMetricsChooser) addPart(f *familyLister) error {
	if !c.hasRoomFor(f.name) {
		return nil
	}
	if chunk, ok := f.sets.(*archivedSets); ok {
		if first, err := chunk.metricAt(uint32(chunk.First)); err != nil || !c.hasRoomFor(first.name) {
			return err
		}
	}

	return forEachMetric(func(m *metric) error {
		if c.hasRoomFor(m.name) {
			at, _ := slices.BinarySearchFunc(c.metrics, m, compareMetricTexts)
			c.metrics = slices.Insert(c.metrics, at, m)
			c.metrics = c.metrics[:min(len(c.metrics), c.limit)]
		}
		return nil
	})(f.sets, f.selected)
}

// metricRow returns the counters of a metric, including its deltas in the head.
func (v *view) metricRow(m *metric) (rows.MetricRow, error) {
	row, err := v.storedMetricRow(m)
	if err != nil {
		return row, err
	}
	headBuckets := v.headBuckets(m.number)
	record := row // keep an unmodified copy, because the loop adds the head's deltas to row
	var headNodes rows.NodeSet
	for len(headBuckets) > 0 {
		n := countBucketsWithSameStart(headBuckets)
		fleet, err := v.baseFleetRow(m, &record, headBuckets[0].start)
		if err != nil {
			return row, err
		}
		stored, isLowResolution := fleet.Sketch != nil, finestTierAfterDeletes(row.LowResolutionSpans, headBuckets[0].start) > 0
		for _, c := range headBuckets[:n] {
			for _, d := range c.deltas {
				row.Add(d.valueCount, c.start, stored || d.arrivedAfterExpiry || isLowResolution)
				stored = stored || !d.arrivedAfterExpiry
				headNodes.Add(d.nodeNumber)
			}
		}
		headBuckets = headBuckets[n:]
	}
	newNodes := headNodes.Count
	err = v.lookUpSeries(m, headNodes.AppendTo(nil), func(uint32, rows.Counters) { newNodes-- })
	row.Nodes += uint32(newNodes)
	return row, err
}

// Nodes returns the nodes that have unexpired rows of the metric, sorted by ID, and the applied
// index of the list. It returns window.ErrUnknownMetric if the metric has no unexpired rows.
//
// name may be any selector. The result includes all metrics that it matches, and sums each node's
// counters over them. NodeInfo.Buckets may therefore count a bucket more than once. It is capped at
// the number of buckets in the node's span.
func (db *DB) Nodes(ctx context.Context, name window.Metric) ([]NodeInfo, uint64, error) {
	sel, err := window.ParseSelector(string(name))
	if err != nil {
		return nil, 0, err
	}
	v, err := db.openSelectorView(ctx, sel, false)
	if err != nil {
		return nil, 0, err
	}
	defer v.close()
	return v.listNodes(ctx, name)
}

// listNodes implements DB.Nodes for a view that was opened for name.
func (v *view) listNodes(ctx context.Context, name window.Metric) ([]NodeInfo, uint64, error) {
	all := nodeInfoList{view: v, infos: []NodeInfo{}, indexByNode: make(map[uint32]int)}
	known := false
	span := allTime
	span.From = min(v.snapshotState.oldestRetainedTime(fleetRows), v.snapshotState.oldestRetainedTime(nodeRows))

	err := v.guard(func() error {
		return v.selection.selected.eachIn(span, nil, forEachMetric(func(m *metric) error {
			series, err := v.seriesCounters(ctx, m)
			memoryErr := querymem.From(ctx).Need(querymem.List, len(all.infos)+len(series), listedRecordBytes)
			if err := cmp.Or(err, memoryErr, v.checkAborted(ctx)); err != nil {
				return err
			}
			if len(all.infos) == 0 {
				all.infos = slices.Grow(all.infos, len(series))
			}
			for _, c := range series {
				known = known || c.Last >= v.snapshotState.oldestRetainedTime(fleetRows)
				if c.Last >= v.snapshotState.oldestRetainedTime(nodeRows) {
					all.add(c)
				}
			}
			return nil
		}))
	})
	if err != nil {
		return nil, 0, err
	}
	if !known {
		// all values were deleted or have expired
		return nil, 0, unknownMetricError(string(name), false)
	}
	return all.sorted(), v.index, nil
}

// nodeInfoList merges the counters of series by node.
type nodeInfoList struct {
	view        *view
	infos       []NodeInfo
	indexByNode map[uint32]int
}

func (l *nodeInfoList) add(c nodeCounters) {
	span := c.Span(l.view.cluster.Tiers.Base())
	if i, ok := l.indexByNode[c.node]; ok {
		n := &l.infos[i]
		n.Span, n.Count, n.Buckets = spanset.Enclosing(n.Span, span), n.Count+c.Count, n.Buckets+c.Buckets
		return
	}
	l.indexByNode[c.node] = len(l.infos)
	l.infos = appendDoubling(l.infos, NodeInfo{l.view.nodes.ID(c.node), c.Count, span, c.Buckets})
}

// sorted returns the finished list, sorted by ID.
func (l *nodeInfoList) sorted() []NodeInfo {
	for i, n := range l.infos {
		l.infos[i].Buckets = min(n.Buckets, uint64(n.Span.Seconds()/int64(l.view.cluster.Tiers.Base())))
	}
	slices.SortFunc(l.infos, func(a, b NodeInfo) int { return strings.Compare(a.Node, b.Node) })
	return l.infos
}

// nodeCounters are the counters of one node.
type nodeCounters struct {
	node uint32
	rows.Counters
}

// seriesCounters returns the counters of a metric's nodes, including their deltas in the head.
func (v *view) seriesCounters(ctx context.Context, m *metric) ([]nodeCounters, error) {
	row, err := v.storedMetricRow(m)
	if err != nil {
		return nil, err
	}
	series := make([]nodeCounters, 0, min(row.Nodes, v.nodes.Len()))
	if err := v.eachSeries(ctx, m, nil, func(node uint32, c rows.Counters) { series = append(series, nodeCounters{node, c}) }); err != nil {
		return nil, err
	}
	// The stored nodes are sorted by number. The nodes that are only in the head follow them.
	storedCount, headOnly := len(series), make(map[uint32]int)
	countersOf := func(node uint32) *rows.Counters {
		at, ok := slices.BinarySearchFunc(series[:storedCount], node, func(c nodeCounters, n uint32) int { return cmp.Compare(c.node, n) })
		if !ok {
			if at, ok = headOnly[node]; !ok {
				at = len(series)
				headOnly[node], series = at, append(series, nodeCounters{node: node})
			}
		}
		return &series[at].Counters
	}
	var seen *rows.NodeSet // nodes that already have values in the current bucket
	buckets := v.headBuckets(m.number)
	for i, b := range buckets {
		if i == 0 || b.start != buckets[i-1].start {
			seen, err = v.storedNodesInBucket(m, &row, b.start)
		}
		if err := cmp.Or(v.checkAborted(ctx), err); err != nil {
			return nil, err
		}
		isLowResolution := finestTierAfterDeletes(row.LowResolutionSpans, b.start) > 0
		for _, d := range b.deltas {
			countersOf(d.nodeNumber).Add(d.valueCount, b.start, d.arrivedAfterExpiry || !seen.Add(d.nodeNumber) || isLowResolution)
		}
	}
	return series, nil
}

// storedNodesInBucket returns the nodes that the file has in a bucket of a metric.
func (v *view) storedNodesInBucket(m *metric, row *rows.MetricRow, start int64) (*rows.NodeSet, error) {
	nodes := new(rows.NodeSet)
	fleet, err := v.baseFleetRow(m, row, start)
	if fleet.Sketch == nil {
		return nodes, err
	}
	if err := nodes.Union(fleet.Set, v.nodes.Len()); err != nil {
		bucket := v.cluster.Tiers.Base().Bucket(start)
		return nil, newDamagedError(rows.FleetTable(bucket.Width), describeRow(m.name, window.AllNodes, bucket), err)
	}
	return nodes, nil
}

// Names returns the names of the selected metrics, each with the sorted units that they
// declare.
func (db *DB) Names(ctx context.Context, f Filter) (map[string][]string, error) {
	return runListing(ctx, db, f, (*listingEvaluator).listNames)
}

// listNames implements DB.Names.
func (l *listingEvaluator) listNames() (map[string][]string, error) {
	unitsByName := make(map[string]map[string]bool) // has the listed names
	needsArchive := func(a *archive.Family) bool {
		return unitsByName[a.Name] == nil || lacksAny(unitsByName[a.Name], a.Units)
	}

	err := l.eachFamily(needsArchive, func(f *familyLister) error {
		units := unitsByName[f.name]
		listed := units != nil
		if !listed {
			units = make(map[string]bool)
		}

		err := f.collectLabelValues(window.UnitLabel, units)
		if listed = listed || len(units) > 0; err == nil && !listed {
			listed, err = f.anyMetricSelected(positionList{f.sets.count(), func(i int) uint32 { return uint32(i) }})
		}
		if listed {
			unitsByName[f.name] = units
		}
		return cmp.Or(err, f.needEntries(len(unitsByName)))
	})
	if err != nil {
		return nil, err
	}

	names := make(map[string][]string, len(unitsByName))
	for name, units := range unitsByName {
		delete(units, "")
		names[name] = slices.Sorted(maps.Keys(units))
	}
	return names, nil
}

func lacksAny(set map[string]bool, keys []string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return !set[key] })
}

// LabelNames returns the sorted names of the labels of the selected metrics. Resource
// labels have their prefix.
func (db *DB) LabelNames(ctx context.Context, f Filter) ([]string, error) {
	found, err := runListing(ctx, db, f, (*listingEvaluator).findLabelNames)
	return slices.Sorted(maps.Keys(found)), err
}

// findLabelNames returns the result of DB.LabelNames as a set.
func (l *listingEvaluator) findLabelNames() (map[string]bool, error) {
	found := make(map[string]bool)
	needsArchive := func(a *archive.Family) bool { return lacksAny(found, a.Labels) }

	err := l.eachFamily(needsArchive, func(f *familyLister) error {
		postings, err := f.sets.namePostings(found)
		if err != nil {
			return err
		}
		return f.collectKeys(postings, found)
	})
	if err != nil {
		return nil, err
	}
	return found, nil
}

// LabelValues returns the sorted values of a label in the selected metrics that have it.
// As in a selector, the label may stand for a resource label.
func (db *DB) LabelValues(ctx context.Context, f Filter, label string) ([]string, error) {
	found, err := runListing(ctx, db, f, func(l *listingEvaluator) (map[string]bool, error) { return l.findLabelValues(label) })
	return slices.Sorted(maps.Keys(found)), err
}

// findLabelValues returns the result of DB.LabelValues as a set.
func (l *listingEvaluator) findLabelValues(label string) (map[string]bool, error) {
	found := make(map[string]bool)
	needsArchive := func(a *archive.Family) bool {
		if label == window.UnitLabel {
			return lacksAny(found, a.Units)
		}
		return slices.Contains(a.Labels, label) || slices.Contains(a.Labels, window.ResourcePrefix+label)
	}

	if err := l.eachFamily(needsArchive, func(f *familyLister) error { return f.collectLabelValues(label, found) }); err != nil {
		return nil, err
	}
	return found, nil
}

// NodeIDs returns the sorted ids of the selected nodes that have unexpired rows of a
// selected metric, or were live in one.
func (db *DB) NodeIDs(ctx context.Context, f Filter) ([]string, error) {
	ids, err := runListing(ctx, db, f, (*listingEvaluator).listNodeIDs)
	slices.Sort(ids)
	return ids, err
}

// listNodeIDs returns the result of DB.NodeIDs, unsorted.
func (l *listingEvaluator) listNodeIDs() ([]string, error) {
	var ids []string
	err := l.eachFamily(nil, func(f *familyLister) (err error) {
		if ids, err = f.appendIDsWithValues(ids, math.MaxInt); err != nil {
			return err
		}
		ids, err = f.appendLiveIDs(ids)
		return cmp.Or(err, f.needEntries(len(ids)))
	})
	if err != nil {
		return nil, err
	}
	return ids, nil
}

// SomeNodeIDs returns the IDs of up to limit selected nodes that have unexpired rows, unsorted.
// Unlike NodeIDs, it omits nodes that were live without values, and stops reading at the limit.
func (db *DB) SomeNodeIDs(ctx context.Context, f Filter, limit int) ([]string, error) {
	return runListing(ctx, db, f, func(l *listingEvaluator) ([]string, error) { return l.listSomeNodeIDs(limit) })
}

// listSomeNodeIDs implements DB.SomeNodeIDs.
func (l *listingEvaluator) listSomeNodeIDs(limit int) ([]string, error) {
	var ids []string
	needsArchive := func(*archive.Family) bool { return len(ids) < limit }
	err := l.eachFamily(needsArchive, func(f *familyLister) (err error) {
		ids, err = f.appendIDsWithValues(ids, limit)
		return err
	})
	if err != nil {
		return nil, err
	}
	return ids, nil
}

// Series is a metric of one node.
type Series struct {
	Metric window.Metric
	Node   string
}

// FirstSeries returns the selected series that have unexpired rows or were live, sorted by
// metric and node, and at most limit of them.
func (db *DB) FirstSeries(ctx context.Context, f Filter, limit int) ([]Series, error) {
	chooser := &firstSeriesChooser{limit: limit}
	if err := db.eachFamily(ctx, f, nil, chooser.addPart); err != nil {
		return nil, err
	}

	chooser.truncate()
	return chooser.series, nil
}

// firstSeriesChooser keeps the alphabetically first series, in memory proportional to its limit.
type firstSeriesChooser struct {
	limit  int
	series []Series
	last   window.Metric // once it is set, no later metric is among the first
}

func (c *firstSeriesChooser) addPart(l *familyLister) error {
	if c.last != "" && l.name > string(c.last) {
		return nil
	}
	metrics, err := metricsAt(l.sets, l.selected)
	if err != nil {
		return err
	}
	slices.SortFunc(metrics, compareMetricTexts)

	before := len(c.series)
	for _, m := range metrics {
		if len(c.series)-before >= c.limit || c.last != "" && m.nameWithLabels() > c.last {
			break
		}
		nodes, err := l.activeNodesOf(m)
		l.textBytes += len(m.name)
		if err := cmp.Or(err, l.needEntries(len(c.series)+len(nodes))); err != nil {
			return err
		}

		for _, id := range l.idsOf(nodes) {
			c.series = append(c.series, Series{m.nameWithLabels(), id})
		}
	}

	if c.last == "" && len(c.series) >= c.limit || len(c.series)/2 >= c.limit {
		before := len(c.series)
		c.truncate()
		l.textBytes = l.textBytes / max(1, before) * len(c.series)
	}
	return nil
}

func (c *firstSeriesChooser) truncate() {
	slices.SortFunc(c.series, func(a, b Series) int { return cmp.Or(cmp.Compare(a.Metric, b.Metric), cmp.Compare(a.Node, b.Node)) })
	if c.limit > 0 && len(c.series) >= c.limit {
		c.series = c.series[:c.limit]
		c.last = c.series[c.limit-1].Metric
	}
}

// FirstValue returns a lower bound on the time of the oldest unexpired value. It considers the
// metrics that f.Names and f.Labels select. The bound is the start of their first bucket, unless
// values were deleted. It is window.MaxTime if the metrics never had a value.
func (db *DB) FirstValue(ctx context.Context, f Filter) (int64, error) {
	first := window.MaxTime
	f.Span = allTime
	err := db.withListingEvaluator(ctx, f, func(l *listingEvaluator) (err error) {
		first, err = l.findFirstValue()
		return err
	})
	return first, err
}

// findFirstValue implements DB.FirstValue.
func (l *listingEvaluator) findFirstValue() (int64, error) {
	first := window.MaxTime
	retainedFrom := func(s window.Span) int64 { return max(s.From, l.snapshotState.oldestRetainedTime(fleetRows)) }
	mayBeEarlier := func(e archive.Extent) bool { return !e.Span.Empty() && retainedFrom(e.Span) < first }
	visit := func(sets labelSets, positions *rows.NodeSet) error {
		l.catalogue.mu.RLock()
		defer l.catalogue.mu.RUnlock()

		for position := range positions.All {
			if values, _ := sets.boundsAt(position); !values.Empty() {
				first = min(first, retainedFrom(values))
			}
		}
		return nil
	}

	err := l.eachReader(anyTime, func(r *familyReader) error {
		return cmp.Or(r.visitResident(anyTime, visit), r.eachChunk(anyTime, mayBeEarlier, visit))
	})
	return first, err
}

// LiveGroups groups the selected series that were live in f.Span by the labels in groupBy, and by
// node if byNode is set. The groups are in no particular order, and an unknown metric name gives no
// groups. More than 524,288 groups give a *window.InputError.
//
// A series is live in each bucket in which it had a value, had a liveness report, or ended. It is
// also live for 30 s after a report, and during gaps of up to 150 s. For the time before
// ClusterFormat2 was enabled, it is live from its first to its last value.
//
// A quarantined series is not live, because its values are hidden rather than absent. A delete of
// all time also deletes the series' liveness. After a delete of a shorter span, the series is still
// live there, without values.
func (db *DB) LiveGroups(ctx context.Context, f Filter, groupBy []string, byNode bool) ([]LiveGroup, error) {
	g := newLiveSeriesGrouper(ctx, f, groupBy, byNode, db.queryLimits.maxLiveSeriesGroups)
	if err := db.withListingEvaluator(ctx, f, g.addSelected); err != nil {
		return nil, err
	}
	return g.groups, nil
}

func newLiveSeriesGrouper(ctx context.Context, f Filter, groupBy []string, byNode bool, maxGroups int) liveSeriesGrouper {
	g := liveSeriesGrouper{
		groupBy: groupBy, byNode: byNode, maxGroups: maxGroups,
		labelSetIndexByValues: make(map[string]uint32), groupIndexByLabelsAndNode: make(map[uint64]int),
	}
	if f.PendingSince == 0 { // otherwise a series may be live beyond its recorded bounds
		g.need = liveneed.From(ctx)
	}
	return g
}

// LiveUntil returns, by node, the time up to which all its selected series are known to be live. A
// sender that keeps up moves this time within one of its intervals. The time is window.MaxTime if
// the series have ended.
//
// Series that fell silent before since do not count, unless the node has none that reported later.
// LiveUntil reads only the in-memory index of the series written in the last hour. It may skip series
// that were not live in f.Span.
func (db *DB) LiveUntil(ctx context.Context, f Filter, since int64) (map[string]int64, error) {
	untilByNode := make(map[string]int64)
	err := db.eachFamily(ctx, f, needsNoArchive, func(l *familyLister) error {
		return cmp.Or(l.addLiveUntil(untilByNode, since), ctx.Err())
	})
	return untilByNode, err
}

// addLiveUntil adds the nodes of one name to the result of DB.LiveUntil.
func (l *familyLister) addLiveUntil(untilByNode map[string]int64, since int64) error {
	groups := make(map[uint32]*nodeGroupProgress)
	l.catalogue.eachRecentGroup(l.recentMetrics(), func(g *nodeGroupRecentSeries) {
		progress := groups[g.number]
		if progress == nil {
			progress = new(nodeGroupProgress)
			groups[g.number] = progress
		}
		progress.add(g, since, l.snapshotState.clockMs/60_000, l.catalogue.recentSeries.baseWidth)
	})

	for number, g := range groups {
		for slot := range rows.SetBits(g.nodeMask) {
			node := number*rows.GroupSize + uint32(slot)
			if l.selectsNode(node) {
				untilByNode[l.nodes.ID(node)] = g.nodes[slot].until
			}
		}
	}
	return l.needEntries(len(untilByNode))
}

// needsNoArchive makes eachFamily visit only resident metrics.
func needsNoArchive(*archive.Family) bool { return false }

// recentMetrics returns the selected metrics that were recently written. l must list resident metrics.
func (l *familyLister) recentMetrics() []*metric {
	resident := l.sets.(*residentSets)
	written := l.catalogue.keepRecentlyWritten(resident.list, l.selected)
	return lists.Map(written.AppendTo(nil), func(position uint32) *metric { return resident.metrics[position] })
}

// selectsNode reports whether the filter selects a node of recentSeriesIndex, which may be newer than
// the snapshot.
func (l *familyLister) selectsNode(node uint32) bool {
	return node < l.nodes.Len() && (l.filter.Node == nil || l.filter.Node(l.nodes.ID(node)))
}

// withListingEvaluator opens a snapshot and calls fn with an evaluator of the filter for that
// snapshot.
func (db *DB) withListingEvaluator(ctx context.Context, f Filter, fn func(*listingEvaluator) error) error {
	v, omitted, err := db.openListingView(ctx, f.Names)
	if err != nil {
		return err
	}
	defer v.close()

	l := newListingEvaluator(ctx, v, f, db.queryLimits, omitted)
	return v.guard(func() error { return fn(l) })
}

// runListing is withListingEvaluator for a function with a result.
func runListing[R any](ctx context.Context, db *DB, f Filter, list func(*listingEvaluator) (R, error)) (result R, _ error) {
	err := db.withListingEvaluator(ctx, f, func(l *listingEvaluator) (err error) {
		result, err = list(l)
		return err
	})
	return result, err
}

// newListingEvaluator returns an evaluator that skips the omitted names.
func newListingEvaluator(ctx context.Context, v *view, f Filter, limits queryLimits, omitted []string) *listingEvaluator {
	if f.Span.IsAll() {
		f.Span = allTime
	}
	var onNode nodeConditions
	if f.Labels, onNode = splitConditions(f.Labels, f.Node); onNode != nil {
		f.Node = onNode.match
	}
	return &listingEvaluator{scanner: newScanner(ctx, v, limits.withoutRowLimit()), filter: f, metricVisibility: metricVisibilityOf(ctx).withoutNames(omitted)}
}

// eachFamily opens a snapshot and calls listingEvaluator.eachFamily.
func (db *DB) eachFamily(ctx context.Context, f Filter, needsArchive func(*archive.Family) bool, fn func(*familyLister) error) error {
	return db.withListingEvaluator(ctx, f, func(l *listingEvaluator) error { return l.eachFamily(needsArchive, fn) })
}
