package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Metrics returns every metric that was ever counted, by name, and the index
// that the list shows. It reads counters and the head, no sketch.
func (db *DB) Metrics(ctx context.Context) ([]MetricInfo, uint64, error) {
	return db.listMetrics(ctx, func(window.Metric) bool { return true })
}

// MetricsOf is Metrics of those that a selector selects; with none of them the list
// is empty.
func (db *DB) MetricsOf(ctx context.Context, sel window.Selector) ([]MetricInfo, uint64, error) {
	return db.listMetrics(ctx, sel.Match)
}

// FirstMetrics is Metrics of the first by name, so many at most, and says how many there
// are of each name in all, without labels. It reads the counters of no others, which for
// 100,000 metrics take longer than somebody who types a search would wait.
func (db *DB) FirstMetrics(ctx context.Context, most int) (first []MetricInfo, all map[string]int, err error) {
	var names []string // of those that have values
	db.mu.RLock()
	for _, m := range db.names.metrics {
		if m.seen != nil && !m.shadow {
			names = append(names, m.name)
		}
	}
	db.mu.RUnlock()
	visible := visible(ctx)
	all = make(map[string]int)
	var chosen []string // sorted
	for _, name := range names {
		if !visible(name) {
			continue
		}
		all[window.Metric(name).Name()]++
		if len(chosen) < most || name < chosen[most-1] {
			at, _ := slices.BinarySearch(chosen, name)
			chosen = slices.Insert(chosen, at, name)
			chosen = chosen[:min(len(chosen), most)]
		}
	}
	first, _, err = db.listMetrics(ctx, func(m window.Metric) bool {
		_, ok := slices.BinarySearch(chosen, string(m))
		return ok
	})
	return first, all, err
}

func (db *DB) listMetrics(ctx context.Context, match func(window.Metric) bool) ([]MetricInfo, uint64, error) {
	if err := db.waitForDeletes(ctx, nil); err != nil {
		return nil, 0, err
	}
	v, err := db.begin(nil, nil)
	if err != nil {
		return nil, 0, err
	}
	defer v.close()
	var infos []MetricInfo
	visible := visible(ctx)
	err = fileops.Guard(func() error {
		for _, m := range v.metrics {
			if err := v.alive(ctx); err != nil {
				return err
			}
			if m.shadow || !match(window.Metric(m.name)) || !visible(m.name) {
				continue
			}
			row, err := v.metricRow(m)
			if err != nil {
				return err
			}
			if row.Count == 0 {
				continue // named by an entry after this view
			}
			infos = append(infos, MetricInfo{
				Metric: window.Metric(m.name), Nodes: int(row.Nodes), Count: row.Count,
				Span: row.Span(v.cluster.Tiers.Base()), Buckets: row.Buckets,
			})
		}
		return nil
	})
	if err != nil {
		return nil, 0, err
	}
	slices.SortFunc(infos, func(a, b MetricInfo) int { return strings.Compare(string(a.Metric), string(b.Metric)) })
	return infos, v.index, nil
}

// rows.MetricRow returns the counters of a metric, those of the head included.
func (v *view) metricRow(m *metric) (rows.MetricRow, error) {
	row, err := v.fileRow(m)
	if err != nil {
		return row, err
	}
	cells := v.cells(m.number)
	if len(cells) == 0 {
		return row, nil
	}
	fleet, err := v.fleetTable(m, &row, 0)
	if err != nil {
		return row, err
	}
	series := rows.NewCursor(rows.TableSeries, v.table(rows.TableSeries))
	var fresh rows.NodeSet
	for len(cells) > 0 {
		n := sameStart(cells)
		k := rows.FleetKey{Metric: m.number, Start: cells[0].start}
		stored, inHole := fleet != nil && fleet.Get(k.Append(nil)) != nil, coarsenedTo(row.Coarsened, k.Start) > 0
		for _, c := range cells[:n] {
			for _, d := range c.deltas {
				row.Add(d.count, c.start, stored || d.late || inHole)
				stored = stored || !d.late
				fresh.Add(d.node)
			}
		}
		cells = cells[n:]
	}
	var key []byte
	for _, node := range fresh.AppendTo(nil) {
		k := rows.SeriesKey{Metric: m.number, Node: node}
		if key = k.Append(key[:0]); series.Get(key) == nil {
			row.Nodes++
		}
	}
	if series.Err != nil {
		return row, damagedAt(rows.TableSeries, fmt.Sprintf("metric %q", m.name), series.Err)
	}
	return row, nil
}

