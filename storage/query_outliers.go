package storage

import (
	"cmp"
	"context"
	"sync"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxNodeSketchBins limits the total bins of the per-node sketches that one query holds at a time.
// At 16 bytes per bin that is 128 MiB, or 40,000 nodes of 200 bins.
const maxNodeSketchBins = 1 << 23

// nodeSketches collects the merged sketch of each node, in no order.
type nodeSketches struct {
	mu        sync.Mutex // guards the fields below, because nodes are merged in parallel
	precision int
	ids       []string
	sketches  []*sketch.Sketch
	binCount  int
}

// collect stores a copy of the merged sketch of node id. It fails once the total exceeds
// maxNodeSketchBins.
func (h *nodeSketches) collect(id string, acc *sketch.Accumulator) error {
	if acc.Count() == 0 {
		return nil
	}
	part := acc.Sketch()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.binCount += part.NumBins(); h.binCount > maxNodeSketchBins {
		return limitExceededError("nodes", maxNodeSketchBins, "bins in the sketches of its nodes")
	}
	h.ids, h.sketches = append(h.ids, id), append(h.sketches, part)
	return nil
}

// maxOutlierSketchBytes limits the total size of the encoded sketches of an outlier query. It
// allows a million nodes with a few values each, or 400,000 with a thousand.
const maxOutlierSketchBytes = 128 << 20

// encodedNodeSketches collects the encoded, merged sketch of each node, in no order. A nil pointer
// collects nothing.
type encodedNodeSketches struct {
	mu        sync.Mutex // guards the fields below, because nodes are merged in parallel
	precision int
	ids       []string
	sketches  [][]byte
	sizeBytes int
	slab      rows.Slab
}

// collect encodes the merged sketch of node id and stores it. It fails once the total exceeds
// maxOutlierSketchBytes.
func (p *encodedNodeSketches) collect(id string, acc *sketch.Accumulator) error {
	if p == nil || acc.Count() == 0 {
		return nil
	}
	var buf [512]byte
	part, err := acc.AppendBinary(buf[:0])
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sizeBytes += len(part); p.sizeBytes > maxOutlierSketchBytes {
		return limitExceededError("nodes", maxOutlierSketchBytes, "bytes in the sketches of its nodes")
	}
	p.ids, p.sketches = append(p.ids, id), append(p.sketches, p.slab.Copy(part))
	return nil
}

// rankByEffectOnMedian orders the collected nodes by their effect on the median.
func (p *encodedNodeSketches) rankByEffectOnMedian(q window.OutliersQuery) (window.Outliers, error) {
	var err error
	part := new(sketch.Sketch)
	e := sketch.EnsembleOf(p.precision, len(p.sketches), func(i int) *sketch.Sketch {
		err = cmp.Or(err, part.UnmarshalBinary(p.sketches[i]))
		return part
	})
	return window.RankOutliers(q, p.ids, e), err
}

// Outliers returns the nodes that move the overall median the most. q must be validated. Like
// Query, it reads one snapshot, and it returns the same errors. Without data the result has no
// nodes.
//
// It holds one encoded sketch per node, up to 128 MiB in all.
func (db *DB) Outliers(ctx context.Context, q window.OutliersQuery) (window.Outliers, error) {
	var held encodedNodeSketches
	byNode := q.Query
	byNode.ByNode = true
	a, err := db.runQuery(ctx, &queryExecution{query: byNode, outlierNodeSketches: &held})
	if err != nil {
		return window.Outliers{}, err
	}
	o, err := held.rankByEffectOnMedian(q)
	o.Metric, o.Asked, o.Span, o.Read = a.Metric, a.Asked, a.Span, a.Read
	o.AppliedIndex, o.BucketsMerged = a.AppliedIndex, a.BucketsMerged
	return o, err
}
