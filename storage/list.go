package storage

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Metrics returns every metric that has an unexpired row, sorted by name, and the applied index of
// the list. The counters include expired values and their nodes. It reads no sketches.
func (db *DB) Metrics(ctx context.Context) ([]MetricInfo, uint64, error) {
	return db.listMetrics(ctx, Filter{}, (*listingEvaluator).matchingMetrics)
}

// MetricsOf returns the metrics that match a selector and have an unexpired row, sorted by name,
// and the applied index of the list. The list is empty if nothing matches.
func (db *DB) MetricsOf(ctx context.Context, sel window.Selector) ([]MetricInfo, uint64, error) {
	f := Filter{Names: []string{sel.Name()}}
	text, closed := sel.Metric()
	if !closed {
		for _, c := range sel.Conditions() {
			f.Labels = append(f.Labels, c)
		}
		return db.listMetrics(ctx, f, (*listingEvaluator).matchingMetrics)
	}
	return db.listMetrics(ctx, f, func(l *listingEvaluator) ([]*metric, error) {
		metrics := l.catalogue.lookUpMetric(text)
		slices.SortFunc(metrics, compareMetricTexts)
		return slices.DeleteFunc(metrics, func(m *metric) bool { return m.holdsQuarantinedValues || !l.metricVisibility.includes(m) }), nil
	})
}

// FirstMetrics returns the first metrics in alphabetical order; the argument most limits their
// number. It also returns the total number of metrics per name. It reads only the counters of the
// returned metrics, so it is fast enough for search-as-you-type with 100,000 metrics.
func (db *DB) FirstMetrics(ctx context.Context, most int) (first []MetricInfo, all map[string]int, err error) {
	all = make(map[string]int)
	first, _, err = db.listMetrics(ctx, Filter{}, func(l *listingEvaluator) ([]*metric, error) {
		var chosen []*metric // the alphabetically first metrics so far, sorted
		for _, m := range l.catalogue.metricsWithSeries(l.snapshotState.retainedSpan(true)) {
			if !l.metricVisibility.includes(m) {
				continue
			}
			all[metricName(m)]++
			if len(chosen) < most || m.name < chosen[most-1].name {
				at, _ := slices.BinarySearchFunc(chosen, m, compareMetricTexts)
				chosen = slices.Insert(chosen, at, m)
				chosen = chosen[:min(len(chosen), most)]
			}
		}
		return chosen, nil
	})
	return first, all, err
}

// listMetrics returns a MetricInfo for each metric that the callback selects. It omits metrics that
// have no unexpired rows.
func (db *DB) listMetrics(ctx context.Context, f Filter, choose func(*listingEvaluator) ([]*metric, error)) (infos []MetricInfo, index uint64, err error) {
	err = db.withListingEvaluator(ctx, f, func(l *listingEvaluator) error {
		index = l.index
		metrics, err := choose(l)
		if err != nil {
			return err
		}
		for _, m := range metrics {
			if err := l.checkAborted(ctx); err != nil {
				return err
			}
			row, err := l.metricRow(m)
			if err != nil {
				return err
			}
			if row.Count == 0 || row.Last < l.snapshotState.oldestRetainedTime(true) {
				continue // the metric was deleted, has expired, or is newer than the snapshot
			}
			infos = append(infos, MetricInfo{
				Metric: window.Metric(m.name), Nodes: int(row.Nodes), Count: row.Count,
				Span: row.Span(l.cluster.Tiers.Base()), Buckets: row.Buckets,
			})
		}
		return nil
	})
	if err != nil {
		return nil, 0, err
	}
	return infos, index, nil
}

// metricRow returns the counters of a metric, including its deltas in the head.
func (v *view) metricRow(m *metric) (rows.MetricRow, error) {
	row, err := v.storedMetricRow(m)
	if err != nil {
		return row, err
	}
	headBuckets := v.headBuckets(m.number)
	if len(headBuckets) == 0 {
		return row, nil
	}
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
	for _, node := range headNodes.AppendTo(nil) {
		c, err := v.seriesTable().Get(rows.SeriesKey{Metric: m.number, Node: node})
		if err != nil {
			return row, newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", m.name), err)
		}
		if c.Count == 0 {
			row.Nodes++
		}
	}
	return row, nil
}

// Nodes returns the nodes that have unexpired rows of the metric, sorted by ID, and the applied
// index of the list. It returns window.ErrUnknownMetric if the metric has no unexpired rows.
//
// The result includes the metric's variants with additional resource labels, and sums each node's
// counters over them. NodeInfo.Buckets may therefore count a bucket more than once. It is capped at
// the number of buckets in the node's span.
func (db *DB) Nodes(ctx context.Context, name window.Metric) ([]NodeInfo, uint64, error) {
	return db.listNodes(ctx, name, false)
}

