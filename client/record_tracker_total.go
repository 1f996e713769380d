package client

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// inMemoryTotal is the sketch of all time of a MedianTracker without a cluster. Values wait in their shards until the
// next query, which visits only the shards that have some. It is safe for concurrent use.
type inMemoryTotal struct {
	shards *[trackerShards]trackerShard

	// changedShards has a bit for each shard with unmerged values, unless the holder of mu is about to merge them.
	changedShards atomic.Uint64

	mu      sync.Mutex // guards the fields below; acquired before trackerShard.mu
	merged  sketch.Sketch
	summary inMemorySummary
}

// inMemorySummary describes the values of an inMemoryTotal.
type inMemorySummary struct {
	count     uint64
	nodeCount int
	min, max  sketch.Number
	median    sketch.Estimate
	times     timeRange // covers the creation of the tracker and all timestamps
}

// unmergedValues holds the values that a shard has got since the last query. trackerShard.mu guards it.
type unmergedValues struct {
	values          sketch.Recorder
	times           timeRange
	mergedNodeCount int // the shard's nodes that the total has counted

	changedShards *atomic.Uint64
	shardBit      uint64

	_ [32]byte // padding against false sharing between shards
}

// timeRange is an inclusive range of Unix seconds.
type timeRange struct{ first, last int64 }

func (r *timeRange) include(unix int64) { r.first, r.last = min(r.first, unix), max(r.last, unix) }

// newInMemoryTotal returns an empty total, and makes the shards record for it.
func newInMemoryTotal(shards *[trackerShards]trackerShard) *inMemoryTotal {
	now := time.Now().Unix()
	t := &inMemoryTotal{shards: shards}
	t.summary = inMemorySummary{median: t.merged.Median(), times: timeRange{now, now}}
	for i := range shards {
		shards[i].unmerged = &unmergedValues{times: t.summary.times, changedShards: &t.changedShards, shardBit: 1 << i}
	}
	return t
}

// recorder returns the recorder for a new value, which the caller must add before it unlocks the shard.
func (u *unmergedValues) recorder() *sketch.Recorder {
	if u.values.Count() == 0 {
		u.changedShards.Or(u.shardBit)
	}
	return &u.values
}

// summarize describes all values that were added before the call. A sketch depends only on its values, so the
// result does not depend on earlier calls.
func (t *inMemoryTotal) summarize() inMemorySummary {
	t.mu.Lock()
	defer t.mu.Unlock()

	changed := t.changedShards.Swap(0)
	if changed == 0 {
		return t.summary
	}
	for ; changed != 0; changed &= changed - 1 {
		t.mergeShard(&t.shards[bits.TrailingZeros64(changed)])
	}

	t.summary.count = t.merged.Count()
	t.summary.min, t.summary.max = t.merged.Min(), t.merged.Max()
	t.summary.median = t.merged.Median()
	return t.summary
}

// mergeShard moves the unmerged values of a shard to the total. The caller holds t.mu.
func (t *inMemoryTotal) mergeShard(s *trackerShard) {
	s.mu.Lock()
	u := s.unmerged
	part := u.values.Drain()
	t.summary.times.include(u.times.first)
	t.summary.times.include(u.times.last)
	t.summary.nodeCount += len(s.recorderByNode) - u.mergedNodeCount
	u.mergedNodeCount = len(s.recorderByNode)
	s.mu.Unlock()

	t.merged.Merge(part)
}
