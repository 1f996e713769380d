package storage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// rowTx is a write transaction on the sketch rows. It keeps the counters and catalogue records in step
// with the rows. Flushes, deletes and the totals builder all write through it.
type rowTx struct {
	catalogue *catalogue
	cluster   Cluster
	tiers     window.Tiers
	fileState state // state of the file, including the rollup progress of this transaction
	newState  state // state that this transaction stores

	writer  *rows.Writer
	view    *view            // reads the transaction with the query code; it has no heads
	archive *archive.Archive // nil if the file has none
	acc     *sketch.Accumulator
	// memory for values that bbolt references until the commit, and for sketches that the next tier
	// reuses
	slab    rows.Slab
	yielder yielder

	metricRows      map[*metric]*rows.MetricRow
	seriesChanges   []seriesChange
	archivedMetrics map[uint32]*metric       // loaded by metricByNumber
	expectedMetrics map[window.Span][]uint32 // results of metricsWithValuesIn
	rowCounts

	// Scratch buffers.
	encodedNodeSet, fleetSketch, mergedSketch []byte
	nodeSet                                   rows.NodeSet
	nodeNumberBuf                             []uint32
	sketchesToMerge                           [][]byte
}

// rowCounts is the work of one transaction.
type rowCounts struct {
	rowsWritten, rowsDropped int
	rowsRolledUp             int // rows read by rollups
	rowsPacked               int // fleet rows moved from the recent table to the packed table
	rowsScanned              int // rows examined while executing deletes, or by a ruleSweep
}

func newRowTx(c *catalogue, cluster Cluster, fileState, newState state) *rowTx {
	newState.archive = fileState.archive
	newState.sweptRules = fileState.sweptRules
	return &rowTx{
		catalogue: c, cluster: cluster, tiers: cluster.Tiers, fileState: fileState, newState: newState,
		metricRows: make(map[*metric]*rows.MetricRow), archivedMetrics: make(map[uint32]*metric),
		expectedMetrics: make(map[window.Span][]uint32),
	}
}

// update begins the transaction, calls write, and commits unless there was an error.
func (tx *rowTx) update(file *boltfile.File, write func() error) error {
	if tx.cluster.ID != "" {
		tx.acc = evaluate.GetAccumulator(tx.cluster.Precision)
		defer evaluate.PutAccumulator(tx.acc)
	}
	return fileops.Guard(func() error {
		bolt, err := file.Begin(true)
		if err != nil {
			return err
		}
		// Rollback does nothing after a commit. After a panic it releases the write lock for Close.
		defer func() { _ = bolt.Rollback() }()
		tx.use(bolt)

		// Every change to the rows of a file that queries can read is made here.
		if len(tx.tiers) > 0 {
			tx.writer.WatchFleet(tx.tiers[len(tx.tiers)-1].Width, &file.Merges)
		}

		if err := write(); err != nil {
			return err
		}
		if tx.cluster.Format >= ClusterFormat7 {
			tx.writer.StartDigests()
		}
		if err := tx.writer.Flush(); err != nil {
			return err
		}
		return file.Commit(bolt)
	})
}

// use makes tx read and write a bbolt transaction. The caller excludes archiving until that has ended.
func (tx *rowTx) use(bolt *bbolt.Tx) {
	tx.writer = newRowWriter(bolt)
	tx.writer.UseDictionaries = tx.cluster.Format >= ClusterFormat7
	tx.view = newFileView(&tx.writer.Reader, tx.catalogue, tx.cluster, tx.fileState)
	tx.archive = tx.view.archive
}

// metricByNumber returns a metric or total of the file, which may be archived.
func (tx *rowTx) metricByNumber(number uint32) (*metric, error) {
	if m := tx.archivedMetrics[number]; m != nil {
		return m, nil
	}

	m := tx.catalogue.metricByNumber(number)
	if m != nil && !tx.view.isInArchive(m) {
		return m, nil
	}

	m, err := tx.view.loadArchivedMetric(number)
	if err == nil {
		tx.archivedMetrics[number] = m
	}
	return m, err
}

// nodeRows returns the node rows of a tier.
func (tx *rowTx) nodeRows(tier int) *rows.Table { return tx.writer.Nodes(tx.tiers[tier].Width) }

// fleetTable returns the fleet rows of a tier.
func (tx *rowTx) fleetTable(tier int) *rows.Fleet { return tx.writer.Fleet(tx.tiers[tier].Width) }

// nodeRow returns a node row that must exist. It prefers a stored one, because the fleet row may be
// about to be rebuilt from it.
func (tx *rowTx) nodeRow(tier int, m *metric, node uint32, start int64) ([]byte, error) {
	k := rows.Key{Start: start, Metric: m.number, Node: node}
	value, err := tx.nodeRows(tier).Get(k)
	if value == nil && err == nil {
		var fleet rows.FleetRow
		if fleet, err = tx.fleetTable(tier).Get(m.number, start); err != nil {
			return nil, tx.rowError(tier, m, fleetRowNodeNumber, start, err)
		}
		value, err = fleet.NodeRow(tx.nodeRows(tier), k)
	}
	if err != nil {
		return nil, tx.rowError(tier, m, node, start, err)
	}
	return value, nil
}

