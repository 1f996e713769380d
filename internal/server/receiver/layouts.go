package receiver

import (
	"bytes"
	"context"
	"hash/maphash"
	"maps"
	"math"
	"math/bits"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage"
)

// maxCachedLayouts bounds a layoutCache to about 20 MB. Each point of a further series costs a read.
const maxCachedLayouts = 1 << 19

var layoutSeed = maphash.MakeSeed()

// layoutCache remembers the points whose layout is recorded. It is emptied in each layout.Period.
type layoutCache struct {
	mu     sync.Mutex
	period int64
	hashes map[uint64]bool
}

// hasLayout reports whether p has bucket edges that a record can hold.
func hasLayout(p *intake.Point) bool {
	return p.Explicit != nil && len(p.Explicit.Edges) > 0 && len(p.Explicit.Edges) <= layout.MaxEdges
}

// hashLayout returns a hash of the series, the period and the edges of p.
func hashLayout(p *intake.Point) uint64 {
	h := maphash.Comparable(layoutSeed, [2]string{string(p.Metric), p.Node}) + uint64(layout.Period.Floor(p.At/int64(time.Second)))
	for _, e := range p.Explicit.Edges {
		h = bits.RotateLeft64((h^math.Float64bits(e))*0x9e3779b97f4a7c15, 29) // multiplicative hashing
	}
	return h
}

func (c *layoutCache) has(p *intake.Point) bool {
	h := hashLayout(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hashes[h]
}

func (c *layoutCache) add(points []*intake.Point, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if period := layout.Period.Floor(now.Unix()); period != c.period || c.hashes == nil {
		c.period, c.hashes = period, make(map[uint64]bool)
	}
	for _, p := range points[:min(len(points), maxCachedLayouts-len(c.hashes))] {
		c.hashes[hashLayout(p)] = true
	}
}

// recordLayouts stores the bucket edges of committed points. A failure does not fail their request,
// because the next point of each series tries again.
func (rc *Receiver) recordLayouts(ctx context.Context, updates []*streamUpdate) {
	pending := make(map[storage.MarkKey][]*intake.Point)
	for _, u := range updates {
		for i := range u.points {
			p, o := &u.points[i], &u.outcomes[i]
			if !hasLayout(p) || u.batch.Rejected() || o.rejection != nil || o.err != nil || rc.layouts.has(p) {
				continue
			}
			// Records do not expire, so only a metric that the limits have admitted gets one.
			if admitted, _, _ := rc.Node.Store().Tracks(string(p.Metric), p.Node); admitted {
				key := layout.Key(p.Metric)
				pending[key] = append(pending[key], p)
			}
		}
	}
	for len(pending) > 0 {
		if err := rc.commitLayouts(ctx, pending, &rc.layouts); err != nil {
			rc.Errors.Log.Debug("recording of bucket edges failed, will retry", "error", err)
			return
		}
	}
}

// commitLayouts updates as many records as fit into one log entry, and moves their points from
// pending to the cache. It leaves the points of a record that a concurrent request has changed.
func (rc *Receiver) commitLayouts(ctx context.Context, pending map[storage.MarkKey][]*intake.Point, cache *layoutCache) error {
	finish := func(key storage.MarkKey) {
		cache.add(pending[key], rc.Node.Now())
		delete(pending, key)
	}
	var writes []storage.Marked
	size := 0
	for keys := range slices.Chunk(slices.Collect(maps.Keys(pending)), checkpointsPerRead) {
		marks, err := rc.Node.Store().CurrentMarks(ctx, keys)
		if err != nil {
			return err
		}
		for _, m := range marks {
			stored, record := m.Value, layout.Decode(m.Value)
			for _, p := range pending[m.Key] {
				record.Add(p.Node, p.At/int64(time.Second), p.Explicit.Edges)
			}
			if m.Value = record.Encode(); bytes.Equal(m.Value, stored) {
				finish(m.Key)
			} else {
				writes, size = append(writes, storage.Marked{Marks: []storage.Mark{m}}), size+streamOverheadBytes+len(m.Value)
			}
		}
		if size >= maxCommitBytes {
			break
		}
	}
	outcomes, err := rc.Node.IngestMarked(ctx, writes)
	for i, o := range outcomes {
		if o.Status != storage.Moved {
			finish(writes[i].Marks[0].Key)
		}
	}
	return err
}
