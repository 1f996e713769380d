package storage

import (
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxStreamedEstimates limits the number of results times the estimates per result in a
	// streamed response. It allows 10,000 nodes with 838 estimates each, and bounds time rather
	// than memory.
	maxStreamedEstimates = 1 << 23

	// A streamed query keeps its snapshot open, so it limits how long it waits for the consumer.
	// The limit is initialWaitBudget in total, plus waitPerEstimate for each estimate delivered.
	// The consumer must thus read about 2 MB/s.
	initialWaitBudget = 30 * time.Second
	waitPerEstimate   = 50 * time.Microsecond
)

// sendInParts passes a complete response to onPart: its metadata, and then each part of its results.
func sendInParts(parts evaluate.Parts, onPart func(window.Answer) error) error {
	a := parts.Answer
	a.Results = nil
	if err := onPart(a); err != nil || len(parts.Results) == 0 {
		return err
	}
	for _, a.Results = range parts.All() {
		if err := onPart(a); err != nil {
			return err
		}
	}
	return nil
}

// streamByNode sends the metadata, and then the results in growing batches of nodes.
func (r *queryRun) streamByNode(batching queryBatching, send sendFunc[window.Answer]) error {
	// First count the rows and results from the node sets alone. An oversized query is thus rejected
	// before anything is sent.
	counter := estimateCounter{perResult: r.plan.query.Estimates()}
	estimatesPerNode := make([]int, len(r.plan.groups))
	partEstimates, partRows := 0, 0
	for i, g := range r.plan.groups {
		rowsBefore := r.scanner.rowsYielded
		if err := runPasses(r.scanner.newSketchScan(g.metrics, nodeRowKeys, g.nodes), &counter, r.plan.passes...); err != nil {
			return err
		}
		if counter.perNode > evaluate.MaxEstimates {
			return evaluate.LimitError("step", evaluate.MaxEstimates, "estimates of one node")
		}
		estimatesPerNode[i], counter.perNode = counter.perNode, 0

		nodes := min(len(g.nodes), maxNodesPerScan(r.plan.passes), max(1, batching.maxEstimatesPerPart/max(1, estimatesPerNode[i])))
		partEstimates = max(partEstimates, nodes*estimatesPerNode[i])
		partRows = max(partRows, nodes*(r.scanner.rowsYielded-rowsBefore)/max(1, len(g.nodes)))
	}

	// The memory must be declared before the first part. One part is computed while another is sent.
	held := min(counter.total, 2*partEstimates)
	if err := r.evaluator.Expect(held/max(1, counter.perResult), partRows); err != nil {
		return err
	}
	part := r.answer()
	if err := send(part, 0); err != nil {
		return err
	}
	r.scanner.rowsRead = 0 // the same rows are read again

	sendResults := func() error {
		if len(r.evaluator.Results) == 0 {
			return nil
		}
		part.Results, r.evaluator.Results = r.evaluator.Results, nil // the consumer owns the slice now
		return send(part, time.Duration(len(part.Results)*counter.perResult)*waitPerEstimate)
	}
	size := 0
	for i, g := range r.plan.groups {
		nextSize := func() int {
			size = min(max(batching.nodesInFirstPart, 2*size), batching.maxEstimatesPerPart/max(1, estimatesPerNode[i]))
			return size
		}
		if err := r.evaluateGroup(g, nextSize, sendResults); err != nil {
			return err
		}
	}
	return nil
}

// estimateCounter is an evaluate.Sink that counts the estimates of a query by node.
type estimateCounter struct {
	perResult int
	perNode   int // of a node that has values in every window with values
	total     int
}

func (*estimateCounter) Add(int, evaluate.Row) error { return nil }

func (c *estimateCounter) End(b evaluate.Boundary) error {
	c.perNode += min(b.Nodes, 1) * c.perResult
	if c.total += b.Nodes * c.perResult; c.total > maxStreamedEstimates {
		return evaluate.LimitError("nodes", maxStreamedEstimates, "estimates")
	}
	return nil
}

// sendFunc blocks until the consumer has received a part of a response, and then adds extraWait to
// the wait budget. It returns ErrSlowReader if the budget runs out.
type sendFunc[T any] func(part T, extraWait time.Duration) error
