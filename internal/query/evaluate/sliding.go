package evaluate

import (
	"iter"
	"math/bits"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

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
	unmerged      []part            // subwindows that have ended, but are not in the queue yet
	queue         []subwindowSketch // non-empty subwindows, oldest first
	frontStackLen int
	// merge of all entries in the back stack, saved between calls of slideSeries
	backStackMerge  sketch.Sketch
	subwindowsAdded int // number of subwindows pushed so far, including empty ones
	freeSketches    []subwindowSketch

	// declareGrowth receives each increase in the memory of the sketches. A merge in the front stack may be far
	// larger than the rows of its subwindow.
	declareGrowth func(bytes int) error
}

type subwindowSketch struct {
	subwindowNumber int
	sketch          *sketch.Sketch
	sizeBytes       int // the most that the sketch has had, since it keeps its capacity
}

// store copies acc to an entry.
func (w *slidingWindow) store(s *subwindowSketch, acc *sketch.Accumulator) error {
	acc.CopyTo(s.sketch)

	growth := sizeOf(s.sketch) - s.sizeBytes
	if growth <= 0 {
		return nil
	}
	s.sizeBytes += growth
	return w.declareGrowth(growth)
}

// push appends a subwindow to the queue. It takes the subwindow's values from acc, and empties acc.
// It also adds them to the second accumulator, which holds the merge of the back stack.
func (w *slidingWindow) push(acc, back *sketch.Accumulator, precision int) error {
	w.subwindowsAdded++
	if acc.Count() == 0 {
		return nil
	}

	var s subwindowSketch
	if n := len(w.freeSketches); n > 0 {
		s, w.freeSketches = w.freeSketches[n-1], w.freeSketches[:n-1]
	} else {
		s.sketch = new(sketch.Sketch)
	}
	s.subwindowNumber = w.subwindowsAdded - 1
	err := w.store(&s, acc)

	w.queue = append(w.queue, s)
	back.MergeAccumulator(acc)
	acc.Reset(precision)
	return err
}

// mergeLastSubwindows drops all but the last n subwindows, and merges the remaining ones into acc,
// which must be empty.
func (w *slidingWindow) mergeLastSubwindows(n int, acc, back *sketch.Accumulator, precision int) error {
	for ; len(w.queue) > 0 && w.queue[0].subwindowNumber < w.subwindowsAdded-n; w.queue = w.queue[1:] {
		w.freeSketches = append(w.freeSketches, w.queue[0])
		w.frontStackLen--
	}
	if w.frontStackLen < 0 {
		for i, s := range slices.Backward(w.queue) {
			acc.Merge(s.sketch)
			if err := w.store(&w.queue[i], acc); err != nil {
				return err
			}
		}
		w.frontStackLen = len(w.queue)
		back.Reset(precision)
		return nil
	}
	if w.frontStackLen > 0 {
		acc.Merge(w.queue[0].sketch)
	}
	if w.frontStackLen < len(w.queue) {
		acc.MergeAccumulator(back)
	}
	return nil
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

// add extends the sliding window by a subwindow with the nodes that Scan.Nodes has returned.
func (r *slidingNodeCounter) add(count int, words iter.Seq2[uint32, uint64]) {
	subwindow := len(r.nodeCountByLastSubwindow)
	r.nodeCountByLastSubwindow = append(r.nodeCountByLastSubwindow, count)
	r.nodeCount += count
	for i, word := range words {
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
