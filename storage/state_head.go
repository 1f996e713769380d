package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// delta is an applied sketch in the head, in compact encoding.
type delta struct {
	sketch      []byte
	valueCount  uint64
	nodeNumber  uint32
	indexInHead uint32 // number of deltas that the head had before this one
	// true if the delta arrived after its bucket had expired from the base tier's fleet rows
	arrivedAfterExpiry bool

	// premergedBatch is an optional sketch that saves merging work. The leader computed it from all
	// deltas that one batch has for this metric and bucket. Only the first of those deltas holds
	// it.
	premergedBatch *mergedDeltas
}

// mergedDeltas is the encoded merge of consecutive deltas.
type mergedDeltas struct {
	sketch     []byte
	deltaCount int
}

// headBucket holds the deltas of one metric and base bucket. deltas is append-only.
type headBucket struct {
	deltas []*delta // shared by a metric and its totals

	// cachedMerges holds merges of the first n deltas, for a few values of n in ascending order. A
	// query on an older snapshot sees fewer deltas, and so needs a smaller n. metric.mergeCacheMu
	// guards it.
	cachedMerges []mergedDeltas
}

const (
	// maxUnmergedDeltas is how many deltas of a bucket a query merges without caching the result.
	// With more, it caches the merge in the bucket for other queries and the flush.
	maxUnmergedDeltas = 16

	// maxCachedMerges bounds headBucket.cachedMerges. With a smaller value, concurrent queries more
	// often have to merge all deltas again.
	maxCachedMerges = 4

	// deltasPerAllocation is how many deltas a head allocates at once: 8 KiB. A smaller value costs
	// time, and a larger one wastes memory in a nearly empty head.
	deltasPerAllocation = 146
)

// head holds the applied data that is not in the file yet. DB.mu guards the current head. A frozen
// head is immutable.
type head struct {
	bucketsByMetric map[uint32]bucketList
	// Each pending delete or quarantine cuts the head, because it must not affect later deltas.
	// segmentsBeforeRemovals holds the deltas before each cut. bucketsByMetric holds the deltas
	// after the last cut.
	segmentsBeforeRemovals []headSegment
	lastBucket             *headBucket // bucket used by the last call of add; it belongs to lastMetricNumber and lastStart
	lastStart              int64
	lastMetricNumber       uint32
	sequenceNumber         uint64 // ordinal of this head among the heads created since the file was opened
	slab                   rows.Slab
	freeDeltas             []delta
	encodeBuf              []byte
	largeBuckets           []largeBucket // buckets with more than maxUnmergedDeltas deltas; append-only
	deltaCount             uint32        // deltas added so far; a reader snapshots the head by copying this number
	sizeBytes              int64         // estimated memory use of the deltas and new names

	changedMarks      marks.Changes
	skippedFlushCount int // number of periodic flushes that were skipped
	// deferredPointCount is the number of points at the last skipped flush. Without further points,
	// the flush runs when skippedFlushCount reaches idleFlushAt.
	deferredPointCount, idleFlushAt int
	liveness                        livenessLog
	gaps                            []rows.Gap     // in log order; append-only
	deletes                         []deleteRecord // in log order; append-only
	producerChanges                 []dedup.Change
	// recalledMetrics and recalledNodeGroups became resident in this head, and are still archived in the file.
	recalledMetrics    []*metric
	recalledNodeGroups []uint32
	needsFlush         bool // true if the head has changes other than marks and an advanced log clock

	// stateAtFreeze, cluster and raftConfig are copies taken when the head was frozen.
	stateAtFreeze state
	cluster       Cluster
	raftConfig    raftConfiguration
	// changedTotalSets lists the sets of totals that were switched on or off when this head was
	// frozen for a flush.
	changedTotalSets []*totalSet
}

// largeBucket is a head bucket with enough deltas that its merge is cached.
type largeBucket struct {
	metricNumber uint32
	*headBucket
}

// deltaOverheadBytes is the approximate memory use of a delta without its sketch. It also serves as
// the estimate for a dedup.Change.
const deltaOverheadBytes = 64

