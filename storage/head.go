package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// delta is a sketch that was applied, in compact form.
type delta struct {
	sketch []byte
	count  uint64
	node   uint32
	serial uint32 // how many the head had before it
	late   bool   // came when the fleet's base bucket was not kept any more

	// batchMerge is the merge of this one and those behind it that came with it, nil where
	// there is none.
	batchMerge *mergedDeltas
}

// mergedDeltas is the encoded merge of consecutive deltas.
type mergedDeltas struct {
	sketch     []byte
	deltaCount int
}

// headBucket holds the deltas of one metric and base bucket. deltas is only
// appended to.
type headBucket struct {
	start  int64
	deltas []delta

	// merges are the latest merges of the first deltas, shortest first. Older ones serve
	// the views that were taken before the last was made. metric.fleetMu guards them.
	merges []mergedDeltas
}

const (
	// maxUnmergedDeltas is how many deltas of a bucket a query merges by itself. With more, it adds
	// a merge to the bucket, for other queries and the flush.
	maxUnmergedDeltas = 16

	// maxCachedMerges bounds headBucket.merges. With fewer, concurrent queries merge all deltas
	// again more often.
	maxCachedMerges = 4
)

// head is what was applied and is not in the file yet. DB.mu guards it while it
// is the current one; once frozen it does not change.
type head struct {
	metrics      map[uint32]map[int64]*headBucket
	segments     []headSegment // what came before metrics
	lastBucket   *headBucket   // the one that add was asked for last, of lastMetric
	lastMetric   uint32
	serial       uint64 // of the heads since the file was opened
	slab         rows.Slab
	scratch      []byte
	largeBuckets []largeBucket // those with more than maxUnmergedDeltas deltas; only appended to
	deltaCount   uint32        // so far; a view of the head is this number
	bytes        int64         // of deltas and new names, with what holding them costs

	marks         map[MarkKey][]byte // payloads of the rows that have changed; nil for one that goes
	markChanges   int                // how often they have
	deferredTicks int                // ticks at which its flush was put off
	liveness      livenessLog
	resolved      []resolvedBatch
	needsFlush    bool // holds more than ticks

	// endState is what the state machine was when the head was frozen.
	endState state
	cluster  Cluster
	config   raftConfiguration
	// groupings were activated or retired at that moment.
	groupings []*grouping
}

// largeBucket is a head bucket that queries do not merge by themselves.
type largeBucket struct {
	metric uint32
	*headBucket
}

// deltaOverhead is about what a delta occupies beside its sketch, and what the
// settling of a batch occupies.
const deltaOverhead = 64

// headSegment is what a head got up to a delete, and the delete.
type headSegment struct {
	metrics map[uint32]map[int64]*headBucket
	removal *removal
}

// splitAtRemoval begins a new part of the head behind a delete.
func (h *head) splitAtRemoval(r *removal) {
	h.segments = append(h.segments, headSegment{h.metrics, r})
	h.metrics, h.lastBucket = make(map[uint32]map[int64]*headBucket), nil
}

func newHead() *head {
	return &head{metrics: make(map[uint32]map[int64]*headBucket), marks: make(map[MarkKey][]byte)}
}

// add appends a delta. The sketch is copied: it may alias a log entry of many
// times its size.
func (h *head) add(metric uint32, start int64, node uint32, d *Delta, late bool) {
	b := h.lastBucket
	if b == nil || b.start != start || h.lastMetric != metric {
		b = h.bucket(metric, start)
		h.lastBucket, h.lastMetric = b, metric
	}
	kept := h.copyCompact(d.Sketch)
	h.appendDelta(metric, b, delta{sketch: kept, count: d.Count, node: node, serial: h.deltaCount, late: late})
	h.deltaCount++
	h.bytes += int64(len(kept))
}

// copyCompact returns a compact copy of a sketch. One that cannot be read is copied as it is: Apply
// cannot fail, and the first merge of it reports the error.
func (h *head) copyCompact(encoded []byte) []byte {
	compact, err := sketch.AppendCompact(h.scratch[:0], encoded)
	if err != nil {
		return h.slab.Copy(encoded)
	}
	h.scratch = compact
	return h.slab.Copy(compact)
}

