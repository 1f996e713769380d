package validate

import (
	"bytes"
	"sync"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// minEntriesToMerge is the smallest number of sketches of one metric and bucket that the leader
	// merges during validation. The merged sketch enters the log, which saves every member from
	// merging them. Encoding and decoding the merged sketch costs about as much as merging ten
	// sketches.
	minEntriesToMerge = 32

	// maxSumsPerBatch bounds the number of merged sketches of a batch, and thus their memory.
	maxSumsPerBatch = 8
)

// batchSketchMerger merges the sketches of a batch by metric and bucket while they are validated.
type batchSketchMerger struct {
	sumIndexByEntry []int8 // for each entry, its index in bucketSums, or -1 if the entry is not merged

	mu         sync.Mutex // guards bucketSums
	bucketSums []bucketSum
}

// bucketSum is the merge of a batch's sketches of one metric and bucket.
type bucketSum struct {
	firstEntryIndex, entryCount int
	accumulator                 *sketch.Accumulator // nil until a validation worker has added its partial sketch
}

var accumulatorPool = sync.Pool{New: func() any { return new(sketch.Accumulator) }}

func newAccumulator(precision int) *sketch.Accumulator {
	acc := accumulatorPool.Get().(*sketch.Accumulator)
	acc.Reset(precision)
	return acc
}

// newBatchSketchMerger selects the buckets that have at least minEntriesToMerge entries of one
// metric. It returns nil if no bucket has that many.
func newBatchSketchMerger(entries []*dmtv1.Entry) *batchSketchMerger {
	if len(entries) < minEntriesToMerge {
		return nil
	}
	type bucket struct {
		metric string
		start  int64
	}
	found := make(map[bucket]*bucketSum)
	for i, e := range entries {
		b := bucket{e.GetMetric(), e.GetStart()}
		if found[b] == nil {
			found[b] = &bucketSum{firstEntryIndex: i}
		}
		found[b].entryCount++
	}
	s := &batchSketchMerger{sumIndexByEntry: make([]int8, len(entries))}
	for i, e := range entries {
		b := found[bucket{e.GetMetric(), e.GetStart()}]
		s.sumIndexByEntry[i] = -1
		switch {
		case b.entryCount < minEntriesToMerge || b.firstEntryIndex == i && len(s.bucketSums) == maxSumsPerBatch:
		case b.firstEntryIndex == i:
			s.sumIndexByEntry[i] = int8(len(s.bucketSums))
			s.bucketSums = append(s.bucketSums, *b)
		default:
			s.sumIndexByEntry[i] = s.sumIndexByEntry[b.firstEntryIndex]
		}
	}
	if len(s.bucketSums) == 0 {
		return nil
	}
	return s
}

// workerSketchMerger holds the partial merged sketches of one validation worker.
type workerSketchMerger struct {
	*batchSketchMerger
	precision    int
	accumulators [maxSumsPerBatch]*sketch.Accumulator
}

// accumulatorFor returns the accumulator for an entry, or nil if the entry's bucket is not merged.
func (s *workerSketchMerger) accumulatorFor(entry int) *sketch.Accumulator {
	if s.batchSketchMerger == nil || s.sumIndexByEntry[entry] < 0 {
		return nil
	}
	acc := &s.accumulators[s.sumIndexByEntry[entry]]
	if *acc == nil {
		*acc = newAccumulator(s.precision)
	}
	return *acc
}

// mergeIntoBatch adds the worker's partial sketches to the merged sketches of the batch.
func (s *workerSketchMerger) mergeIntoBatch() {
	if s.batchSketchMerger == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.bucketSums {
		switch sum, acc := &s.bucketSums[i], s.accumulators[i]; {
		case acc == nil:
		case sum.accumulator == nil:
			sum.accumulator = acc
		default:
			sum.accumulator.Merge(acc.Sketch())
			accumulatorPool.Put(acc)
		}
	}
}

// encodeSums returns the merged sketches for the log entry. It omits the merged sketch of a bucket
// in three cases: the bucket was rejected; the sketch is incomplete because entries spell the
// metric differently; or validation re-encoded one of the bucket's sketches.
func (s *batchSketchMerger) encodeSums(entries []*dmtv1.Entry, deltas []storage.Delta, rejections []*dmtv1.Refusal) (list []storage.Sum) {
	if s == nil {
		return nil
	}
	for _, sum := range s.bucketSums {
		first, n, asSent := &deltas[sum.firstEntryIndex], 0, true
		for i := range deltas {
			if d := &deltas[i]; d.Start == first.Start && d.Metric == first.Metric {
				n++
				asSent = asSent && bytes.Equal(d.Sketch, entries[i].GetSketch())
			}
		}
		if n == sum.entryCount && asSent && rejections[sum.firstEntryIndex] == nil { // entries of one bucket are rejected together
			b, _ := sum.accumulator.AppendBinary(nil) // encoding a sketch never fails
			list = append(list, storage.Sum{Metric: first.Metric, Start: first.Start, Deltas: n, Sketch: b})
		}
		accumulatorPool.Put(sum.accumulator)
	}
	return list
}
