package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// evaluateMerged answers for all chosen nodes as one.
func (s *search) evaluateMerged() error {
	m := s.newMerger()
	defer m.close()
	s.nodeSet.Reset()
	before, wantCompleteness := s.query.WindowBefore(s.covered)
	all := []pendingResult{newPending(window.AllNodes)}
	add := func(g gatheredRow) error {
		m.add(&all[0], g)
		if len(m.rows) < s.db.batching.mergeRows {
			return nil
		}
		return m.flush(all)
	}
	var err error
	if s.fleet {
		err = s.eachPoint(func(src bucketSource) error { return s.gatherFleetRows(src, add) }, m.collector(all))
	} else {
		nodes := s.newGatherer(s.group.nodes, func(_ int, g gatheredRow) error {
			s.nodeSet.Add(g.node)
			return add(g)
		})
		err = s.eachPointOf(s.group.nodes, nodes.gatherBucket, m.collector(all))
	}
	if err != nil {
		return err
	}
	if wantCompleteness {
		return m.finishAndCall(func(acc *sketch.Accumulator) error {
			return s.computeCompleteness(before, func(c *window.Completeness) {
				if !s.briefCompleteness {
					c.Bound(acc)
				}
			})
		})
	}
	if len(m.steps) > 0 {
		return m.flush(all)
	}
	return m.finish()
}

// gatherFleetRows hands over the fleet row of a bucket and what the head has of it.
func (s *search) gatherFleetRows(src bucketSource, add func(gatheredRow) error) error {
	s.rowsMerged++
	g := gatheredRow{metric: s.metric, Bucket: src.Bucket, node: allNodes}
	if src.row.Sketch != nil {
		if err := s.nodeSet.Union(src.row.Set, s.nodes.len()); err != nil {
			return s.rowError(s.metric, rows.FleetTable(src.Width), window.AllNodes, src.Bucket, err)
		}
		g.sketch = src.row.Sketch
		if err := add(g); err != nil {
			return err
		}
	}
	g.fromHead = true
	for _, c := range src.headBuckets {
		g.Bucket = s.cluster.Tiers.Base().Bucket(c.start)
		merged, err := s.mergeHeadBucket(c)
		if err != nil {
			return s.rowError(s.metric, "head", window.AllNodes, g.Bucket, err)
		}
		if merged.deltaCount > 0 {
			g.node, g.sketch = allNodes, merged.sketch
			if err := add(g); err != nil {
				return err
			}
		}
		for i, d := range c.deltas {
			s.nodeSet.Add(d.node)
			if i < merged.deltaCount {
				continue
			}
			g.node, g.sketch = d.node, d.sketch
			if err := add(g); err != nil {
				return err
			}
		}
	}
	return s.countRow()
}

// mergeHeadBucket returns a merge of most deltas of a head bucket. It is shared, so that a delta
// is decoded for the fleet once, by a query or by the flush.
func (s *search) mergeHeadBucket(c bucketView) (mergedDeltas, error) {
	if len(c.deltas) <= maxUnmergedDeltas {
		return mergedDeltas{}, nil
	}
	acc := s.db.getAccumulator(s.cluster.Precision)
	defer s.db.accumulators.Put(acc)
	s.metric.fleetMu.Lock()
	defer s.metric.fleetMu.Unlock()
	return c.bucket.mergePrefix(c.deltas, maxUnmergedDeltas, acc, s.cluster.Precision, new(yielder))
}
