package rows

import (
	"bytes"
	"iter"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// FleetRow is the merge of all nodes of a metric in one bucket, with the set of these nodes. A
// query can thus count its nodes and find missing ones without reading node rows.
//
//	0
//	+-------------------------+----------+----------------+
//	| uvarint size of the set | node set | compact sketch |
//	+-------------------------+----------+----------------+
type FleetRow struct {
	Set    []byte // the encoded set of nodes; see AppendNodeSet
	Sketch []byte
}

// Append appends the encoding of r to b.
func (r FleetRow) Append(b []byte) []byte { return append(binread.AppendBytes(b, r.Set), r.Sketch...) }

// ParseFleetRow splits a row into its parts, which it does not check.
func ParseFleetRow(value []byte) (FleetRow, error) {
	size, rest := decodeUvarint(value)
	if size >= uint64(len(rest)) {
		return FleetRow{}, errMalformedFleetRow
	}
	return FleetRow{Set: rest[:size:size], Sketch: rest[size:]}, nil
}

// SoleNode returns the row's node, if it has exactly one. The row then also serves as that node's row.
func (r FleetRow) SoleNode() (node uint32, ok bool) {
	if len(r.Set) == 0 || r.Set[0] != encodingList {
		return 0, false
	}
	n, rest := decodeUvarint(r.Set[1:])
	return uint32(n), len(rest) == 0 && n <= math.MaxUint32
}

// NodeRow returns the sketch of a node that the row lists. nodes is the tier's table of node rows, which
// need not hold the row of a sole node.
func (r FleetRow) NodeRow(nodes *Table, k Key) ([]byte, error) {
	if node, ok := r.SoleNode(); ok && node == k.Node {
		return r.Sketch, nil
	}
	return nodes.GetRequired(k)
}

// FleetRowAt is a fleet row with the start of its bucket.
type FleetRowAt struct {
	Start int64
	FleetRow
}

// ChunkBuckets is the number of consecutive buckets in a chunk. Packing stores a metric's fleet
// rows of one chunk next to each other. Larger chunks save seeks in long queries, but add seeks for
// recent data and keep expired rows on disk for longer.
const ChunkBuckets = 60

// Fleet holds the fleet rows of one tier, in two tables. The recent table is sorted by time, so
// that a flush appends to it. The packed table is divided into spans of ChunkBuckets buckets, and
// sorted by metric within each span. Pack moves the rows of finished spans there.
//
//	         Key.Start            Key.Metric   Key.Node
//	recent   start of the bucket  metric       0
//	packed   start of the span    metric       position of the bucket in the span
//
// PackingProgress determines which table holds a row. A late row for a packed span is written
// directly to the packed table.
type Fleet struct {
	bucketSeconds                    int64
	recentRowsTable, packedRowsTable fleetTable
	packingProgress                  PackingProgress
	err                              error // error from reading packingProgress
	encodeBuf                        []byte

	// OldestRecent is the start time of the oldest unpacked row that this transaction has written.
	OldestRecent int64
}

// fleetTable is one of a tier's two tables of fleet rows, recent or packed.
type fleetTable struct {
	*Table
	secondsPerKeyStart window.Width // Key.Start is a row's time, rounded down to this width
}

// packedRowsEnd returns the time before which the rows of a metric are in the packed table.
func (f *Fleet) packedRowsEnd(metric uint32) int64 {
	if metric < f.packingProgress.Metric {
		return f.packingProgress.Start + int64(f.packedRowsTable.secondsPerKeyStart)
	}
	return f.packingProgress.Start
}

// tableAndKeyOf returns the table and the key of the bucket that contains time at.
func (f *Fleet) tableAndKeyOf(metric uint32, at int64) (*fleetTable, Key) {
	t := &f.recentRowsTable
	if at < f.packedRowsEnd(metric) {
		t = &f.packedRowsTable
	}
	start := t.secondsPerKeyStart.Floor(at)
	return t, Key{Start: start, Metric: metric, Node: uint32((at - start) / f.bucketSeconds)}
}

// Get returns a row. Its sketch is nil if there is none.
func (f *Fleet) Get(metric uint32, start int64) (FleetRow, error) {
	if f.err != nil {
		return FleetRow{}, f.err
	}
	t, k := f.tableAndKeyOf(metric, start)
	value, err := t.Get(k)
	if value == nil {
		return FleetRow{}, err
	}
	return ParseFleetRow(value)
}

// Has reports whether a row exists.
func (f *Fleet) Has(metric uint32, start int64) (bool, error) {
	t, k := f.tableAndKeyOf(metric, start)
	b, err := t.blockFor(k)
	if err != nil {
		return false, err
	}
	_, ok := b.search(k.metricAndNodeID())
	return ok, f.err
}

// NextStart skips the time without rows from the start of a bucket on. It returns the start of the next
// row, or an earlier bucket of the same chunk. If there is no row, it returns window.MaxTime.
func (f *Fleet) NextStart(from int64) (int64, error) {
	for _, t := range []*fleetTable{&f.packedRowsTable, &f.recentRowsTable} {
		k := Key{Start: t.secondsPerKeyStart.Floor(from)}
		if b, _, err := t.seek(&k, window.MaxTime); b != nil || err != nil {
			return max(from, k.Start), err
		}
	}
	return window.MaxTime, f.err
}

// NextMetric returns the lowest metric number, at or above from, that has rows in a span of whole buckets.
func (f *Fleet) NextMetric(span window.Span, from uint32) (metric uint32, ok bool, err error) {
	for ; f.err == nil; from = metric + 1 {
		metric = math.MaxUint32
		for _, t := range []*fleetTable{&f.packedRowsTable, &f.recentRowsTable} {
			for start := t.secondsPerKeyStart.Floor(span.From); start < span.To && metric > from; {
				k := Key{Start: start, Metric: from}
				b, _, err := t.seek(&k, start+1)
				if err != nil {
					return 0, false, err
				}
				if b != nil {
					metric = min(metric, k.Metric)
				}
				start = max(start+int64(t.secondsPerKeyStart), k.Start)
			}
		}
		if metric == math.MaxUint32 || span.From >= f.packedRowsEnd(metric) {
			return metric, metric != math.MaxUint32, nil
		}
		// The metric's packed rows may all lie outside the span, and their recent copies are obsolete.
		for _, err := range f.Rows(metric, span) {
			return metric, err == nil, err
		}
	}
	return 0, false, f.err
}

// Put stores a copy of a row. Like Delete, it reports errors in Writer.Err.
func (f *Fleet) Put(metric uint32, start int64, row FleetRow) {
	if t, k := f.tableAndKeyOf(metric, start); !t.noteReadError(k, f.err) {
		f.encodeBuf = row.Append(f.encodeBuf[:0])
		t.Put(k, f.encodeBuf)
		t.writer.reportFleetRow(window.Width(f.bucketSeconds), metric, start)
		if t == &f.recentRowsTable {
			f.OldestRecent = min(f.OldestRecent, start)
		}
	}
}

// Delete removes a row, if it exists.
func (f *Fleet) Delete(metric uint32, start int64) {
	if t, k := f.tableAndKeyOf(metric, start); !t.noteReadError(k, f.err) {
		t.Delete(k)
		t.writer.reportFleetRow(window.Width(f.bucketSeconds), metric, start)
	}
}

// Drop deletes the fleet rows that are older than the given time. It deletes whole blocks, and
// stops once the count of deleted rows reaches limit. It returns that count, and whether it has
// finished. Packed rows are kept until their whole chunk of ChunkBuckets buckets is old enough.
func (f *Fleet) Drop(before int64, limit int) (rows int, done bool) {
	packed, packedDone := f.packedRowsTable.Drop(math.MinInt64, f.packedRowsTable.secondsPerKeyStart.Floor(before), limit)
	rows, done = f.recentRowsTable.Drop(math.MinInt64, before, limit-packed)
	if packed+rows > 0 {
		f.recentRowsTable.writer.reportFleetRowsBefore(window.Width(f.bucketSeconds), before)
	}
	return packed + rows, packedDone && done
}

// FleetCursor iterates forwards over the rows of one metric. It keeps its own decoded block, so
// that cursors of many metrics can advance together.
type FleetCursor struct {
	fleet                *Fleet
	metric               uint32
	earliestNextRowStart int64 // lower bound for the start of the next row

	table       *fleetTable
	block       *block // nil if the next row has to be looked up
	recordIndex int    // index of the next record to examine in block
	// table.recordChangeCount at the last seek; if the count has changed, recordIndex is stale
	recordChangeCountAtSeek uint64
}

// Cursor returns a cursor before the first row of a metric.
func (f *Fleet) Cursor(metric uint32) FleetCursor {
	return FleetCursor{fleet: f, metric: metric, earliestNextRowStart: window.Width(f.bucketSeconds).Floor(window.MinTime)}
}

// Next returns the next row that starts in span, or a row with a nil Sketch if there is none. The
// cursor never returns to rows before the span. After an error, the result's Start is the time at
// which the read failed.
func (c *FleetCursor) Next(span window.Span) (FleetRowAt, error) {
	start, ok, err := c.Advance(span)
	if !ok {
		return FleetRowAt{Start: start}, err
	}
	value, err := c.table.value(c.block, c.recordIndex-1)
	if err != nil {
		return FleetRowAt{Start: start}, err
	}
	row, err := ParseFleetRow(value)
	return FleetRowAt{start, row}, err
}

// Peek returns the row that Advance has found. It is valid until the next read of the table. With
// maySplit, a compressed sketch is not expanded, but returned in split form instead of in the row.
func (c *FleetCursor) Peek(maySplit bool) (row FleetRow, _ *sketch.Split, err error) {
	b, t := c.block, c.table
	value := b.storedValue(c.recordIndex - 1)
	if d := b.dictionary; d != nil {
		data := b.data[b.records[c.recordIndex-1].offset:]
		if maySplit {
			if set, _ := d.split(&t.splitBuf, data, len(value)); len(set) > 0 && len(t.splitBuf.Counts) > 0 {
				_, row.Set = decodeUvarint(set)
				return row, &t.splitBuf, nil
			}
		}
		t.expandBuf = d.appendRow(t.expandBuf[:0], &t.splitBuf, data, len(value))
		value = t.expandBuf
	}
	row, err = ParseFleetRow(value)
	return row, nil, err
}

// Advance is Next, but returns only the start of the row, or false if there is none.
func (c *FleetCursor) Advance(span window.Span) (int64, bool, error) {
	f := c.fleet
	if c.earliestNextRowStart < span.From {
		c.earliestNextRowStart = window.Width(f.bucketSeconds).Ceil(span.From)
	}
	for c.earliestNextRowStart < span.To {
		if b := c.block; b == nil || c.recordChangeCountAtSeek != c.table.recordChangeCount || c.earliestNextRowStart >= b.start+int64(c.table.secondsPerKeyStart) {
			if err := c.seek(); err != nil {
				return c.earliestNextRowStart, false, err
			}
			continue
		}
		b := c.block
		if c.recordIndex == len(b.records) || uint32(b.records[c.recordIndex].id>>32) != c.metric {
			c.skipRestOfBlock()
			continue
		}
		start := b.start + int64(uint32(b.records[c.recordIndex].id))*f.bucketSeconds
		if start >= span.To {
			c.earliestNextRowStart = start
			break
		}
		if start < c.earliestNextRowStart {
			c.skipEarlierRows()
			continue
		}
		c.recordIndex, c.earliestNextRowStart = c.recordIndex+1, start+f.bucketSeconds
		return start, true, nil
	}
	return 0, false, nil
}

// seek positions the cursor in the block that covers c.earliestNextRowStart. If that time has no
// block, seek instead advances the time past the empty range.
func (c *FleetCursor) seek() error {
	f := c.fleet
	c.block = nil
	if f.err != nil {
		return f.err
	}
	// The recent table needs a seek for each bucket, so avoid the divisions of tableAndKeyOf there.
	t, k := &f.recentRowsTable, Key{Start: c.earliestNextRowStart, Metric: c.metric}
	if k.Start < f.packedRowsEnd(c.metric) {
		t, k = f.tableAndKeyOf(c.metric, k.Start)
	}
	b, err := t.blockFor(k)
	switch {
	case err != nil:
		return err
	case b.isStored:
		c.table, c.block, c.recordChangeCountAtSeek = t, b, t.recordChangeCount
		c.recordIndex, _ = b.search(k.metricAndNodeID())
	case t == &f.packedRowsTable:
		c.earliestNextRowStart = min(b.nextBlockStart, f.packedRowsEnd(c.metric))
	default:
		c.earliestNextRowStart = b.nextBlockStart
	}
	return nil
}

// skipEarlierRows advances the cursor within its block to c.earliestNextRowStart.
func (c *FleetCursor) skipEarlierRows() {
	b, at := c.block, c.recordIndex+1
	wanted := Key{Metric: c.metric, Node: uint32((c.earliestNextRowStart - b.start) / c.fleet.bucketSeconds)}.metricAndNodeID()
	for at < len(b.records) && b.records[at].id < wanted {
		at++
	}
	c.recordIndex = at
}

// skipRestOfBlock advances the cursor to the end of the range of its block.
func (c *FleetCursor) skipRestOfBlock() {
	b, length := c.block, int64(c.table.secondsPerKeyStart)
	// If the block ends within this metric's rows, the remaining rows are in the next block.
	if last := keyFromID(0, b.lastID); c.recordIndex == len(b.records) && last.Metric == c.metric {
		length = min(length, (int64(last.Node)+1)*c.fleet.bucketSeconds)
	}
	c.earliestNextRowStart, c.block = max(c.earliestNextRowStart, b.start+length), nil
}

// Rows yields the rows of a metric that start in a span, the oldest first. It stops after an error.
// Rows that it has yielded may be changed meanwhile.
func (f *Fleet) Rows(metric uint32, span window.Span) iter.Seq2[FleetRowAt, error] {
	return func(yield func(FleetRowAt, error) bool) {
		for c := f.Cursor(metric); ; {
			row, err := c.Next(span)
			if err == nil && row.Sketch == nil || !yield(row, err) || err != nil {
				return
			}
		}
	}
}

// MetricFleetRow is a fleet row with its bucket and its metric.
type MetricFleetRow struct {
	Metric uint32
	FleetRowAt
}

// RowsByTime yields the rows of the first numMetrics metrics in a span, by time and then by metric. It
// stops after an error. Only maxCachedBlocks metrics keep their block from one bucket to the next. The
// others decode it again, because a large fleet's blocks of ChunkBuckets buckets do not fit in memory.
func (f *Fleet) RowsByTime(span window.Span, numMetrics uint32) iter.Seq2[MetricFleetRow, error] {
	return func(yield func(MetricFleetRow, error) bool) {
		for at := window.Width(f.bucketSeconds).Ceil(span.From); at < span.To; {
			chunk, cursors, err := f.nextChunk(window.Span{From: at, To: span.To}, numMetrics)
			if err != nil {
				yield(MetricFleetRow{FleetRowAt: FleetRowAt{Start: chunk.From}}, err)
				return
			}
			for at = chunk.From; at < chunk.To; at += f.bucketSeconds {
				for i := range cursors {
					row, err := cursors[i].Next(window.Span{From: at, To: at + 1})
					if i >= maxCachedBlocks {
						cursors[i].block, row.Sketch = nil, bytes.Clone(row.Sketch) // the caller may keep the sketch
					}
					if (row.Sketch != nil || err != nil) && !yield(MetricFleetRow{cursors[i].metric, row}, err) || err != nil {
						return
					}
				}
			}
		}
	}
}

// nextChunk returns the part of a span that lies in the next chunk with rows, and a cursor for each of its metrics.
func (f *Fleet) nextChunk(span window.Span, numMetrics uint32) (_ window.Span, cursors []FleetCursor, err error) {
	if span.From, err = f.NextStart(span.From); err != nil || span.Empty() {
		return span, nil, err
	}
	span.To = min(span.To, f.packedRowsTable.secondsPerKeyStart.Bucket(span.From).End())
	for from := uint32(0); ; {
		metric, ok, err := f.NextMetric(span, from)
		if !ok || metric >= numMetrics {
			return span, cursors, err
		}
		cursors, from = append(cursors, f.Cursor(metric)), metric+1
	}
}

// RowsBackward yields the rows of a metric that start in a span, the newest first. It stops after
// an error.
func (f *Fleet) RowsBackward(metric uint32, span window.Span) iter.Seq2[FleetRowAt, error] {
	return func(yield func(FleetRowAt, error) bool) {
		var found []FleetRowAt
		// Go back in spans that double in length, so that a long period without rows takes few
		// reads.
		for length := f.bucketSeconds; span.From < span.To; length *= 2 {
			part := window.Span{From: max(span.From, span.To-length), To: span.To}
			found = found[:0]
			for row, err := range f.Rows(metric, part) {
				if err != nil {
					yield(row, err)
					return
				}
				found = append(found, row)
			}
			for i := len(found) - 1; i >= 0; i-- {
				if !yield(found[i], nil) {
					return
				}
			}
			span.To = part.From
			if len(found) > ChunkBuckets {
				length /= 2
			}
		}
	}
}
