package storage

import (
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// together answers for all chosen nodes as one.
func (s *search) together() error {
	m := s.merger()
	defer m.close()
	s.nodeSet.Reset()
	before, told := s.query.WindowBefore(s.covered)
	all := []pendingResult{newPending(window.AllNodes)}
	add := func(g gathered) error {
		m.add(&all[0], g)
		if len(m.rows) < s.db.pace.merge {
			return nil
		}
		return m.flush(all)
	}
	var err error
	if s.fleet {
		err = s.eachPoint(func(src source) error { return s.fleetRows(src, add) }, m.collector(all))
	} else {
		nodes := s.gatherer(s.group.nodes, func(_ int, g gathered) error {
			s.nodeSet.Add(g.node)
			return add(g)
		})
		err = s.eachPointOf(s.group.nodes, nodes.bucket, m.collector(all))
	}
	if err != nil {
		return err
	}
	if told {
		return m.finishWith(func(acc *sketch.Accumulator) error {
			return s.complete(before, func(c *window.Completeness) {
				if !s.brief {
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

// fleetRows hands over the fleet row of a bucket and what the head has of it.
func (s *search) fleetRows(src source, add func(gathered) error) error {
	s.merged++
	g := gathered{metric: s.metric, Bucket: src.Bucket, node: allNodes}
	if src.row.Sketch != nil {
		if err := s.nodeSet.Union(src.row.Set, s.nodes.len()); err != nil {
			return s.damaged(s.metric, rows.FleetTable(src.Width), window.AllNodes, src.Bucket, err)
		}
		g.sketch = src.row.Sketch
		if err := add(g); err != nil {
			return err
		}
	}
	g.head = true
	for _, c := range src.cells {
		g.Bucket = s.cluster.Tiers.Base().Bucket(c.start)
		merged, err := s.mergeOfCell(c)
		if err != nil {
			return s.damaged(s.metric, "head", window.AllNodes, g.Bucket, err)
		}
		if merged.deltas > 0 {
			g.node, g.sketch = allNodes, merged.sketch
			if err := add(g); err != nil {
				return err
			}
		}
		for i, d := range c.deltas {
			s.nodeSet.Add(d.node)
			if i < merged.deltas {
				continue
			}
			g.node, g.sketch = d.node, d.sketch
			if err := add(g); err != nil {
				return err
			}
		}
	}
	return s.tick()
}

// mergeOfCell returns a merge of most deltas of a head bucket. It is shared, so that a delta
// is decoded for the fleet once, by a query or by the flush.
func (s *search) mergeOfCell(c bucketView) (sum, error) {
	if len(c.deltas) <= mergeNow {
		return sum{}, nil
	}
	acc := s.db.accumulator(s.cluster.Precision)
	defer s.db.accumulators.Put(acc)
	s.metric.fleetMu.Lock()
	defer s.metric.fleetMu.Unlock()
	return c.bucket.mergeOf(c.deltas, mergeNow, acc, s.cluster.Precision, new(yielder))
}