// headSegment holds the removals that one entry has queued for a command, and the deltas that were applied
// before them.
type headSegment struct {
	bucketsByMetric map[uint32]bucketList
	run             *removalRun
	removals        []removal // of distinct metrics
	gapCount        int       // length of head.gaps at the cut
}

// splitAtRemovals queues removals, and keeps the deltas applied so far apart from later ones.
func (h *head) splitAtRemovals(run *removalRun, removals []removal) {
	h.segmentsBeforeRemovals = append(h.segmentsBeforeRemovals, headSegment{h.bucketsByMetric, run, removals, len(h.gaps)})
	h.bucketsByMetric, h.lastBucket = make(map[uint32]bucketList), nil
	h.needsFlush = true
	run.counts.unplannedSegments.Add(1)
}

// countRemovals returns the number of queued removals. h may be nil.
func (h *head) countRemovals() (n int) {
	if h != nil {
		for _, s := range h.segmentsBeforeRemovals {
			n += len(s.removals)
		}
	}
	return n
}

func newHead() *head {
	return &head{bucketsByMetric: make(map[uint32]bucketList)}
}

// totalBytes estimates the memory use of the head.
func (h *head) totalBytes() int64 { return h.sizeBytes + h.changedMarks.SizeBytes() }

// add appends a delta. It copies the sketch, which may alias a much larger log entry.
func (h *head) add(metric uint32, start int64, node uint32, d *Delta, late bool) {
	b := h.lastBucket
	if b == nil || h.lastStart != start || h.lastMetricNumber != metric {
		b = h.ensureBucket(metric, start)
		h.lastBucket = b
		h.lastMetricNumber, h.lastStart = metric, start
	}
	compact := h.copyAsCompactSketch(d.Sketch)

	if len(h.freeDeltas) == 0 {
		h.freeDeltas = make([]delta, deltasPerAllocation)
	}
	added := &h.freeDeltas[0]
	h.freeDeltas = h.freeDeltas[1:]

	*added = delta{sketch: compact, valueCount: d.Count, nodeNumber: node, indexInHead: h.deltaCount, arrivedAfterExpiry: late}
	h.appendDelta(metric, b, added)
	h.deltaCount++
	h.sizeBytes += int64(len(compact))
}

// copyAsCompactSketch returns a copy of a sketch in compact encoding. An undecodable sketch is
// copied unchanged, because Apply must not fail; the first merge reports the error.
func (h *head) copyAsCompactSketch(encoded []byte) []byte {
	compact, err := sketch.AppendCompact(h.encodeBuf[:0], encoded)
	if err != nil {
		return h.slab.Copy(encoded)
	}
	h.encodeBuf = compact
	return h.slab.Copy(compact)
}

func (h *head) appendDelta(metric uint32, b *headBucket, d *delta) {
	b.deltas = lists.AppendDoubling(b.deltas, d)
	h.sizeBytes += deltaOverheadBytes
	if len(b.deltas) == maxUnmergedDeltas+1 {
		h.largeBuckets = append(h.largeBuckets, largeBucket{metric, b})
	}
}

// addToTotals appends the most recently added delta to each total. Each counts towards the size of the head,
// because the flush copies it.
func (h *head) addToTotals(totals []*total, start int64) {
	for _, t := range totals {
		h.appendDelta(t.number, h.ensureBucket(t.number, start), h.lastBucket.deltas[len(h.lastBucket.deltas)-1])
	}
}

// attachPremergedBatch stores the leader's merge of the deltas that one batch has for a bucket.
// These deltas must be the newest ones in the bucket. The first of them holds the merged sketch.
// The metric's totals share the sketch, unless the deltas are not consecutive in the total.
func (h *head) attachPremergedBatch(m *metric, start int64, s *Sum) {
	b := h.ensureBucket(m.number, start)
	from := len(b.deltas) - s.Deltas
	if from < 0 || s.Deltas <= 0 {
		return
	}

	// The totals share the delta, but the merge may not hold for all of them.
	first := new(*b.deltas[from])
	b.deltas[from] = first
	first.premergedBatch = &mergedDeltas{h.copyAsCompactSketch(s.Sketch), s.Deltas}
	h.sizeBytes += int64(len(s.Sketch)) + deltaOverheadBytes
	for _, t := range m.containingTotals {
		deltas := h.ensureBucket(t.number, start).deltas
		if from := len(deltas) - s.Deltas; from >= 0 && deltas[from].indexInHead == first.indexInHead {
			deltas[from] = first
		}
	}
}