func (tx *rowTx) rowError(tier int, m *metric, node uint32, start int64, err error) error {
	w := tx.tiers[tier].Width
	id, table := window.AllNodes, rows.FleetTable(w)
	if node != fleetRowNodeNumber {
		id, table = tx.view.nodes.describe(node), rows.NodeTable(w)
	}
	return newDamagedError(table, describeRow(m.name, id, window.Bucket{Start: start, Width: w}), err)
}

// eachFleetRow calls fn for each fleet row of a tier that starts in span, oldest first, with the
// row's nodes. fn may modify rows that it has already received.
func (tx *rowTx) eachFleetRow(m *metric, tier int, span window.Span, fn func(row rows.FleetRowAt, nodes []uint32) error) error {
	record, err := tx.metricRow(m)
	if err != nil {
		return err
	}
	var numbers []uint32
	ends, cursor := record.Ends[tier], tx.fleetTable(tier).Cursor(m.number)
	for span = ends.Clip(span); !span.Empty(); {
		row, err := cursor.Next(span)
		if err == nil {
			err = tx.checkNoRowSkipped(tier, ends, span, &row)
		}
		if err == nil && row.Sketch == nil {
			break
		}
		if err == nil {
			numbers, err = rows.AppendNumbers(numbers[:0], row.Set, tx.newState.nodeCount)
		}
		if err != nil {
			return tx.rowError(tier, m, fleetRowNodeNumber, row.Start, err)
		}
		span.From = row.Start + 1
		if err := fn(row, numbers); err != nil {
			return err
		}
	}
	return nil
}

// checkNoRowSkipped detects the loss of a metric's first or last fleet row, whose times the
// catalogue records in ends. The row argument is the row that a scan has just returned. If the scan
// skipped a lost row, checkNoRowSkipped returns rows.ErrMissing, and sets row.Start to the lost
// row's start. Expired rows do not count as lost.
func (tx *rowTx) checkNoRowSkipped(tier int, ends rows.Ends, span window.Span, row *rows.FleetRowAt) error {
	span.From = max(span.From, tx.fileState.rowDropCutoff(tier, fleetRows))
	if start, ok := ends.CheckNoneSkipped(span, row.Start, row.Sketch != nil); ok {
		row.Start = start
		return rows.ErrMissing
	}
	return nil
}

// omitsNodeRow reports whether the fleet row of tx.nodeSet is stored without a node row.
func (tx *rowTx) omitsNodeRow() bool {
	return tx.nodeSet.Count == 1 && tx.cluster.Format.omitsSoleNodeRows()
}

// putFleetRow completes a bucket whose node rows are written. It calls storeFleetRow, and deletes a
// node row that has become redundant.
func (tx *rowTx) putFleetRow(tier int, m *metric, start int64) error {
	if tx.omitsNodeRow() && m.hasNodeRows() {
		tx.nodeRows(tier).Delete(rows.Key{Start: start, Metric: m.number, Node: tx.nodeSet.AppendTo(nil)[0]})
	}
	return tx.storeFleetRow(tier, m, start)
}

// storeFleetRow stores the fleet row of the nodes in tx.nodeSet and the sketch in tx.fleetSketch.
func (tx *rowTx) storeFleetRow(tier int, m *metric, start int64) error {
	record, err := tx.metricRow(m)
	if err != nil {
		return err
	}
	// Before appending a row, check that the metric's current last row exists. Its loss could not
	// be detected afterwards; see rows.Ends.CheckNoneSkipped. Ignore a read error, because later
	// reads will report it.
	ends := &record.Ends[tier]
	if ends.Exists && ends.Last < start && !tx.fileState.mayDropRow(m, tier, fleetRows, ends.Last) {
		if ok, err := tx.fleetTable(tier).Has(m.number, ends.Last); err == nil && !ok {
			return tx.rowError(tier, m, fleetRowNodeNumber, ends.Last, rows.ErrMissing)
		}
	}
	ends.Extend(start)
	tx.nodeNumberBuf = tx.nodeSet.AppendTo(tx.nodeNumberBuf[:0])
	tx.encodedNodeSet = rows.AppendNodeSet(tx.encodedNodeSet[:0], tx.nodeNumberBuf)
	tx.fleetTable(tier).Put(m.number, start, rows.FleetRow{Set: tx.encodedNodeSet, Sketch: tx.fleetSketch})
	tx.rowsWritten++
	return tx.writer.Err
}

