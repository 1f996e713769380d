package storage

import (
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxWeighted bounds nodes times quantiles of one result. Where each quantile is a tie
// of nodes whose counts share no factor, so many take 12 s of CPU
// (TestMixture_ManyDenominators has such), which nothing interrupts.
const maxWeighted = 1 << 22

// evaluateWeighted answers for all chosen nodes together, weighed against each other. It reads
// the rows that an answer by node does, and holds the sketches of the nodes for one
// result at a time.
func (s *search) evaluateWeighted() error {
	m := s.newMerger()
	defer m.close()
	pending := make([]pendingResult, len(s.group.nodes))
	for i, n := range s.group.nodes {
		pending[i] = newPending(s.nodes.id(n))
	}
	rows := s.newGatherer(s.group.nodes, func(at int, g gatheredRow) error {
		m.add(&pending[at], g)
		if len(m.rows) < s.db.batching.gatherRows {
			return nil
		}
		err := m.mergePartial(pending)
		m.rows = m.rows[:0]
		return err
	})
	before, wantCompleteness := s.query.WindowBefore(s.covered)
	s.nodeSet.Reset()
	err := s.eachPoint(rows.gatherBucket, resultCollector{done: func(int) error {
		mixture, err := m.weighNodes(pending)
		if err != nil || !wantCompleteness {
			return err
		}
		wantCompleteness = false // the only result
		return s.computeCompleteness(before, func(c *window.Completeness) { c.BoundVotes(mixture) })
	}})
	if err == nil && wantCompleteness { // nobody reported
		err = s.computeCompleteness(before, func(*window.Completeness) {})
	}
	return err
}

// weighNodes makes a result of what the pending results have, one of each node, and
// empties them. It returns the mixture that the result is of, nil where they have
// nothing.
func (m *merger) weighNodes(pending []pendingResult) (*sketch.Mixture, error) {
	held := nodeSketches{precision: m.cluster.Precision}
	if err := m.mergePerNode(&held, pending); err != nil || len(held.sketches) == 0 {
		return nil, err
	}
	switch {
	case (len(m.results)+1)*m.query.Estimates() > maxEstimates:
		return nil, limitExceeded("step", maxEstimates, "estimates")
	case len(held.sketches)*len(m.query.Quantiles) > maxWeighted:
		return nil, limitExceeded("quantiles", maxWeighted, "quantiles times nodes that are weighed")
	}
	if err := m.checkAborted(m.ctx); err != nil {
		return nil, err
	}
	r := window.Result{Labels: m.group.labels, Node: window.AllNodes, Span: m.resultSpan}
	mixture := m.query.Weigh(&r, held.precision, held.ids, held.sketches)
	m.results = append(m.results, r)
	return mixture, nil
}

// mergePerNode merges what the pending results have, and empties them.
func (m *merger) mergePerNode(held *nodeSketches, pending []pendingResult) error {
	size := 0
	for i := range pending {
		p := &pending[i]
		if p.empty() {
			continue
		}
		m.nodeSet.Add(m.group.nodes[i])
		m.ready = append(m.ready, *p)
		size += p.size
		*p = newPending(p.node)
	}
	err := m.mergeReady(size, func(t *mergeWorker, i int) error {
		err := held.collect(m.ready[i].node, t.acc)
		t.acc.Reset(m.cluster.Precision)
		return err
	})
	m.ready, m.rows = m.ready[:0], m.rows[:0]
	return err
}
