package storage

import (
	"math/bits"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxWindowSlices bounds the time slices of one window. Each holds a sketch, typically of 5
	// KiB. Windows with more slices are read in several passes.
	maxWindowSlices = 1 << 11

	// maxHeldSlices bounds the slice sketches of all nodes that are evaluated together, and
	// rollingNodes the number of these nodes. Larger values need fewer passes over the fleet rows.
	maxHeldSlices = 1 << 13
	rollingNodes  = 1 << 6
)

// maxWindows bounds the windows that are examined. It exceeds MaxPoints, because windows that widen
// to the same buckets give one point.
const maxWindows = 10 * window.MaxPoints

// resultCollector holds the callbacks that assign scanned rows to results and time slices.
type resultCollector struct {
	// done completes a result from the rows since the last call. nodes is its number of nodes, and
	// its span is search.resultSpan.
	done func(nodes int) error

	// slice completes the next time slice of overlapping windows from the rows since the last call.
	// window completes a result from the given number of latest slices. If both are nil, each
	// window is read separately and ends with done.
	slice  func() error
	window func(slices, nodes int) error
}

// windowPass holds consecutive windows that are read in one scan. Their starts and ends are both
// non-decreasing.
//
// The bounds of all windows split time into slices, so that each window is a sequence of whole
// slices. Each stored row belongs to one slice and is merged once.
//
//	windows  [-----------)
//	            [-----------)
//	               [-----------)
//	slices   [--|--|-----|--|--)
type windowPass struct {
	windows     []window.Span
	slices      []window.Span // excludes gaps between windows
	sliceCounts []int         // number of slices in each window
	runs        []window.Run  // the covers of the slices
}

// overlaps reports whether a slice belongs to several windows.
func (p *windowPass) overlaps() bool { return slices.Max(p.sliceCounts) > 1 }

// eachWindow scans the window of each step. Each window is widened to retained buckets, exactly as
// in a query of that window alone. Neighbours that widen to the same span give one result.
func (s *search) eachWindow(row func(bucketSource) error, t resultCollector) error {
	for i := range s.passes {
		p := &s.passes[i]
		if t.window != nil || !p.overlaps() {
			if err := s.readPass(p, row, t); err != nil {
				return err
			}
			continue
		}
		for _, w := range p.windows {
			s.span, s.step = w, 0
			if err := s.eachStep(row, t.done); err != nil {
				return err
			}
		}
	}
	return nil
}

