package client

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// explicitBucketSet holds a Handle's buckets of values that came with a timestamp, keyed by start
// time. The zero value is empty.
type explicitBucketSet struct {
	buckets map[int64]*explicitBucket
	last    *explicitBucket // cache of the last lookup, since consecutive values usually share a bucket

	// spare holds drained recorders for reuse. They keep their allocated pages, which would take as
	// long to allocate again as adding 200 values.
	spare []*sketch.Recorder
}

// explicitBucket holds the values of one bucket that were recorded with an explicit timestamp.
type explicitBucket struct {
	start  int64 // Unix seconds
	counts *sketch.Recorder
	merged *sketch.Sketch // merge of the sketches from AddSketchAt, or nil
}

func (b *explicitBucket) count() uint64 {
	if b.merged != nil {
		return b.merged.Count() + b.counts.Count()
	}
	return b.counts.Count()
}

// merge adds the values of s to the bucket.
func (b *explicitBucket) merge(s *sketch.Sketch) {
	if b.merged == nil {
		b.merged = new(sketch.Sketch)
	}
	// Merge uses the lower of the two precisions, which could be below the cluster's, so refine a
	// copy first. The copy shares the bins of s but only reads them.
	fine := *s
	fine.Refine(sketch.MaxPrecision)
	b.merged.Merge(&fine)
}

// find returns the bucket that begins at start, or nil.
func (h *explicitBucketSet) find(start int64) *explicitBucket {
	if h.last == nil || h.last.start != start {
		h.last = h.buckets[start]
	}
	return h.last
}

// add creates the bucket that begins at start. It must not exist yet.
func (h *explicitBucketSet) add(start int64) *explicitBucket {
	if h.buckets == nil {
		h.buckets = make(map[int64]*explicitBucket)
	}
	b := &explicitBucket{start: start}
	if last := len(h.spare) - 1; last >= 0 {
		b.counts, h.spare = h.spare[last], h.spare[:last]
	} else {
		b.counts = new(sketch.Recorder)
	}
	h.buckets[start], h.last = b, b
	return b
}

// drain emits and removes all buckets, oldest first. Their recorders are kept for reuse.
func (h *explicitBucketSet) drain(emit func(start int64, s *sketch.Sketch)) {
	for _, start := range slices.Sorted(maps.Keys(h.buckets)) {
		b := h.buckets[start]
		s := b.counts.Drain()
		if b.merged != nil {
			s.Merge(b.merged)
		}
		emit(start, s)
		h.spare = append(h.spare, b.counts)
	}
	clear(h.buckets)
	h.last = nil
}