// Nodes returns every node that ever sent a value of the metric, by id, and the
// index that the list shows. It returns window.ErrUnknownMetric for a metric
// that was never counted.
func (db *DB) Nodes(ctx context.Context, name window.Metric) ([]NodeInfo, uint64, error) {
	v, err := db.viewOf(ctx, name)
	if err != nil {
		return nil, 0, err
	}
	defer v.close()
	m := v.chosen.metrics[0]
	var infos []NodeInfo
	err = fileops.Guard(func() error {
		series, err := v.series(ctx, m)
		if err == nil && len(series) == 0 {
			err = fmt.Errorf("%q: %w", name, window.ErrUnknownMetric) // all of it was deleted
		}
		infos = make([]NodeInfo, len(series))
		for i, c := range series {
			infos[i] = NodeInfo{v.nodes[c.node], c.Count, c.Span(v.cluster.Tiers.Base()), c.Buckets}
		}
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	slices.SortFunc(infos, func(a, b NodeInfo) int { return strings.Compare(a.Node, b.Node) })
	return infos, v.index, nil
}

// viewOf takes a view of one metric.
func (db *DB) viewOf(ctx context.Context, name window.Metric) (*view, error) {
	if _, err := window.ParseMetric(string(name)); err != nil {
		return nil, err // not a selector of several
	}
	sel, err := window.ParseSelector(string(name))
	if err != nil {
		return nil, err
	}
	for {
		c, err := db.choose(ctx, sel, false)
		if err != nil {
			return nil, err
		}
		if err := db.waitForDeletes(ctx, c.concerns()); err != nil {
			return nil, err
		}
		v, err := db.begin(c, nil)
		if !errors.Is(err, errSwapped) {
			return v, err
		}
	}
}

// nodeCounters are the counters of one node.
type nodeCounters struct {
	node uint32
	rows.Counters
}

// seriesList is the counters of many nodes: those of the file by number, and behind them
// those that only the head has.
type seriesList struct {
	list  []nodeCounters
	filed int
	fresh map[uint32]int // by node, where in the list it is
}

// of returns the counters of a node, which may be new.
func (s *seriesList) of(node uint32) *rows.Counters {
	at, ok := slices.BinarySearchFunc(s.list[:s.filed], node, func(c nodeCounters, n uint32) int { return cmp.Compare(c.node, n) })
	if !ok {
		if at, ok = s.fresh[node]; !ok {
			at = len(s.list)
			s.fresh[node] = at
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
	series := &seriesList{list: make([]nodeCounters, 0, min(int(row.Nodes), len(v.nodes))), fresh: make(map[uint32]int)}
	err = v.eachSeries(ctx, m, func(node uint32, c rows.Counters) { series.list = append(series.list, nodeCounters{node, c}) })
	if err != nil {
		return nil, err
	}
	series.filed = len(series.list)
	cells := v.cells(m.number)
	for len(cells) > 0 {
		if err := v.alive(ctx); err != nil {
			return nil, err
		}
		n := sameStart(cells)
		if err := v.addCells(series, m, &row, cells[:n]); err != nil {
			return nil, err
		}
		cells = cells[n:]
	}
	return series.list, nil
}

// eachSeries calls fn for every node of a metric in the file, and knows from the
// metric's counters how many there must be.
func (v *view) eachSeries(ctx context.Context, m *metric, fn func(uint32, rows.Counters)) error {
	if m.number >= v.file.metrics {
		return nil
	}
	row, err := readMetricRow(v.tx, m.number)
	if err != nil {
		return err
	}
	n, before := uint32(0), int64(-1)
	from := rows.SeriesKey{Metric: m.number, Node: 0}.Append(nil)
	cursor := rows.NewCursor(rows.TableSeries, v.table(rows.TableSeries))
	for key, value := cursor.Seek(from); rows.Neighbours(key, from); key, value = cursor.Next() {
		k, c, err := rows.ParseSeries(key, value, uint32(len(v.nodes)))
		if err == nil && int64(k.Node) <= before {
			err = rows.ErrOrder // a damaged page may show one record twice
		}
		if err != nil {
			return damagedAt(rows.TableSeries, fmt.Sprintf("metric %q, key %s", m.name, rows.KeyText(key)), err)
		}
		before = int64(k.Node)
		fn(k.Node, c)
		if n++; n%checkEvery == 0 {
			if err := v.alive(ctx); err != nil {
				return err
			}
		}
	}
	if n != row.Nodes || cursor.Err != nil {
		return damagedAt(rows.TableSeries, fmt.Sprintf("metric %q", m.name), cmp.Or(cursor.Err, fmt.Errorf("%d nodes, %d are right", n, row.Nodes)))
	}
	return nil
}

// addCells adds the head's deltas of one bucket to the counters of its nodes.
func (v *view) addCells(series *seriesList, m *metric, row *rows.MetricRow, cells []bucketView) error {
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
	base := v.cluster.Tiers.Base()
	t, err := v.fleetTable(m, row, 0)
	if t == nil {
		return nodes, err
	}
	k := rows.FleetKey{Metric: m.number, Start: start}
	key := k.Append(nil)
	value := t.Get(key)
	if value == nil {
		return nodes, nil
	}
	fleet, err := rows.ParseFleetRow(rows.FleetTable(base), key, value)
	if err == nil {
		err = nodes.Union(fleet.Set, uint32(len(v.nodes)))
	}
	if err != nil {
		bucket := window.Bucket{Start: start, Width: base}
		return nil, damagedAt(rows.FleetTable(base), rowName(m.name, window.AllNodes, bucket), err)
	}
	return nodes, nil
}
