package validate

import (
	"bytes"
	"sync"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// The leader merges a batch's sketches of one metric and bucket if there are at least
	// minEntriesToMerge of them. It logs the merged sketch too, so that the members need not each
	// repeat the merge. Fewer sketches are not worth it: encoding and decoding the merged sketch
	// costs about as much as ten merges.
	minEntriesToMerge = 32

	// maxMergedSketchesPerBatch limits for how many combinations of metric and bucket a batch gets
	// a merged sketch. It bounds the memory of validation.
	maxMergedSketchesPerBatch = 8
)

// batchSketchMerger merges the sketches of a batch by metric and bucket while they are validated.
type batchSketchMerger struct {
	// mergedIndexByEntry has one element per entry of the batch: the index in mergedSketches of the
	// sketch that the entry is merged into, or -1.
	mergedIndexByEntry []int8

	mu             sync.Mutex // guards mergedSketches
	mergedSketches []mergedBucketSketch
}

// mergedBucketSketch combines all sketches in a batch that have the same metric and time bucket,
// whatever their node.
type mergedBucketSketch struct {
	firstBatchEntryIndex, batchEntryCount int
	// the merged sketch; nil until the first validation goroutine has finished its part
	sketchAccumulator *sketch.Accumulator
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
	s := &batchSketchMerger{mergedIndexByEntry: make([]int8, len(entries))}
	for i, e := range entries {
		b := found[metricAndBucket{e.GetMetric(), e.GetStart()}]
		s.mergedIndexByEntry[i] = -1
		switch {
		case b.batchEntryCount < minEntriesToMerge || b.firstBatchEntryIndex == i && len(s.mergedSketches) == maxMergedSketchesPerBatch:
		case b.firstBatchEntryIndex == i:
			s.mergedIndexByEntry[i] = int8(len(s.mergedSketches))
			s.mergedSketches = append(s.mergedSketches, *b)
		default:
			s.mergedIndexByEntry[i] = s.mergedIndexByEntry[b.firstBatchEntryIndex]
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
	if s.batchSketchMerger == nil || s.mergedIndexByEntry[entry] < 0 {
		return nil
	}
	acc := &s.sketchAccumulators[s.mergedIndexByEntry[entry]]
	if *acc == nil {
		*acc = evaluate.GetAccumulator(s.precision)
	}
	return *acc
}

// mergeIntoBatch combines this goroutine's merged sketches with those of the batch's other
// validation goroutines.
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
			evaluate.PutAccumulator(acc)
		}
	}
}

// encodeMergedSketches encodes the merged sketches for the log entry. Each must equal the merge of
// the logged deltas of its metric and bucket. A merged sketch is therefore omitted if its entries:
//   - were rejected,
//   - spell the metric in different ways, or
//   - include a sketch that validation has re-encoded.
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
		evaluate.PutAccumulator(sum.sketchAccumulator)
	}
	return list
}
