package storage

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func (v *verifier) checkRowKey(metric uint32, start int64) error {
	if !v.state.hasMetricRecord(metric) || start+int64(v.width) <= window.MinTime || start >= window.MaxTime || v.width.Floor(start) != start {
		return fmt.Errorf("invalid row key: metric %d, start %d", metric, start)
	}
	return nil
}

func (v *verifier) sketchValueCount(b []byte) (uint64, error) {
	h, err := sketch.ReadCompactHeader(b)
	switch {
	case err != nil:
		return 0, err
	case h.Precision != v.cluster.Precision:
		return 0, sketch.ErrPrecision
	case h.Count == 0:
		return 0, errors.New("row holds an empty sketch")
	}
	return h.Count, nil
}

func (v *verifier) checkFleetRow(k rows.Key, row rows.FleetRow) error {
	if err := v.checkRowKey(k.Metric, k.Start); err != nil {
		return err
	}
	if _, err := rows.CheckNodeSet(row.Set, v.state.nodeCount); err != nil {
		return err
	}
	count, err := v.sketchValueCount(row.Sketch)
	if err != nil {
		return err
	}
	if k.Start < v.fleetCutoff {
		return nil // the row has expired and will be dropped
	}
	ends := v.firstAndLastRowByMetric[k.Metric]
	ends.Extend(k.Start)
	v.firstAndLastRowByMetric[k.Metric] = ends
	if k.Start >= v.nodeCutoff && v.catalogue.metricOrTotalByNumber(k.Metric).hasNodeRows() {
		v.fleetRowValueCount += count
	}
	// A total skips the checks below. It is compared with the metrics that it includes.
	if v.addToTotalChecks(k, count); k.Metric >= rows.FirstTotal {
		return nil
	}
	if c := v.rollupCheckOf(v.tier, k.Metric, k.Start); c != nil {
		c.valuesInTier += count
	}
	if c := v.rollupCheckOf(v.tier+1, k.Metric, k.Start); c != nil {
		c.valuesInFinerTier += count
	}
	if v.tier > 0 {
		return nil
	}
	m := v.recomputedMetricRows[k.Metric]
	if m == nil {
		m = &rows.MetricRow{Name: v.catalogue.metrics[k.Metric].name}
		v.recomputedMetricRows[k.Metric] = m
	}
	m.Add(count, k.Start, false)
	return nil
}

func (v *verifier) checkNodeRow(r rows.Record) error {
	k, value := r.Key, r.Value
	if k.Start < v.nodeCutoff || v.state.isRowInPartialRollup(v.tier, v.width, k) {
		_, err := v.sketchValueCount(value)
		return err // the row has expired, or belongs to a partial rollup
	}
	if k.Start != v.currentBucketKey.Start || k.Metric != v.currentBucketKey.Metric || v.wantBucketValueCount == 0 {
		if err := v.finishBucketCheck(); err != nil {
			return err
		}
		if err := v.beginBucketCheck(k); err != nil {
			return err
		}
	}
	if len(v.nodesExpectedInBucket) == 0 || v.nodesExpectedInBucket[0] != k.Node {
		return fmt.Errorf("found a row of node %d, which is not the next node that the bucket's fleet row lists", k.Node)
	}
	v.nodesExpectedInBucket = v.nodesExpectedInBucket[1:]
	count, err := v.sketchValueCount(value)
	if err != nil {
		return err
	}
	v.bucketValueCount += count
	v.nodeRowValueCount += count
	v.addToTotalChecks(k, count)
	if v.tier > 0 || k.Metric >= rows.FirstTotal {
		return nil
	}
	s := v.recomputedSeriesCounters[rows.SeriesKey{Metric: k.Metric, Node: k.Node}]
	if s == nil {
		s = new(rows.Counters)
		v.recomputedSeriesCounters[rows.SeriesKey{Metric: k.Metric, Node: k.Node}] = s
	}
	s.Add(count, k.Start, false)
	return nil
}

