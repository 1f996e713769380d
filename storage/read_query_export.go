package storage

import (
	"cmp"
	"context"
	"math/bits"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Row is one row of the logical content: head and file merged.
type Row struct {
	Metric window.Metric
	// Quarantined is true if the row holds quarantined values of the metric.
	Quarantined bool
	// Node is window.AllNodes for a fleet row.
	Node   string
	Bucket window.Bucket
	// Sketch is the canonical encoding. It is valid until the callback returns.
	Sketch []byte
	// Nodes lists the IDs of the nodes merged into a fleet row, in order of their first appearance
	// in the log. It is nil for a node row.
	Nodes []string
}

// Sketches and Walk list the logical rows: those of the finest retained tier, with the head merged
// in. Where a bucket is not rolled up yet, its logical row is the merge of finer stored rows.

const (
	// exportPartBytes is the approximate size of the sketches in one part of an export.
	exportPartBytes = 256 << 10

	// exportBatchNodes is the number of nodes whose rows an export buffers at once for one bucket.
	// For a one-hour bucket built from 360 base buckets, that takes 15 MiB. A larger value decodes
	// the node sets less often.
	exportBatchNodes = 512

	// waitPerSketch is the extra time that a consumer may block for each sketch delivered.
	// Formatting and compressing a sketch takes about 0.1 ms.
	waitPerSketch = time.Millisecond

	// exportKeepAlive is the longest time between two messages of an export. After that time an
	// empty message is sent, so that the consumer sees progress.
	exportKeepAlive = 5 * time.Second
)

// checkExportWindow rejects a query that omits time from its span.
func checkExportWindow(q window.Query) error {
	if q.OmitsTime() {
		field := "hours"
		if len(q.Hours) == 0 {
			field = "except"
		}
		return &window.InputError{Field: field, Reason: window.ReasonConflict, Message: "an export needs a window without gaps"}
	}
	return nil
}

// rowMerger builds logical rows.
type rowMerger struct {
	*scanner
	acc *sketch.Accumulator // from accpool
}

func newRowMerger(s *scanner) rowMerger {
	return rowMerger{s, evaluate.GetAccumulator(s.cluster.Precision)}
}

// eachLogicalBucket calls fn for each bucket of a metric in a span, with the stored buckets and head
// buckets that make it up.
func (m rowMerger) eachLogicalBucket(t *metricSnapshot, grid *rowGrid, span window.Span, fn func(window.Bucket, []bucketRows) error) error {
	var at window.Bucket
	var finer []bucketRows
	for logical, cover := range grid.logicalRuns(span) {
		err := m.eachBucketOf(t, cover, func(b bucketRows) (err error) {
			if len(finer) > 0 && logical.Width.Bucket(b.Start) != at {
				err, finer = fn(at, finer), finer[:0]
			}
			at, finer = logical.Width.Bucket(b.Start), append(finer, b)
			return err
		})
		if err == nil && len(finer) > 0 {
			err, finer = fn(at, finer), finer[:0]
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// add adds a stored row or a delta to the current logical row.
func (m rowMerger) add(r evaluate.Row) error {
	if err := m.acc.MergeCompact(r.Sketch); err != nil {
		return m.RowError(r, err)
	}
	return nil
}

// finishRow appends the encoding of the current logical row to dst, and begins the next.
func (m rowMerger) finishRow(dst []byte) []byte {
	dst, _ = m.acc.AppendBinary(dst) // encoding never fails
	m.acc.Reset(m.cluster.Precision)
	return dst
}

// newRow builds a Row for the metric. For a hidden metric of quarantined values, the Row has the
// original metric's name, and Quarantined is set.
func (m *metric) newRow(node string, b window.Bucket, sketch []byte) Row {
	name := window.Metric(strings.TrimPrefix(m.name, rows.ShadowMark))
	return Row{Metric: name, Quarantined: m.holdsQuarantinedValues, Node: node, Bucket: b, Sketch: sketch}
}

// sketchExporter holds the state of one call of Sketches.
type sketchExporter struct {
	rowMerger
	send sendFunc[[]Row]

	pendingRows  []Row
	pendingBytes int // total size of the sketches in pendingRows
	lastSentAt   time.Time
}

// nodeBatch is a set of nodes whose rows are buffered together.
type nodeBatch struct {
	reader          *nodeRowReader
	indexesByNodeID []int // indexes into the reader's nodes, in the order of their IDs
}

func (e *sketchExporter) run(p *planner) error {
	plan := &queryPlan{rowKind: nodeRows}
	plan.query = window.Query{Span: p.query.Span, DateOffsets: p.query.DateOffsets}
	if err := p.resolveSpan(plan); err != nil {
		return err
	}
	grid, span := plan.grid, plan.span
	if q := &p.query; q.Align == window.Strict && (!q.Span.Aligned(p.cluster.Tiers.Base()) || plan.moveEnds() != q.Span) {
		return alignmentError(grid, q.Span, span, q.Zone)
	}
	if err := p.checkExportIsWhole(); err != nil {
		return err
	}

	groups, err := p.groupByMetric(sourceRequest{span: span, nodes: p.nodeFilter.listedSet})
	if err != nil {
		return err
	}

	buffered := make([][]evaluate.Row, exportBatchNodes)
	for _, g := range groups {
		t, err := e.load(g.metrics[0])
		if err != nil {
			return err
		}
		nodes, err := p.selectNodes(g.metrics, grid, span)
		if err != nil {
			return err
		}
		batches := e.batchNodes(nodes)
		err = e.eachLogicalBucket(t, grid, span, func(b window.Bucket, finer []bucketRows) error {
			b = grid.widenIfCoarse(b)
			for _, batch := range batches {
				if err := e.exportBatch(batch, b, finer, buffered); err != nil {
					return err
				}
			}
			return e.keepAlive()
		})
		if err == nil {
			err = e.keepAlive() // the metric may have no buckets in the span
		}
		if err != nil {
			return err
		}
	}
	return e.sendPendingRows()
}

// checkExportIsWhole rejects a window in which a selected series has values that only fleet rows still hold.
func (p *planner) checkExportIsWhole() error {
	cutoff := p.snapshotState.oldestRetainedTime(nodeRows)
	span := window.Span{From: p.query.Span.From, To: min(p.query.Span.To, cutoff)}
	if span.From >= span.To {
		return nil
	}

	lowResolution, err := p.findLowResolutionSpans()
	if err != nil {
		return err
	}
	grid := p.newRowGrid(fleetRows, lowResolution)
	span = grid.alignOutward(span)

	var nodes rows.NodeSet
	err = p.eachSelectedSource(sourceRequest{span: span, nodes: p.nodeFilter.listedSet}, func(src source, _ []window.Label) error {
		return p.eachBucket([]source{src}, grid.cover(span), func(b bucketRows) error { return p.addNodesOf(&b, &nodes) })
	})
	if err != nil || !slices.ContainsFunc(nodes.AppendTo(nil), p.nodeFilter.selects) {
		return err
	}
	return &window.InputError{Field: "from", Reason: window.ReasonRange, Message: "only the fleet's buckets hold the values before " +
		window.FormatTime(cutoff) + `, and those cannot be exported; begin the window at that time, or move everything with "dmt backup"`}
}

// widenIfCoarse returns the bucket that a row stands for. Coarse values are stored at the start of their wide bucket.
func (g *rowGrid) widenIfCoarse(b window.Bucket) window.Bucket {
	for _, c := range g.coarseSpans {
		if c.Width > b.Width && c.Span.Contains(b.Start) && c.Width.Floor(b.Start) == b.Start {
			b.Width = c.Width
		}
	}
	return b
}

// BucketsQuery selects the buckets of DB.EachBucketWithValues.
type BucketsQuery struct {
	Name  string
	Nodes []string // IDs
	Span  window.Span
	// VisitorOf returns the function for the buckets of a metric, or nil to skip it. That gets an index into Nodes. Neither
	// may read from the DB.
	VisitorOf func(window.Metric) func(node int, bucket window.Span)
}

// eachBucketWithValues implements DB.EachBucketWithValues for the visible or the quarantined values.
func (p *planner) eachBucketWithValues(q BucketsQuery) error {
	if err := p.checkMetricKnown(); err != nil {
		return err
	}

	var wanted, found rows.NodeSet
	indexByNumber := make(map[uint32]int)
	for i, id := range q.Nodes {
		numbers, err := p.lookUpNodes(id)
		if err != nil {
			return err
		}
		for _, n := range numbers {
			wanted.Add(n)
			indexByNumber[n] = i
		}
	}
	if wanted.Count == 0 {
		return nil
	}

	grid := p.newRowGrid(nodeRows, nil)
	span := grid.alignOutward(q.Span)
	groups, err := p.groupByMetric(sourceRequest{span: span, nodes: &wanted})
	if err != nil {
		return err
	}

	for _, g := range groups {
		t, err := p.load(g.metrics[0])
		if err != nil {
			return err
		}
		visit := q.VisitorOf(t.metric.nameWithLabels())
		if visit == nil {
			continue
		}

		err = rowMerger{scanner: p.scanner}.eachLogicalBucket(t, grid, span, func(b window.Bucket, finer []bucketRows) error {
			found.Reset()
			for i := range finer {
				if err := p.addNodesOf(&finer[i], &found); err != nil {
					return err
				}
			}

			bucket := grid.widenIfCoarse(b).Span()
			for i, word := range wanted.Words() {
				for word &= found.Word(i); word != 0; word &= word - 1 {
					visit(indexByNumber[64*i+uint32(bits.TrailingZeros64(word))], bucket)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// batchNodes sorts nodes by ID and divides them into batches whose rows fit in memory.
func (e *sketchExporter) batchNodes(nodes []uint32) (batches []nodeBatch) {
	for byID := range slices.Chunk(e.sortedByID(nodes), exportBatchNodes) {
		byNumber, indexes := slices.Sorted(slices.Values(byID)), make([]int, len(byID))
		for i, node := range byID {
			indexes[i], _ = slices.BinarySearch(byNumber, node)
		}
		batches = append(batches, nodeBatch{e.newNodeRowReader(byNumber, nodeRows), indexes})
	}
	return batches
}

// exportBatch exports the rows of some nodes in one bucket. buffered has an empty list for each node.
func (e *sketchExporter) exportBatch(batch nodeBatch, b window.Bucket, finer []bucketRows, buffered [][]evaluate.Row) error {
	rowCount := 0
	for _, src := range finer {
		err := batch.reader.read(src, func(at int, r evaluate.Row) error {
			buffered[at] = append(buffered[at], r)
			rowCount++
			return e.memory.Need(querymem.Rows, rowCount, bufferedRowBytes)
		})
		if err != nil {
			return err
		}
	}
	for _, at := range batch.indexesByNodeID {
		if len(buffered[at]) == 0 {
			continue
		}
		for _, r := range buffered[at] {
			if err := e.add(r); err != nil {
				return err
			}
		}
		row := finer[0].metric.newRow(e.nodes.ID(buffered[at][0].Node), b, e.finishRow(nil))
		e.pendingRows, buffered[at] = append(e.pendingRows, row), buffered[at][:0]
		if err := e.memory.Need(querymem.Results, len(e.pendingRows), exportedRowBytes); err != nil {
			return err
		}
		if e.pendingBytes += len(row.Sketch); e.pendingBytes >= exportPartBytes {
			if err := e.sendPendingRows(); err != nil {
				return err
			}
		}
	}
	return nil
}

// keepAlive sends a message if one is due.
func (e *sketchExporter) keepAlive() error {
	if time.Since(e.lastSentAt) < exportKeepAlive {
		return nil
	}
	return e.sendPendingRows()
}

// sendPendingRows sends the buffered rows to the consumer.
func (e *sketchExporter) sendPendingRows() error {
	part := e.pendingRows
	e.pendingRows, e.pendingBytes = nil, 0
	err := e.send(part, time.Duration(len(part))*waitPerSketch)
	e.lastSentAt = time.Now()
	return err
}

// rowWalker holds the state of one call of Walk.
type rowWalker struct {
	rowMerger
	onRow     func(Row) error
	nodeSet   rows.NodeSet
	encodeBuf []byte

	// metricsByCutoff groups the metrics by their oldest retained time, of which there are few. It is complete
	// once the fleet rows are done.
	metricsByCutoff map[int64]*rows.NodeSet
}

func (w *rowWalker) hasExpired(metric uint32, at int64) bool {
	for cutoff, metrics := range w.metricsByCutoff {
		if at < cutoff && metrics.Has(metric) {
			return true
		}
	}
	return false
}

func (v *view) walk(ctx context.Context, fn func(Row) error) error {
	w := &rowWalker{rowMerger: newRowMerger(newScanner(ctx, v, defaultQueryLimits.withoutRowLimit())), onRow: fn}
	defer evaluate.PutAccumulator(w.acc)
	w.metricsByCutoff = make(map[int64]*rows.NodeSet)

	return v.guard(func() error {
		var head []nodeRowOrDelta
		for n := range v.snapshotState.metricCount {
			m, err := v.metricByNumber(n)
			if err != nil {
				return err
			}
			retained := window.Span{From: v.snapshotState.oldestRetainedTimeOf(m.retainedName(), fleetRows), To: window.MaxTime}
			if w.metricsByCutoff[retained.From] == nil {
				w.metricsByCutoff[retained.From] = new(rows.NodeSet)
			}
			w.metricsByCutoff[retained.From].Add(n)

			t, err := w.readMetric(m)
			if err == nil {
				err = w.eachLogicalBucket(t, v.newRowGrid(fleetRows, t.row.LowResolutionSpans), retained, w.emitFleetRow)
			}
			if err != nil {
				return err
			}
			for _, h := range t.headBuckets[countBucketsBefore(t.headBuckets, retained.From):] {
				for _, d := range h.deltas {
					head = append(head, nodeRowOrDelta{m.number, d.nodeNumber, v.cluster.Tiers.Base().Bucket(h.start), d.sketch})
				}
			}
		}
		slices.SortStableFunc(head, func(a, b nodeRowOrDelta) int { return cmp.Compare(a.bucket.Start, b.bucket.Start) })
		for logical, cover := range v.newRowGrid(nodeRows, nil).logicalRuns(allTime) {
			if err := w.walkNodeRows(logical, cover, head); err != nil {
				return err
			}
		}
		return nil
	})
}

// emit passes a row to the caller, unless the walk is aborted.
func (w *rowWalker) emit(row Row) error {
	if err := w.Aborted(); err != nil {
		return err
	}
	return callUnguarded(w.onRow, row)
}

// emitFleetRow emits the fleet row of one logical bucket.
func (w *rowWalker) emitFleetRow(b window.Bucket, finer []bucketRows) error {
	w.nodeSet.Reset()
	for _, src := range finer {
		err := w.addNodesOf(&src, &w.nodeSet)
		if src.fleetRow.Sketch != nil {
			err = cmp.Or(w.add(src.storedFleetRow()), err)
		}
		for _, h := range src.headBuckets {
			for _, d := range h.deltas {
				err = cmp.Or(err, w.add(w.headRow(src.metric, h.start, d.nodeNumber, d.sketch)))
			}
		}
		if err != nil {
			return err
		}
	}
	w.encodeBuf = w.finishRow(w.encodeBuf[:0])
	row := finer[0].metric.newRow(window.AllNodes, b, w.encodeBuf)
	row.Nodes = w.idsOf(w.nodeSet.AppendTo(nil))
	return w.emit(row)
}

// nodeRowOrDelta is a stored node row or a delta in the head.
type nodeRowOrDelta struct {
	metric, node uint32
	bucket       window.Bucket
	sketch       []byte
}

// walkNodeRows emits the node rows of all metrics in the buckets of one tier, one bucket at a time.
func (w *rowWalker) walkNodeRows(logical window.Run, cover []window.Run, head []nodeRowOrDelta) error {
	for len(head) > 0 && head[0].bucket.Start < logical.Span.From { // the head's deltas are sorted by time
		head = head[1:]
	}
	var pieces []nodeRowOrDelta
	var at window.Bucket
	add := func(p nodeRowOrDelta) error {
		if b := logical.Width.Bucket(p.bucket.Start); b != at {
			if err := w.emitNodeRows(at, pieces); err != nil {
				return err
			}
			pieces, at = pieces[:0], b
		}
		pieces = append(pieces, p)
		return nil
	}
	until := func(t int64) error {
		for ; len(head) > 0 && head[0].bucket.Start < t; head = head[1:] {
			if err := add(head[0]); err != nil {
				return err
			}
		}
		return nil
	}
	if len(w.fileState.rolledUpUntil) == 0 {
		cover = nil // the file is not initialised, and has no tables of rows
	}
	for _, run := range cover {
		err := w.eachStoredNodeRow(run, func(p nodeRowOrDelta) error {
			if err := until(p.bucket.Start); err != nil {
				return err
			}
			return add(p)
		})
		if err != nil {
			return err
		}
	}
	if err := until(logical.Span.To); err != nil {
		return err
	}
	return w.emitNodeRows(at, pieces)
}

// eachStoredNodeRow calls fn for the node rows of all metrics in a run, by time, metric and node.
func (w *rowWalker) eachStoredNodeRow(run window.Run, fn func(nodeRowOrDelta) error) error {
	table := w.rowReader.Nodes(run.Width)
	var nodes []uint32
	for row, err := range w.rowReader.Fleet(run.Width).RowsByTime(run.Span, w.snapshotState.metricCount) {
		if err == nil {
			nodes, err = rows.AppendNumbers(nodes[:0], row.Set, w.nodes.Len())
		}
		if err != nil {
			return fleetScanError(run.Width, row.Start, err)
		}
		if w.hasExpired(row.Metric, row.Start) {
			continue
		}

		p := nodeRowOrDelta{metric: row.Metric, bucket: window.Bucket{Start: row.Start, Width: run.Width}}
		for _, p.node = range nodes {
			if p.sketch, err = row.NodeRow(table, rows.Key{Start: row.Start, Metric: p.metric, Node: p.node}); err != nil {
				return w.RowError(evaluate.Row{Metric: w.describeMetric(p.metric), Bucket: p.bucket, Node: p.node}, err)
			}
			if err := fn(p); err != nil {
				return err
			}
		}
	}
	return nil
}

// emitNodeRows merges the stored rows and head deltas of one bucket by metric and node, and emits
// the merged rows.
func (w *rowWalker) emitNodeRows(b window.Bucket, pieces []nodeRowOrDelta) error {
	byRow := func(x, y nodeRowOrDelta) int {
		return cmp.Or(cmp.Compare(x.metric, y.metric), cmp.Compare(x.node, y.node))
	}
	if !slices.IsSortedFunc(pieces, byRow) {
		slices.SortStableFunc(pieces, byRow)
	}
	for len(pieces) > 0 {
		n := 1
		for n < len(pieces) && byRow(pieces[n], pieces[0]) == 0 {
			n++
		}
		m, err := w.metricByNumber(pieces[0].metric)
		if err != nil {
			return err
		}
		if err := w.encodeNodeRow(m, pieces[:n]); err != nil {
			return err
		}
		if err := w.emit(m.newRow(w.nodes.ID(pieces[0].node), b, w.encodeBuf)); err != nil {
			return err
		}
		pieces = pieces[n:]
	}
	return nil
}

// encodeNodeRow sets w.encodeBuf to the merge of one node's pieces.
func (w *rowWalker) encodeNodeRow(m *metric, pieces []nodeRowOrDelta) error {
	for _, p := range pieces {
		row := evaluate.Row{Sketch: p.sketch, Metric: m.name, Bucket: p.bucket, Node: p.node}
		if len(pieces) == 1 {
			return w.expandRow(row)
		}
		if err := w.add(row); err != nil {
			return err
		}
	}
	w.encodeBuf = w.finishRow(w.encodeBuf[:0])
	return nil
}

// expandRow sets w.encodeBuf to the sketch of a row, which is faster than merging it.
func (w *rowWalker) expandRow(row evaluate.Row) error {
	h, err := sketch.ReadCompactHeader(row.Sketch)
	if err == nil && h.Precision != w.cluster.Precision {
		err = sketch.ErrPrecision
	}
	if err == nil {
		w.encodeBuf, err = sketch.AppendExpanded(w.encodeBuf[:0], row.Sketch)
	}
	if err != nil {
		return w.RowError(row, err)
	}
	return nil
}