// readPass scans the rows of a pass, slice by slice.
func (s *search) readPass(p *windowPass, row func(bucketSource) error, t resultCollector) error {
	s.runs = p.runs
	scans, err := s.newScans()
	if err != nil {
		return err
	}
	overlaps, next := p.overlaps(), 0
	var recent recentNodes
	for _, slice := range p.slices {
		s.nodeSet.Reset()
		if err := s.readUntil(slice.To, scans, row); err != nil {
			return err
		}
		recent.add(&s.nodeSet)
		if overlaps {
			if err := t.slice(); err != nil {
				return err
			}
		}
		for ; next < len(p.windows) && p.windows[next].To == slice.To; next++ {
			s.resultSpan = p.windows[next]
			nodes := recent.countInLast(p.sliceCounts[next])
			if nodes > 0 {
				s.points++
			}
			if overlaps {
				err = t.window(p.sliceCounts[next], nodes)
			} else {
				err = t.done(nodes)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// planWindows sets s.passes for a query with a range.
func (s *search) planWindows() error {
	windows, err := s.windows()
	if err != nil {
		return err
	}
	for len(windows) > 0 {
		n := 1
		for n < len(windows) && windows[n].From >= windows[n-1].From && windows[n].To >= windows[n-1].To {
			n++
		}
		p := newPass(windows[:n])
		if most := s.db.batching.windowSlices; slices.Max(p.sliceCounts) > most {
			n = max(1, most/2) // each window adds two ends
			p = newPass(windows[:n])
		}
		s.step = 0
		for _, s.span = range p.slices {
			p.runs = s.appendCover(p.runs)
		}
		s.passes, windows = append(s.passes, p), windows[n:]
	}
	return nil
}

// newPass splits windows into time slices.
func newPass(windows []window.Span) windowPass {
	ends := make([]int64, 0, 2*len(windows))
	for _, w := range windows {
		ends = append(ends, w.From, w.To)
	}
	slices.Sort(ends)
	ends = slices.Compact(ends)
	p := windowPass{windows: windows, sliceCounts: make([]int, len(windows))}
	for i, w := range windows {
		first, _ := slices.BinarySearch(ends, w.From)
		last, _ := slices.BinarySearch(ends, w.To)
		p.sliceCounts[i] = last - first
	}
	for i := range len(ends) - 1 {
		for windows[0].To <= ends[i] {
			windows = windows[1:]
		}
		if windows[0].From <= ends[i] {
			p.slices = append(p.slices, window.Span{From: ends[i], To: ends[i+1]})
		}
	}
	return p
}

// windows returns the window of each step, widened to retained buckets.
func (s *search) windows() ([]window.Span, error) {
	if s.windowsQuery != nil {
		return s.windowsQuery.outerWindows(), nil
	}
	step := window.Width(s.query.Step / time.Second)
	if s.covered.Outward(step).Seconds()/int64(step) > maxWindows {
		return nil, limitExceeded("step", window.MaxPoints, "points")
	}
	var list []window.Span
	resolution := s.resolver()
	s.query.Steps(resolution.splitsBucket).Windows(s.covered, s.query.Range, func(w window.Span) bool {
		w = resolution.alignOutward(w)
		if !w.Empty() && (len(list) == 0 || w != list[len(list)-1]) {
			list = append(list, w)
		}
		return len(list) <= window.MaxPoints
	})
	if len(list) > window.MaxPoints {
		return nil, limitExceeded("step", window.MaxPoints, "points")
	}
	return list, nil
}

// nextNodeBatchSize returns how many nodes of the current group to evaluate in the next scan.
func (s *search) nextNodeBatchSize() int {
	most := maxNodesPerScan
	for i := range s.passes {
		most = min(most, rollingNodes, maxHeldSlices/slices.Max(s.passes[i].sliceCounts))
	}
	if s.windowsQuery != nil {
		most = min(most, s.db.batching.partEstimates/(len(s.windowsQuery.stored)*s.query.Estimates()))
	}
	if s.streamer != nil {
		most = s.streamer.nextNodeBatchSize(most, s.group.points*s.query.Estimates())
	}
	return max(1, most)
}

// recentNodes counts the distinct nodes of a sliding window without keeping a set per time slice.
// It records each node under the last slice that contained it, in words of 64 nodes.
type recentNodes struct {
	pages   []*[64][]lastSeen // indexed by word, as in rows.NodeSet; the entries of a word are disjoint
	bySlice []int             // per slice, the number of nodes last seen in it
	first   int               // oldest slice of the window
	count   int               // sum of bySlice from first on
}

// lastSeen holds the nodes of one 64-bit word that were last seen in one time slice.
type lastSeen struct {
	slice int
	nodes uint64
}

// add appends a slice with the nodes of a set.
func (r *recentNodes) add(set *rows.NodeSet) {
	slice := len(r.bySlice)
	r.bySlice = append(r.bySlice, set.Count)
	r.count += set.Count
	for i, word := range set.Words() {
		entries := r.entries(i)
		remaining := (*entries)[:0]
		for _, e := range *entries {
			if e.slice < r.first {
				continue
			}
			again := bits.OnesCount64(e.nodes & word)
			r.bySlice[e.slice] -= again
			r.count -= again
			if e.nodes &^= word; e.nodes != 0 {
				remaining = append(remaining, e)
			}
		}
		*entries = append(remaining, lastSeen{slice, word})
	}
}

// entries returns the lastSeen list for the 64 nodes of a word, allocating its page if needed.
func (r *recentNodes) entries(word uint32) *[]lastSeen {
	if more := int(word/64) + 1 - len(r.pages); more > 0 {
		r.pages = append(r.pages, make([]*[64][]lastSeen, more)...)
	}
	if r.pages[word/64] == nil {
		r.pages[word/64] = new([64][]lastSeen)
	}
	return &r.pages[word/64][word%64]
}

// countInLast returns the number of nodes in the last n slices, and forgets the earlier ones.
func (r *recentNodes) countInLast(n int) int {
	for ; r.first < len(r.bySlice)-n; r.first++ {
		r.count -= r.bySlice[r.first]
	}
	return r.count
}

// maxSlideSteps bounds the buffered slice and window ends, multiplied by the number of pending
// results. Each may take as much memory as a result.
const maxSlideSteps = 1 << 13

// slideStep marks the end of a time slice or of a window in the sequence of scanned rows.
type slideStep struct {
	slices int // number of slices in the window; 0 for the end of a slice
	at     window.Span
	nodes  int
}

// slidingWindow holds the slices of a window that moves forward.
//
// A sketch cannot be subtracted from a merge, so this is a queue made of two stacks. Each of
// the first frontLen entries holds the merge of its slice and the later ones among them. The
// other entries hold their slice alone, and back is their merge. The window is the first
// entry and back. When a slice has to leave back, all entries become front entries. So each
// slice is merged three times, however many windows hold it.
type slidingWindow struct {
	queue        []heldSlice // non-empty slices, oldest first
	frontLen     int
	back         sketch.Sketch // saves the back stack's merge between calls of merger.slide
	slicesAdded  int           // slices so far, empty ones included
	freeSketches []*sketch.Sketch
}

type heldSlice struct {
	number int
	sketch *sketch.Sketch
}

// push appends the slice that acc holds, and empties acc.
func (w *slidingWindow) push(acc, back *sketch.Accumulator, precision int) {
	w.slicesAdded++
	if acc.Count() == 0 {
		return
	}
	s := heldSlice{number: w.slicesAdded - 1}
	if n := len(w.freeSketches); n > 0 {
		s.sketch, w.freeSketches = w.freeSketches[n-1], w.freeSketches[:n-1]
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
	for ; len(w.queue) > 0 && w.queue[0].number < w.slicesAdded-n; w.queue = w.queue[1:] {
		w.freeSketches = append(w.freeSketches, w.queue[0].sketch)
		w.frontLen--
	}
	if w.frontLen < 0 {
		for _, s := range slices.Backward(w.queue) {
			acc.Merge(s.sketch)
			acc.CopyTo(s.sketch)
		}
		w.frontLen = len(w.queue)
		back.Reset(precision)
		return
	}
	if w.frontLen > 0 {
		acc.Merge(w.queue[0].sketch)
	}
	if w.frontLen < len(w.queue) {
		acc.MergeAccumulator(back)
	}
}

// collector returns callbacks that complete the pending results: a single one for all nodes, or one
// per node. Completed results are queued for finish.
func (m *merger) collector(pending []pendingResult) resultCollector {
	step := func(e slideStep) error {
		if m.steps = append(m.steps, e); len(m.steps)*len(pending) < maxSlideSteps {
			return nil
		}
		return m.flush(pending)
	}
	return resultCollector{
		done: func(nodes int) error {
			if len(m.steps) > 0 { // an earlier pass is still buffered, and its results come first
				if err := m.flush(pending); err != nil {
					return err
				}
			}
			for i := range pending {
				if p := &pending[i]; !p.empty() {
					// a scan by node fills no node set, so nodes may be 0
					p.span, p.nodes = m.resultSpan, max(1, nodes)
					m.ready = append(m.ready, *p)
					*p = newPending(p.node)
				}
			}
			return nil
		},
		slice: func() error {
			for i := range pending {
				p := &pending[i]
				p.sliceRows, p.rowList = append(p.sliceRows, p.rowList), noRows
			}
			return step(slideStep{})
		},
		window: func(slices, nodes int) error {
			return step(slideStep{slices: slices, at: m.resultSpan, nodes: max(1, nodes)})
		},
	}
}

// mergeWindows computes the results of the overlapping windows whose rows have all been read. The
// pending results are divided among the cores; if there is only one, the rows of each slice are
// divided instead.
func (m *merger) mergeWindows(pending []pendingResult) error {
	complete := 0
	for _, e := range m.steps {
		if e.slices > 0 {
			complete++
		}
	}
	first := len(m.results)
	if n := first + complete*len(pending); n > cap(m.results) {
		m.results = slices.Grow(m.results, n) // at least double the capacity, because results are costly to copy
	}
	m.results = m.results[:first+complete*len(pending)]
	clear(m.results[first:])
	merge := m.merge
	if len(pending) == 1 {
		// leaves the merge in the first worker, which is the only caller
		merge = func(_ *mergeWorker, p *pendingResult) error { return m.mergeInParallel(p) }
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

// slide advances the window of a pending result through m.steps. It merges the rows of the
// unfinished slice into the partial sketch.
func (m *merger) slide(t *mergeWorker, merge func(*mergeWorker, *pendingResult) error, p *pendingResult, results []window.Result) error {
	precision := m.cluster.Precision
	if t.backAcc == nil {
		t.backAcc = m.db.getAccumulator(precision)
	}
	if p.window == nil {
		p.window = new(slidingWindow)
	}
	w, parts := p.window, p.sliceRows
	t.backAcc.Reset(precision)
	if w.frontLen < len(w.queue) {
		t.backAcc.Merge(&w.back)
	}
	for _, e := range m.steps {
		if e.slices == 0 {
			part := pendingResult{rowList: parts[0], partial: p.partial}
			parts, p.partial = parts[1:], nil
			if err := merge(t, &part); err != nil {
				return err
			}
			w.push(t.acc, t.backAcc, precision)
			continue
		}
		if w.mergeLast(e.slices, t.acc, t.backAcc, precision); t.acc.Count() > 0 {
			if err := m.fillResult(&results[0], t.acc, &pendingResult{node: p.node, span: e.at, nodes: e.nodes}); err != nil {
				return err
			}
			t.acc.Reset(precision)
		}
		results = results[1:]
	}
	t.backAcc.CopyTo(&w.back)
	if p.sliceRows = p.sliceRows[:0]; p.size == 0 {
		return nil
	}
	if err := merge(t, p); err != nil {
		return err
	}
	p.partial = t.acc.Sketch()
	t.acc.Reset(precision)
	return nil
}
