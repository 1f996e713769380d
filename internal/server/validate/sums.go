package validate

import (
	"sync"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// minSumEntries is how many sketches of a bucket make it worth to merge them here,
	// where each is read anyway, instead of on every member: the merge is encoded
	// here and read there, which takes as long as some ten sketches do.
	minSumEntries = 32

	// maxSums bounds the memory that one batch takes for them.
	maxSums = 8
)

// sums merge the sketches of a batch, bucket by bucket, while they are checked.
type sums struct {
	index []int8 // by entry: which of all, -1 for none

	mu  sync.Mutex // guards all
	all []batchSum
}

type batchSum struct {
	first, entries int
	acc            *sketch.Accumulator // nil before the first share
}

var accumulators = sync.Pool{New: func() any { return new(sketch.Accumulator) }}

func newAccumulator(precision int) *sketch.Accumulator {
	acc := accumulators.Get().(*sketch.Accumulator)
	acc.Reset(precision)
	return acc
}

// newSums finds the buckets that are worth it; nil when there are none.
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

// partialSums is what one goroutine has merged.
type partialSums struct {
	*sums
	precision int
	accs      [maxSums]*sketch.Accumulator
}

// accumulator returns what the sketch of an entry is to be merged into, nil for nothing.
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

// merge adds the share to the sums.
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

// encode returns the sums for the log, without those of refused entries, and of
// metrics that some entries write in another way.
func (s *sums) encode(deltas []storage.Delta, refused []*dmtv1.Refusal) (list []storage.Sum) {
	if s == nil {
		return nil
	}
	for _, sum := range s.all {
		first, n := &deltas[sum.first], 0
		for i := range deltas {
			if d := &deltas[i]; d.Start == first.Start && d.Metric == first.Metric {
				n++
			}
		}
		if n == sum.entries && refused[sum.first] == nil { // nor is any other of the bucket
			b, _ := sum.acc.AppendBinary(nil) // its error is always nil
			list = append(list, storage.Sum{Metric: first.Metric, Start: first.Start, Deltas: n, Sketch: b})
		}
		accumulators.Put(sum.acc)
	}
	return list
}