// listNodes returns the nodes of a metric, sorted by ID, and the applied index of the list. If
// expired is true, it includes the nodes whose rows have all expired.
func (db *DB) listNodes(ctx context.Context, name window.Metric, expired bool) ([]NodeInfo, uint64, error) {
	v, err := db.openMetricView(ctx, name)
	if err != nil {
		return nil, 0, err
	}
	defer v.close()
	var all []nodeCounters
	known := false
	err = fileops.Guard(func() error {
		for _, m := range v.matchingMetricsIn(allTime, nil) {
			series, err := v.seriesCounters(ctx, m)
			if err != nil {
				return err
			}
			for _, c := range series {
				known = known || expired || c.Last >= v.snapshotState.oldestRetainedTime(true)
				if expired || c.Last >= v.snapshotState.oldestRetainedTime(false) {
					all = append(all, c)
				}
			}
		}
		return nil
	})
	if err != nil {
		return nil, 0, err
	}
	if !known {
		// all values were deleted or have expired
		return nil, 0, fmt.Errorf("%q: %w", name, window.ErrUnknownMetric)
	}
	return v.nodeInfos(all), v.index, nil
}

// nodeInfos merges the counters of series by node, and sorts them by id.
func (v *view) nodeInfos(series []nodeCounters) []NodeInfo {
	slices.SortFunc(series, func(a, b nodeCounters) int { return strings.Compare(v.nodes.ID(a.node), v.nodes.ID(b.node)) })
	base := v.cluster.Tiers.Base()
	infos := make([]NodeInfo, 0, len(series))
	for i, c := range series {
		span := c.Span(base)
		if i == 0 || c.node != series[i-1].node {
			infos = append(infos, NodeInfo{v.nodes.ID(c.node), c.Count, span, c.Buckets})
			continue
		}
		n := &infos[len(infos)-1]
		n.Span.From, n.Span.To = min(n.Span.From, span.From), max(n.Span.To, span.To)
		n.Count, n.Buckets = n.Count+c.Count, n.Buckets+c.Buckets
	}
	if len(infos) < len(series) {
		for i := range infos {
			infos[i].Buckets = min(infos[i].Buckets, uint64(infos[i].Span.Seconds()/int64(base)))
		}
	}
	return infos
}

// openMetricView opens a snapshot for a metric and its variants with additional resource labels.
func (db *DB) openMetricView(ctx context.Context, name window.Metric) (*view, error) {
	if _, err := window.ParseMetric(string(name)); err != nil {
		return nil, err // name must be a single metric, not a selector with * or operators
	}
	sel, err := window.ParseSelector(string(name))
	if err != nil {
		return nil, err
	}
	return db.openSelectorView(ctx, sel, false)
}

// nodeCounters are the counters of one node.
type nodeCounters struct {
	node uint32
	rows.Counters
}

// seriesList holds the counters of a metric's nodes: first the stored ones, sorted by node number,
// then the nodes that are only in the head.
type seriesList struct {
	counters             []nodeCounters
	storedCount          int
	indexOfHeadOnlyNodes map[uint32]int // maps a node that is only in the head to its index in counters
}

// countersOf returns the counters of a node, adding the node if needed.
func (s *seriesList) countersOf(node uint32) *rows.Counters {
	at, ok := slices.BinarySearchFunc(s.counters[:s.storedCount], node, func(c nodeCounters, n uint32) int { return cmp.Compare(c.node, n) })
	if !ok {
		if at, ok = s.indexOfHeadOnlyNodes[node]; !ok {
			at = len(s.counters)
			s.indexOfHeadOnlyNodes[node] = at
			s.counters = append(s.counters, nodeCounters{node: node})
		}
	}
	return &s.counters[at].Counters
}

// seriesCounters returns the counters of a metric's nodes, including their deltas in the head.
func (v *view) seriesCounters(ctx context.Context, m *metric) ([]nodeCounters, error) {
	row, err := v.storedMetricRow(m)
	if err != nil {
		return nil, err
	}
	series := &seriesList{counters: make([]nodeCounters, 0, min(row.Nodes, v.nodes.Len())), indexOfHeadOnlyNodes: make(map[uint32]int)}
	err = v.eachSeries(ctx, m, func(node uint32, c rows.Counters) { series.counters = append(series.counters, nodeCounters{node, c}) })
	if err != nil {
		return nil, err
	}
	series.storedCount = len(series.counters)
	headBuckets := v.headBuckets(m.number)
	for len(headBuckets) > 0 {
		if err := v.checkAborted(ctx); err != nil {
			return nil, err
		}
		n := countBucketsWithSameStart(headBuckets)
		if err := v.addHeadBuckets(series, m, &row, headBuckets[:n]); err != nil {
			return nil, err
		}
		headBuckets = headBuckets[n:]
	}
	return series.counters, nil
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

// addHeadBuckets adds the head's deltas of one bucket to the counters of its nodes.
func (v *view) addHeadBuckets(series *seriesList, m *metric, row *rows.MetricRow, headBuckets []bucketView) error {
	start := headBuckets[0].start
	stored, err := v.storedNodesInBucket(m, row, start)
	if err != nil {
		return err
	}
	for _, c := range headBuckets {
		for _, d := range c.deltas {
			series.countersOf(d.nodeNumber).Add(d.valueCount, start, d.arrivedAfterExpiry || !stored.Add(d.nodeNumber) || finestTierAfterDeletes(row.LowResolutionSpans, start) > 0)
		}
	}
	return nil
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
