package storage

import (
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxWeighed bounds nodes times quantiles of one result. Where each quantile is a tie
// of nodes whose counts share no factor, so many take 12 s of CPU
// (TestMixture_ManyDenominators has such), which nothing interrupts.
const maxWeighed = 1 << 22

// weighed answers for all chosen nodes together, weighed against each other. It reads
// the rows that an answer by node does, and holds the sketches of the nodes for one
// result at a time.
func (s *search) weighed() error {
	m := s.merger()
	defer m.close()
	pending := make([]pendingResult, len(s.group.nodes))
	for i, n := range s.group.nodes {
		pending[i] = newPending(s.nodes.id(n))
	}
	rows := s.gatherer(s.group.nodes, func(at int, g gathered) error {
		m.add(&pending[at], g)
		if len(m.rows) < s.db.pace.gather {
			return nil
		}
		err := m.fold(pending)
		m.rows = m.rows[:0]
		return err
	})
	before, told := s.query.WindowBefore(s.covered)
	s.nodeSet.Reset()
	err := s.eachPoint(rows.bucket, collector{done: func(int) error {
		mixture, err := m.weigh(pending)
		if err != nil || !told {
			return err
		}
		told = false // the only result
		return s.complete(before, func(c *window.Completeness) { c.BoundVotes(mixture) })
	}})
	if err == nil && told { // nobody reported
		err = s.complete(before, func(*window.Completeness) {})
	}
	return err
}

// weigh makes a result of what the pending results have, one of each node, and
// empties them. It returns the mixture that the result is of, nil where they have
// nothing.
func (m *merger) weigh(pending []pendingResult) (*sketch.Mixture, error) {
	held := heldNodes{precision: m.cluster.Precision}
	if err := m.hold(&held, pending); err != nil || len(held.parts) == 0 {
		return nil, err
	}
	switch {
	case (len(m.results)+1)*m.query.Estimates() > maxEstimates:
		return nil, tooMuch("step", maxEstimates, "estimates")
	case len(held.parts)*len(m.query.Quantiles) > maxWeighed:
		return nil, tooMuch("quantiles", maxWeighed, "quantiles times nodes that are weighed")
	}
	if err := m.alive(m.ctx); err != nil {
		return nil, err
	}
	r := window.Result{Labels: m.group.labels, Node: window.AllNodes, Span: m.at}
	mixture := m.query.Weigh(&r, held.precision, held.ids, held.parts)
	m.results = append(m.results, r)
	return mixture, nil
}

// hold merges what the pending results have, and empties them.
func (m *merger) hold(held *heldNodes, pending []pendingResult) error {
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
	err := m.mergeReady(size, func(t *worker, i int) error {
		err := held.collect(m.ready[i].node, t.acc)
		t.acc.Reset(m.cluster.Precision)
		return err
	})
	m.ready, m.rows = m.ready[:0], m.rows[:0]
	return err
}