// ensureBucket returns the head bucket of a metric and start, creating it if needed.
func (h *head) ensureBucket(metric uint32, start int64) *headBucket {
	before := h.bucketsByMetric[metric]
	b, after := before.ensure(start)
	if len(after) != len(before) {
		h.bucketsByMetric[metric] = after
	}
	return b
}

// bucketView is a snapshot of a head bucket at one log index.
type bucketView struct {
	bucket *headBucket
	start  int64
	deltas []*delta
}

// addBucketViews merges a snapshot of each of a metric's buckets into dst, which is sorted by start. The
// deltas argument is the head's deltaCount at the time of the snapshot; later deltas are left out.
func (h *head) addBucketViews(dst []bucketView, metric, deltas uint32) []bucketView {
	add := func(buckets bucketList) {
		earlier := len(dst)
		dst = slices.Grow(dst, buckets.count())
		for start, b := range buckets.all {
			n := len(b.deltas)
			if deltas < h.deltaCount {
				n, _ = slices.BinarySearchFunc(b.deltas, deltas, func(d *delta, serial uint32) int { return cmp.Compare(d.indexInHead, serial) })
			}
			if n > 0 {
				dst = append(dst, bucketView{bucket: b, start: start, deltas: b.deltas[:n]})
			}
		}
		mergeBucketViews(dst, earlier)
	}

	for _, c := range h.segmentsBeforeRemovals {
		add(c.bucketsByMetric[metric])
	}
	add(h.bucketsByMetric[metric])
	return dst
}

// countBucketsBefore returns how many of the sorted head buckets start before t.
func countBucketsBefore(headBuckets []bucketView, t int64) int {
	n := 0
	for n < len(headBuckets) && headBuckets[n].start < t {
		n++
	}
	return n
}

// countBucketsWithSameStart returns how many of the sorted head buckets have the same start as the
// first.
func countBucketsWithSameStart(headBuckets []bucketView) int {
	return countBucketsBefore(headBuckets, headBuckets[0].start+1)
}

func sortByNode(deltas []delta) {
	slices.SortFunc(deltas, func(a, b delta) int { return cmp.Compare(a.nodeNumber, b.nodeNumber) })
}

// mergeAndCacheDeltas returns a merge of the deltas, from the cache if possible. The slack argument
// is how many of the newest deltas the result may omit, so the result may even be empty. If no
// cached merge is complete enough, it merges all deltas and caches that merge. metric.mergeCacheMu
// is held.
func (b *headBucket) mergeAndCacheDeltas(deltas []*delta, slack int, acc *sketch.Accumulator, precision int, y *yielder) (mergedDeltas, error) {
	at := len(b.cachedMerges)
	for at > 0 && b.cachedMerges[at-1].deltaCount > len(deltas) {
		at--
	}
	var begun mergedDeltas
	if at > 0 {
		begun = b.cachedMerges[at-1]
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
		y.maybeYield(i, deltasPerYield)
		next, n := rest[0].sketch, 1
		if s := rest[0].premergedBatch; s != nil && s.deltaCount <= len(rest) {
			next, n = s.sketch, s.deltaCount
		}
		if err := acc.MergeCompact(next); err != nil {
			return mergedDeltas{}, err
		}
		rest = rest[n:]
	}
	merged := mergedDeltas{acc.AppendCompact(nil), len(deltas)}
	b.cachedMerges = slices.Insert(b.cachedMerges, at, merged)
	b.cachedMerges = slices.Delete(b.cachedMerges, 0, max(0, len(b.cachedMerges)-maxCachedMerges))
	return merged, nil
}
