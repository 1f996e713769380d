package evaluate

import "github.com/distributed-median-tracker/dmt/internal/query/querymem"

// These sizes estimate the memory of an evaluation, including the spare capacity of growing slices.
const (
	rowBytes      = 200 // a buffered row and its part, without the sketch
	resultBytes   = 500
	estimateBytes = 120 // a quantile, count or statistic
	binBytes      = 60  // a bin of a histogram

	// encodingFactor is the growth of results that become one message, and then JSON.
	encodingFactor = 5

	// A decoded sketch takes sketchBytes, and decodingFactor times the size of a row.
	sketchBytes, decodingFactor = 400, 12
)

// Expect declares the memory for a number of results, and for the rows that they are merged from.
func (e *Evaluator) Expect(results, rows int) error {
	q, m := &e.query, e.merger
	size := resultBytes + estimateBytes*(len(q.Quantiles)+len(q.Counts)+len(q.Stats)) + binBytes*max(len(q.Edges), q.Bins)
	if !e.inParts {
		size *= encodingFactor
	}
	if err := m.memory.Need(querymem.Results, results, size); err != nil {
		return err
	}
	return m.needRows(min(rows, m.batching.NodeRows))
}

func (m *merger) meanRowBytes() int { return m.bytesAdded / max(1, m.rowsAdded) }

func (m *merger) needRows(n int) error {
	return m.memory.Need(querymem.Rows, n, rowBytes+m.meanRowBytes())
}

func (m *merger) needSketches(n int) error {
	return m.memory.Need(querymem.Sketches, n, sketchBytes+decodingFactor*m.meanRowBytes())
}
