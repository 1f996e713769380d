package storage

import (
	"bytes"
	"cmp"
	"container/heap"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/layout1"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// layoutMigration copies a file with the table layout of earlier releases into an empty file. It
// verifies every record that it re-encodes, and that no fleet row is missing, so that new checksums
// do not hide old corruption. Other records keep their checksums.
type layoutMigration struct {
	ctx        context.Context
	sourceFile *boltfile.File
	onProgress func()                    // called periodically during the migration
	onCorrupt  func(*DamagedError) error // if this callback returns nil, the corrupt record is skipped
	bytesPerTx int64                     // input bytes per output transaction

	usedBytes, readBytes int64 // size of the old file's data, and how much has been read
	recordCount          uint64
	currentTable         string // name of the table being converted

	sourceTx         *bbolt.Tx
	state            state
	destFile         *boltfile.File
	writer           *rows.Writer
	committedBytes   int64 // value of readBytes at the last commit
	compactSketchBuf []byte
}

// migrationTxBytes is how much input is converted per transaction, which bounds the memory of a
// migration.
const migrationTxBytes = 16 << 20

func newLayoutMigration(ctx context.Context, from *boltfile.File) *layoutMigration {
	size, free := from.SizeAndFree()
	return &layoutMigration{
		ctx: ctx, sourceFile: from, usedBytes: size - free, bytesPerTx: migrationTxBytes,
		onProgress: func() {}, onCorrupt: func(d *DamagedError) error { return d },
	}
}

// percentDone estimates the progress. Pages are not full, so it ends below 100.
func (c *layoutMigration) percentDone() int64 { return min(99, 100*c.readBytes/max(1, c.usedBytes)) }

func (c *layoutMigration) run(into *boltfile.File) error {
	return c.sourceFile.View(func(tx *bbolt.Tx) error {
		c.sourceTx, c.destFile, c.currentTable = tx, into, "pages"
		alive := func() error { c.onProgress(); return c.ctx.Err() }
		if err := boltfile.CheckPages(tx, c.sourceFile.Disk, true, alive); err != nil {
			return cmp.Or(c.ctx.Err(), error(newDamagedError("all", "pages", err)))
		}
		if err := c.beginTx(); err != nil {
			return err
		}
		// Rollback does nothing after a commit.
		defer func() { _ = c.writer.Tx.Rollback() }()
		if err := c.convert(); err != nil {
			return err
		}
		return c.commitTx()
	})
}

func (c *layoutMigration) beginTx() error {
	tx, err := c.destFile.Begin(true)
	if err == nil {
		c.writer = newRowWriter(tx)
	}
	return err
}

func (c *layoutMigration) commitTx() error {
	if err := c.writer.Flush(); err != nil {
		return err
	}
	c.committedBytes = c.readBytes
	if err := c.writer.Tx.Commit(); err != nil {
		return err
	}
	// A failure is harmless: the kernel reclaims the pages when it needs them.
	_, _ = c.sourceFile.ReleaseMapped(), c.destFile.ReleaseMapped()
	return nil
}

// commitIfDue counts a value of the old file, and begins a new transaction when one is due.
func (c *layoutMigration) commitIfDue(key, value []byte) error {
	const elementBytes = 16 // bbolt's overhead per key
	if c.readBytes += int64(elementBytes + len(key) + len(value)); c.readBytes-c.committedBytes < c.bytesPerTx {
		return c.writer.Err
	}
	c.onProgress()
	if err := cmp.Or(c.ctx.Err(), c.commitTx()); err != nil {
		return err
	}
	return c.beginTx()
}

// eachValue calls fn for each value of a table. An error from fn is reported as corruption.
func (c *layoutMigration) eachValue(table string, fn func(key, value []byte) error) error {
	t := c.sourceTx.Bucket([]byte(table))
	if c.currentTable = table; t == nil {
		return nil
	}
	return t.ForEach(func(key, value []byte) error {
		return cmp.Or(c.countRecordAndReportError(key, fn(key, value)), c.commitIfDue(key, value))
	})
}

// countRecordAndReportError counts a record of the current table, and passes a non-nil err to
// onCorrupt.
func (c *layoutMigration) countRecordAndReportError(key []byte, err error) error {
	if c.recordCount++; err == nil {
		return nil
	}
	return c.onCorrupt(newDamagedError(c.currentTable, "key "+rows.KeyText(key), err))
}

func (c *layoutMigration) convert() (err error) {
	if c.state, err = readState(c.sourceTx); err != nil {
		return err
	}
	cluster, err := readCluster(c.sourceTx)
	if err != nil {
		return err
	}
	for _, table := range []string{rows.TableMetrics, rows.TableSeries} {
		if c.sourceTx.Bucket([]byte(table)) == nil {
			return newDamagedError(table, "all", rows.ErrNoTable)
		}
	}
	if len(c.state.rolledUpUntil) != len(cluster.Tiers) {
		return newDamagedError(rows.TableMeta, metaKeyState, errors.New("number of tiers differs from the cluster settings"))
	}
	converted := []string{rows.TableSeries, rows.TableProducers}
	for _, t := range cluster.Tiers {
		converted = append(converted, rows.TierTables(t.Width)...)
	}
	if err := c.copyUnchangedTables(converted); err != nil {
		return err
	}
	c.writer.Put(rows.TableMeta, []byte(metaKeyFormat), appendFormat(nil, cluster.Format))
	if err := c.convertProducers(); err != nil {
		return err
	}
	if err := c.convertSeries(); err != nil {
		return err
	}
	for tier, t := range cluster.Tiers {
		c.writer.CreateTier(t.Width)
		if err := c.convertFleetRows(tier, t.Width); err != nil {
			return err
		}
		if err := c.convertNodeRows(t.Width); err != nil {
			return err
		}
	}
	return nil
}

// copyUnchangedTables copies the tables that are the same in both layouts.
func (c *layoutMigration) copyUnchangedTables(converted []string) error {
	return c.sourceTx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		table := string(name)
		switch {
		case t == nil:
			return newDamagedError(table, "all", rows.ErrNoTable)
		case slices.Contains(converted, table):
			return nil
		}
		c.writer.Table(table)
		return c.eachValue(table, func(key, value []byte) error {
			c.writer.PutSealed(table, key, value) // value stays valid, because the old file is never remapped
			return nil
		})
	})
}

