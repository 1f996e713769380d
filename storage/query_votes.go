package storage

import (
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxWeightedNodeQuantiles limits the number of nodes times the number of quantiles for one
// weighted result. In the worst case, where each quantile is a tie between nodes with coprime
// counts, this takes 12 s of CPU and cannot be interrupted; see TestMixture_ManyDenominators.
const maxWeightedNodeQuantiles = 1 << 22

// evaluateWeighted computes results for all selected nodes with per-node weights. It reads the same
// rows as a query by node, and holds the nodes' sketches for one result at a time.
func (s *queryExecution) evaluateWeighted() error {
	m := s.newResultMerger()
	defer m.close()
	pending := make([]pendingResult, len(s.currentResultGroup.selectedNodes))
	for i, n := range s.currentResultGroup.selectedNodes {
		pending[i] = newPendingResult(s.nodes.ID(n))
	}
	rows := s.newNodeRowReader(s.currentResultGroup.selectedNodes, func(at int, g bufferedRow) error {
		m.add(&pending[at], g)
		if len(m.rows) < s.db.queryBatching.maxBufferedRows {
			return nil
		}
		err := m.mergePartialResults(pending)
		m.rows = m.rows[:0]
		return err
	})
	before, wantCompleteness := s.query.WindowBefore(s.alignedWindow)
	s.nodeSet.Reset()
	err := s.scanResults(rows.readBucket, resultCollector{onResultEnd: func(int) error {
		mixture, err := m.computeNodeWeightedResult(pending)
		if err != nil || !wantCompleteness {
			return err
		}
		wantCompleteness = false // only queries with a single result report missing nodes
		return s.computeCompleteness(before, func(c *window.Completeness) { c.BoundVotes(mixture) })
	}})
	if err == nil && wantCompleteness { // no node had values in the window
		err = s.computeCompleteness(before, func(*window.Completeness) {})
	}
	return err
}

// computeNodeWeightedResult computes one weighted result from the pending results, one per node,
// and empties them. It returns the underlying mixture, or nil if there are no values.
func (m *resultMerger) computeNodeWeightedResult(pending []pendingResult) (*sketch.Mixture, error) {
	held := nodeSketches{precision: m.cluster.Precision}
	if err := m.mergePerNode(&held, pending); err != nil || len(held.sketches) == 0 {
		return nil, err
	}
	switch {
	case (len(m.results)+1)*m.query.Estimates() > maxEstimates:
		return nil, limitExceededError("step", maxEstimates, "estimates")
	case len(held.sketches)*len(m.query.Quantiles) > maxWeightedNodeQuantiles:
		return nil, limitExceededError("quantiles", maxWeightedNodeQuantiles, "quantiles times nodes that are weighed")
	}
	if err := m.checkAborted(m.ctx); err != nil {
		return nil, err
	}
	r := window.Result{Labels: m.currentResultGroup.labels, Node: window.AllNodes, Span: m.resultSpan}
	mixture := m.query.Weigh(&r, held.precision, held.ids, held.sketches)
	m.results = append(m.results, r)
	return mixture, nil
}

// mergePerNode merges the rows of each node's pending result, stores the sketch in merged, and
// empties the result.
func (m *resultMerger) mergePerNode(merged *nodeSketches, pending []pendingResult) error {
	size := 0
	for i := range pending {
		p := &pending[i]
		if p.empty() {
			continue
		}
		m.nodeSet.Add(m.currentResultGroup.selectedNodes[i])
		m.readyResults = append(m.readyResults, *p)
		size += p.rowCount
		*p = newPendingResult(p.nodeID)
	}
	err := m.mergeReadyResults(size, func(t *mergeWorker, i int) error {
		err := merged.collect(m.readyResults[i].nodeID, t.acc)
		t.acc.Reset(m.cluster.Precision)
		return err
	})
	m.readyResults, m.rows = m.readyResults[:0], m.rows[:0]
	return err
}