// beginBucketCheck reads a bucket's fleet row to learn which node rows must follow.
func (v *verifier) beginBucketCheck(k rows.Key) error {
	if err := v.checkRowKey(k.Metric, k.Start); err != nil {
		return err
	}
	if span := rows.ChunkBuckets * v.width; span.Floor(k.Start) != span.Floor(v.currentBucketKey.Start) {
		// drop the cursors of earlier buckets, because each keeps a decoded block in memory
		clear(v.fleetCursorsByMetric)
	}
	cursor := v.fleetCursorsByMetric[k.Metric]
	if cursor == nil {
		cursor = new(v.rowReader.Fleet(v.width).Cursor(k.Metric))
		v.fleetCursorsByMetric[k.Metric] = cursor
	}
	row, err := cursor.Next(window.Span{From: k.Start, To: k.Start + 1})
	if row.Sketch == nil {
		return cmp.Or(err, errors.New("the bucket has no fleet row"))
	}
	if v.nodesExpectedInBucket, err = rows.AppendNumbers(v.nodesExpectedInBucket[:0], row.Set, v.state.nodeCount); err != nil {
		return err
	}
	v.wantBucketValueCount, err = v.sketchValueCount(row.Sketch)
	v.currentBucketKey, v.bucketValueCount = k, 0
	return err
}

func (v *verifier) finishBucketCheck() error {
	if len(v.nodesExpectedInBucket) > 0 {
		return fmt.Errorf("the row of node %d is missing", v.nodesExpectedInBucket[0])
	}
	if v.bucketValueCount != v.wantBucketValueCount {
		return fmt.Errorf("the node rows of a bucket hold %d values, but its fleet row holds %d", v.bucketValueCount, v.wantBucketValueCount)
	}
	return nil
}

// baseTierHasAllValues reports whether the base tier still has all values ever ingested.
func (v *verifier) baseTierHasAllValues() bool {
	return len(v.cluster.Tiers) > 0 && v.state.cutoffs.nodeRows[0] == window.MinTime && v.state.cutoffs.fleetRows[0] == window.MinTime
}

// checkCounters compares stored counters with the counters recomputed from the retained rows. rows
// is nil if there are no rows.
func (v *verifier) checkCounters(c rows.Counters, rows *rows.Counters) error {
	switch {
	case rows == nil && v.baseTierHasAllValues(), rows != nil && v.baseTierHasAllValues() && *rows != c:
	case rows != nil && (rows.Count > c.Count || rows.First < c.First || rows.Last > c.Last):
	default:
		return nil
	}
	return errors.New("the catalogue's value count or time range does not match the stored sketch rows")
}

func (v *verifier) checkSeriesRow(r rows.Record) error {
	row, err := v.rowReader.Series(v.state.nodeCount).Parse(r)
	if err != nil {
		return err
	}
	k, c := row.SeriesKey, row.Counters
	if err := v.checkCounters(c, v.recomputedSeriesCounters[k]); err != nil && !v.hasPendingRemoval(k.Metric) {
		return err
	}
	delete(v.recomputedSeriesCounters, k)
	v.seriesCountByMetric[k.Metric]++
	return nil
}

// checkAllSeriesHaveCounters checks that every series with rows has counters.
func (v *verifier) checkAllSeriesHaveCounters() error {
	for k := range v.recomputedSeriesCounters {
		if v.hasPendingRemoval(k.Metric) {
			delete(v.recomputedSeriesCounters, k)
		}
	}
	if len(v.recomputedSeriesCounters) > 0 {
		return newDamagedError(rows.TableSeries, "counters", fmt.Errorf("%d series have sketch rows but no catalogue record", len(v.recomputedSeriesCounters)))
	}
	return nil
}

