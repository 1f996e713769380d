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
			return tooManyPastLabelSetsError(maxArchived)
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

// listFirstMetrics implements DB.SearchMetrics. It counts all metrics in countsByName.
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
	l.infos = lists.AppendDoubling(l.infos, NodeInfo{l.view.nodes.ID(c.node), c.Count, span, c.Buckets})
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

// selectsNode reports whether the filter selects a node of recentSeriesIndex, which may be newer than
// the snapshot.
func (l *familyLister) selectsNode(node uint32) bool {
	return node < l.nodes.Len() && (l.filter.Node == nil || l.filter.Node(l.nodes.ID(node)))
}
