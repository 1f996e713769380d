package storage

import (
	"math/bits"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/accpool"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxSubwindows limits how many subwindows one sliding window is split into; see
	// slidingWindowScan. Each subwindow holds a sketch, typically of 5 KiB. Windows that need more
	// are read in several scans.
	maxSubwindows = 1 << 11

	// These two limits bound the memory of a sliding-window query that returns results by node.
	// maxNodesPerWindowScan limits the nodes in one scan. maxSubwindowSketches limits the sketches
	// held for those nodes. Larger values need fewer scans of the fleet rows.
	maxSubwindowSketches  = 1 << 13
	maxNodesPerWindowScan = 1 << 6
)

// maxExaminedWindows limits the sliding windows of a query before duplicates are removed. It
// exceeds window.MaxPoints, because windows that align to the same buckets give only one result.
const maxExaminedWindows = 10 * window.MaxPoints

// resultCollector holds the callbacks that a scan calls when it reaches the end of a result, window
// or subwindow.
type resultCollector struct {
	// onResultEnd completes a result from the rows read since the last call. Its argument is the
	// number of nodes in the result. The result's span is in queryExecution.resultSpan.
	onResultEnd func(nodes int) error

	// These two callbacks serve overlapping windows. Such windows are cut at every window's start
	// and end, into pieces called subwindows. onSubwindowEnd is called after the last row of each
	// subwindow. onWindowEnd completes a result, and receives the number of subwindows in it.
	//
	// If both are nil, each window is read separately and ends with onResultEnd.
	onSubwindowEnd func() error
	onWindowEnd    func(subwindows, nodes int) error
}

// slidingWindowScan holds consecutive windows that are read in one scan. Their starts and ends are
// both non-decreasing.
//
// The bounds of all windows split time into subwindows, so that each window is a sequence of whole
// subwindows. Each stored row belongs to one subwindow and is merged once.
//
//	windows     [-----------)
//	               [-----------)
//	                  [-----------)
//	subwindows  [--|--|-----|--|--)
type slidingWindowScan struct {
	windows             []window.Span
	subwindows          []window.Span // the spans between consecutive window bounds, without the gaps between windows
	subwindowsPerWindow []int         // number of subwindows that make up each window
	subwindowCovers     []window.Run  // the stored buckets to read for all subwindows, in order
}

// hasOverlappingWindows reports whether a subwindow belongs to several windows.
func (p *slidingWindowScan) hasOverlappingWindows() bool {
	return slices.Max(p.subwindowsPerWindow) > 1
}