func (v *verifier) checkMetricRow(table string, key, value []byte) error {
	if len(key) != 4 {
		return fmt.Errorf("key has %d bytes, want 4", len(key))
	}
	payload, err := rows.VerifyChecksum(table, key, value)
	if err != nil {
		return err
	}
	row, err := rows.ParseMetricRow(payload)
	if err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(key)
	var rows *rows.Counters
	if m := v.recomputedMetricRows[n]; m != nil {
		rows = &m.Counters
	}
	if row.Nodes != v.seriesCountByMetric[n] {
		return fmt.Errorf("found %d series of the metric, but its record counts %d", v.seriesCountByMetric[n], row.Nodes)
	}
	if row.Count == 0 && rows == nil || v.hasPendingRemoval(n) {
		return nil // the metric was deleted, or a delete is pending
	}
	return v.checkCounters(row.Counters, rows)
}

// checkTableNamesAndCounts looks for unknown tables and wrong record counts.
func (v *verifier) checkTableNamesAndCounts() error {
	want := map[string]uint32{rows.TableMetrics: v.state.metricCount, rows.TableNodes: v.state.nodeCount, rows.TableProducers: uint32(v.storedProducers.RowCount()) + 1}
	known := map[string]bool{rows.TableMeta: true, rows.TableSeries: true}
	for _, t := range v.cluster.Tiers {
		for _, name := range rows.TierTables(t.Width) {
			known[name] = true
		}
	}
	if v.state.numTotalSets > 0 {
		want[rows.TableTotalSets], want[rows.TableTotals] = v.state.numTotalSets, v.state.numTotals
	}
	known[rows.TableGaps] = v.state.gapRowCount > 0
	known[rows.TableLiveness] = v.state.livenessRowCount > 0
	if v.state.markCount > 0 {
		known[rows.TableMarks] = true
	}
	return v.tx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		n, counted := want[string(name)]
		if !counted && !known[string(name)] {
			return fmt.Errorf("table %q is not known", name)
		}
		if counted && uint32(t.Stats().KeyN) != n {
			return newDamagedError(string(name), "all", fmt.Errorf("table has %d records, want %d", t.Stats().KeyN, n))
		}
		return nil
	})
}

func checkSketch(compact []byte) error {
	_, err := sketch.ReadCompactHeader(compact)
	return err
}

// rowError returns the error for a corrupt record in a table of blocks. It names the metric, node
// and bucket if the key's numbers are valid.
func (v *verifier) rowError(table string, k rows.Key, err error) *DamagedError {
	text := "key " + rows.KeyText(k.Append(nil))
	if v.catalogue == nil || table == rows.TableSeries || v.catalogue.metricOrTotalByNumber(k.Metric) == nil {
		return newDamagedError(table, text, err)
	}
	id := window.AllNodes
	if k.Node < v.catalogue.nodes.Len() {
		id = v.catalogue.nodes.ID(k.Node)
	}
	return newDamagedError(table, text+": "+describeRow(v.catalogue.metricOrTotalByNumber(k.Metric).name, id, window.Bucket{Start: k.Start, Width: v.width}), err)
}

// reportCorruptBlock reports an unreadable block, with the metric or time of its records. key is
// nil if the whole table is affected.
func (v *verifier) reportCorruptBlock(table string, key []byte, err error) error {
	text := "key " + rows.KeyText(key)
	switch k, bad := rows.ParseKey(key); {
	case key == nil:
		text = "all"
	case bad != nil || v.catalogue == nil:
	case table == rows.TableSeries && k.Start >= 0 && k.Start < int64(len(v.catalogue.metrics)):
		text += fmt.Sprintf(": series of metric %q", v.catalogue.metrics[k.Start].name)
	case table != rows.TableSeries && k.Start >= window.MinTime && k.Start < window.MaxTime:
		b := window.Bucket{Start: k.Start, Width: v.width}
		if table == rows.FleetTable(v.width) {
			b.Width *= rows.ChunkBuckets
		}
		text += fmt.Sprintf(": rows of bucket %v", b)
	}
	v.addCorruptRecord(newDamagedError(table, text, err))
	return v.countRecord()
}
