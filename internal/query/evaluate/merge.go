package evaluate

import (
	"cmp"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Batching holds the batch sizes of merging. Tests make them small.
type Batching struct {
	// NodeRows is how many rows are buffered if each node is merged on its own. A row takes 68 bytes
	// plus its sketch, which usually points into a decoded block. A larger value needs fewer
	// intermediate merges, and more memory.
	NodeRows int

	// MergedRows is how many rows are buffered if all nodes are merged together. It is large enough
	// to give every core work.
	MergedRows int

	// BytesPerWorker is the minimum size of rows per merging goroutine. With less, moving the rows
	// to another core's cache costs as much as that core saves.
	BytesPerWorker int
}

var defaultBatching = Batching{NodeRows: 1 << 17, MergedRows: 1 << 12, BytesPerWorker: 1 << 16}

// abortCheckInterval is how many rows a goroutine merges between two calls of Source.Aborted.
const abortCheckInterval = 256

// merger buffers rows in the order of their arrival, and merges them part by part. It uses several
// cores if there are enough rows.
type merger struct {
	source     Source
	memory     *querymem.Account
	precision  int
	countsOnly bool
	batching   Batching

	rows    []Row
	nextRow []int32   // for each row, the index of the next row of the same part
	workers []*worker // at least one

	rowsAdded, bytesAdded int // of all rows so far
	earlierBytes          int // of the intermediate sketches after the last emptyBuffer
}

// part holds rows that are to be merged into one sketch. The zero value is empty.
type part struct {
	firstRow, lastRow int32 // indexes in merger.rows
	rowCount          int
	earlier           *sketch.Sketch // merge of the rows that have left the buffer, or nil
}

func (p *part) hasBufferedRows() bool { return p.rowCount > 0 }
func (p *part) hasValues() bool       { return p.rowCount > 0 || p.earlier != nil }

// worker holds the state of one merging goroutine.
type worker struct {
	acc        *sketch.Accumulator // empty between two parts
	zeros      *sketch.Sketch      // scratch space of mergeSketch; nil until needed
	rowsMerged int
}

func newMerger(source Source, o Options) *merger {
	return &merger{
		source: source, precision: o.Precision, countsOnly: o.CountsOnly, batching: cmp.Or(o.Batching, defaultBatching),
		workers: []*worker{{acc: GetAccumulator(o.Precision)}}, memory: o.Memory,
	}
}

func (m *merger) close() {
	for _, w := range m.workers {
		PutAccumulator(w.acc)
	}
	m.workers, m.rows, m.nextRow = nil, nil, nil
}

// add appends a row to a part, and returns the number of buffered rows.
func (m *merger) add(p *part, r Row) (int, error) {
	at := int32(len(m.rows))
	if len(m.rows) == cap(m.rows) { // append would grow by a quarter, and allocate five times the final size
		m.rows = append(make([]Row, 0, max(32, 2*at)), m.rows...)
	}
	m.rows, m.nextRow = append(m.rows, r), append(m.nextRow, 0)
	m.rowsAdded, m.bytesAdded = m.rowsAdded+1, m.bytesAdded+len(r.Sketch)
	if p.rowCount == 0 {
		p.firstRow = at
	} else {
		m.nextRow[p.lastRow] = at
	}
	p.lastRow = at
	p.rowCount++
	if len(m.rows)%abortCheckInterval == 0 {
		return len(m.rows), m.needRows(len(m.rows))
	}
	return len(m.rows), nil
}

// emptyBuffer merges the buffered rows of each part into its intermediate sketch. No other part may
// have buffered rows.
func (m *merger) emptyBuffer(parts []part) error {
	err := m.mergeEach(parts, (*part).hasBufferedRows, func(i int, acc *sketch.Accumulator) error {
		parts[i].earlier = acc.Sketch()
		return nil
	})
	rows := len(m.rows)
	m.rows, m.nextRow = m.rows[:0], m.nextRow[:0]
	if err != nil {
		return err
	}

	m.earlierBytes = 0
	for i := range parts {
		if s := parts[i].earlier; s != nil {
			m.earlierBytes += sizeOf(s)
		}
	}
	return m.needRows(rows)
}

// mergeEach merges and empties each wanted part, and passes its index and its sketch to done. It
// may call done from several goroutines at once.
//
// Normally each core takes whole parts. If there are too few for that, the cores share each part.
func (m *merger) mergeEach(parts []part, want func(*part) bool, done func(int, *sketch.Accumulator) error) error {
	var wanted []int
	rows := 0
	for i := range parts {
		if want(&parts[i]) {
			wanted, rows = append(wanted, i), rows+parts[i].rowCount
		}
	}
	workers := m.workersFor(rows)
	share := len(wanted) < workers
	if share {
		workers = 1
	}
	return m.parallelFor(len(wanted), workers, func(w *worker, n int) error {
		defer w.acc.Reset(m.precision)
		if err := m.merge(w, &parts[wanted[n]], share); err != nil {
			return err
		}
		return done(wanted[n], w.acc)
	})
}

// merge moves the values of p into the accumulator of w. If share is set, all other workers must be
// idle, and they help with a large part.
func (m *merger) merge(w *worker, p *part, share bool) error {
	rows, shares := *p, 1
	*p = part{}
	if rows.earlier != nil {
		w.acc.Merge(rows.earlier)
	}
	if share {
		shares = m.workersFor(rows.rowCount)
	}
	if shares == 1 {
		return m.mergeShare(w, rows, 0, 1)
	}
	if err := m.parallelFor(shares, shares, func(w *worker, i int) error { return m.mergeShare(w, rows, i, shares) }); err != nil {
		return err
	}
	for _, other := range m.workers {
		if other != w && other.acc.Count() > 0 {
			w.acc.Merge(other.acc.Sketch())
			other.acc.Reset(m.precision)
		}
	}
	return nil
}

// mergeShare merges every n-th buffered row of p, beginning at the given position.
func (m *merger) mergeShare(w *worker, p part, position, n int) error {
	for i, at := 0, p.firstRow; i < p.rowCount; i, at = i+1, m.nextRow[at] {
		if i != position {
			continue
		}
		position += n
		if err := m.mergeSketch(w, m.rows[at].Sketch); err != nil {
			return m.source.RowError(m.rows[at], err)
		}
		if w.rowsMerged++; w.rowsMerged%abortCheckInterval == 0 {
			if err := m.source.Aborted(); err != nil {
				return err
			}
		}
	}
	return nil
}

// mergeSketch adds a compact sketch to the worker's accumulator. If only counts are needed, it adds
// as many zeros instead, which avoids decoding the bins.
func (m *merger) mergeSketch(w *worker, encoded []byte) error {
	if !m.countsOnly {
		return w.acc.MergeCompact(encoded)
	}
	count, err := sketch.CompactCount(encoded)
	if err != nil {
		return err
	}
	if w.zeros == nil {
		w.zeros = sketch.New(m.precision)
	}
	w.zeros.Reset()
	w.zeros.AddIntN(0, count)
	w.acc.Merge(w.zeros)
	return nil
}

// workersFor returns how many goroutines to use for the given number of rows of average size.
func (m *merger) workersFor(rows int) int {
	return max(1, min(runtime.GOMAXPROCS(0), rows*m.meanRowBytes()/m.batching.BytesPerWorker))
}

// parallelFor calls fn for 0 to n-1, in no order, with up to the given number of workers. It waits
// for all of them and returns the first error.
func (m *merger) parallelFor(n, workers int, fn func(w *worker, i int) error) error {
	if workers = min(workers, n); workers == 0 {
		return nil
	}
	for len(m.workers) < workers {
		m.workers = append(m.workers, &worker{acc: GetAccumulator(m.precision)})
	}
	var next atomic.Int64
	errs := make([]error, workers)
	work := func(w int) {
		// A sketch may lie in a mapped file, which faults if the disk fails.
		errs[w] = fileops.Guard(func() error {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				if err := fn(m.workers[w], i); err != nil {
					next.Store(int64(n)) // stop the other goroutines
					return err
				}
			}
			return nil
		})
	}
	var wg sync.WaitGroup
	for w := 1; w < workers; w++ {
		wg.Go(func() { work(w) })
	}
	work(0)
	wg.Wait()
	return cmp.Or(errs...)
}
