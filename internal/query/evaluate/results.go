package evaluate

import (
	"cmp"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxBufferedBoundaries limits the memory of a query with overlapping windows. Each buffered
// boundary may cost one Result for every series. The buffer is drained when the product of the two
// counts reaches this limit.
const maxBufferedBoundaries = 1 << 13

// windowResults is the Evaluation that gives one result per series and window. A series is one
// node, or all nodes merged. It defers merging until the buffer is full, so that the cores can
// share the work of many small windows.
type windowResults struct {
	*Evaluator
	labels      []window.Label
	nodes       []string // of each series
	maxRows     int      // size of the buffer
	firstResult int      // index among all results
	missing     *window.Completeness

	open []part // for each series or part of the week, the rows since the last boundary

	// Windows without subwindows that have ended since the last drain.
	ended     []part
	endedKeys []resultKey

	// Overlapping windows: the boundaries since the last drain, and the state of each series.
	boundaries   []Boundary
	sliding      []slidingWindow
	slidingBytes atomic.Int64 // of their sketches
}

type resultKey struct {
	series int
	Boundary
}

func newWindowResults(e *Evaluator, labels []window.Label, nodes []string) *windowResults {
	r := &windowResults{Evaluator: e, labels: labels, nodes: nodes, maxRows: e.merger.batching.NodeRows, firstResult: e.Count()}
	if !e.query.ByNode {
		r.nodes, r.maxRows = []string{window.AllNodes}, e.merger.batching.MergedRows
	}
	r.open = make([]part, len(r.nodes))
	if e.query.ByWeekPart() {
		r.open = make([]part, numWeekParts)
	}
	return r
}

// Add implements Sink.
func (r *windowResults) Add(node int, row Row) error {
	if len(r.open) == 1 {
		node = 0
	}
	if n, err := r.merger.add(&r.open[node], row); err != nil || n < r.maxRows {
		return err
	}
	return r.drain()
}

// End implements Sink.
func (r *windowResults) End(b Boundary) error {
	if b.endsSubwindow() || b.Subwindows > 0 {
		return r.endOverlapping(b)
	}
	// Results must stay in order, so first finish the overlapping windows of an earlier pass.
	if err := r.slideWindows(); err != nil {
		return err
	}

	open := r.open[b.WeekPart:] // a query with parts of the week has one series
	for i := range r.nodes {
		if open[i].hasValues() {
			r.ended, r.endedKeys = append(r.ended, open[i]), append(r.endedKeys, resultKey{i, b})
			open[i] = part{}
		}
	}
	return nil
}

func (r *windowResults) endOverlapping(b Boundary) error {
	// Likewise, first finish the plain windows of an earlier pass.
	if err := r.mergeEndedWindows(); err != nil {
		return err
	}
	if r.sliding == nil {
		r.sliding = slices.Repeat([]slidingWindow{{declareGrowth: r.declareSlidingGrowth}}, len(r.open))
	}
	if b.endsSubwindow() {
		for i, p := range r.open {
			r.sliding[i].unmerged = append(r.sliding[i].unmerged, p)
		}
		clear(r.open)
	}
	if r.boundaries = append(r.boundaries, b); len(r.boundaries)*len(r.open) < maxBufferedBoundaries {
		return nil
	}
	return r.drain()
}

func (r *windowResults) declareSlidingGrowth(bytes int) error {
	return r.merger.memory.Need(querymem.Sketches, 1, int(r.slidingBytes.Add(int64(bytes))))
}

// Finish implements Evaluation.
func (r *windowResults) Finish(missing *window.Completeness) error {
	r.missing = missing
	err := r.drain()
	if err == nil && len(r.nodes) > 1 {
		sortByNode(slices.AppendSeq(make([]*window.Result, 0, r.Count()-r.firstResult), r.Each(r.firstResult)))
	}
	return err
}

// drain computes the results of the windows that have ended, and empties the buffer.
func (r *windowResults) drain() error {
	if err := cmp.Or(r.mergeEndedWindows(), r.slideWindows()); err != nil {
		return err
	}
	return r.merger.emptyBuffer(r.open)
}

// mergeEndedWindows computes the results of r.ended.
func (r *windowResults) mergeEndedWindows() error {
	parts, keys := r.ended, r.endedKeys
	if err := r.checkRoomFor(len(parts), "nodes"); err != nil || len(parts) == 0 {
		return err
	}
	r.ended, r.endedKeys = parts[:0], keys[:0]
	return r.appendResults(len(parts), func(results []window.Result) error {
		return r.merger.mergeEach(parts, (*part).hasValues, func(i int, acc *sketch.Accumulator) error {
			return r.fillResult(&results[i], keys[i], acc)
		})
	})
}

// slideWindows computes the results of the windows in r.boundaries. Each core takes some of the
// series.
func (r *windowResults) slideWindows() error {
	if len(r.boundaries) == 0 {
		return nil
	}
	m, windows := r.merger, len(r.boundaries)-len(r.sliding[0].unmerged)
	err := r.appendResults(windows*len(r.sliding), func(results []window.Result) error {
		return m.parallelFor(len(r.sliding), m.workersFor(len(m.rows)), func(w *worker, series int) error {
			return r.slideSeries(w, series, results[series*windows:])
		})
	})
	r.boundaries = r.boundaries[:0]
	return cmp.Or(r.checkRoomFor(0, "nodes"), err)
}

// slideSeries advances the window of one series through r.boundaries, and fills a result for each
// window. If it is the only series, the cores share its rows.
func (r *windowResults) slideSeries(w *worker, series int, results []window.Result) error {
	precision, s := r.merger.precision, &r.sliding[series]
	back := GetAccumulator(precision)
	defer PutAccumulator(back)
	if s.frontStackLen < len(s.queue) {
		back.Merge(&s.backStackMerge)
	}
	parts := s.unmerged
	for _, b := range r.boundaries {
		if b.endsSubwindow() {
			if err := r.merger.merge(w, &parts[0], len(r.sliding) == 1); err != nil {
				return err
			}
			if err := s.push(w.acc, back, precision); err != nil {
				return err
			}
			parts = parts[1:]
			continue
		}
		if err := s.mergeLastSubwindows(b.Subwindows, w.acc, back, precision); err != nil {
			return err
		}
		if w.acc.Count() > 0 {
			if err := r.fillResult(&results[0], resultKey{series, b}, w.acc); err != nil {
				return err
			}
			w.acc.Reset(precision)
		}
		results = results[1:]
	}
	back.CopyTo(&s.backStackMerge)
	s.unmerged = s.unmerged[:0]
	return nil
}

// appendResults passes n new results to fill, and keeps those that get values.
func (r *windowResults) appendResults(n int, fill func([]window.Result) error) error {
	if err := r.growResults(n); err != nil {
		return err
	}

	first := len(r.Results)
	added := r.Results[first : first+n]
	clear(added)
	err := fill(added)
	added = slices.DeleteFunc(added, func(result window.Result) bool { return result.Count == 0 })
	r.Results = r.Results[:first+len(added)]
	return err
}

// fillResult computes a result from its merged sketch.
func (r *windowResults) fillResult(result *window.Result, key resultKey, acc *sketch.Accumulator) error {
	// Statistics are slow to compute, so check for cancellation first.
	if len(r.query.Stats) > 0 {
		if err := r.merger.source.Aborted(); err != nil {
			return err
		}
	}
	result.Labels, result.Node, result.Span, result.Nodes = r.labels, r.nodes[key.series], key.Window, key.Nodes
	result.WeekPart = key.WeekPart
	if r.query.ByNode {
		result.Nodes = 1
	}
	if err := r.describeOrExport(result, acc); err != nil {
		return err
	}
	if r.numbers != nil && r.partials == nil && !r.merger.countsOnly {
		r.openBuckets.add(result.Node, acc)
	}
	if r.missing != nil {
		r.missing.Bound(acc)
	}
	return nil
}

// sortByNode sorts results stably by node. A Result is costly to copy, so it first computes the
// order, and then moves each result only once.
func sortByNode(results []*window.Result) {
	source := make([]int, len(results)) // source[i] is the current index of the result that belongs at i
	for i := range source {
		source[i] = i
	}
	slices.SortFunc(source, func(a, b int) int { return cmp.Or(strings.Compare(results[a].Node, results[b].Node), a-b) })
	for first := range source {
		if source[first] == first {
			continue
		}
		at, held := first, *results[first]
		for source[at] != first {
			*results[at] = *results[source[at]]
			at, source[at] = source[at], at
		}
		*results[at], source[at] = held, at
	}
}
