package storage

import (
	"cmp"
	"context"
	"sync"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxHeldBins bounds the sketches of single nodes that one query holds at a time:
// 16 bytes each, so 128 MiB, which is 40,000 nodes of 200 bins.
const maxHeldBins = 1 << 23

// nodeSketches are nodes with the merge of what each has in a span, in no order.
type nodeSketches struct {
	mu        sync.Mutex // guards the rest: nodes are merged on several cores
	precision int
	ids       []string
	sketches  []*sketch.Sketch
	bins      int
}

// collect holds what an accumulator holds.
func (h *nodeSketches) collect(id string, acc *sketch.Accumulator) error {
	if acc.Count() == 0 {
		return nil
	}
	part := acc.Sketch()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.bins += part.NumBins(); h.bins > maxHeldBins {
		return limitExceeded("nodes", maxHeldBins, "bins in the sketches of its nodes")
	}
	h.ids, h.sketches = append(h.ids, id), append(h.sketches, part)
	return nil
}

// maxEncodedBytes bounds the encoded sketches of the nodes that are ranked against each other:
// a million nodes of a few values, or 400,000 of a thousand.
const maxEncodedBytes = 128 << 20

// encodedNodeSketches are nodes with the merge of what each has in a span, encoded, in no order.
// Nothing is held by nil.
type encodedNodeSketches struct {
	mu        sync.Mutex // guards the rest: nodes are merged on several cores
	precision int
	ids       []string
	sketches  [][]byte
	size      int
	slab      rows.Slab
}

// collect holds what an accumulator holds.
func (p *encodedNodeSketches) collect(id string, acc *sketch.Accumulator) error {
	if p == nil || acc.Count() == 0 {
		return nil
	}
	var room [512]byte
	part, err := acc.AppendBinary(room[:0])
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.size += len(part); p.size > maxEncodedBytes {
		return limitExceeded("nodes", maxEncodedBytes, "bytes in the sketches of its nodes")
	}
	p.ids, p.sketches = append(p.ids, id), append(p.sketches, p.slab.Copy(part))
	return nil
}

// rank ranks the nodes.
func (p *encodedNodeSketches) rank(q window.OutliersQuery) (window.Outliers, error) {
	var err error
	part := new(sketch.Sketch)
	e := sketch.EnsembleOf(p.precision, len(p.sketches), func(i int) *sketch.Sketch {
		err = cmp.Or(err, part.UnmarshalBinary(p.sketches[i]))
		return part
	})
	return window.RankOutliers(q, p.ids, e), err
}

// Outliers answers a checked question which nodes move the median of all the
// most. It is answered from one state, as Query is, and with the same errors. No
// data is an answer without nodes.
//
// Memory is bounded by the sketches of the nodes, and those are bounded too.
func (db *DB) Outliers(ctx context.Context, q window.OutliersQuery) (window.Outliers, error) {
	var held encodedNodeSketches
	byNode := q.Query
	byNode.ByNode = true
	a, err := db.runSearch(ctx, &search{query: byNode, rankedNodes: &held})
	if err != nil {
		return window.Outliers{}, err
	}
	o, err := held.rank(q)
	o.Metric, o.Asked, o.Span, o.Read = a.Metric, a.Asked, a.Span, a.Read
	o.AppliedIndex, o.BucketsMerged = a.AppliedIndex, a.BucketsMerged
	return o, err
}
