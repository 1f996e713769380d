package storage

import (
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// queryBatching holds the batch sizes of query evaluation. Tests make them small.
type queryBatching struct {
	// gatherRows is how many rows are buffered before they are merged. Each takes 64 bytes plus its
	// sketch, which usually aliases a block. A larger value needs fewer partial sketches and more
	// memory.
	gatherRows int

	// mergeRows is how many rows of a single result are buffered before they are merged. It gives
	// every core enough work.
	mergeRows int

	// bytesPerWorker is the minimum size of rows per merging goroutine. With less, moving the rows
	// to another core's cache costs as much as that core saves.
	bytesPerWorker int

	// firstPartNodes is the number of nodes in the first part of a streamed response. Each later
	// part has twice as many, up to maxNodesPerScan, so that the first results arrive early.
	firstPartNodes int

	// partEstimates bounds the estimates in one part of a streamed response, unless a single node
	// has more. One more part may be waiting for the consumer; each takes 4 MiB.
	partEstimates int

	// windowSlices bounds the time slices of one window; see maxWindowSlices.
	windowSlices int
}

var defaultQueryBatching = queryBatching{gatherRows: 1 << 17, mergeRows: 1 << 12, bytesPerWorker: 1 << 16, firstPartNodes: 1 << 6, partEstimates: 1 << 15, windowSlices: maxWindowSlices}

// gatheredRow is a buffered row or delta whose sketch is waiting to be merged.
type gatheredRow struct {
	sketch []byte
	metric *metric
	window.Bucket
	node     uint32 // node number, or allNodes for a fleet row
	fromHead bool   // the sketch is from the head, not the file
	next     int32  // index of the next row of the same result, or -1
}

// pendingResult holds the rows of one result that are not merged yet.
type pendingResult struct {
	node  string
	span  window.Span
	nodes int
	rowList
	partial *sketch.Sketch // merge of the earlier rows, or nil

	// These fields are used only for overlapping windows; see mergeWindows.
	sliceRows []rowList // rows of each time slice in merger.steps
	window    *slidingWindow
}

// rowList is a linked list of elements of merger.rows.
type rowList struct {
	first, last int32 // indexes in merger.rows; -1 if the list is empty
	size        int
}

var noRows = rowList{first: -1, last: -1}

func newPending(node string) pendingResult { return pendingResult{node: node, rowList: noRows} }

func (p *pendingResult) empty() bool { return p.first < 0 && p.partial == nil }

// merger buffers rows in storage order and merges them result by result. It uses several cores if
// there are enough rows.
type merger struct {
	*search
	rows     []gatheredRow
	ready    []pendingResult // results that have all their rows
	workers  []mergeWorker
	onMerged func(*sketch.Accumulator) error // if set, called with the merged sketch of each result
	steps    []slideStep                     // slice and window ends since the last merge, for overlapping windows

	rowsAdded, addedBytes int // totals over all rows added so far
}

// mergeWorker holds the state of one merging goroutine.
type mergeWorker struct {
	acc     *sketch.Accumulator
	backAcc *sketch.Accumulator // back stack of a slidingWindow; nil until needed
	zeros   *sketch.Sketch      // scratch sketch for mergeCount; nil until needed
	rows    int                 // rows merged; paces the checks of the context
}

func (s *search) newMerger() *merger { return &merger{search: s} }

// close returns the workers' accumulators to the pool.
func (m *merger) close() {
	for i := range m.workers {
		m.db.accumulators.Put(m.workers[i].acc)
		if back := m.workers[i].backAcc; back != nil {
			m.db.accumulators.Put(back)
		}
	}
}

// add appends a row to a pending result.
func (m *merger) add(p *pendingResult, g gatheredRow) {
	g.next = -1
	m.rowsAdded, m.addedBytes = m.rowsAdded+1, m.addedBytes+len(g.sketch)
	at := int32(len(m.rows))
	m.rows = append(m.rows, g)
	if p.first < 0 {
		p.first = at
	} else {
		m.rows[p.last].next = at
	}
	p.last = at
	p.size++
}

// merge merges the rows and the partial sketch of p into the worker's accumulator, and empties p.
func (m *merger) merge(t *mergeWorker, p *pendingResult) error {
	if p.partial != nil {
		t.acc.Merge(p.partial)
		p.partial = nil
	}
	for at := p.first; at >= 0; at = m.rows[at].next {
		if err := m.mergeRow(t, &m.rows[at]); err != nil {
			return err
		}
	}
	p.rowList = noRows
	return nil
}

// mergeCount merges as many zeros as an encoded sketch has values, without decoding its bins.
func (t *mergeWorker) mergeCount(encoded []byte, precision int) error {
	count, err := sketch.CompactCount(encoded)
	if err != nil {
		return err
	}
	if t.zeros == nil {
		t.zeros = sketch.New(precision)
	}
	t.zeros.Reset()
	t.zeros.AddIntN(0, count)
	t.acc.Merge(t.zeros)
	return nil
}

func (m *merger) mergeRow(t *mergeWorker, g *gatheredRow) error {
	var err error
	if m.countOnly {
		err = t.mergeCount(g.sketch, m.cluster.Precision)
	} else {
		err = t.acc.MergeCompact(g.sketch)
	}
	if err != nil {
		table, node := rows.NodeTable(g.Width), window.AllNodes
		if g.node == allNodes {
			table = rows.FleetTable(g.Width)
		} else {
			node = m.nodes.id(g.node)
		}
		if g.fromHead {
			table = "head"
		}
		return m.rowError(g.metric, table, node, g.Bucket, err)
	}
	if t.rows++; t.rows%contextCheckInterval == 0 {
		return m.checkAborted(m.ctx)
	}
	return nil
}

// finishAndCall is finish for at most one ready result. It calls fn with the merged sketch, which
// is empty if no result is ready.
func (m *merger) finishAndCall(fn func(*sketch.Accumulator) error) error {
	m.onMerged = fn
	if len(m.ready) == 0 {
		m.ready = append(m.ready, pendingResult{rowList: noRows})
	}
	return m.finish()
}

// finish merges the ready pending results and appends them to m.results.
func (m *merger) finish() error {
	size := 0
	for i := range m.ready {
		size += m.ready[i].size
	}
	first := len(m.results)
	if (first+len(m.ready))*m.query.Estimates() > maxEstimates {
		return limitExceeded("nodes", maxEstimates, "estimates")
	}
	m.results = append(m.results, make([]window.Result, len(m.ready))...)
	results := m.results[first:]
	err := m.mergeReady(size, func(t *mergeWorker, i int) error {
		err := m.fillResult(&results[i], t.acc, &m.ready[i])
		if err == nil && m.onMerged != nil {
			err = m.onMerged(t.acc)
		}
		t.acc.Reset(m.cluster.Precision)
		return err
	})
	m.ready = m.ready[:0]
	m.dropEmpty(first)
	return err
}

// fillResult computes r from the merged sketch of a pending result.
func (m *merger) fillResult(r *window.Result, acc *sketch.Accumulator, p *pendingResult) error {
	// Statistics are slow to compute, so check for cancellation first.
	if len(m.query.Stats) > 0 {
		if err := m.checkAborted(m.ctx); err != nil {
			return err
		}
	}
	*r = m.result(acc, p)
	return m.rankedNodes.collect(p.node, acc)
}

// dropEmpty removes the results without values from m.results[first:].
func (m *merger) dropEmpty(first int) {
	if m.rankedNodes != nil { // an outlier query needs only the collected sketches
		m.results = m.results[:first]
	}
	fresh := slices.DeleteFunc(m.results[first:], func(r window.Result) bool { return r.Count == 0 })
	m.results = m.results[:first+len(fresh)]
}

// mergeReady merges the ready pending results, which have size rows in all. It calls done with the
// worker that holds the merge of result i. The results are divided among the cores; if there are
// too few, the rows of each result are divided instead.
func (m *merger) mergeReady(size int, done func(t *mergeWorker, i int) error) error {
	if len(m.ready) >= m.workersFor(size) {
		return m.parallelFor(len(m.ready), size, func(t *mergeWorker, i int) error {
			if err := m.merge(t, &m.ready[i]); err != nil {
				return err
			}
			return done(t, i)
		})
	}
	for i := range m.ready {
		if err := m.mergeInParallel(&m.ready[i]); err != nil {
			return err
		}
		if err := done(&m.workers[0], i); err != nil {
			return err
		}
	}
	return nil
}

// flush finishes the ready results, and merges the rows of the unfinished ones into their partial
// sketches. That empties the row buffer.
func (m *merger) flush(pending []pendingResult) error {
	if err := m.finish(); err != nil {
		return err
	}
	if len(m.steps) > 0 {
		return m.mergeWindows(pending)
	}
	return m.mergePartial(pending)
}

// mergePartial merges the rows of unfinished results into their partial sketches. No ready result
// may have buffered rows.
func (m *merger) mergePartial(pending []pendingResult) error {
	defer func() { m.rows = m.rows[:0] }()
	if len(pending) == 1 {
		return m.mergeSinglePartial(&pending[0])
	}
	size := 0
	for i := range pending {
		size += pending[i].size
	}
	return m.parallelFor(len(pending), size, func(t *mergeWorker, i int) error {
		p := &pending[i]
		if p.size == 0 {
			return nil
		}
		if err := m.merge(t, p); err != nil {
			return err
		}
		p.partial = t.acc.Sketch()
		t.acc.Reset(m.cluster.Precision)
		return nil
	})
}

// mergeSinglePartial merges the rows of one result, which may be many, into its partial sketch.
func (m *merger) mergeSinglePartial(p *pendingResult) error {
	if p.size == 0 {
		return nil
	}
	if err := m.mergeInParallel(p); err != nil {
		return err
	}
	p.partial = m.workers[0].acc.Sketch()
	m.workers[0].acc.Reset(m.cluster.Precision)
	return nil
}

// mergeInParallel divides the rows of one pending result among the workers, leaves the merge in the
// first worker's accumulator, and empties p.
func (m *merger) mergeInParallel(p *pendingResult) error {
	shares := make([]pendingResult, m.workersFor(p.size))
	for i := range shares {
		shares[i].rowList = noRows
	}
	for at, i := p.first, 0; at >= 0; i++ {
		next := m.rows[at].next
		s := &shares[i%len(shares)]
		if s.size == 0 {
			s.first = at
		} else {
			m.rows[s.last].next = at
		}
		s.last, s.size = at, s.size+1
		m.rows[at].next = -1
		at = next
	}
	shares[0].partial = p.partial
	err := m.parallelFor(len(shares), p.size, func(t *mergeWorker, i int) error { return m.merge(t, &shares[i]) })
	if err != nil {
		return err
	}
	p.rowList, p.partial = noRows, nil
	for i := 1; i < len(m.workers); i++ {
		if other := m.workers[i].acc; other.Count() > 0 {
			m.workers[0].acc.Merge(other.Sketch())
			other.Reset(m.cluster.Precision)
		}
	}
	return nil
}

// workersFor returns how many goroutines to use for the given number of rows of average size.
func (m *merger) workersFor(rows int) int {
	return max(1, min(runtime.GOMAXPROCS(0), rows*(m.addedBytes/max(1, m.rowsAdded))/m.db.batching.bytesPerWorker))
}

// parallelFor calls fn for 0 to n-1, in no order, on up to workersFor(rows) goroutines with one
// worker each. It waits for all of them and returns the first error.
func (m *merger) parallelFor(n, rows int, fn func(t *mergeWorker, i int) error) error {
	workers := min(m.workersFor(rows), max(1, n))
	for len(m.workers) < workers {
		m.workers = append(m.workers, mergeWorker{acc: m.db.getAccumulator(m.cluster.Precision)})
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
	// Recover from a panic here too, so that the other goroutines are always awaited.
	errs[0] = fileops.Guard(func() error { return work(&m.workers[0]) })
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}
