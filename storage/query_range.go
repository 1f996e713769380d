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
	// maxWindowSlices limits the number of time slices into which one sliding window is split; see
	// windowPass. Each slice holds a sketch, typically of 5 KiB. Windows with more slices are read
	// in several passes.
	maxWindowSlices = 1 << 11

	// For sliding windows by node, maxSliceSketches limits the per-slice sketches of all nodes that
	// are evaluated together, and maxNodesPerWindowScan limits the number of these nodes. Larger
	// values need fewer passes over the fleet rows.
	maxSliceSketches      = 1 << 13
	maxNodesPerWindowScan = 1 << 6
)

// maxExaminedWindows limits the windows that a query examines. It exceeds window.MaxPoints, because
// windows that widen to the same buckets give one point.
const maxExaminedWindows = 10 * window.MaxPoints

// resultCollector holds the callbacks that assign scanned rows to results and time slices.
type resultCollector struct {
	// onResultEnd completes a result from the rows since the last call. nodes is its number of
	// nodes, and its span is queryExecution.resultSpan.
	onResultEnd func(nodes int) error

	// onSliceEnd completes the next time slice of overlapping windows from the rows since the last
	// call. onWindowEnd completes a result from the given number of latest slices. If both are nil,
	// each window is read separately and ends with onResultEnd.
	onSliceEnd  func() error
	onWindowEnd func(slices, nodes int) error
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
	windows         []window.Span
	timeSlices      []window.Span // the spans between consecutive window bounds, without the gaps between windows
	slicesPerWindow []int         // number of slices in each window
	sliceCovers     []window.Run  // the stored buckets that make up the time slices
}

// hasOverlappingWindows reports whether a time slice belongs to several windows.
func (p *windowPass) hasOverlappingWindows() bool { return slices.Max(p.slicesPerWindow) > 1 }

// eachWindow scans the window of each step. Each window is widened to retained buckets, exactly as
// in a query of that window alone. Neighbours that widen to the same span give one result.
func (s *queryExecution) eachWindow(row func(bucketRows) error, t resultCollector) error {
	for i := range s.windowPasses {
		p := &s.windowPasses[i]
		if t.onWindowEnd != nil || !p.hasOverlappingWindows() {
			if err := s.readWindowPass(p, row, t); err != nil {
				return err
			}
			continue
		}
		for _, w := range p.windows {
			s.span, s.step = w, 0
			if err := s.eachStep(row, t.onResultEnd); err != nil {
				return err
			}
		}
	}
	return nil
}

