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

// Metrics returns every metric of which some row has not expired, by name, and the index
// that the list shows. The counters include expired values and their nodes. It reads
// counters and the head, no sketch.
func (db *DB) Metrics(ctx context.Context) ([]MetricInfo, uint64, error) {
	return db.listMetrics(ctx, Filter{}, (*lister).matchingMetrics)
}

// MetricsOf is Metrics of those that a selector selects; with none of them the list
// is empty.
func (db *DB) MetricsOf(ctx context.Context, sel window.Selector) ([]MetricInfo, uint64, error) {
	f := Filter{Names: []string{sel.Name()}}
	text, closed := sel.Metric()
	if !closed {
		for _, c := range sel.Conditions() {
			f.Labels = append(f.Labels, c)
		}
		return db.listMetrics(ctx, f, (*lister).matchingMetrics)
	}
	return db.listMetrics(ctx, f, func(l *lister) ([]*metric, error) {
		db.mu.RLock()
		metrics := l.catalogue.variants("", text)
		db.mu.RUnlock()
		slices.SortFunc(metrics, byText)
		return slices.DeleteFunc(metrics, func(m *metric) bool { return !l.visible.includes(m) }), nil
	})
}

// FirstMetrics is Metrics of the first by name, so many at most, and says how many there
// are of each name in all, without labels. It reads the counters of no others, which for
// 100,000 metrics take longer than somebody who types a search would wait.
func (db *DB) FirstMetrics(ctx context.Context, most int) (first []MetricInfo, all map[string]int, err error) {
	var metrics []*metric // those that have values
	db.mu.RLock()
	kept := db.live.retainedSpan(true)
	for _, m := range db.catalogue.metrics {
		if (!m.seenNodes.empty() || m.hasCorruptSeries) && !m.isShadow && m.extent.Overlaps(kept) {
			metrics = append(metrics, m)
		}
	}
	db.mu.RUnlock()
	visible := visibilityOf(ctx)
	all = make(map[string]int)
	var chosen []string // sorted
	for _, m := range metrics {
		if !visible.includes(m) {
			continue
		}
		name := m.name
		all[window.Metric(name).Name()]++
		if len(chosen) < most || name < chosen[most-1] {
			at, _ := slices.BinarySearch(chosen, name)
			chosen = slices.Insert(chosen, at, name)
			chosen = chosen[:min(len(chosen), most)]
		}
	}
	first, _, err = db.listMetrics(ctx, Filter{}, func(l *lister) (metrics []*metric, _ error) {
		db.mu.RLock()
		defer db.mu.RUnlock()
		for _, name := range chosen {
			if m := l.catalogue.metricsByName[name]; m != nil { // a snapshot may have replaced the catalogue
				metrics = append(metrics, m)
			}
		}
		return metrics, nil
	})
	return first, all, err
}

