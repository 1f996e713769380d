package storage

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// metricRow returns the catalogue record that this transaction will store for a metric. The first
// call loads it from the file.
func (f *flusher) metricRow(m *metric) (*rows.MetricRow, error) {
	if row := f.metricRows[m]; row != nil {
		return row, nil
	}
	if m.asTotal != nil {
		row, err := f.totalRow(m.asTotal)
		if err == nil {
			f.metricRows[m] = row
		}
		return row, err
	}
	row := &rows.MetricRow{Name: m.name, Ends: make([]rows.Ends, len(f.tiers))}
	key := rows.NumberKey(nil, m.number)
	b, err := f.writer.Get(rows.TableMetrics, key)
	if err == nil && b != nil {
		*row, err = rows.ParseMetricRow(b)
		if first := row.EndsOf(0); len(row.Ends) == 0 {
			row.Ends = make([]rows.Ends, len(f.tiers))
			row.Ends[0] = first
		}
	}
	if err != nil {
		return nil, newDamagedError(rows.TableMetrics, fmt.Sprintf("metric %q", m.name), err)
	}
	f.metricRows[m] = row
	return row, nil
}

// writeCounters stores the counters of all series and metrics that changed.
func (f *flusher) writeCounters() error {
	slices.SortFunc(f.seriesChanges, func(a, b seriesChange) int {
		return cmp.Or(cmp.Compare(a.Metric, b.Metric), cmp.Compare(a.Node, b.Node))
	})
	metrics := make([]*metric, 0, len(f.metricRows))
	for m := range f.metricRows {
		metrics = append(metrics, m)
	}
	slices.SortFunc(metrics, func(a, b *metric) int { return cmp.Compare(a.number, b.number) })
	rest := f.seriesChanges
	for _, m := range metrics {
		row := f.metricRows[m]
		if t := m.asTotal; t != nil {
			record := rows.TotalRow{TotalSet: t.totalSet.number, Value: t.labelValue, Ends: row.Ends}
			f.writer.Put(rows.TableTotals, rows.NumberKey(nil, m.number), record.Append(nil))
			continue
		}
		for i := 0; len(rest) > 0 && rest[0].Metric == m.number; i++ {
			f.yielder.maybeYield(i, deltasPerYield)
			n := 1
			for n < len(rest) && rest[n].SeriesKey == rest[0].SeriesKey {
				n++
			}
			isNew, err := f.writeSeriesCounters(rest[:n])
			if err != nil {
				return err
			}
			if isNew {
				row.Nodes++
			}
			rest = rest[n:]
		}
		f.writer.Put(rows.TableMetrics, rows.NumberKey(nil, m.number), row.Append(nil))
	}
	return f.writer.Err
}

// writeSeriesCounters adds changes to the counters of one series, and reports whether the series is
// new.
func (f *flusher) writeSeriesCounters(changes []seriesChange) (isNew bool, err error) {
	k := changes[0].SeriesKey
	series := f.writer.Series(f.frozenHead.stateAtFreeze.nodeCount)
	c, err := series.Get(k)
	if err != nil {
		return false, newDamagedError(rows.TableSeries, fmt.Sprintf("metric %d, node %d", k.Metric, k.Node), err)
	}
	isNew = c.Count == 0
	for _, change := range changes {
		c.Add(change.valueCount, change.bucketStart, change.isExistingBucket)
	}
	series.Put(k, c)
	return isNew, f.writer.Err
}

// writeNewCatalogueNames stores the head's new nodes, and its new metrics that have only liveness
// reports. Metrics with values were stored with their counters.
func (f *flusher) writeNewCatalogueNames() {
	metrics, names := f.catalogue.names()
	for n := f.db.fileCache.state.metricCount; n < f.frozenHead.stateAtFreeze.metricCount; n++ {
		if m := metrics[n]; f.metricRows[m] == nil {
			row := rows.MetricRow{Name: m.name, Ends: make([]rows.Ends, len(f.frozenHead.cluster.Tiers))}
			f.writer.Put(rows.TableMetrics, rows.NumberKey(nil, n), row.Append(nil))
		}
	}
	for n := f.db.fileCache.state.nodeCount; n < f.frozenHead.stateAtFreeze.nodeCount; n++ {
		f.writer.Put(rows.TableNodes, rows.NumberKey(nil, n), []byte(names.ID(n)))
	}
}

func (f *flusher) writeMeta() {
	d := &f.db.fileCache
	f.writer.Put(rows.TableMeta, []byte(metaKeyState), f.newState.append(nil))
	if f.frozenHead.cluster.ID != "" && !f.frozenHead.cluster.equal(d.cluster) {
		f.writer.Put(rows.TableMeta, []byte(metaKeyCluster), f.frozenHead.cluster.append(nil))
		f.writer.Put(rows.TableMeta, []byte(metaKeyFormat), appendFormat(nil, f.frozenHead.cluster.Format))
	}
	if f.frozenHead.raftConfig.index != d.raftConfigIndex {
		f.writer.Put(rows.TableMeta, []byte(metaKeyConfiguration), f.frozenHead.raftConfig.append(nil))
	}
}

// FlushedState describes the state file alone, without the unflushed data in the head. A restart
// would begin from this state. It returns false if nothing has been flushed yet.
func (db *DB) FlushedState() (FlushedState, bool) {
	db.mu.RLock()
	file := db.file
	ok := db.checkUsable() == nil && file.Acquire()
	db.mu.RUnlock()
	if !ok {
		return FlushedState{}, false
	}
	defer file.Release()
	var f FlushedState
	err := fileops.Guard(func() error {
		tx, err := file.Begin(false)
		if err != nil {
			return err
		}
		f, err = readFlushedState(tx)
		// Rollback fails only if the transaction has already ended.
		_ = tx.Rollback()
		return err
	})
	if err != nil {
		db.log.Error("cannot read the state record of the file", "path", db.path, "error", err)
		return FlushedState{}, false
	}
	return f, f.Index > 0
}