func (c *layoutMigration) convertProducers() error {
	b, err := readChecksummedValue(c.sourceTx, rows.TableProducers, layout1.ProducersKey)
	if err != nil {
		return err
	}
	table, err := dedup.Parse(b)
	if err != nil {
		return newDamagedError(rows.TableProducers, string(layout1.ProducersKey), err)
	}
	dedup.NewStored(table).Write(c.writer)
	return c.commitIfDue(nil, b)
}

// eachRecordInBlocks calls fn for each record of a table whose values are blocks of records. It
// returns an error if the keys do not ascend.
func (c *layoutMigration) eachRecordInBlocks(table string, fn func(key, value []byte) error) error {
	var before []byte
	return c.eachValue(table, func(key, value []byte) error {
		return layout1.EachRecord(table, key, value, func(key, value []byte) error {
			if bytes.Compare(before, key) >= 0 {
				return rows.ErrOrder
			}
			before = append(before[:0], key...)
			return fn(key, value)
		})
	})
}

func (c *layoutMigration) convertSeries() error {
	c.writer.CreateBlocks(rows.TableSeries)
	return c.eachRecordInBlocks(rows.TableSeries, func(key, value []byte) error {
		s, err := layout1.ParseSeries(key, value)
		if err == nil {
			c.writer.Series(c.state.nodeCount).Put(s.SeriesKey, s.Counters)
		}
		return err
	})
}

// convertNodeRows converts the node rows of a tier. It need not look for missing rows, because the
// fleet rows reveal them in either layout.
func (c *layoutMigration) convertNodeRows(w window.Width) error {
	return c.eachRecordInBlocks(rows.NodeTable(w), func(key, value []byte) error {
		k, err := rows.ParseKey(key)
		if err == nil {
			value, err = c.toCompactSketch(value)
		}
		if err == nil {
			c.writer.Nodes(w).Put(k, value)
		}
		return err
	})
}

// toCompactSketch verifies a sketch in standard encoding and returns its compact encoding, which is
// valid until the next call.
func (c *layoutMigration) toCompactSketch(encoded []byte) (_ []byte, err error) {
	// AppendCompact alone could mistake a corrupt first byte for the compact encoding.
	if _, err := sketch.ReadHeader(encoded); err != nil {
		return nil, err
	}
	c.compactSketchBuf, err = sketch.AppendCompact(c.compactSketchBuf[:0], encoded)
	return c.compactSketchBuf, err
}

// The old layout sorts fleet rows by metric. The new layout divides time into spans of
// rows.ChunkBuckets buckets, and sorts by span before metric. The migration therefore converts all
// metrics for one span before the next span, so that it only appends to the new tables.

// fleetMigrationProgress tracks the conversion of one metric's fleet rows.
type fleetMigrationProgress struct {
	metric                uint32
	nextRowStart          int64     // start of the bucket of the next row to convert
	packedSpanStart       int64     // start of the span of rows.ChunkBuckets buckets that contains the next row
	convertedFirstAndLast rows.Ends // first and last unexpired row converted so far
}

// fleetProgressHeap is a min-heap ordered by packedSpanStart and then by metric.
type fleetProgressHeap []*fleetMigrationProgress

