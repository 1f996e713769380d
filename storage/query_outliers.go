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

// heldNodes are nodes with the merge of what each has in a span, in no order.
type heldNodes struct {
	mu        sync.Mutex // guards the rest: nodes are merged on several cores
	precision int
	ids       []string
	parts     []*sketch.Sketch
	bins      int
}

// collect holds what an accumulator holds.
func (h *heldNodes) collect(id string, acc *sketch.Accumulator) error {
	if acc.Count() == 0 {
		return nil
	}
	part := acc.Sketch()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.bins += part.NumBins(); h.bins > maxHeldBins {
		return tooMuch("nodes", maxHeldBins, "bins in the sketches of its nodes")
	}
	h.ids, h.parts = append(h.ids, id), append(h.parts, part)
	return nil
}

// maxPacked bounds the encoded sketches of the nodes that are ranked against each other:
// a million nodes of a few values, or 400,000 of a thousand.
const maxPacked = 128 << 20

// packedNodes are nodes with the merge of what each has in a span, encoded, in no order.
// Nothing is held by nil.
type packedNodes struct {
	mu        sync.Mutex // guards the rest: nodes are merged on several cores
	precision int
	ids       []string
	parts     [][]byte
	size      int
	slab      rows.Slab
}

// collect holds what an accumulator holds.
func (p *packedNodes) collect(id string, acc *sketch.Accumulator) error {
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
	if p.size += len(part); p.size > maxPacked {
		return tooMuch("nodes", maxPacked, "bytes in the sketches of its nodes")
	}
	p.ids, p.parts = append(p.ids, id), append(p.parts, p.slab.Copy(part))
	return nil
}

// rank ranks the nodes.
func (p *packedNodes) rank(q window.OutliersQuery) (window.Outliers, error) {
	var err error
	part := new(sketch.Sketch)
	e := sketch.EnsembleOf(p.precision, len(p.parts), func(i int) *sketch.Sketch {
		err = cmp.Or(err, part.UnmarshalBinary(p.parts[i]))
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
	var held packedNodes
	byNode := q.Query
	byNode.ByNode = true
	a, err := db.answer(ctx, &search{query: byNode, held: &held})
	if err != nil {
		return window.Outliers{}, err
	}
	o, err := held.rank(q)
	o.Metric, o.Asked, o.Span, o.Read = a.Metric, a.Asked, a.Span, a.Read
	o.AppliedIndex, o.BucketsMerged = a.AppliedIndex, a.BucketsMerged
	return o, err
}
