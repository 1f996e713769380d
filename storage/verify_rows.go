package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func (v *verifier) checkBucket(metric uint32, start int64) error {
	if !v.state.hasRecord(metric) || start+int64(v.width) <= window.MinTime || start >= window.MaxTime || v.width.Floor(start) != start {
		return fmt.Errorf("metric %d at %d is no bucket", metric, start)
	}
	return nil
}

func (v *verifier) header(b []byte) (uint64, error) {
	h, err := sketch.ReadHeader(b)
	switch {
	case err != nil:
		return 0, err
	case h.Precision != v.cluster.Precision:
		return 0, sketch.ErrPrecision
	case h.Count == 0:
		return 0, errors.New("an empty sketch")
	}
	return h.Count, nil
}

func (v *verifier) fleetRow(table string, key, value []byte) error {
	k, err := rows.ParseFleetKey(key)
	if err != nil {
		return err
	}
	if err := v.checkBucket(k.Metric, k.Start); err != nil {
		return err
	}
	row, err := rows.ParseFleetRow(table, key, value)
	if err != nil {
		return err
	}
	if _, err := rows.CheckNodeSet(row.Set, v.state.nodes); err != nil {
		return err
	}
	count, err := v.header(row.Sketch)
	if err != nil {
		return err
	}
	if k.Start < v.fleet {
		return nil // expired, and to be dropped
	}
	ends := v.ends[k.Metric]
	before, ok := row.Previous(k.Start, v.width)
	if ends.Some && (!ok || before != ends.Last) || !ends.Some && ok && before >= v.fleet {
		return rows.ErrChain
	}
	ends.Extend(k.Start)
	v.ends[k.Metric] = ends
	if k.Start >= v.node && v.names.numbered(k.Metric).hasNodeRows() {
		v.fleets += count
	}
	v.weighRow(rows.NodeKey{Start: k.Start, Metric: k.Metric, Node: allNodes}, count)
	if v.tier > 0 || k.Metric >= rows.FirstTotal {
		return nil
	}
	m := v.metrics[k.Metric]
	if m == nil {
		m = &rows.MetricRow{Name: v.names.metrics[k.Metric].name}
		v.metrics[k.Metric] = m
	}
	m.Add(count, k.Start, false)
	return nil
}

func (v *verifier) nodeRow(table string, key, value []byte) error {
	k, err := rows.ParseNodeKey(key)
	if err != nil {
		return err
	}
	if k.Start < v.node || v.state.isHalf(v.tier, v.width, k) {
		_, err := v.header(value)
		return err // expired and to be dropped, or not used yet
	}
	if k.Start != v.at.Start || k.Metric != v.at.Metric || v.want == 0 {
		if err := v.endBucket(); err != nil {
			return err
		}
		if err := v.beginBucket(k); err != nil {
			return err
		}
	}
	if len(v.rest) == 0 || v.rest[0] != k.Node {
		return fmt.Errorf("node %d is not the next one that the fleet row counts", k.Node)
	}
	v.rest = v.rest[1:]
	count, err := v.header(value)
	if err != nil {
		return err
	}
	v.sum += count
	v.sums += count
	v.weighRow(k, count)
	if v.tier > 0 || k.Metric >= rows.FirstTotal {
		return nil
	}
	s := v.series[rows.SeriesKey{Metric: k.Metric, Node: k.Node}]
	if s == nil {
		s = new(rows.Counters)
		v.series[rows.SeriesKey{Metric: k.Metric, Node: k.Node}] = s
	}
	s.Add(count, k.Start, false)
	return nil
}

// beginBucket looks up which nodes a bucket must have.
func (v *verifier) beginBucket(k rows.NodeKey) error {
	if err := v.checkBucket(k.Metric, k.Start); err != nil {
		return err
	}
	table := rows.FleetTable(v.width)
	key := rows.FleetKey{Metric: k.Metric, Start: k.Start}.Append(nil)
	t := v.tx.Bucket([]byte(table))
	if t == nil || t.Get(key) == nil {
		return errors.New("the bucket has no fleet row")
	}
	row, err := rows.ParseFleetRow(table, key, t.Get(key))
	if err != nil {
		return err
	}
	if v.rest, err = rows.AppendNumbers(v.rest[:0], row.Set, v.state.nodes); err != nil {
		return err
	}
	v.want, err = v.header(row.Sketch)
	v.at, v.sum = k, 0
	return err
}

func (v *verifier) endBucket() error {
	if len(v.rest) > 0 {
		return fmt.Errorf("the row of node %d is missing", v.rest[0])
	}
	if v.sum != v.want {
		return fmt.Errorf("the nodes of a bucket hold %d values, its fleet row %d", v.sum, v.want)
	}
	return nil
}

// everything reports whether the base tier has all that was ever counted.
func (v *verifier) everything() bool {
	return len(v.cluster.Tiers) > 0 && v.state.kept.node[0] == window.MinTime && v.state.kept.fleet[0] == window.MinTime
}