func (h fleetProgressHeap) Len() int      { return len(h) }
func (h fleetProgressHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h fleetProgressHeap) Less(i, j int) bool {
	return cmp.Or(cmp.Compare(h[i].packedSpanStart, h[j].packedSpanStart), cmp.Compare(h[i].metric, h[j].metric)) < 0
}
func (h *fleetProgressHeap) Push(x any) { *h = append(*h, x.(*fleetMigrationProgress)) }
func (h *fleetProgressHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

// fleetRowMigration converts the fleet rows of one tier.
type fleetRowMigration struct {
	*layoutMigration
	width           window.Width
	retentionCutoff int64 // earlier rows have expired and may be missing
	cursor          *bbolt.Cursor
}

func (c *layoutMigration) convertFleetRows(tier int, w window.Width) error {
	c.currentTable = rows.FleetTable(w)
	// Run packing while the tables are still empty. Rows of finished spans are then written in
	// packed order at once, and need not be moved later.
	if _, _, err := c.writer.Fleet(w).Pack(c.state.lateDataCutoff(tier), c.state.lateDataCutoff(tier), 0); err != nil {
		return err
	}
	f := fleetRowMigration{layoutMigration: c, width: w, retentionCutoff: c.state.rowDropCutoffs(true)[tier]}
	all := make(map[uint32]*fleetMigrationProgress)
	var pending fleetProgressHeap
	if t := c.sourceTx.Bucket([]byte(c.currentTable)); t != nil {
		f.cursor = t.Cursor()
		for n := range c.state.metricNumbers {
			m := &fleetMigrationProgress{metric: n, nextRowStart: 2 * window.MinTime}
			if key, _ := f.cursor.Seek(layout1.FleetKey(n, m.nextRowStart)); f.advanceToKey(m, key) {
				all[n], pending = m, append(pending, m)
			}
		}
	}
	for heap.Init(&pending); len(pending) > 0; {
		more, err := f.convertChunk(pending[0])
		switch {
		case err != nil:
			return err
		case more:
			heap.Fix(&pending, 0)
		default:
			heap.Pop(&pending)
		}
	}
	return f.checkNoFleetRowsLost(tier, all)
}

// advanceToKey records key as the next row to convert for a metric. It returns false if the key is
// corrupt or belongs to another metric. If rows are lost that way, checkNoFleetRowsLost reports it
// later.
func (f *fleetRowMigration) advanceToKey(m *fleetMigrationProgress, key []byte) bool {
	metric, start, err := layout1.ParseFleetKey(key)
	if err != nil || metric != m.metric || start < m.nextRowStart {
		return false
	}
	m.nextRowStart, m.packedSpanStart = start, (rows.ChunkBuckets * f.width).Floor(start)
	return true
}

// convertChunk converts a metric's fleet rows in the span of rows.ChunkBuckets buckets that begins
// at m.packedSpanStart. It reports whether the metric has later rows.
func (f *fleetRowMigration) convertChunk(m *fleetMigrationProgress) (more bool, err error) {
	span := m.packedSpanStart
	for key, value := f.cursor.Seek(layout1.FleetKey(m.metric, m.nextRowStart)); f.advanceToKey(m, key); key, value = f.cursor.Next() {
		if m.packedSpanStart > span {
			return true, nil
		}
		if err := cmp.Or(f.countRecordAndReportError(key, f.convertRow(m, key, value)), f.commitIfDue(key, value)); err != nil {
			return false, err
		}
		m.nextRowStart++
	}
	return false, nil
}

func (f *fleetRowMigration) convertRow(m *fleetMigrationProgress, key, value []byte) error {
	seen := m.convertedFirstAndLast
	if m.nextRowStart >= f.retentionCutoff {
		m.convertedFirstAndLast.Extend(m.nextRowStart)
	}
	row, gap, err := layout1.ParseFleetRow(f.currentTable, key, value)
	if err == nil {
		row.Sketch, err = f.toCompactSketch(row.Sketch)
	}
	previous := m.nextRowStart - gap*int64(f.width)
	switch {
	case err != nil:
		return err
	case f.width.Floor(m.nextRowStart) != m.nextRowStart:
		return errors.New("row time is not the start of a bucket")
	case seen.Exists && previous != seen.Last, !seen.Exists && gap > 0 && previous >= f.retentionCutoff:
		return errors.New("an earlier fleet row of this metric is missing")
	}
	f.writer.Fleet(f.width).Put(m.metric, m.nextRowStart, row)
	return nil
}

// checkNoFleetRowsLost checks that each metric's converted fleet rows end with the row that its
// catalogue record names.
func (f *fleetRowMigration) checkNoFleetRowsLost(tier int, all map[uint32]*fleetMigrationProgress) error {
	for n := range f.state.metricNumbers {
		record, err := readMetricRow(f.sourceTx, n)
		if err != nil {
			return err
		}
		var seen rows.Ends
		if m := all[n]; m != nil {
			seen = m.convertedFirstAndLast
		}
		if !firstAndLastRowsMatch(record.EndsOf(tier), seen, f.retentionCutoff) {
			if err := f.onCorrupt(newDamagedError(f.currentTable, fmt.Sprintf("metric %d %q", n, record.Name), errFirstOrLastRowMissing)); err != nil {
				return err
			}
		}
	}
	return nil
}