func (h *head) appendDelta(metric uint32, b *headBucket, d delta) {
	b.deltas = appendDoubling(b.deltas, d)
	h.bytes += deltaOverhead
	if len(b.deltas) == maxUnmergedDeltas+1 {
		h.largeBuckets = append(h.largeBuckets, largeBucket{metric, b})
	}
}

// addToTotals appends the delta that was added last to totals. They share its sketch.
func (h *head) addToTotals(totals []*total, start int64) {
	for _, t := range totals {
		h.appendDelta(t.number, h.bucket(t.number, start), h.lastBucket.deltas[len(h.lastBucket.deltas)-1])
	}
}

// appendDoubling appends to a list that grows for as long as its head does. append makes a
// long one a quarter longer at a time, and so takes five times the memory that stays.
func appendDoubling[T any](list []T, v T) []T {
	if len(list) == cap(list) {
		list = slices.Grow(list, len(list)+1)
	}
	return append(list, v)
}

// addSum notes the merge of the deltas that a bucket got last. It serves the totals of the
// metric too, where no other deltas have come between them.
func (h *head) addSum(m *metric, start int64, s *Sum) {
	b := h.bucket(m.number, start)
	from := len(b.deltas) - s.Deltas
	if from < 0 || s.Deltas <= 0 {
		return
	}
	first := &b.deltas[from]
	first.batchMerge = &mergedDeltas{h.copyCompact(s.Sketch), s.Deltas}
	h.bytes += int64(len(s.Sketch)) + deltaOverhead
	for _, t := range m.totals {
		deltas := h.bucket(t.number, start).deltas
		if from := len(deltas) - s.Deltas; from >= 0 && deltas[from].serial == first.serial {
			deltas[from].batchMerge = first.batchMerge
		}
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
}

// appendBucketViews appends the buckets of a metric, in no order, as they were when the head had so many
// deltas.
func (h *head) appendBucketViews(dst []bucketView, metric, deltas uint32) []bucketView {
	add := func(buckets map[int64]*headBucket) {
		for start, b := range buckets {
			n, _ := slices.BinarySearchFunc(b.deltas, deltas, func(d delta, serial uint32) int { return cmp.Compare(d.serial, serial) })
			if n > 0 {
				dst = append(dst, bucketView{bucket: b, start: start, deltas: b.deltas[:n]})
			}
		}
	}
	for _, c := range h.segments {
		add(c.metrics[metric])
	}
	add(h.metrics[metric])
	return dst
}

func sortByNode(deltas []delta) {
	slices.SortFunc(deltas, func(a, b delta) int { return cmp.Compare(a.node, b.node) })
}

// getAccumulator returns an empty one from the pool.
func (db *DB) getAccumulator(precision int) *sketch.Accumulator {
	a, ok := db.accumulators.Get().(*sketch.Accumulator)
	if !ok {
		return sketch.NewAccumulator(precision)
	}
	a.Reset(precision)
	return a
}

// mergePrefix returns a merge of the first of the deltas of a view, which leaves at most slack
// of them out. It is empty if that allows for none. metric.fleetMu is held.
func (b *headBucket) mergePrefix(deltas []delta, slack int, acc *sketch.Accumulator, precision int, y *yielder) (mergedDeltas, error) {
	at := len(b.merges)
	for at > 0 && b.merges[at-1].deltaCount > len(deltas) {
		at--
	}
	var begun mergedDeltas
	if at > 0 {
		begun = b.merges[at-1]
	}
	if len(deltas)-begun.deltaCount <= slack {
		return begun, nil
	}
	acc.Reset(precision)
	if begun.deltaCount > 0 {
		if err := acc.MergeCompact(begun.sketch); err != nil {
			return mergedDeltas{}, err
		}
	}
	rest := deltas[begun.deltaCount:]
	for i := 0; len(rest) > 0; i++ {
		y.yield(i, yieldDeltas)
		next, n := rest[0].sketch, 1
		if s := rest[0].batchMerge; s != nil && s.deltaCount <= len(rest) {
			next, n = s.sketch, s.deltaCount
		}
		if err := acc.MergeCompact(next); err != nil {
			return mergedDeltas{}, err
		}
		rest = rest[n:]
	}
	merged := mergedDeltas{acc.AppendCompact(nil), len(deltas)}
	b.merges = slices.Insert(b.merges, at, merged)
	b.merges = slices.Delete(b.merges, 0, max(0, len(b.merges)-maxCachedMerges))
	return merged, nil
}