// readWindowPass scans the rows of a pass's windows, one time slice after another.
func (s *queryExecution) readWindowPass(p *windowPass, row func(bucketRows) error, t resultCollector) error {
	s.cover = p.sliceCovers
	scans, err := s.newBucketScans()
	if err != nil {
		return err
	}
	overlaps, next := p.hasOverlappingWindows(), 0
	var recent slidingNodeCounter
	for _, slice := range p.timeSlices {
		s.nodeSet.Reset()
		if err := s.advanceScansUntil(slice.To, scans, row); err != nil {
			return err
		}
		recent.add(&s.nodeSet)
		if overlaps {
			if err := t.onSliceEnd(); err != nil {
				return err
			}
		}
		for ; next < len(p.windows) && p.windows[next].To == slice.To; next++ {
			s.resultSpan = p.windows[next]
			nodes := recent.countInLastSlices(p.slicesPerWindow[next])
			if nodes > 0 {
				s.pointCount++
			}
			if overlaps {
				err = t.onWindowEnd(p.slicesPerWindow[next], nodes)
			} else {
				err = t.onResultEnd(nodes)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// planWindows sets s.windowPasses for a query with sliding or explicit windows.
func (s *queryExecution) planWindows() error {
	windows, err := s.alignedStepWindows()
	if err != nil {
		return err
	}
	for len(windows) > 0 {
		n := 1
		for n < len(windows) && windows[n].From >= windows[n-1].From && windows[n].To >= windows[n-1].To {
			n++
		}
		p := newWindowPass(windows[:n])
		if most := s.db.queryBatching.maxSlicesPerWindow; slices.Max(p.slicesPerWindow) > most {
			n = max(1, most/2) // each window has two bounds, so it adds at most two slices
			p = newWindowPass(windows[:n])
		}
		s.step = 0
		for _, s.span = range p.timeSlices {
			p.sliceCovers = s.appendCover(p.sliceCovers)
		}
		s.windowPasses, windows = append(s.windowPasses, p), windows[n:]
	}
	return nil
}

// newWindowPass splits windows into time slices.
func newWindowPass(windows []window.Span) windowPass {
	ends := make([]int64, 0, 2*len(windows))
	for _, w := range windows {
		ends = append(ends, w.From, w.To)
	}
	slices.Sort(ends)
	ends = slices.Compact(ends)
	p := windowPass{windows: windows, slicesPerWindow: make([]int, len(windows))}
	for i, w := range windows {
		first, _ := slices.BinarySearch(ends, w.From)
		last, _ := slices.BinarySearch(ends, w.To)
		p.slicesPerWindow[i] = last - first
	}
	for i := range len(ends) - 1 {
		for windows[0].To <= ends[i] {
			windows = windows[1:]
		}
		if windows[0].From <= ends[i] {
			p.timeSlices = append(p.timeSlices, window.Span{From: ends[i], To: ends[i+1]})
		}
	}
	return p
}

// alignedStepWindows returns the window of each step, widened to retained buckets.
func (s *queryExecution) alignedStepWindows() ([]window.Span, error) {
	if s.windowsQuery != nil {
		return s.windowsQuery.outerWindows(), nil
	}
	step := window.Width(s.query.Step / time.Second)
	if s.alignedWindow.Outward(step).Seconds()/int64(step) > maxExaminedWindows {
		return nil, limitExceededError("step", window.MaxPoints, "points")
	}
	var list []window.Span
	resolution := s.newTierResolver()
	s.query.Steps(resolution.splitsBucket).Windows(s.alignedWindow, s.query.Range, func(w window.Span) bool {
		w = resolution.alignOutward(w)
		if !w.Empty() && (len(list) == 0 || w != list[len(list)-1]) {
			list = append(list, w)
		}
		return len(list) <= window.MaxPoints
	})
	if len(list) > window.MaxPoints {
		return nil, limitExceededError("step", window.MaxPoints, "points")
	}
	return list, nil
}

// nextNodeBatchSize returns how many nodes of the current group to evaluate in the next scan.
func (s *queryExecution) nextNodeBatchSize() int {
	most := maxNodesPerScan
	for i := range s.windowPasses {
		most = min(most, maxNodesPerWindowScan, maxSliceSketches/slices.Max(s.windowPasses[i].slicesPerWindow))
	}
	if s.windowsQuery != nil {
		most = min(most, s.db.queryBatching.maxEstimatesPerPart/(len(s.windowsQuery.storedWindows)*s.query.Estimates()))
	}
	if s.streamer != nil {
		most = s.streamer.nextNodeBatchSize(most, s.currentGroup.resultsPerNode*s.query.Estimates())
	}
	return max(1, most)
}

// slidingNodeCounter counts the distinct nodes of a sliding window without keeping a set per time
// slice. It records each node under the last slice that contained it, in words of 64 nodes.
type slidingNodeCounter struct {
	// pages of 64 words of 64 nodes; a node is in at most one entry of its word
	lastSeenPages        []*[64][]lastSeenNodes
	nodeCountByLastSlice []int // per time slice, the number of nodes last seen in it
	oldestSlice          int   // number of the oldest time slice in the window
	nodeCount            int   // sum of nodeCountByLastSlice from oldestSlice on
}

// lastSeenNodes holds the nodes of one 64-bit word that were last seen in one time slice.
type lastSeenNodes struct {
	timeSlice int
	nodeMask  uint64
}

// add appends a time slice that contains the given nodes.
func (r *slidingNodeCounter) add(set *rows.NodeSet) {
	slice := len(r.nodeCountByLastSlice)
	r.nodeCountByLastSlice = append(r.nodeCountByLastSlice, set.Count)
	r.nodeCount += set.Count
	for i, word := range set.Words() {
		entries := r.lastSeenOfWord(i)
		remaining := (*entries)[:0]
		for _, e := range *entries {
			if e.timeSlice < r.oldestSlice {
				continue
			}
			again := bits.OnesCount64(e.nodeMask & word)
			r.nodeCountByLastSlice[e.timeSlice] -= again
			r.nodeCount -= again
			if e.nodeMask &^= word; e.nodeMask != 0 {
				remaining = append(remaining, e)
			}
		}
		*entries = append(remaining, lastSeenNodes{slice, word})
	}
}

// lastSeenOfWord returns the lastSeenNodes list for the 64 nodes of a word, allocating its page if
// needed.
func (r *slidingNodeCounter) lastSeenOfWord(word uint32) *[]lastSeenNodes {
	if more := int(word/64) + 1 - len(r.lastSeenPages); more > 0 {
		r.lastSeenPages = append(r.lastSeenPages, make([]*[64][]lastSeenNodes, more)...)
	}
	if r.lastSeenPages[word/64] == nil {
		r.lastSeenPages[word/64] = new([64][]lastSeenNodes)
	}
	return &r.lastSeenPages[word/64][word%64]
}

// countInLastSlices returns the number of distinct nodes in the last n time slices, and discards
// the earlier slices.
func (r *slidingNodeCounter) countInLastSlices(n int) int {
	for ; r.oldestSlice < len(r.nodeCountByLastSlice)-n; r.oldestSlice++ {
		r.nodeCount -= r.nodeCountByLastSlice[r.oldestSlice]
	}
	return r.nodeCount
}

// maxBufferedBoundaries limits the number of buffered ends of time slices and windows, multiplied
// by the number of pending results. Each may take as much memory as a result.
const maxBufferedBoundaries = 1 << 13

// sliceOrWindowEnd marks the end of a time slice or of a window in the sequence of scanned rows.
type sliceOrWindowEnd struct {
	windowSliceCount int // number of time slices in the window; 0 marks the end of a slice
	windowSpan       window.Span
	nodeCount        int
}

// slidingWindow holds the sketches of the time slices in a window that moves forward.
//
// A sketch cannot be subtracted from a merge, so this is a queue made of two stacks. The first
// frontStackLen entries are the front stack: each holds the merge of its slice and all later slices
// of that stack. The other entries are the back stack: each holds one slice, and their merge is
// kept separately. The window is the merge of the first entry and the back stack. When a slice has
// to leave the back stack, all entries move to the front stack. Each slice is thus merged three
// times, however many windows contain it.
type slidingWindow struct {
	queue          []sliceSketch // non-empty time slices, oldest first
	frontStackLen  int
	backStackMerge sketch.Sketch // saves the back stack's merge between calls of resultMerger.slideWindow
	slicesAdded    int           // number of time slices so far, including empty ones
	freeSketches   []*sketch.Sketch
}

type sliceSketch struct {
	sliceNumber int
	sketch      *sketch.Sketch
}

// push appends the time slice whose merge is in acc, adds it to back, and empties acc.
func (w *slidingWindow) push(acc, back *sketch.Accumulator, precision int) {
	w.slicesAdded++
	if acc.Count() == 0 {
		return
	}
	s := sliceSketch{sliceNumber: w.slicesAdded - 1}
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

// mergeLastSlices drops all but the last n time slices, and merges the remaining ones into acc,
// which must be empty.
func (w *slidingWindow) mergeLastSlices(n int, acc, back *sketch.Accumulator, precision int) {
	for ; len(w.queue) > 0 && w.queue[0].sliceNumber < w.slicesAdded-n; w.queue = w.queue[1:] {
		w.freeSketches = append(w.freeSketches, w.queue[0].sketch)
		w.frontStackLen--
	}
	if w.frontStackLen < 0 {
		for _, s := range slices.Backward(w.queue) {
			acc.Merge(s.sketch)
			acc.CopyTo(s.sketch)
		}
		w.frontStackLen = len(w.queue)
		back.Reset(precision)
		return
	}
	if w.frontStackLen > 0 {
		acc.Merge(w.queue[0].sketch)
	}
	if w.frontStackLen < len(w.queue) {
		acc.MergeAccumulator(back)
	}
}

// newResultCollector returns callbacks that complete the pending results: a single result for all
// nodes, or one per node. Completed results are queued in m.readyResults.
func (m *resultMerger) newResultCollector(pending []pendingResult) resultCollector {
	step := func(e sliceOrWindowEnd) error {
		if m.sliceAndWindowEnds = append(m.sliceAndWindowEnds, e); len(m.sliceAndWindowEnds)*len(pending) < maxBufferedBoundaries {
			return nil
		}
		return m.drainBuffer(pending)
	}
	return resultCollector{
		onResultEnd: func(nodes int) error {
			if len(m.sliceAndWindowEnds) > 0 { // an earlier pass is still buffered, and its results come first
				if err := m.drainBuffer(pending); err != nil {
					return err
				}
			}
			for i := range pending {
				if p := &pending[i]; !p.empty() {
					// a scan by node fills no node set, so nodes may be 0
					p.span, p.nodeCount = m.resultSpan, max(1, nodes)
					m.readyResults = append(m.readyResults, *p)
					*p = newPendingResult(p.nodeID)
				}
			}
			return nil
		},
		onSliceEnd: func() error {
			for i := range pending {
				p := &pending[i]
				p.rowsByTimeSlice, p.rowList = append(p.rowsByTimeSlice, p.rowList), emptyRowList
			}
			return step(sliceOrWindowEnd{})
		},
		onWindowEnd: func(slices, nodes int) error {
			return step(sliceOrWindowEnd{windowSliceCount: slices, windowSpan: m.resultSpan, nodeCount: max(1, nodes)})
		},
	}
}

// mergeWindows computes the results of the overlapping windows whose rows have all been read. The
// pending results are divided among the cores; if there is only one, the rows of each slice are
// divided instead.
func (m *resultMerger) mergeWindows(pending []pendingResult) error {
	complete := 0
	for _, e := range m.sliceAndWindowEnds {
		if e.windowSliceCount > 0 {
			complete++
		}
	}
	first := len(m.results)
	if n := first + complete*len(pending); n > cap(m.results) {
		m.results = slices.Grow(m.results, n) // at least double the capacity, because results are costly to copy
	}
	m.results = m.results[:first+complete*len(pending)]
	clear(m.results[first:])
	merge := m.mergePending
	if len(pending) == 1 {
		// mergeInParallel leaves the merge in the first worker, which is the only one that runs
		// here.
		merge = func(_ *mergeWorker, p *pendingResult) error { return m.mergeInParallel(p) }
	}
	err := m.parallelFor(len(pending), len(m.rows), func(t *mergeWorker, i int) error {
		return m.slideWindow(t, merge, &pending[i], m.results[first+i*complete:][:complete])
	})
	m.sliceAndWindowEnds, m.rows = m.sliceAndWindowEnds[:0], m.rows[:0]
	m.dropEmptyResults(first)
	if len(m.results)*m.query.Estimates() > maxEstimates {
		return limitExceededError("nodes", maxEstimates, "estimates")
	}
	return err
}

// slideWindow moves the window of a pending result over the buffered boundaries in
// m.sliceAndWindowEnds, and stores one result per window. It merges the rows of the unfinished time
// slice into the partial sketch.
func (m *resultMerger) slideWindow(t *mergeWorker, merge func(*mergeWorker, *pendingResult) error, p *pendingResult, results []window.Result) error {
	precision := m.cluster.Precision
	if t.backStackAccumulator == nil {
		t.backStackAccumulator = m.db.getAccumulator(precision)
	}
	if p.slidingWindow == nil {
		p.slidingWindow = new(slidingWindow)
	}
	w, parts := p.slidingWindow, p.rowsByTimeSlice
	t.backStackAccumulator.Reset(precision)
	if w.frontStackLen < len(w.queue) {
		t.backStackAccumulator.Merge(&w.backStackMerge)
	}
	for _, e := range m.sliceAndWindowEnds {
		if e.windowSliceCount == 0 {
			part := pendingResult{rowList: parts[0], partialMerge: p.partialMerge}
			parts, p.partialMerge = parts[1:], nil
			if err := merge(t, &part); err != nil {
				return err
			}
			w.push(t.acc, t.backStackAccumulator, precision)
			continue
		}
		if w.mergeLastSlices(e.windowSliceCount, t.acc, t.backStackAccumulator, precision); t.acc.Count() > 0 {
			if err := m.fillResult(&results[0], t.acc, &pendingResult{nodeID: p.nodeID, span: e.windowSpan, nodeCount: e.nodeCount}); err != nil {
				return err
			}
			t.acc.Reset(precision)
		}
		results = results[1:]
	}
	t.backStackAccumulator.CopyTo(&w.backStackMerge)
	if p.rowsByTimeSlice = p.rowsByTimeSlice[:0]; p.rowCount == 0 {
		return nil
	}
	if err := merge(t, p); err != nil {
		return err
	}
	p.partialMerge = t.acc.Sketch()
	t.acc.Reset(precision)
	return nil
}
