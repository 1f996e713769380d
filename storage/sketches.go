package storage

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// exportPartBytes is about how many bytes of sketches are handed over together.
	exportPartBytes = 256 << 10

	// exportBatchNodes is of how many nodes the rows of a bucket are gathered together. An
	// hour may be there in 360 buckets of ten seconds: 15 MiB. More means fewer looks at
	// the sets of nodes.
	exportBatchNodes = 512

	// waitPerSketch is how much longer a reader may let us wait for each sketch that he
	// has taken. Who writes text of it, through a compressor, takes some 0.1 ms.
	waitPerSketch = time.Millisecond

	// exportKeepAlive is after which time a part is handed over, be it empty: the
	// reader sees that work goes on.
	exportKeepAlive = 5 * time.Second
)

// Sketches hands over what is stored of the metrics, nodes and time of a checked query,
// and returns the index that all of it is of. There is a row for each metric, node and
// bucket of the finest tier that still keeps its time, sorted by metric, time and node.
// Where less is known of the times of some values (see Coarse), the bucket of the row is
// as wide as that. What else a query may ask for does not count.
//
// Errors are those of Query. A reader who lets the rows wait gets ErrSlowReader once
// take returns. The rows are his.
func (db *DB) Sketches(ctx context.Context, q window.Query, take func([]Row) error) (index uint64, err error) {
	err = streamParts(ctx, db, take, func(ctx context.Context, to *partSender[[]Row]) error {
		e := &exporter{search: search{query: q}, sender: to, lastSent: time.Now()}
		if err := e.begin(ctx, db); err != nil {
			return err
		}
		defer e.close()
		index, e.acc = e.index, db.getAccumulator(e.cluster.Precision)
		defer db.accumulators.Put(e.acc)
		return fileops.Guard(e.run)
	})
	return index, err
}

// exporter hands over node rows.
type exporter struct {
	search
	sender      *partSender[[]Row]
	acc         *sketch.Accumulator
	nodeBatches []*nodeBatch // the nodes of the metric at hand

	part     []Row
	bytes    int // of the sketches in part
	lastSent time.Time
}

// nodeBatch is some nodes whose rows are gathered together.
type nodeBatch struct {
	*rowGatherer
	sorted []int // positions in gatherer.chosen, by the ids of the nodes
	pieces [][]gatheredRow
}

func (e *exporter) run() error {
	if err := e.resolveSpan(); err != nil {
		return err
	}
	metrics := e.selectIn(e.covered, e.namedNodeSet)
	slices.SortFunc(metrics, func(a, b *metric) int { return strings.Compare(a.name, b.name) })
	for _, m := range metrics {
		t, err := e.view.target(m)
		if err != nil {
			return err
		}
		if err := e.exportMetric(t); err != nil {
			return err
		}
	}
	return e.sendPart()
}

// exportMetric hands over the rows of one metric.
func (e *exporter) exportMetric(t *queryTarget) error {
	g := resultGroup{targets: []*queryTarget{t}}
	if err := e.chooseNodes(&g, e.covered); err != nil {
		return err
	}
	e.queryTarget = t
	e.nodeBatches = e.batchNodes(slices.Clone(g.nodes))
	for _, r := range e.resolver().tierSpans() {
		if e.span = r.span.Intersect(e.covered); e.span.Empty() {
			continue
		}
		rolledUp := e.fileState.rolledUp[:min(r.tier+1, len(e.fileState.rolledUp))]
		e.runs = e.cluster.Tiers.CoverKept(e.span, rolledUp, r.maskFinerTiers(e.fileState.dropCutoffs(false)))
		if err := e.eachBucket(e.cluster.Tiers[r.tier].Width); err != nil {
			return err
		}
	}
	return nil
}

// batchNodes divides nodes, by their ids, into parts whose rows fit into memory.
func (e *exporter) batchNodes(numbers []uint32) (parts []*nodeBatch) {
	byID := func(a, b uint32) int { return strings.Compare(e.nodes.id(a), e.nodes.id(b)) }
	slices.SortFunc(numbers, byID)
	for chosen := range slices.Chunk(numbers, exportBatchNodes) {
		p := &nodeBatch{sorted: make([]int, len(chosen)), pieces: make([][]gatheredRow, len(chosen))}
		slices.Sort(chosen)
		for i := range chosen {
			p.sorted[i] = i
		}
		slices.SortFunc(p.sorted, func(a, b int) int { return byID(chosen[a], chosen[b]) })
		p.rowGatherer = e.newGatherer(chosen, func(at int, g gatheredRow) error {
			p.pieces[at] = append(p.pieces[at], g)
			return nil
		})
		parts = append(parts, p)
	}
	return parts
}

// eachBucket hands over the rows of the span at hand, in buckets of a width. The file
// may have them in several finer ones, which are merged.
func (e *exporter) eachBucket(width window.Width) error {
	var at window.Bucket
	var finer []bucketSource
	err := e.eachTargetSource(func(src bucketSource) error {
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

// exportBucket hands over the rows of one bucket.
func (e *exporter) exportBucket(b window.Bucket, finer []bucketSource) error {
	for _, p := range e.nodeBatches {
		for _, src := range finer {
			if err := p.rowGatherer.gatherBucket(src); err != nil {
				return err
			}
		}
		for _, at := range p.sorted {
			if len(p.pieces[at]) == 0 {
				continue
			}
			if err := e.exportRow(b, p.pieces[at]); err != nil {
				return err
			}
			p.pieces[at] = p.pieces[at][:0]
		}
	}
	if time.Since(e.lastSent) < exportKeepAlive {
		return nil
	}
	return e.sendPart()
}

// exportRow hands over what a bucket has of one node.
func (e *exporter) exportRow(b window.Bucket, pieces []gatheredRow) error {
	e.acc.Reset(e.cluster.Precision)
	for _, p := range pieces {
		if err := e.acc.MergeCompact(p.sketch); err != nil {
			return e.rowError(p.metric, rows.NodeTable(p.Width), e.nodes.id(p.node), p.Bucket, err)
		}
	}
	encoded, err := e.acc.AppendBinary(nil)
	if err != nil {
		return err
	}
	for _, c := range e.coarse {
		// Coarse values are counted at the beginning of their bucket.
		if c.Width > b.Width && c.Span.Contains(b.Start) && c.Width.Floor(b.Start) == b.Start {
			b.Width = c.Width
		}
	}
	e.part = append(e.part, e.metric.row(e.nodes.id(pieces[0].node), b, encoded))
	if e.bytes += len(encoded); e.bytes < exportPartBytes {
		return nil
	}
	return e.sendPart()
}

// sendPart hands over the rows so far.
func (e *exporter) sendPart() error {
	part := e.part
	e.part, e.bytes = nil, 0
	err := e.sender.send(part, time.Duration(len(part))*waitPerSketch)
	e.lastSent = time.Now()
	return err
}
