package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// delta is an encoded sketch as it came, not decoded.
type delta struct {
	sketch []byte
	count  uint64
	node   uint32
	late   bool // came when the fleet's base bucket was not kept any more

	// sum is the merge of this one and those behind it that came with it, nil where
	// there is none.
	sum *sum
}

type sum struct {
	sketch []byte
	deltas int
}

// headBucket holds the deltas of one metric and base bucket. deltas is only
// appended to: a view of it is its length.
type headBucket struct {
	start  int64
	deltas []delta

	// fleet is the merge of the first merged deltas, encoded. It is replaced,
	// never written to. metric.fleetMu guards both.
	merged int
	fleet  []byte
}

// head is what was applied and is not in the file yet. DB.mu guards it while it
// is the current one; once frozen it does not change.
type head struct {
	metrics    map[uint32]map[int64]*headBucket
	cuts       []cut       // what came before metrics
	last       *headBucket // the one that add was asked for last, of lastMetric
	lastMetric uint32
	slab       rows.Slab
	bytes      int64 // of deltas and new names, with what holding them costs

	marks     map[MarkKey][]byte // payloads of the rows that have changed; nil for one that goes
	liveness  livenessLog
	settled   []settlement
	important bool // holds more than ticks

	// end is what the state machine was when the head was frozen.
	end     state
	cluster Cluster
	config  configuration
}

// deltaOverhead is about what a delta occupies beside its sketch, and what the
// settling of a batch occupies.
const deltaOverhead = 64

// cut is what a head got up to a delete, and the delete.
type cut struct {
	metrics map[uint32]map[int64]*headBucket
	removal *removal
}

// cut begins a new part of the head behind a delete.
func (h *head) cut(r *removal) {
	h.cuts = append(h.cuts, cut{h.metrics, r})
	h.metrics, h.last = make(map[uint32]map[int64]*headBucket), nil
}

// parts returns the maps of a head, oldest first.
func (h *head) parts() []map[uint32]map[int64]*headBucket {
	parts := make([]map[uint32]map[int64]*headBucket, 0, len(h.cuts)+1)
	for _, c := range h.cuts {
		parts = append(parts, c.metrics)
	}
	return append(parts, h.metrics)
}

func newHead() *head {
	return &head{metrics: make(map[uint32]map[int64]*headBucket), marks: make(map[MarkKey][]byte)}
}

// add appends a delta. The sketch is copied: it may alias a log entry of many
// times its size.
func (h *head) add(metric uint32, start int64, node uint32, d *Delta, late bool) {
	b := h.last
	if b == nil || b.start != start || h.lastMetric != metric {
		b = h.bucket(metric, start)
		h.last, h.lastMetric = b, metric
	}
	b.deltas = push(b.deltas, delta{sketch: h.slab.Copy(d.Sketch), count: d.Count, node: node, late: late})
	h.bytes += int64(len(d.Sketch)) + deltaOverhead
}

// push appends to a list that grows for as long as its head does. append makes a
// long one a quarter longer at a time, and so takes five times the memory that stays.
func push[T any](list []T, v T) []T {
	if len(list) == cap(list) {
		list = slices.Grow(list, len(list)+1)
	}
	return append(list, v)
}

// addSum notes the merge of the deltas that a bucket got last.
func (h *head) addSum(metric uint32, start int64, s *Sum) {
	b := h.bucket(metric, start)
	if from := len(b.deltas) - s.Deltas; from >= 0 && s.Deltas > 0 {
		b.deltas[from].sum = &sum{h.slab.Copy(s.Sketch), s.Deltas}
		h.bytes += int64(len(s.Sketch)) + deltaOverhead
	}
}

// bucket returns a bucket, a new one where needed.
func (h *head) bucket(metric uint32, start int64) *headBucket {
	buckets := h.metrics[metric]
	if buckets == nil {
		buckets = make(map[int64]*headBucket)
		h.metrics[metric] = buckets
	}
	b := buckets[start]
	if b == nil {
		b = &headBucket{start: start}
		buckets[start] = b
	}
	return b
}

// bucketView is a head bucket as it was at one index.
type bucketView struct {
	bucket *headBucket
	start  int64
	deltas []delta

	// fleet stands for the first merged deltas. Only views for fleet rows set it.
	merged int
	fleet  []byte
}

// view returns the buckets of a metric in a span, in no order.
func (h *head) view(dst []bucketView, metric uint32, span window.Span) []bucketView {
	for _, metrics := range h.parts() {
		for start, b := range metrics[metric] {
			if span.Contains(start) {
				dst = append(dst, bucketView{bucket: b, start: start, deltas: b.deltas})
			}
		}
	}
	return dst
}

func sortByNode(deltas []delta) {
	slices.SortFunc(deltas, func(a, b delta) int { return cmp.Compare(a.node, b.node) })
}

// accumulator returns an empty one from the pool.
func (db *DB) accumulator(precision int) *sketch.Accumulator {
	a, ok := db.accumulators.Get().(*sketch.Accumulator)
	if !ok {
		return sketch.NewAccumulator(precision)
	}
	a.Reset(precision)
	return a
}

// merge brings the fleet sketch of a head bucket up to the given deltas.
// metric.fleetMu is held.
func (b *headBucket) merge(deltas []delta, acc *sketch.Accumulator, precision int, y *yielder) error {
	acc.Reset(precision)
	if b.merged > 0 {
		if err := acc.MergeBinary(b.fleet); err != nil {
			return err
		}
	}
	rest := deltas[b.merged:]
	for i := 0; len(rest) > 0; i++ {
		y.yield(i, yieldDeltas)
		next, n := rest[0].sketch, 1
		if s := rest[0].sum; s != nil && s.deltas <= len(rest) {
			next, n = s.sketch, s.deltas
		}
		if err := acc.MergeBinary(next); err != nil {
			return err
		}
		rest = rest[n:]
	}
	fleet, err := acc.AppendBinary(nil)
	b.fleet, b.merged = fleet, len(deltas)
	return err
}
