package evaluate

import (
	"iter"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// These limits bound the memory of a pass with results by node. Larger values need fewer scans.
const (
	maxNodesPerStepPass   = 1 << 11
	maxNodesPerWindowPass = 1 << 6
	maxSubwindowSketches  = 1 << 13 // of all nodes together
)

// Scan yields the rows in the spans of a Pass. No row may straddle the end of a span or a step.
type Scan interface {
	// NextStart returns the start of the earliest unread bucket, or false if there is none.
	NextStart() (int64, bool)
	// ReadUntil yields the unread rows that start before a time, as for Sink.Add.
	ReadUntil(end int64, yield func(node int, r Row) error) error
	// Nodes returns the distinct nodes that the last ReadUntil met: their number, and the non-zero
	// words of their bitmap by index.
	Nodes() (int, iter.Seq2[uint32, uint64])
}

// Pass is an immutable description of windows that one scan over time can serve.
type Pass interface {
	// Spans returns the ascending, disjoint spans to scan.
	Spans() []window.Span
	// MaxNodes returns how many nodes of a query by node one scan should read.
	MaxNodes() int
	// Run passes the rows of a scan to a sink, and marks the boundaries between them.
	Run(Scan, Sink) error
}

// stepPass divides a span into steps. It skips those without rows, so the span may be very long.
type stepPass struct {
	span         window.Span
	hasSteps     bool
	steps        window.Steps
	splitsBucket func(int64) bool
}

// StepPass returns the pass for the steps of q in a span, or for the whole span if q has no steps.
// Adjacent steps are joined if their boundary splits a bucket.
func StepPass(q window.Query, span window.Span, splitsBucket func(int64) bool) Pass {
	return &stepPass{span, q.HasSteps(), q.Steps(splitsBucket), splitsBucket}
}

func (p *stepPass) Spans() []window.Span { return []window.Span{p.span} }
func (p *stepPass) MaxNodes() int        { return maxNodesPerStepPass }

func (p *stepPass) Run(scan Scan, sink Sink) error {
	add := sink.Add
	for points := 0; ; points++ {
		start, ok := scan.NextStart()
		if !ok {
			return nil
		}
		if points == window.MaxPoints { // validation cannot check this for a query over all time
			return LimitError("step", window.MaxPoints, "points")
		}
		b := Boundary{Window: p.windowAt(start)}
		if err := scan.ReadUntil(b.Window.To, add); err != nil {
			return err
		}
		b.Nodes, _ = scan.Nodes()
		if err := sink.End(b); err != nil {
			return err
		}
	}
}

// windowAt returns the window that contains a time.
func (p *stepPass) windowAt(t int64) window.Span {
	if !p.hasSteps {
		return p.span
	}
	return JoinSteps(p.steps, p.steps.At(t), p.span, p.splitsBucket)
}

// JoinSteps extends a step by its neighbours in a span, until neither end splits a bucket.
func JoinSteps(steps window.Steps, at, span window.Span, splitsBucket func(int64) bool) window.Span {
	for at.From > span.From && splitsBucket(at.From) {
		at.From = steps.At(at.From - 1).From
	}
	for at.To < span.To && splitsBucket(at.To) {
		at.To = steps.At(at.To).To
	}
	return at.Intersect(span)
}

// windowPass has listed windows whose starts and ends are both non-decreasing.
//
// The bounds of all windows split time into subwindows, so that each window is a sequence of whole
// subwindows. Each row belongs to one subwindow and is decoded once.
//
//	windows     [-----------)
//	               [-----------)
//	                  [-----------)
//	subwindows  [--|--|-----|--|--)
type windowPass struct {
	windows    []window.Span
	subwindows []window.Span // the spans between consecutive window bounds, without the gaps between windows
	lengths    []int         // number of subwindows in each window
	maxLength  int           // 1 if no windows overlap
}

// WindowPasses returns the passes for the listed windows of q. The windows must consist of whole
// buckets, and adjacent ones must differ. No window gets more than maxSubwindows subwindows, each of
// which holds a sketch, typically of 5 KiB.
func WindowPasses(q window.Query, windows []window.Span, maxSubwindows int) (passes []Pass) {
	for len(windows) > 0 {
		n := 1
		for n < len(windows) && windows[n].From >= windows[n-1].From && windows[n].To >= windows[n-1].To {
			if q.Weighs() && windows[n].From < windows[n-1].To {
				break // the subwindows of all nodes would not fit in memory
			}
			n++
		}
		p := newWindowPass(windows[:n])
		if p.maxLength > maxSubwindows {
			n = max(1, maxSubwindows/2) // each window adds at most two subwindows
			p = newWindowPass(windows[:n])
		}
		passes, windows = append(passes, p), windows[n:]
	}
	return passes
}

func newWindowPass(windows []window.Span) *windowPass {
	subwindows, ranges := divideWindows(windows)
	p := &windowPass{windows: windows, subwindows: subwindows, lengths: make([]int, len(windows))}
	for i, r := range ranges {
		p.lengths[i], p.maxLength = r[1]-r[0], max(p.maxLength, r[1]-r[0])
	}
	return p
}

// divideWindows returns the subwindows of non-empty windows, and the half-open range of them in each window.
func divideWindows(windows []window.Span) (subwindows []window.Span, ranges [][2]int) {
	starts, ends := make([]int64, len(windows)), make([]int64, len(windows))
	for i, w := range windows {
		starts[i], ends[i] = w.From, w.To
	}
	slices.Sort(starts)
	slices.Sort(ends)
	subwindows = make([]window.Span, 0, 2*len(windows))
	for from := window.MinTime; len(ends) > 0; {
		to, isInWindow := ends[0], len(starts) < len(ends)
		if len(starts) > 0 && starts[0] < to {
			to, starts = starts[0], starts[1:]
		} else {
			ends = ends[1:]
		}
		if isInWindow && from < to {
			subwindows = append(subwindows, window.Span{From: from, To: to})
		}
		from = to
	}
	ranges = make([][2]int, len(windows))
	first, end := 0, 0
	for i, w := range windows {
		first, end = spanset.Find(subwindows, w.From, first), spanset.Find(subwindows, w.To, end)
		ranges[i] = [2]int{first, end}
	}
	return subwindows, ranges
}

func (p *windowPass) Spans() []window.Span { return p.subwindows }
func (p *windowPass) MaxNodes() int {
	return min(maxNodesPerWindowPass, maxSubwindowSketches/p.maxLength)
}

func (p *windowPass) Run(scan Scan, sink Sink) error {
	var nodes slidingNodeCounter
	add, overlaps, next := sink.Add, p.maxLength > 1, 0
	for _, subwindow := range p.subwindows {
		if err := scan.ReadUntil(subwindow.To, add); err != nil {
			return err
		}

		nodeCount, words := scan.Nodes()
		if overlaps {
			nodes.add(nodeCount, words)
			if err := sink.End(Boundary{}); err != nil {
				return err
			}
		}
		for ; next < len(p.windows) && p.windows[next].To == subwindow.To; next++ {
			b := Boundary{Window: p.windows[next], Nodes: nodeCount}
			if overlaps {
				b.Nodes = nodes.countInLastSubwindows(p.lengths[next])
				b.Subwindows = p.lengths[next]
			}
			if err := sink.End(b); err != nil {
				return err
			}
		}
	}
	return nil
}
