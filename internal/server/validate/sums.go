package validate

import (
	"bytes"
	"sync"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// minSumEntries is the number of sketches of one bucket from which the leader merges
	// them during validation, saving every member that work. Encoding and decoding the
	// sum costs about as much as ten sketches.
	minSumEntries = 32

	// maxSums bounds the accumulators, and thus the memory, of one batch.
	maxSums = 8
)

// sums merges the sketches of a batch by bucket while they are validated.
type sums struct {
	index []int8 // for each entry, its index in all, or -1

	mu  sync.Mutex // guards all
	all []batchSum
}

type batchSum struct {
	first, entries int
	acc            *sketch.Accumulator // nil until a worker has finished
}

var accumulators = sync.Pool{New: func() any { return new(sketch.Accumulator) }}

func newAccumulator(precision int) *sketch.Accumulator {
	acc := accumulators.Get().(*sketch.Accumulator)
	acc.Reset(precision)
	return acc
}

// newSums selects the buckets with at least minSumEntries. It returns nil if there
// are none.
func newSums(entries []*dmtv1.Entry) *sums {
	if len(entries) < minSumEntries {
		return nil
	}
	type bucket struct {
		metric string
		start  int64
	}
	found := make(map[bucket]*batchSum)
	for i, e := range entries {
		b := bucket{e.GetMetric(), e.GetStart()}
		if found[b] == nil {
			found[b] = &batchSum{first: i}
		}
		found[b].entries++
	}
	s := &sums{index: make([]int8, len(entries))}
	for i, e := range entries {
		b := found[bucket{e.GetMetric(), e.GetStart()}]
		s.index[i] = -1
		switch {
		case b.entries < minSumEntries || b.first == i && len(s.all) == maxSums:
		case b.first == i:
			s.index[i] = int8(len(s.all))
			s.all = append(s.all, *b)
		default:
			s.index[i] = s.index[b.first]
		}
	}
	if len(s.all) == 0 {
		return nil
	}
	return s
}

// partialSums holds the sums of one worker.
type partialSums struct {
	*sums
	precision int
	accs      [maxSums]*sketch.Accumulator
}

// accumulator returns the accumulator for an entry, or nil if its bucket has no sum.
func (s *partialSums) accumulator(entry int) *sketch.Accumulator {
	if s.sums == nil || s.index[entry] < 0 {
		return nil
	}
	acc := &s.accs[s.index[entry]]
	if *acc == nil {
		*acc = newAccumulator(s.precision)
	}
	return *acc
}

// merge adds the worker's sums to the batch's.
func (s *partialSums) merge() {
	if s.sums == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.all {
		switch sum, acc := &s.all[i], s.accs[i]; {
		case acc == nil:
		case sum.acc == nil:
			sum.acc = acc
		default:
			sum.acc.Merge(acc.Sketch())
			accumulators.Put(acc)
		}
	}
}

// encode returns the sums for the log. It omits those of rejected buckets, those that are
// incomplete because entries spell the metric differently, and those with a sketch that
// does not enter the log as it was sent.
func (s *sums) encode(entries []*dmtv1.Entry, deltas []storage.Delta, refused []*dmtv1.Refusal) (list []storage.Sum) {
	if s == nil {
		return nil
	}
	for _, sum := range s.all {
		first, n, asSent := &deltas[sum.first], 0, true
		for i := range deltas {
			if d := &deltas[i]; d.Start == first.Start && d.Metric == first.Metric {
				n++
				asSent = asSent && bytes.Equal(d.Sketch, entries[i].GetSketch())
			}
		}
		if n == sum.entries && asSent && refused[sum.first] == nil { // entries of one bucket are rejected together
			b, _ := sum.acc.AppendBinary(nil) // its error is always nil
			list = append(list, storage.Sum{Metric: first.Metric, Start: first.Start, Deltas: n, Sketch: b})
		}
		accumulators.Put(sum.acc)
	}
	return list
}