// deleteFleetRow deletes a fleet row. If it was the metric's first or last row, the catalogue
// record is updated.
func (tx *rowTx) deleteFleetRow(tier int, m *metric, start int64) error {
	record, err := tx.metricRow(m)
	if err != nil {
		return err
	}
	fleet, ends := tx.fleetTable(tier), &record.Ends[tier]
	fleet.Delete(m.number, start)
	tx.rowsDropped++
	end, rest := &ends.Last, fleet.RowsBackward(m.number, window.Span{From: ends.First, To: start})
	switch start {
	case ends.Last:
	case ends.First:
		end, rest = &ends.First, fleet.Rows(m.number, window.Span{From: start, To: ends.Last + 1})
	default:
		return tx.writer.Err
	}
	for row, err := range rest {
		if err != nil {
			return tx.rowError(tier, m, fleetRowNodeNumber, row.Start, err)
		}
		*end = row.Start
		return tx.writer.Err
	}
	*ends = rows.Ends{}
	return tx.writer.Err
}

// mergeSketches merges sketches into dst[:0].
func (tx *rowTx) mergeSketches(dst *[]byte, sketches ...[]byte) error {
	tx.acc.Reset(tx.cluster.Precision)
	for _, b := range sketches {
		if err := tx.acc.MergeCompact(b); err != nil {
			return err
		}
	}
	*dst = tx.acc.AppendCompact((*dst)[:0])
	return nil
}

// metricRow returns the catalogue record that this transaction will store for a metric. The first
// call loads it from the file.
func (tx *rowTx) metricRow(m *metric) (*rows.MetricRow, error) {
	if row := tx.metricRows[m]; row != nil {
		return row, nil
	}
	if m.archived != nil {
		tx.metricRows[m] = &m.archived.Row
		return &m.archived.Row, nil
	}
	if m.asTotal != nil && tx.fileState.hasMetricRecord(m.number) {
		row, err := readMetricRow(tx.writer.Tx, m.number)
		if err == nil {
			tx.metricRows[m] = &row
		}
		return &row, err
	}
	row := &rows.MetricRow{Name: m.name, Ends: make([]rows.Ends, len(tx.tiers))}
	key := rows.NumberKey(nil, m.number)
	b, err := tx.writer.Get(rows.TableMetrics, key)
	if err == nil && b != nil {
		*row, err = rows.ParseMetricRow(b)
		if row.Name == m.name {
			row.Name = m.name // a large flush would hold a copy of every name
		}
		first := row.EndsOf(0)
		if len(row.Ends) == 0 {
			row.Ends = make([]rows.Ends, len(tx.tiers))
			row.Ends[0] = first
		}
	}
	if err != nil {
		return nil, newDamagedError(rows.TableMetrics, fmt.Sprintf("metric %q", m.name), err)
	}
	tx.metricRows[m] = row
	return row, nil
}

// seriesChange is a flush's increment to the counters of a series in one bucket.
type seriesChange struct {
	rows.SeriesKey
	bucketStart      int64
	valueCount       uint64
	isExistingBucket bool // true if the series' count of buckets must not increase
}

// writeCounters stores the counters of all series and metrics that changed.
func (tx *rowTx) writeCounters() error {
	slices.SortFunc(tx.seriesChanges, func(a, b seriesChange) int {
		return cmp.Or(cmp.Compare(a.Metric, b.Metric), cmp.Compare(a.Node, b.Node))
	})
	rest := tx.seriesChanges
	for _, m := range slices.SortedFunc(maps.Keys(tx.metricRows), compareMetricNumbers) {
		row := tx.metricRows[m]
		if t := m.asTotal; t != nil {
			record := rows.TotalRow{TotalSet: t.totalSet.number, Value: t.labelValue, Ends: row.Ends}
			tx.writer.Put(rows.TableTotals, rows.NumberKey(nil, m.number), record.Append(nil))
			continue
		}
		if m.archived != nil { // a rollup has changed its Ends
			tx.archive.PutMetric(m.number, m.archived)
			continue
		}
		for i := 0; len(rest) > 0 && rest[0].Metric == m.number; i++ {
			tx.yielder.maybeYield(i, deltasPerYield)
			n := 1
			for n < len(rest) && rest[n].SeriesKey == rest[0].SeriesKey {
				n++
			}
			isNew, err := tx.writeSeriesCounters(rest[:n])
			if err != nil {
				return err
			}
			if isNew {
				row.Nodes++
			}
			rest = rest[n:]
		}
		tx.writer.Put(rows.TableMetrics, rows.NumberKey(nil, m.number), row.Append(nil))
	}
	return tx.writer.Err
}

// writeSeriesCounters adds changes to the counters of one series, and reports whether the series is
// new.
func (tx *rowTx) writeSeriesCounters(changes []seriesChange) (isNew bool, err error) {
	k := changes[0].SeriesKey
	series := tx.writer.Series(tx.newState.nodeCount)
	c, err := series.Get(k)
	if err != nil {
		return false, newDamagedError(rows.TableSeries, fmt.Sprintf("metric %d, node %d", k.Metric, k.Node), err)
	}
	isNew = c.Count == 0
	for _, change := range changes {
		c.Add(change.valueCount, change.bucketStart, change.isExistingBucket)
	}
	series.Put(k, c)
	return isNew, tx.writer.Err
}
