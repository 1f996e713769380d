package storage

import (
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/internal/accpool"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// queryBatching holds the batch sizes of query evaluation. Tests make them small.
type queryBatching struct {
	// maxBufferedRows is how many rows a query buffers before it merges them. Each row takes 64
	// bytes plus its sketch, which usually points into a decoded block. A larger value needs fewer
	// intermediate merges, and more memory.
	maxBufferedRows int

	// maxRowsPerResult is how many rows a query buffers if it merges all nodes together. It is
	// large enough to give every core work.
	maxRowsPerResult int

	// bytesPerWorker is the minimum size of rows per merging goroutine. With less, moving the rows
	// to another core's cache costs as much as that core saves.
	bytesPerWorker int

	// nodesInFirstResponsePart is the number of nodes in the first message of a streamed response.
	// It is small so that the first results arrive early. Each later message has twice as many
	// nodes, up to maxNodesPerScan.
	nodesInFirstResponsePart int

	// maxEstimatesPerResponsePart limits the estimates in one message of a streamed response,
	// unless a single node has more. A full message takes 4 MiB, and a second one may be waiting
	// for the consumer.
	maxEstimatesPerResponsePart int

	// maxSubwindowsPerWindow limits the number of subwindows into which one window is split; see
	// slidingWindowScan and maxSubwindows.
	maxSubwindowsPerWindow int
}

var defaultQueryBatching = queryBatching{maxBufferedRows: 1 << 17, maxRowsPerResult: 1 << 12, bytesPerWorker: 1 << 16, nodesInFirstResponsePart: 1 << 6, maxEstimatesPerResponsePart: 1 << 15, maxSubwindowsPerWindow: maxSubwindows}

// bufferedRow is a buffered row or delta whose sketch is waiting to be merged.
type bufferedRow struct {
	sketch []byte
	metric *metric
	window.Bucket
	node            uint32 // node number, or fleetRowNodeNumber for a fleet row
	fromHead        bool   // the sketch is from the head, not the file
	nextRowOfResult int32  // index of the next row of the same result, or -1
}

// pendingResult holds the rows of one result that are not merged yet.
type pendingResult struct {
	nodeID    string
	span      window.Span
	nodeCount int
	rowList
	sketchOfEarlierRows *sketch.Sketch // merge of the earlier rows, or nil

	// These fields are used only for overlapping windows; see mergeWindows.
	rowsBySubwindow []rowList // buffered rows, one list per subwindow (the time between two window bounds)
	slidingWindow   *slidingWindow
}

// rowList is a linked list of elements of resultMerger.rows.
type rowList struct {
	firstRowIndex, lastRowIndex int32 // indexes in resultMerger.rows; -1 if the list is empty
	rowCount                    int
}

var emptyRowList = rowList{firstRowIndex: -1, lastRowIndex: -1}

func newPendingResult(node string) pendingResult {
	return pendingResult{nodeID: node, rowList: emptyRowList}
}

func (p *pendingResult) empty() bool { return p.firstRowIndex < 0 && p.sketchOfEarlierRows == nil }

// resultMerger buffers rows in storage order and merges them result by result. It uses several
// cores if there are enough rows.
type resultMerger struct {
	*queryExecution
	rows         []bufferedRow
	readyResults []pendingResult // results that have all their rows
	workers      []mergeWorker
	// if set, this callback receives the merged sketch of each result
	onMerged func(*sketch.Accumulator) error
	// for overlapping windows: the ends of windows and subwindows that the scan has passed since
	// the last merge
	passedWindowBoundaries []windowBoundary

	rowsAdded, addedBytes int // number and size of all rows added so far
}

// mergeWorker holds the state of one merging goroutine.
type mergeWorker struct {
	acc *sketch.Accumulator
	// holds the merge of a slidingWindow's back stack; nil until needed
	backStackAccumulator   *sketch.Accumulator
	countOnlyScratchSketch *sketch.Sketch // sketch of zeros that mergeValueCountOnly reuses; nil until needed
	rowsMerged             int            // number of rows merged so far, for periodic cancellation checks
}

func (s *queryExecution) newResultMerger() *resultMerger { return &resultMerger{queryExecution: s} }

// close returns the workers' accumulators to the pool.
func (m *resultMerger) close() {
	for i := range m.workers {
		accpool.Put(m.workers[i].acc)
		if back := m.workers[i].backStackAccumulator; back != nil {
			accpool.Put(back)
		}
	}
}

// add appends a row to a pending result.
func (m *resultMerger) add(p *pendingResult, g bufferedRow) {
	g.nextRowOfResult = -1
	m.rowsAdded, m.addedBytes = m.rowsAdded+1, m.addedBytes+len(g.sketch)
	at := int32(len(m.rows))
	m.rows = append(m.rows, g)
	if p.firstRowIndex < 0 {
		p.firstRowIndex = at
	} else {
		m.rows[p.lastRowIndex].nextRowOfResult = at
	}
	p.lastRowIndex = at
	p.rowCount++
}

// mergePending merges the buffered rows and the partial merge of p into the worker's accumulator,
// and empties p.
func (m *resultMerger) mergePending(t *mergeWorker, p *pendingResult) error {
	if p.sketchOfEarlierRows != nil {
		t.acc.Merge(p.sketchOfEarlierRows)
		p.sketchOfEarlierRows = nil
	}
	for at := p.firstRowIndex; at >= 0; at = m.rows[at].nextRowOfResult {
		if err := m.mergeRow(t, &m.rows[at]); err != nil {
			return err
		}
	}
	p.rowList = emptyRowList
	return nil
}

// mergeValueCountOnly adds as many zeros to the accumulator as an encoded sketch has values. This
// gives the right count without decoding the bins.
func (t *mergeWorker) mergeValueCountOnly(encoded []byte, precision int) error {
	count, err := sketch.CompactCount(encoded)
	if err != nil {
		return err
	}
	if t.countOnlyScratchSketch == nil {
		t.countOnlyScratchSketch = sketch.New(precision)
	}
	t.countOnlyScratchSketch.Reset()
	t.countOnlyScratchSketch.AddIntN(0, count)
	t.acc.Merge(t.countOnlyScratchSketch)
	return nil
}

// mergeSketch adds a compact sketch to the worker's accumulator.
func (s *queryExecution) mergeSketch(t *mergeWorker, encoded []byte) error {
	if s.needsOnlyCounts {
		return t.mergeValueCountOnly(encoded, s.cluster.Precision)
	}
	return t.acc.MergeCompact(encoded)
}

func (m *resultMerger) mergeRow(t *mergeWorker, g *bufferedRow) error {
	if err := m.mergeSketch(t, g.sketch); err != nil {
		table, node := rows.NodeTable(g.Width), window.AllNodes
		if g.node == fleetRowNodeNumber {
			table = rows.FleetTable(g.Width)
		} else {
			node = m.nodes.ID(g.node)
		}
		if g.fromHead {
			table = "head"
		}
		return m.rowError(g.metric, table, node, g.Bucket, err)
	}
	if t.rowsMerged++; t.rowsMerged%contextCheckInterval == 0 {
		return m.checkAborted(m.ctx)
	}
	return nil
}

// finishSingleResult completes a query that has at most one result, and appends that result to
// m.results. It calls fn with the merged sketch, which is empty if there were no rows.
func (m *resultMerger) finishSingleResult(fn func(*sketch.Accumulator) error) error {
	m.onMerged = fn
	if len(m.readyResults) == 0 {
		m.readyResults = append(m.readyResults, pendingResult{rowList: emptyRowList})
	}
	return m.finishReadyResults()
}

// finishReadyResults merges the results that have all their rows, and appends them to m.results.
func (m *resultMerger) finishReadyResults() error {
	size := 0
	for i := range m.readyResults {
		size += m.readyResults[i].rowCount
	}
	first := len(m.results)
	if (first+len(m.readyResults))*m.query.Estimates() > maxEstimates {
		return limitExceededError("nodes", maxEstimates, "estimates")
	}
	m.results = append(m.results, make([]window.Result, len(m.readyResults))...)
	results := m.results[first:]
	err := m.mergeReadyResults(size, func(t *mergeWorker, i int) error {
		err := m.fillResult(&results[i], t.acc, &m.readyResults[i])
		if err == nil && m.onMerged != nil {
			err = m.onMerged(t.acc)
		}
		t.acc.Reset(m.cluster.Precision)
		return err
	})
	m.readyResults = m.readyResults[:0]
	m.dropEmptyResults(first)
	return err
}

// fillResult computes r from the merged sketch of a pending result.
func (m *resultMerger) fillResult(r *window.Result, acc *sketch.Accumulator, p *pendingResult) error {
	// Statistics are slow to compute, so check for cancellation first.
	if len(m.query.Stats) > 0 {
		if err := m.checkAborted(m.ctx); err != nil {
			return err
		}
	}
	*r = m.buildResult(acc, p)
	return m.outlierNodeSketches.collect(p.nodeID, acc)
}

// dropEmptyResults removes the results without values from m.results[first:].
func (m *resultMerger) dropEmptyResults(first int) {
	if m.outlierNodeSketches != nil { // an outlier query needs only the collected sketches
		m.results = m.results[:first]
	}
	fresh := slices.DeleteFunc(m.results[first:], func(r window.Result) bool { return r.Count == 0 })
	m.results = m.results[:first+len(fresh)]
}

// mergeReadyResults merges the rows of each result in m.readyResults. The size argument is their
// total number of rows. The done callback receives each result's index and the worker that holds
// its merged sketch.
//
// Normally each core takes whole results. If there are too few results for that, the cores share
// the rows of each result.
func (m *resultMerger) mergeReadyResults(size int, done func(t *mergeWorker, i int) error) error {
	if len(m.readyResults) >= m.workersFor(size) {
		return m.parallelFor(len(m.readyResults), size, func(t *mergeWorker, i int) error {
			if err := m.mergePending(t, &m.readyResults[i]); err != nil {
				return err
			}
			return done(t, i)
		})
	}
	for i := range m.readyResults {
		if err := m.mergeInParallel(&m.readyResults[i]); err != nil {
			return err
		}
		if err := done(&m.workers[0], i); err != nil {
			return err
		}
	}
	return nil
}

// drainBuffer empties the row buffer. It finishes the results that have all their rows, and merges
// the rows of the other results into their partial sketches.
func (m *resultMerger) drainBuffer(pending []pendingResult) error {
	if err := m.finishReadyResults(); err != nil {
		return err
	}
	if len(m.passedWindowBoundaries) > 0 {
		return m.mergeWindows(pending)
	}
	return m.mergePartialResults(pending)
}

// mergePartialResults frees the stored rows that the query has buffered. Some results still wait
// for more rows, so it merges the rows of each into an intermediate sketch. The caller must have
// merged the complete results first.
func (m *resultMerger) mergePartialResults(pending []pendingResult) error {
	defer func() { m.rows = m.rows[:0] }()
	if len(pending) == 1 {
		return m.mergePartialResult(&pending[0])
	}
	size := 0
	for i := range pending {
		size += pending[i].rowCount
	}
	return m.parallelFor(len(pending), size, func(t *mergeWorker, i int) error {
		p := &pending[i]
		if p.rowCount == 0 {
			return nil
		}
		if err := m.mergePending(t, p); err != nil {
			return err
		}
		p.sketchOfEarlierRows = t.acc.Sketch()
		t.acc.Reset(m.cluster.Precision)
		return nil
	})
}

// mergePartialResult merges the rows of one result, which may be many, into its partial sketch.
func (m *resultMerger) mergePartialResult(p *pendingResult) error {
	if p.rowCount == 0 {
		return nil
	}
	if err := m.mergeInParallel(p); err != nil {
		return err
	}
	p.sketchOfEarlierRows = m.workers[0].acc.Sketch()
	m.workers[0].acc.Reset(m.cluster.Precision)
	return nil
}

// mergeInParallel divides the rows of one pending result among the workers, leaves the merge in the
// first worker's accumulator, and empties p.
func (m *resultMerger) mergeInParallel(p *pendingResult) error {
	shares := make([]pendingResult, m.workersFor(p.rowCount))
	for i := range shares {
		shares[i].rowList = emptyRowList
	}
	for at, i := p.firstRowIndex, 0; at >= 0; i++ {
		next := m.rows[at].nextRowOfResult
		s := &shares[i%len(shares)]
		if s.rowCount == 0 {
			s.firstRowIndex = at
		} else {
			m.rows[s.lastRowIndex].nextRowOfResult = at
		}
		s.lastRowIndex, s.rowCount = at, s.rowCount+1
		m.rows[at].nextRowOfResult = -1
		at = next
	}
	shares[0].sketchOfEarlierRows = p.sketchOfEarlierRows
	err := m.parallelFor(len(shares), p.rowCount, func(t *mergeWorker, i int) error { return m.mergePending(t, &shares[i]) })
	if err != nil {
		return err
	}
	p.rowList, p.sketchOfEarlierRows = emptyRowList, nil
	for i := 1; i < len(m.workers); i++ {
		if other := m.workers[i].acc; other.Count() > 0 {
			m.workers[0].acc.Merge(other.Sketch())
			other.Reset(m.cluster.Precision)
		}
	}
	return nil
}

// workersFor returns how many goroutines to use for the given number of rows of average size.
func (m *resultMerger) workersFor(rows int) int {
	return max(1, min(runtime.GOMAXPROCS(0), rows*(m.addedBytes/max(1, m.rowsAdded))/m.db.queryBatching.bytesPerWorker))
}

// parallelFor calls fn for 0 to n-1, in no order, on up to workersFor(rows) goroutines with one
// worker each. It waits for all of them and returns the first error.
func (m *resultMerger) parallelFor(n, rows int, fn func(t *mergeWorker, i int) error) error {
	workers := min(m.workersFor(rows), max(1, n))
	for len(m.workers) < workers {
		m.workers = append(m.workers, mergeWorker{acc: accpool.Get(m.cluster.Precision)})
	}
	var next atomic.Int64
	work := func(t *mergeWorker) error {
		for {
			i := int(next.Add(1)) - 1
			if i >= n {
				return nil
			}
			if err := fn(t, i); err != nil {
				next.Store(math.MaxInt32) // stop the other goroutines
				return err
			}
		}
	}
	var wg sync.WaitGroup
	errs := make([]error, workers)
	for w := 1; w < workers; w++ {
		wg.Go(func() { errs[w] = fileops.Guard(func() error { return work(&m.workers[w]) }) })
	}
	// The calling goroutine also recovers from panics, so that it always waits for the other
	// goroutines.
	errs[0] = fileops.Guard(func() error { return work(&m.workers[0]) })
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}