// eachWindow scans the sliding window of each step. Each window is widened to whole retained
// buckets, exactly as in a query of that window alone. Consecutive windows that widen to the same
// span give one result.
func (s *queryExecution) eachWindow(row func(bucketRows) error, t resultCollector) error {
	for i := range s.slidingWindowScans {
		p := &s.slidingWindowScans[i]
		if t.onWindowEnd != nil || !p.hasOverlappingWindows() {
			if err := s.runSlidingWindowScan(p, row, t); err != nil {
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

// runSlidingWindowScan reads the rows of all windows in p in one pass over time, and reports the
// ends of windows and subwindows to t.
func (s *queryExecution) runSlidingWindowScan(p *slidingWindowScan, row func(bucketRows) error, t resultCollector) error {
	s.cover = p.subwindowCovers
	scans, err := s.newBucketScans()
	if err != nil {
		return err
	}
	overlaps, next := p.hasOverlappingWindows(), 0
	var recent slidingNodeCounter
	for _, subwindow := range p.subwindows {
		s.nodeSet.Reset()
		if err := s.advanceScansUntil(subwindow.To, scans, row); err != nil {
			return err
		}
		recent.add(&s.nodeSet)
		if overlaps {
			if err := t.onSubwindowEnd(); err != nil {
				return err
			}
		}
		for ; next < len(p.windows) && p.windows[next].To == subwindow.To; next++ {
			s.resultSpan = p.windows[next]
			nodes := recent.countInLastSubwindows(p.subwindowsPerWindow[next])
			if nodes > 0 {
				s.pointCount++
			}
			if overlaps {
				err = t.onWindowEnd(p.subwindowsPerWindow[next], nodes)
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

// planWindows sets s.slidingWindowScans for a query with sliding or explicit windows.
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
		p := newSlidingWindowScan(windows[:n])
		if most := s.db.queryBatching.maxSubwindowsPerWindow; slices.Max(p.subwindowsPerWindow) > most {
			// Scan fewer windows at once. Each window adds at most two subwindows.
			n = max(1, most/2)
			p = newSlidingWindowScan(windows[:n])
		}
		s.step = 0
		for _, s.span = range p.subwindows {
			p.subwindowCovers = s.appendCover(p.subwindowCovers)
		}
		s.slidingWindowScans, windows = append(s.slidingWindowScans, p), windows[n:]
	}
	return nil
}

// newSlidingWindowScan splits windows into subwindows.
func newSlidingWindowScan(windows []window.Span) slidingWindowScan {
	ends := make([]int64, 0, 2*len(windows))
	for _, w := range windows {
		ends = append(ends, w.From, w.To)
	}
	slices.Sort(ends)
	ends = slices.Compact(ends)
	p := slidingWindowScan{windows: windows, subwindowsPerWindow: make([]int, len(windows))}
	for i, w := range windows {
		first, _ := slices.BinarySearch(ends, w.From)
		last, _ := slices.BinarySearch(ends, w.To)
		p.subwindowsPerWindow[i] = last - first
	}
	for i := range len(ends) - 1 {
		for windows[0].To <= ends[i] {
			windows = windows[1:]
		}
		if windows[0].From <= ends[i] {
			p.subwindows = append(p.subwindows, window.Span{From: ends[i], To: ends[i+1]})
		}
	}
	return p
}

// alignedStepWindows returns the window of each step, widened to retained buckets.
func (s *queryExecution) alignedStepWindows() ([]window.Span, error) {
	if s.explicitWindows != nil {
		return s.explicitWindows.bucketAlignedWindows(), nil
	}
	step := window.Width(s.query.Step / time.Second)
	if s.alignedWindow.Outward(step).Seconds()/int64(step) > maxExaminedWindows {
		return nil, limitExceededError("step", window.MaxPoints, "points")
	}
	var list []window.Span
	resolution := s.newFinestTierFinder()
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
	for i := range s.slidingWindowScans {
		most = min(most, maxNodesPerWindowScan, maxSubwindowSketches/slices.Max(s.slidingWindowScans[i].subwindowsPerWindow))
	}
	if s.explicitWindows != nil {
		most = min(most, s.db.queryBatching.maxEstimatesPerResponsePart/(len(s.explicitWindows.storedWindows)*s.query.Estimates()))
	}
	if s.streamer != nil {
		most = s.streamer.nextNodeBatchSize(most, s.currentResultGroup.resultsPerNode*s.query.Estimates())
	}
	return max(1, most)
}

// slidingNodeCounter counts the distinct nodes in a sliding window. It records each node only under
// the latest subwindow that contained it, so it needs no set per subwindow.
type slidingNodeCounter struct {
	// nodesLastSeenPages records the subwindow in which each node was last seen. Every 64
	// consecutive nodes share a list, in which each node appears at most once. The lists are
	// allocated in pages of 64.
	nodesLastSeenPages []*[64][]nodesLastSeenInSubwindow
	// for each subwindow, the number of nodes that appear in it but in no later subwindow
	nodeCountByLastSubwindow []int
	oldestSubwindow          int // index of the first subwindow that is still inside the sliding window
	nodeCount                int // number of distinct nodes in the sliding window
}

// nodesLastSeenInSubwindow is a bit mask over 64 consecutive nodes. It marks the nodes that were
// last seen in the given subwindow.
type nodesLastSeenInSubwindow struct {
	subwindow int
	nodeMask  uint64
}

// add extends the sliding window by a subwindow in which the given nodes have values.
func (r *slidingNodeCounter) add(set *rows.NodeSet) {
	subwindow := len(r.nodeCountByLastSubwindow)
	r.nodeCountByLastSubwindow = append(r.nodeCountByLastSubwindow, set.Count)
	r.nodeCount += set.Count
	for i, word := range set.Words() {
		entries := r.lastSeenList(i)
		remaining := (*entries)[:0]
		for _, e := range *entries {
			if e.subwindow < r.oldestSubwindow {
				continue
			}
			again := bits.OnesCount64(e.nodeMask & word)
			r.nodeCountByLastSubwindow[e.subwindow] -= again
			r.nodeCount -= again
			if e.nodeMask &^= word; e.nodeMask != 0 {
				remaining = append(remaining, e)
			}
		}
		*entries = append(remaining, nodesLastSeenInSubwindow{subwindow, word})
	}
}

// lastSeenList returns the list that records where the nodes 64*word to 64*word+63 were last seen.
// It allocates the list if needed.
func (r *slidingNodeCounter) lastSeenList(word uint32) *[]nodesLastSeenInSubwindow {
	if more := int(word/64) + 1 - len(r.nodesLastSeenPages); more > 0 {
		r.nodesLastSeenPages = append(r.nodesLastSeenPages, make([]*[64][]nodesLastSeenInSubwindow, more)...)
	}
	if r.nodesLastSeenPages[word/64] == nil {
		r.nodesLastSeenPages[word/64] = new([64][]nodesLastSeenInSubwindow)
	}
	return &r.nodesLastSeenPages[word/64][word%64]
}

// countInLastSubwindows returns the number of distinct nodes in the last n subwindows, and discards
// the earlier subwindows.
func (r *slidingNodeCounter) countInLastSubwindows(n int) int {
	for ; r.oldestSubwindow < len(r.nodeCountByLastSubwindow)-n; r.oldestSubwindow++ {
		r.nodeCount -= r.nodeCountByLastSubwindow[r.oldestSubwindow]
	}
	return r.nodeCount
}

// maxBufferedBoundaries limits the memory of a query with overlapping windows. Each buffered window
// boundary may cost one Result for every pending result. The buffer is drained when the product of
// the two counts reaches this limit.
const maxBufferedBoundaries = 1 << 13

// windowBoundary records that the scan has passed the end of a sliding window, or the end of one of
// its subwindows.
type windowBoundary struct {
	subwindowCount int // number of subwindows in the window that ends here; 0 if only a subwindow ends
	windowSpan     window.Span
	nodeCount      int
}

// slidingWindow computes the merged sketch of a window that moves forward in time. It holds one
// sketch per subwindow.
//
// A sketch cannot be subtracted from a merge, so the subwindows form a queue made of two stacks:
//
//   - The front stack is the oldest frontStackLen entries. Each holds the merge of its own
//     subwindow and all newer subwindows of that stack.
//   - The back stack is the other entries. Each holds one subwindow, and the merge of them all
//     is kept separately.
//
// Merging the oldest entry with the back stack's merge gives the whole window. When an entry of the
// back stack must be dropped, all entries first move to the front stack. Each subwindow is thus
// merged three times, however many windows contain it.
type slidingWindow struct {
	queue         []subwindowSketch // non-empty subwindows, oldest first
	frontStackLen int
	// merge of all entries in the back stack, saved between calls of resultMerger.slideWindow
	backStackMerge  sketch.Sketch
	subwindowsAdded int // number of subwindows pushed so far, including empty ones
	freeSketches    []*sketch.Sketch
}

type subwindowSketch struct {
	subwindowNumber int
	sketch          *sketch.Sketch
}

// push appends a subwindow to the queue. It takes the subwindow's values from acc, and empties acc.
// It also adds them to the second accumulator, which holds the merge of the back stack.
func (w *slidingWindow) push(acc, back *sketch.Accumulator, precision int) {
	w.subwindowsAdded++
	if acc.Count() == 0 {
		return
	}
	s := subwindowSketch{subwindowNumber: w.subwindowsAdded - 1}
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

// mergeLastSubwindows drops all but the last n subwindows, and merges the remaining ones into acc,
// which must be empty.
func (w *slidingWindow) mergeLastSubwindows(n int, acc, back *sketch.Accumulator, precision int) {
	for ; len(w.queue) > 0 && w.queue[0].subwindowNumber < w.subwindowsAdded-n; w.queue = w.queue[1:] {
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
	step := func(e windowBoundary) error {
		if m.passedWindowBoundaries = append(m.passedWindowBoundaries, e); len(m.passedWindowBoundaries)*len(pending) < maxBufferedBoundaries {
			return nil
		}
		return m.drainBuffer(pending)
	}
	return resultCollector{
		onResultEnd: func(nodes int) error {
			// Results must stay in order, so first finish any overlapping windows of an earlier
			// scan.
			if len(m.passedWindowBoundaries) > 0 {
				if err := m.drainBuffer(pending); err != nil {
					return err
				}
			}
			for i := range pending {
				if p := &pending[i]; !p.empty() {
					// A scan by node passes a node count of 0, although each of its results has one
					// node.
					p.span, p.nodeCount = m.resultSpan, max(1, nodes)
					m.readyResults = append(m.readyResults, *p)
					*p = newPendingResult(p.nodeID)
				}
			}
			return nil
		},
		onSubwindowEnd: func() error {
			for i := range pending {
				p := &pending[i]
				p.rowsBySubwindow, p.rowList = append(p.rowsBySubwindow, p.rowList), emptyRowList
			}
			return step(windowBoundary{})
		},
		onWindowEnd: func(subwindows, nodes int) error {
			return step(windowBoundary{subwindowCount: subwindows, windowSpan: m.resultSpan, nodeCount: max(1, nodes)})
		},
	}
}

// mergeWindows computes the results of the overlapping windows whose rows have all been read. Each
// core takes some of the pending results. If only one result is pending, the cores share its rows
// instead.
func (m *resultMerger) mergeWindows(pending []pendingResult) error {
	complete := 0
	for _, e := range m.passedWindowBoundaries {
		if e.subwindowCount > 0 {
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
		// Spread the rows of the only result over all workers. The merge ends up in the first
		// worker, which is also the one that parallelFor passes to slideWindow.
		merge = func(_ *mergeWorker, p *pendingResult) error { return m.mergeInParallel(p) }
	}
	err := m.parallelFor(len(pending), len(m.rows), func(t *mergeWorker, i int) error {
		return m.slideWindow(t, merge, &pending[i], m.results[first+i*complete:][:complete])
	})
	m.passedWindowBoundaries, m.rows = m.passedWindowBoundaries[:0], m.rows[:0]
	m.dropEmptyResults(first)
	if len(m.results)*m.query.Estimates() > maxEstimates {
		return limitExceededError("nodes", maxEstimates, "estimates")
	}
	return err
}

// slideWindow computes the results of the windows that have ended, for one node or for all nodes
// merged. It advances p's sliding window through m.passedWindowBoundaries. Rows after the last
// boundary are kept for the next call, in p.sketchOfEarlierRows.
func (m *resultMerger) slideWindow(t *mergeWorker, merge func(*mergeWorker, *pendingResult) error, p *pendingResult, results []window.Result) error {
	precision := m.cluster.Precision
	if t.backStackAccumulator == nil {
		t.backStackAccumulator = accpool.Get(precision)
	}
	if p.slidingWindow == nil {
		p.slidingWindow = new(slidingWindow)
	}
	w, parts := p.slidingWindow, p.rowsBySubwindow
	t.backStackAccumulator.Reset(precision)
	if w.frontStackLen < len(w.queue) {
		t.backStackAccumulator.Merge(&w.backStackMerge)
	}
	for _, e := range m.passedWindowBoundaries {
		if e.subwindowCount == 0 {
			part := pendingResult{rowList: parts[0], sketchOfEarlierRows: p.sketchOfEarlierRows}
			parts, p.sketchOfEarlierRows = parts[1:], nil
			if err := merge(t, &part); err != nil {
				return err
			}
			w.push(t.acc, t.backStackAccumulator, precision)
			continue
		}
		if w.mergeLastSubwindows(e.subwindowCount, t.acc, t.backStackAccumulator, precision); t.acc.Count() > 0 {
			if err := m.fillResult(&results[0], t.acc, &pendingResult{nodeID: p.nodeID, span: e.windowSpan, nodeCount: e.nodeCount}); err != nil {
				return err
			}
			t.acc.Reset(precision)
		}
		results = results[1:]
	}
	t.backStackAccumulator.CopyTo(&w.backStackMerge)
	if p.rowsBySubwindow = p.rowsBySubwindow[:0]; p.rowCount == 0 {
		return nil
	}
	if err := merge(t, p); err != nil {
		return err
	}
	p.sketchOfEarlierRows = t.acc.Sketch()
	t.acc.Reset(precision)
	return nil
}
