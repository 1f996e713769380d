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

// queryBatching is how much is done at a time. Tests make it small.
type queryBatching struct {
	// gatherRows is how many rows are gathered before they are merged. Each takes 64 bytes beside
	// its sketch, which mostly lies in a block. More means fewer partial sketches of nodes, and
	// more memory.
	gatherRows int

	// mergeRows is how many rows of one result are gathered before they are merged:
	// enough work for every core.
	mergeRows int

	// bytesPerWorker is how many bytes of rows each goroutine needs. With fewer, moving the rows to
	// the cache of another core costs as much as that core saves.
	bytesPerWorker int

	// firstPartNodes is how many nodes a streamed answer begins with. Each of its parts is of
	// twice as many, up to maxNodesPerScan: so the first results come early.
	firstPartNodes int

	// partEstimates is how many numbers of a streamed answer are made at a time, unless one
	// node has more. As many are ready and wait for the reader: 4 MiB each.
	partEstimates int

	// windowSlices is maxWindowSlices.
	windowSlices int
}

var defaultQueryBatching = queryBatching{gatherRows: 1 << 17, mergeRows: 1 << 12, bytesPerWorker: 1 << 16, firstPartNodes: 1 << 6, partEstimates: 1 << 15, windowSlices: maxWindowSlices}

// gatheredRow is a row whose sketch is to be merged.
type gatheredRow struct {
	sketch []byte
	metric *metric
	window.Bucket
	node     uint32 // whose row it is; allNodes for the fleet's
	fromHead bool   // it comes from the head
	next     int32  // of the same result; -1 ends
}

// pendingResult is the rows of one result that are not merged yet.
type pendingResult struct {
	node  string
	span  window.Span
	nodes int
	rowList
	partial *sketch.Sketch // what was merged before; nil for nothing

	// Of windows that overlap, see mergeWindows.
	parts  []rowList // of the slices among merger.steps
	window *slidingWindow
}

// rowList is rows among the gathered.
type rowList struct {
	first, last int32 // -1 for none
	size        int
}

var noRows = rowList{first: -1, last: -1}

func newPending(node string) pendingResult { return pendingResult{node: node, rowList: noRows} }

func (p *pendingResult) empty() bool { return p.first < 0 && p.partial == nil }

// merger gathers rows, in the order in which they are stored, and merges them
// result by result, on several cores where there are enough.
type merger struct {
	*search
	rows     []gatheredRow
	ready    []pendingResult // results that have all their rows
	workers  []mergeWorker
	onMerged func(*sketch.Accumulator) error // called with what each result was made of
	steps    []slideStep                     // of windows that overlap, since the last merge

	rowsAdded, addedBytes int // all rows so far
}

// mergeWorker is what one goroutine merges with.
type mergeWorker struct {
	acc   *sketch.Accumulator
	back  *sketch.Accumulator // see slidingWindow; nil until it is needed
	zeros *sketch.Sketch      // see mergeCount; likewise
	rows  int                 // since the last look at the context
}

func (s *search) newMerger() *merger { return &merger{search: s} }

// close gives the workers back.
func (m *merger) close() {
	for i := range m.workers {
		m.db.accumulators.Put(m.workers[i].acc)
		if back := m.workers[i].back; back != nil {
			m.db.accumulators.Put(back)
		}
	}
}

// add puts a row on a pending result.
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

// merge merges what a pending result has into an accumulator, and empties the
// pending result.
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

// finishAndCall makes a result of the one pending result that is ready, if one is, and
// then calls fn with what was merged.
func (m *merger) finishAndCall(fn func(*sketch.Accumulator) error) error {
	m.onMerged = fn
	if len(m.ready) == 0 {
		m.ready = append(m.ready, pendingResult{rowList: noRows})
	}
	return m.finish()
}

// finish makes results of the pending results that are ready.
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

// fillResult makes the result of a pending result from what it is made of.
func (m *merger) fillResult(r *window.Result, acc *sketch.Accumulator, p *pendingResult) error {
	// Statistics take longer than a row does.
	if len(m.query.Stats) > 0 {
		if err := m.checkAborted(m.ctx); err != nil {
			return err
		}
	}
	*r = m.result(acc, p)
	return m.rankedNodes.collect(p.node, acc)
}

// dropEmpty drops the results without values, from the first of the new ones on.
func (m *merger) dropEmpty(first int) {
	if m.rankedNodes != nil { // it is what is asked for
		m.results = m.results[:first]
	}
	fresh := slices.DeleteFunc(m.results[first:], func(r window.Result) bool { return r.Count == 0 })
	m.results = m.results[:first+len(fresh)]
}

// mergeReady merges the pending results that are ready, of so many rows, and calls
// done with the worker that has what pending result i was made of. The cores share
// the pending results, or the rows of each pending result where there are fewer
// pending results than cores.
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

// flush makes results of all that have their rows, and merges the others, which are to
// get more, into their partial sketches: no row is needed any more.
func (m *merger) flush(pending []pendingResult) error {
	if err := m.finish(); err != nil {
		return err
	}
	if len(m.steps) > 0 {
		return m.mergeWindows(pending)
	}
	return m.mergePartial(pending)
}

// mergePartial merges pending results that are to get more rows into their partial sketches.
// No pending result that is ready has rows.
func (m *merger) mergePartial(pending []pendingResult) error {
	defer func() { m.rows = m.rows[:0] }()
	if len(pending) == 1 {
		return m.mergePartialOne(&pending[0])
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

// mergePartialOne merges one pending result, which may be large, into its partial sketch.
func (m *merger) mergePartialOne(p *pendingResult) error {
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

// mergeInParallel merges what one pending result has into the accumulator of the first
// worker, a share of the rows with each worker that they are worth, and empties the
// pending result.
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

// workersFor returns how many goroutines so many rows of the average size are worth.
func (m *merger) workersFor(rows int) int {
	return max(1, min(runtime.GOMAXPROCS(0), rows*(m.addedBytes/max(1, m.rowsAdded))/m.db.batching.bytesPerWorker))
}

// parallelFor calls fn for 0 to n-1, in no order, from as many goroutines as so many rows
// are worth, each with a worker of its own. It returns when all of them have ended,
// with the first error.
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
				next.Store(math.MaxInt32) // the others need not go on
				return err
			}
		}
	}
	var wg sync.WaitGroup
	errs := make([]error, workers)
	for w := 1; w < workers; w++ {
		wg.Go(func() { errs[w] = fileops.Guard(func() error { return work(&m.workers[w]) }) })
	}
	// A panic of this one must not leave the others behind.
	errs[0] = fileops.Guard(func() error { return work(&m.workers[0]) })
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}