// listMetrics returns the counters of those of the chosen metrics that have unexpired rows.
func (db *DB) listMetrics(ctx context.Context, f Filter, choose func(*lister) ([]*metric, error)) (infos []MetricInfo, index uint64, err error) {
	err = db.withLister(ctx, f, func(l *lister) error {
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
			if row.Count == 0 || row.Last < l.visibleState.oldestKept(true) {
				continue // deleted, expired, or named by an entry after this view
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

// metricRow returns the counters of a metric, those of the head included.
func (v *view) metricRow(m *metric) (rows.MetricRow, error) {
	row, err := v.fileRow(m)
	if err != nil {
		return row, err
	}
	cells := v.headBuckets(m.number)
	if len(cells) == 0 {
		return row, nil
	}
	record := row // as in the file
	var fresh rows.NodeSet
	for len(cells) > 0 {
		n := countSameStart(cells)
		fleet, err := v.baseRow(m, &record, cells[0].start)
		if err != nil {
			return row, err
		}
		stored, inCoarsened := fleet.Sketch != nil, coarsenedTo(row.Coarsened, cells[0].start) > 0
		for _, c := range cells[:n] {
			for _, d := range c.deltas {
				row.Add(d.count, c.start, stored || d.late || inCoarsened)
				stored = stored || !d.late
				fresh.Add(d.node)
			}
		}
		cells = cells[n:]
	}
	for _, node := range fresh.AppendTo(nil) {
		c, err := v.storedSeries().Get(rows.SeriesKey{Metric: m.number, Node: node})
		if err != nil {
			return row, newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", m.name), err)
		}
		if c.Count == 0 {
			row.Nodes++
		}
	}
	return row, nil
}

// Nodes returns, by id, the nodes that have unexpired rows of the metric's variants, and
// the index that the list shows. It returns window.ErrUnknownMetric if Metrics lists no
// variant.
//
// The counters of a node are summed over the variants. A bucket that several have counts
// once for each, up to the number of buckets in the node's span.
func (db *DB) Nodes(ctx context.Context, name window.Metric) ([]NodeInfo, uint64, error) {
	return db.listNodes(ctx, name, false)
}

// listNodes is Nodes, optionally with the series whose rows have all expired.
func (db *DB) listNodes(ctx context.Context, name window.Metric, expired bool) ([]NodeInfo, uint64, error) {
	v, err := db.viewOf(ctx, name)
	if err != nil {
		return nil, 0, err
	}
	defer v.close()
	var all []nodeCounters
	known := false
	err = fileops.Guard(func() error {
		for _, m := range v.selectIn(allTime, nil) {
			series, err := v.series(ctx, m)
			if err != nil {
				return err
			}
			for _, c := range series {
				known = known || expired || c.Last >= v.visibleState.oldestKept(true)
				if expired || c.Last >= v.visibleState.oldestKept(false) {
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
		return nil, 0, fmt.Errorf("%q: %w", name, window.ErrUnknownMetric) // all of it was deleted or has expired
	}
	return v.nodeInfos(all), v.index, nil
}

// nodeInfos merges the counters of series by node, and sorts them by id.
func (v *view) nodeInfos(series []nodeCounters) []NodeInfo {
	slices.SortFunc(series, func(a, b nodeCounters) int { return strings.Compare(v.nodes.id(a.node), v.nodes.id(b.node)) })
	base := v.cluster.Tiers.Base()
	infos := make([]NodeInfo, 0, len(series))
	for i, c := range series {
		span := c.Span(base)
		if i == 0 || c.node != series[i-1].node {
			infos = append(infos, NodeInfo{v.nodes.id(c.node), c.Count, span, c.Buckets})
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

// viewOf takes a view of the variants of a metric, over all time.
func (db *DB) viewOf(ctx context.Context, name window.Metric) (*view, error) {
	if _, err := window.ParseMetric(string(name)); err != nil {
		return nil, err // not a selector of several
	}
	sel, err := window.ParseSelector(string(name))
	if err != nil {
		return nil, err
	}
	return db.viewOfSelector(ctx, sel, false)
}

// nodeCounters are the counters of one node.
type nodeCounters struct {
	node uint32
	rows.Counters
}

// seriesList is the counters of many nodes: those of the file by number, and behind them
// those that only the head has.
type seriesList struct {
	list        []nodeCounters
	storedCount int
	headOnly    map[uint32]int // by node, where in the list it is
}

// of returns the counters of a node, which may be new.
func (s *seriesList) of(node uint32) *rows.Counters {
	at, ok := slices.BinarySearchFunc(s.list[:s.storedCount], node, func(c nodeCounters, n uint32) int { return cmp.Compare(c.node, n) })
	if !ok {
		if at, ok = s.headOnly[node]; !ok {
			at = len(s.list)
			s.headOnly[node] = at
			s.list = append(s.list, nodeCounters{node: node})
		}
	}
	return &s.list[at].Counters
}

// series returns the counters of a metric's nodes, those of the head included.
func (v *view) series(ctx context.Context, m *metric) ([]nodeCounters, error) {
	row, err := v.fileRow(m)
	if err != nil {
		return nil, err
	}
	series := &seriesList{list: make([]nodeCounters, 0, min(row.Nodes, v.nodes.len())), headOnly: make(map[uint32]int)}
	err = v.eachSeries(ctx, m, func(node uint32, c rows.Counters) { series.list = append(series.list, nodeCounters{node, c}) })
	if err != nil {
		return nil, err
	}
	series.storedCount = len(series.list)
	cells := v.headBuckets(m.number)
	for len(cells) > 0 {
		if err := v.checkAborted(ctx); err != nil {
			return nil, err
		}
		n := countSameStart(cells)
		if err := v.addHeadBuckets(series, m, &row, cells[:n]); err != nil {
			return nil, err
		}
		cells = cells[n:]
	}
	return series.list, nil
}

// eachSeries calls fn for every node of a metric in the file, and knows from the
// metric's counters how many there must be.
func (v *view) eachSeries(ctx context.Context, m *metric, fn func(uint32, rows.Counters)) error {
	if m.number >= v.fileState.metrics {
		return nil
	}
	row, err := readMetricRow(v.tx, m.number)
	if err != nil {
		return err
	}
	n := uint32(0)
	for series, err := range v.storedSeries().Of(m.number) {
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
		return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", m.name), fmt.Errorf("%d nodes, %d are right", n, row.Nodes))
	}
	return nil
}

// addHeadBuckets adds the head's deltas of one bucket to the counters of its nodes.
func (v *view) addHeadBuckets(series *seriesList, m *metric, row *rows.MetricRow, cells []bucketView) error {
	start := cells[0].start
	stored, err := v.storedNodes(m, row, start)
	if err != nil {
		return err
	}
	for _, c := range cells {
		for _, d := range c.deltas {
			series.of(d.node).Add(d.count, start, d.late || !stored.Add(d.node) || coarsenedTo(row.Coarsened, start) > 0)
		}
	}
	return nil
}

// storedNodes returns the nodes that the file has in a bucket of a metric.
func (v *view) storedNodes(m *metric, row *rows.MetricRow, start int64) (*rows.NodeSet, error) {
	nodes := new(rows.NodeSet)
	fleet, err := v.baseRow(m, row, start)
	if fleet.Sketch == nil {
		return nodes, err
	}
	if err := nodes.Union(fleet.Set, v.nodes.len()); err != nil {
		bucket := v.cluster.Tiers.Base().Bucket(start)
		return nil, newDamagedError(rows.FleetTable(bucket.Width), rowName(m.name, window.AllNodes, bucket), err)
	}
	return nodes, nil
}
