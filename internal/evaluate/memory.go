package evaluate

import (
	"unsafe"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// These sizes estimate the memory of an evaluation, including the spare capacity of growing slices.
const (
	rowBytes = 200 // a buffered row and its part, without the sketch

	resultBytes   = int(unsafe.Sizeof(window.Result{}))
	detailBytes   = 120 // the extremes, resolutions or votes that a result may have
	estimateBytes = 90  // a quantile
	measureBytes  = 160 // a count or statistic
	edgeBytes     = 70  // an edge of a histogram, with its counts

	sketchBytes = 170 // a decoded sketch without its bins
	binBytes    = 18

	voterBytes   = 100 // a node with a vote, without its sketch
	partialBytes = 250 // a Partial without its sketch
	rankedBytes  = 280 // a node in the ranking of outliers, without its sketch
)

// Expect declares the memory for a number of results, and for the rows that they are merged from.
func (e *Evaluator) Expect(results, rows int) error {
	q, m := &e.query, e.merger
	quantiles := len(q.Quantiles)
	if q.Weighs() {
		quantiles *= 2 // each is also given without weights
	}
	size := detailBytes + estimateBytes*quantiles + measureBytes*(len(q.Counts)+len(q.Stats)) + edgeBytes*max(len(q.Edges), q.Bins)

	if err := m.memory.Need(querymem.Results, 1, results*size+max(results, e.resultSlots)*resultBytes); err != nil {
		return err
	}
	return m.needRows(min(rows, m.batching.NodeRows))
}

// growResults makes room for n more results, and declares their memory.
func (e *Evaluator) growResults(n int) error {
	need := len(e.Results) + n
	if need <= cap(e.Results) {
		return e.Expect(need, 0)
	}

	// Results are costly to copy, so double the capacity. Both arrays exist during the copy.
	capacity := max(need, min(2*len(e.Results), e.maxResults()))
	e.resultSlots = cap(e.Results) + capacity
	if err := e.Expect(need, 0); err != nil {
		return err
	}
	e.Results = append(make([]window.Result, 0, capacity), e.Results...)
	return nil
}

func (m *merger) meanRowBytes() int { return m.bytesAdded / max(1, m.rowsAdded) }

// needRows declares n buffered rows, and the merges of those that have left the buffer.
func (m *merger) needRows(n int) error {
	return m.memory.Need(querymem.Rows, 1, n*(rowBytes+m.meanRowBytes())+m.earlierBytes)
}

func sizeOf(s *sketch.Sketch) int { return sketchBytes + s.NumBins()*binBytes }
