package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxSlideSteps bounds the slices and windows, times the pending results, that wait to be
// merged. Each may take the memory of a result.
const maxSlideSteps = 1 << 13

// slideStep is the end of a slice or of a window among the rows that are read.
type slideStep struct {
	slices int // of the window; 0 at the end of a slice
	at     window.Span
	nodes  int
}

// slidingWindow holds the slices of a window that moves forward.
//
// A sketch cannot be subtracted from a merge, so this is a queue made of two stacks. Each of
// the first front entries holds the merge of its slice and the later ones among them. The
// other entries hold their slice alone, and back is their merge. The window is the first
// entry and back. When a slice has to leave back, all entries become front entries. So each
// slice is merged three times, however many windows hold it.
type slidingWindow struct {
	queue []heldSlice // those with values, oldest first
	front int
	back  sketch.Sketch // between calls of merger.slide
	added int           // slices so far, empty ones included
	spare []*sketch.Sketch
}

type heldSlice struct {
	number int
	sketch *sketch.Sketch
}

// push appends the slice that acc holds, and empties acc.
func (w *slidingWindow) push(acc, back *sketch.Accumulator, precision int) {
	w.added++
	if acc.Count() == 0 {
		return
	}
	s := heldSlice{number: w.added - 1}
	if n := len(w.spare); n > 0 {
		s.sketch, w.spare = w.spare[n-1], w.spare[:n-1]
	} else {
		s.sketch = new(sketch.Sketch)
	}
	acc.CopyTo(s.sketch)
	w.queue = append(w.queue, s)
	back.MergeAccumulator(acc)
	acc.Reset(precision)
}

// mergeLast drops all but the last n slices, and merges these into acc, which is empty.
func (w *slidingWindow) mergeLast(n int, acc, back *sketch.Accumulator, precision int) {
	for ; len(w.queue) > 0 && w.queue[0].number < w.added-n; w.queue = w.queue[1:] {
		w.spare = append(w.spare, w.queue[0].sketch)
		w.front--
	}
	if w.front < 0 {
		for _, s := range slices.Backward(w.queue) {
			acc.Merge(s.sketch)
			acc.CopyTo(s.sketch)
		}
		w.front = len(w.queue)
		back.Reset(precision)
		return
	}
	if w.front > 0 {
		acc.Merge(w.queue[0].sketch)
	}
	if w.front < len(w.queue) {
		acc.MergeAccumulator(back)
	}
}

// collector makes results of pending results: of one for all nodes, or of one for
// each. Those that are ready wait for finish.
func (m *merger) collector(pending []pendingResult) resultCollector {
	step := func(e slideStep) error {
		if m.steps = append(m.steps, e); len(m.steps)*len(pending) < maxSlideSteps {
			return nil
		}
		return m.flush(pending)
	}
	return resultCollector{
		done: func(nodes int) error {
			if len(m.steps) > 0 { // of an earlier pass, whose results come first
				if err := m.flush(pending); err != nil {
					return err
				}
			}
			for i := range pending {
				if p := &pending[i]; !p.empty() {
					p.span, p.nodes = m.resultSpan, max(1, nodes) // a node that is asked for alone is in no set
					m.ready = append(m.ready, *p)
					*p = newPending(p.node)
				}
			}
			return nil
		},
		slice: func() error {
			for i := range pending {
				p := &pending[i]
				p.parts, p.rowList = append(p.parts, p.rowList), noRows
			}
			return step(slideStep{})
		},
		window: func(slices, nodes int) error {
			return step(slideStep{slices: slices, at: m.resultSpan, nodes: max(1, nodes)})
		},
	}
}

// mergeWindows makes results of overlapping windows, as far as their rows have been
// read. The cores share the pending results; of a single one, the rows of each slice.
func (m *merger) mergeWindows(pending []pendingResult) error {
	complete := 0
	for _, e := range m.steps {
		if e.slices > 0 {
			complete++
		}
	}
	first := len(m.results)
	if n := first + complete*len(pending); n > cap(m.results) {
		m.results = slices.Grow(m.results, n) // twice as many: they are large
	}
	m.results = m.results[:first+complete*len(pending)]
	clear(m.results[first:])
	merge := m.merge
	if len(pending) == 1 {
		merge = func(_ *mergeWorker, p *pendingResult) error { return m.mergeInParallel(p) } // with the first worker, which is this one
	}
	err := m.parallelFor(len(pending), len(m.rows), func(t *mergeWorker, i int) error {
		return m.slide(t, merge, &pending[i], m.results[first+i*complete:][:complete])
	})
	m.steps, m.rows = m.steps[:0], m.rows[:0]
	m.dropEmpty(first)
	if len(m.results)*m.query.Estimates() > maxEstimates {
		return limitExceeded("nodes", maxEstimates, "estimates")
	}
	return err
}

// slide moves the window of a pending result through m.steps, and folds the rows of the
// slice that is still being read.
func (m *merger) slide(t *mergeWorker, merge func(*mergeWorker, *pendingResult) error, p *pendingResult, results []window.Result) error {
	precision := m.cluster.Precision
	if t.back == nil {
		t.back = m.db.getAccumulator(precision)
	}
	if p.window == nil {
		p.window = new(slidingWindow)
	}
	w, parts := p.window, p.parts
	t.back.Reset(precision)
	if w.front < len(w.queue) {
		t.back.Merge(&w.back)
	}
	for _, e := range m.steps {
		if e.slices == 0 {
			part := pendingResult{rowList: parts[0], partial: p.partial}
			parts, p.partial = parts[1:], nil
			if err := merge(t, &part); err != nil {
				return err
			}
			w.push(t.acc, t.back, precision)
			continue
		}
		if w.mergeLast(e.slices, t.acc, t.back, precision); t.acc.Count() > 0 {
			if err := m.fillResult(&results[0], t.acc, &pendingResult{node: p.node, span: e.at, nodes: e.nodes}); err != nil {
				return err
			}
			t.acc.Reset(precision)
		}
		results = results[1:]
	}
	t.back.CopyTo(&w.back)
	if p.parts = p.parts[:0]; p.size == 0 {
		return nil
	}
	if err := merge(t, p); err != nil {
		return err
	}
	p.partial = t.acc.Sketch()
	t.acc.Reset(precision)
	return nil
}
