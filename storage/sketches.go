package storage

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/accpool"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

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

// Sketches exports the stored sketches for the metrics, nodes and span of a validated query, and
// returns the index of the snapshot. Other fields of the query are ignored. There is one row per
// metric, node and bucket of the finest retained tier, sorted by metric, time and node. A row with
// coarse values has their bucket width; see Coarse.
//
// It returns the same errors as Query. If onPart is too slow, it returns ErrSlowReader once onPart
// returns. onPart owns the rows.
func (db *DB) Sketches(ctx context.Context, q window.Query, onPart func([]Row) error) (index uint64, err error) {
	err = streamResponseParts(ctx, db, onPart, func(ctx context.Context, to *responsePartSender[[]Row]) error {
		e := &sketchExporter{queryExecution: queryExecution{query: q}, sender: to, lastSentAt: time.Now()}
		if err := e.openSnapshot(ctx, db); err != nil {
			return err
		}
		defer e.close()
		index, e.acc = e.index, accpool.Get(e.cluster.Precision)
		defer accpool.Put(e.acc)
		return fileops.Guard(e.run)
	})
	return index, err
}

// sketchExporter holds the state of one call of Sketches.
type sketchExporter struct {
	queryExecution
	sender      *responsePartSender[[]Row]
	acc         *sketch.Accumulator
	nodeBatches []*nodeBatch // nodes of the current metric

	pendingRows  []Row
	pendingBytes int // total size of the sketches in pendingRows
	lastSentAt   time.Time
}

// nodeBatch is a set of nodes whose rows are buffered together.
type nodeBatch struct {
	*nodeRowReader
	indexesByNodeID []int // indexes into selectedNodes, in the order of the nodes' IDs
	bufferedRows    [][]bufferedRow
}

func (e *sketchExporter) run() error {
	if err := e.resolveSpan(); err != nil {
		return err
	}
	metrics := e.matchingMetricsIn(e.alignedWindow, e.explicitNodeSet)
	slices.SortFunc(metrics, func(a, b *metric) int { return strings.Compare(a.name, b.name) })
	for _, m := range metrics {
		t, err := e.view.newMetricSnapshot(m)
		if err != nil {
			return err
		}
		if err := e.exportMetric(t); err != nil {
			return err
		}
	}
	return e.sendPendingRows()
}

// exportMetric exports the rows of one metric.
func (e *sketchExporter) exportMetric(t *metricSnapshot) error {
	g := resultGroup{metrics: []*metricSnapshot{t}}
	if err := e.selectNodesInSpan(&g, e.alignedWindow); err != nil {
		return err
	}
	e.metricSnapshot = t
	e.nodeBatches = e.batchNodes(slices.Clone(g.selectedNodes))
	for _, r := range e.newFinestTierFinder().tierSpans() {
		if e.span = r.span.Intersect(e.alignedWindow); e.span.Empty() {
			continue
		}
		rolledUp := e.fileState.rolledUpUntil[:min(r.tier+1, len(e.fileState.rolledUpUntil))]
		e.cover = e.cluster.Tiers.CoverKept(e.span, rolledUp, r.effectiveCutoffs(e.fileState.rowDropCutoffs(false)))
		if err := e.exportSpan(e.cluster.Tiers[r.tier].Width); err != nil {
			return err
		}
	}
	return nil
}

// batchNodes sorts nodes by ID and divides them into batches whose rows fit in memory.
func (e *sketchExporter) batchNodes(numbers []uint32) (parts []*nodeBatch) {
	byID := func(a, b uint32) int { return strings.Compare(e.nodes.ID(a), e.nodes.ID(b)) }
	slices.SortFunc(numbers, byID)
	for chosen := range slices.Chunk(numbers, exportBatchNodes) {
		p := &nodeBatch{indexesByNodeID: make([]int, len(chosen)), bufferedRows: make([][]bufferedRow, len(chosen))}
		slices.Sort(chosen)
		for i := range chosen {
			p.indexesByNodeID[i] = i
		}
		slices.SortFunc(p.indexesByNodeID, func(a, b int) int { return byID(chosen[a], chosen[b]) })
		p.nodeRowReader = e.newNodeRowReader(chosen, func(at int, g bufferedRow) error {
			p.bufferedRows[at] = append(p.bufferedRows[at], g)
			return nil
		})
		parts = append(parts, p)
	}
	return parts
}

// exportSpan exports the rows of the current span in buckets of the given width. It merges finer
// stored rows where a bucket is not rolled up yet.
func (e *sketchExporter) exportSpan(width window.Width) error {
	var at window.Bucket
	var finer []bucketRows
	err := e.eachBucketOfCurrentMetric(func(src bucketRows) error {
		if b := width.Bucket(src.Start); b != at {
			if err := e.exportBucket(at, finer); err != nil {
				return err
			}
			at, finer = b, finer[:0]
		}
		finer = append(finer, src)
		return nil
	})
	if err != nil {
		return err
	}
	return e.exportBucket(at, finer)
}

// exportBucket exports the rows of one bucket.
func (e *sketchExporter) exportBucket(b window.Bucket, finer []bucketRows) error {
	for _, p := range e.nodeBatches {
		for _, src := range finer {
			if err := p.nodeRowReader.readBucket(src); err != nil {
				return err
			}
		}
		for _, at := range p.indexesByNodeID {
			if len(p.bufferedRows[at]) == 0 {
				continue
			}
			if err := e.exportRow(b, p.bufferedRows[at]); err != nil {
				return err
			}
			p.bufferedRows[at] = p.bufferedRows[at][:0]
		}
	}
	if time.Since(e.lastSentAt) < exportKeepAlive {
		return nil
	}
	return e.sendPendingRows()
}

// exportRow merges one node's finer rows and head deltas in a bucket, and adds the result to the
// current part.
func (e *sketchExporter) exportRow(b window.Bucket, pieces []bufferedRow) error {
	e.acc.Reset(e.cluster.Precision)
	for _, p := range pieces {
		if err := e.acc.MergeCompact(p.sketch); err != nil {
			return e.rowError(p.metric, rows.NodeTable(p.Width), e.nodes.ID(p.node), p.Bucket, err)
		}
	}
	encoded, err := e.acc.AppendBinary(nil)
	if err != nil {
		return err
	}
	for _, c := range e.coarseSpans {
		// Coarse values are stored at the start of their wide bucket.
		if c.Width > b.Width && c.Span.Contains(b.Start) && c.Width.Floor(b.Start) == b.Start {
			b.Width = c.Width
		}
	}
	e.pendingRows = append(e.pendingRows, e.metric.newRow(e.nodes.ID(pieces[0].node), b, encoded))
	if e.pendingBytes += len(encoded); e.pendingBytes < exportPartBytes {
		return nil
	}
	return e.sendPendingRows()
}

// sendPendingRows sends the buffered rows to the consumer.
func (e *sketchExporter) sendPendingRows() error {
	part := e.pendingRows
	e.pendingRows, e.pendingBytes = nil, 0
	err := e.sender.send(part, time.Duration(len(part))*waitPerSketch)
	e.lastSentAt = time.Now()
	return err
}
