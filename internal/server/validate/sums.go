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

	// maxMergedSketchesPerBatch bounds the number of merged sketches of a batch, and thus their
	// memory.
	maxMergedSketchesPerBatch = 8
)

// batchSketchMerger merges the sketches of a batch by metric and bucket while they are validated.
type batchSketchMerger struct {
	// mergedSketchIndexByEntry maps each entry of the batch to the index of the merged sketch that
	// includes it, or to -1 if the entry is not merged with others.
	mergedSketchIndexByEntry []int8

	mu             sync.Mutex // guards mergedSketches
	mergedSketches []mergedBucketSketch
}

// mergedBucketSketch combines all sketches in a batch that have the same metric and time bucket,
// whatever their node.
type mergedBucketSketch struct {
	firstBatchEntryIndex, batchEntryCount int
	sketchAccumulator                     *sketch.Accumulator // nil until a validation worker has added its partial sketch
}

var accumulatorPool = sync.Pool{New: func() any { return new(sketch.Accumulator) }}

func newAccumulator(precision int) *sketch.Accumulator {
	acc := accumulatorPool.Get().(*sketch.Accumulator)
	acc.Reset(precision)
	return acc
}

// newBatchSketchMerger finds the combinations of metric and time bucket that have at least
// minEntriesToMerge entries, and prepares to merge their sketches. It returns nil if there is no
// such combination.
func newBatchSketchMerger(entries []*dmtv1.Entry) *batchSketchMerger {
	if len(entries) < minEntriesToMerge {
		return nil
	}
	type metricAndBucket struct {
		metric string
		start  int64
	}
	found := make(map[metricAndBucket]*mergedBucketSketch)
	for i, e := range entries {
		b := metricAndBucket{e.GetMetric(), e.GetStart()}
		if found[b] == nil {
			found[b] = &mergedBucketSketch{firstBatchEntryIndex: i}
		}
		found[b].batchEntryCount++
	}
	s := &batchSketchMerger{mergedSketchIndexByEntry: make([]int8, len(entries))}
	for i, e := range entries {
		b := found[metricAndBucket{e.GetMetric(), e.GetStart()}]
		s.mergedSketchIndexByEntry[i] = -1
		switch {
		case b.batchEntryCount < minEntriesToMerge || b.firstBatchEntryIndex == i && len(s.mergedSketches) == maxMergedSketchesPerBatch:
		case b.firstBatchEntryIndex == i:
			s.mergedSketchIndexByEntry[i] = int8(len(s.mergedSketches))
			s.mergedSketches = append(s.mergedSketches, *b)
		default:
			s.mergedSketchIndexByEntry[i] = s.mergedSketchIndexByEntry[b.firstBatchEntryIndex]
		}
	}
	if len(s.mergedSketches) == 0 {
		return nil
	}
	return s
}

// workerSketchMerger merges the sketches that one validation goroutine processes. The results of
// all goroutines are combined afterwards.
type workerSketchMerger struct {
	*batchSketchMerger
	precision          int
	sketchAccumulators [maxMergedSketchesPerBatch]*sketch.Accumulator
}

// accumulatorForEntry returns the accumulator into which the sketch of the given batch entry must
// be merged. It returns nil if the entry is not merged with others.
func (s *workerSketchMerger) accumulatorForEntry(entry int) *sketch.Accumulator {
	if s.batchSketchMerger == nil || s.mergedSketchIndexByEntry[entry] < 0 {
		return nil
	}
	acc := &s.sketchAccumulators[s.mergedSketchIndexByEntry[entry]]
	if *acc == nil {
		*acc = newAccumulator(s.precision)
	}
	return *acc
}

// mergeIntoBatch adds the sketches that this validation goroutine has merged to the results for the
// whole batch.
func (s *workerSketchMerger) mergeIntoBatch() {
	if s.batchSketchMerger == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.mergedSketches {
		switch sum, acc := &s.mergedSketches[i], s.sketchAccumulators[i]; {
		case acc == nil:
		case sum.sketchAccumulator == nil:
			sum.sketchAccumulator = acc
		default:
			sum.sketchAccumulator.Merge(acc.Sketch())
			accumulatorPool.Put(acc)
		}
	}
}

// encodeMergedSketches returns one merged sketch per metric and time bucket, for the log entry. It
// leaves out a merged sketch that would not equal the sum of the logged deltas. That happens if the
// bucket's entries were rejected, if they spell the metric in different ways, or if validation
// re-encoded one of their sketches.
func (s *batchSketchMerger) encodeMergedSketches(entries []*dmtv1.Entry, deltas []storage.Delta, rejections []*dmtv1.Refusal) (list []storage.Sum) {
	if s == nil {
		return nil
	}
	for _, sum := range s.mergedSketches {
		first, n, asSent := &deltas[sum.firstBatchEntryIndex], 0, true
		for i := range deltas {
			if d := &deltas[i]; d.Start == first.Start && d.Metric == first.Metric {
				n++
				asSent = asSent && bytes.Equal(d.Sketch, entries[i].GetSketch())
			}
		}
		// Checking the first entry for a rejection is enough, because all entries of one time
		// bucket are rejected together.
		if n == sum.batchEntryCount && asSent && rejections[sum.firstBatchEntryIndex] == nil {
			b, _ := sum.sketchAccumulator.AppendBinary(nil) // encoding a sketch never fails
			list = append(list, storage.Sum{Metric: first.Metric, Start: first.Start, Deltas: n, Sketch: b})
		}
		accumulatorPool.Put(sum.sketchAccumulator)
	}
	return list
}