// checkCounters compares counters with those of the rows that are left, nil for
// none.
func (v *verifier) checkCounters(c rows.Counters, rows *rows.Counters) error {
	switch {
	case rows == nil && v.everything(), rows != nil && v.everything() && *rows != c:
	case rows != nil && (rows.Count > c.Count || rows.First < c.First || rows.Last > c.Last):
	default:
		return nil
	}
	return errors.New("the counters are not those of the rows")
}

func (v *verifier) seriesRow(_ string, key, value []byte) error {
	k, c, err := rows.ParseSeries(key, value, v.state.nodes)
	if err != nil {
		return err
	}
	if err := v.checkCounters(c, v.series[k]); err != nil && !v.beingRemoved(k.Metric) {
		return err
	}
	delete(v.series, k)
	v.nodes[k.Metric]++
	return nil
}

// endSeries checks that no series has rows and no counters.
func (v *verifier) endSeries() error {
	for k := range v.series {
		if v.beingRemoved(k.Metric) {
			delete(v.series, k)
		}
	}
	if len(v.series) > 0 {
		return damagedAt(rows.TableSeries, "counters", fmt.Errorf("%d series have rows and no counters", len(v.series)))
	}
	return nil
}

func (v *verifier) metricRow(table string, key, value []byte) error {
	if len(key) != 4 {
		return fmt.Errorf("a key of %d bytes", len(key))
	}
	payload, err := rows.Unseal(table, key, value)
	if err != nil {
		return err
	}
	row, err := rows.ParseMetricRow(payload)
	if err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(key)
	var rows *rows.Counters
	if m := v.metrics[n]; m != nil {
		rows = &m.Counters
	}
	if row.Nodes != v.nodes[n] {
		return fmt.Errorf("%d series, %d are right", v.nodes[n], row.Nodes)
	}
	if row.Count == 0 && rows == nil || v.beingRemoved(n) {
		return nil // all of it was deleted, or some is yet to go
	}
	return v.checkCounters(row.Counters, rows)
}

// others looks for tables and records that nothing explains.
func (v *verifier) others() error {
	want := map[string]uint32{rows.TableMetrics: v.state.metrics, rows.TableNodes: v.state.nodes, rows.TableProducers: 1}
	known := map[string]bool{rows.TableMeta: true, rows.TableSeries: true}
	for _, t := range v.cluster.Tiers {
		known[rows.NodeTable(t.Width)], known[rows.FleetTable(t.Width)] = true, true
	}
	if v.state.groupings > 0 {
		want[rows.TableGroupings], want[rows.TableTotals] = v.state.groupings, v.state.totals
	}
	known[rows.TableLiveness] = v.state.livenessRows > 0
	if v.state.marks > 0 {
		known[rows.TableMarks] = true
	}
	return v.tx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		n, counted := want[string(name)]
		if !counted && !known[string(name)] {
			return fmt.Errorf("table %q is not known", name)
		}
		if counted && uint32(t.Stats().KeyN) != n {
			return damagedAt(string(name), "all", fmt.Errorf("%d records, %d are right", t.Stats().KeyN, n))
		}
		return nil
	})
}

// checkRecord checks the checksums of one record.
func checkRecord(table string, key, value []byte) error {
	encoded := value
	switch {
	case strings.HasPrefix(table, rows.PrefixNodes):
		if _, err := rows.ParseNodeKey(key); err != nil {
			return err
		}
	case strings.HasPrefix(table, rows.PrefixFleet):
		if _, err := rows.ParseFleetKey(key); err != nil {
			return err
		}
		row, err := rows.ParseFleetRow(table, key, value)
		if err != nil {
			return err
		}
		encoded = row.Sketch
	default:
		_, err := rows.Unseal(table, key, value)
		return err
	}
	_, err := sketch.ReadHeader(encoded)
	return err
}

// damagedKey is the error for a record that is not right.
func (v *verifier) damagedKey(table string, key []byte, err error) *DamagedError {
	return damagedAt(table, "key "+rows.KeyText(key)+v.describeKey(table, key), err)
}

// describeKey names the row of a key in words, where its numbers name something.
func (v *verifier) describeKey(table string, key []byte) string {
	if v.names == nil {
		return ""
	}
	var metric, node uint32
	var start int64
	id := window.AllNodes
	switch {
	case strings.HasPrefix(table, rows.PrefixFleet) && len(key) == rows.FleetKeySize:
		k, _ := rows.ParseFleetKey(key) // the length is right
		metric, start = k.Metric, k.Start
	case strings.HasPrefix(table, rows.PrefixNodes) && len(key) == rows.NodeKeySize:
		k, _ := rows.ParseNodeKey(key) // the length is right
		metric, node, start = k.Metric, k.Node, k.Start
		if int(node) < len(v.names.nodes) { // else it is the last block of a bucket
			id = v.names.nodes[node]
		}
	default:
		return ""
	}
	m := v.names.numbered(metric)
	if m == nil {
		return ""
	}
	return ": " + rowName(m.name, id, window.Bucket{Start: start, Width: v.width})
}
