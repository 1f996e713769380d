package evaluate

import (
	"cmp"
	"slices"
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Partial holds the merged values of one result, for a process that merges them with further values.
// A query that weights nodes has one Partial for each node and window.
type Partial struct {
	Labels []window.Label
	Node   string
	Span   window.Span
	Count  uint64
	Nodes  int
	Sketch []byte // in the standard encoding; nil if only counts are needed

	WeekPart window.WeekPart
}

// ComparePartials returns the order of the partials of q: by labels, by node and by time. If q weights
// nodes, time precedes the node, so that the partials of one result are adjacent.
func ComparePartials(q window.Query) func(a, b Partial) int {
	weighs := q.Weighs()
	return func(a, b Partial) int {
		byNode, byTime := strings.Compare(a.Node, b.Node), cmp.Or(cmp.Compare(a.Span.To, b.Span.To), cmp.Compare(a.Span.From, b.Span.From))
		if weighs {
			return cmp.Or(CompareGroups(a.Labels, b.Labels), byTime, byNode)
		}
		return cmp.Or(CompareGroups(a.Labels, b.Labels), byNode, byTime, cmp.Compare(a.WeekPart, b.WeekPart))
	}
}

// CompareGroups orders the groups of one query by their label values.
func CompareGroups(a, b []window.Label) int {
	return slices.CompareFunc(a, b, func(x, y window.Label) int { return strings.Compare(x.Value, y.Value) })
}

// partialCollector takes the place of the estimates in an Evaluator that exports partials.
type partialCollector struct {
	precision int
	send      func([]Partial) error

	mu        sync.Mutex // guards the fields below
	pending   []Partial
	sizeBytes int
}

// ExportPartials makes e collect a Partial for each result, instead of computing its estimates. Sketches
// are coarsened to the given precision. FlushPartials passes them to send, which owns the slice. An
// evaluation that weights nodes flushes after each window.
func (e *Evaluator) ExportPartials(precision int, send func([]Partial) error) {
	e.partials = &partialCollector{precision: precision, send: send}
}

// collectPartial may be called from several goroutines. acc is ignored if only counts are needed.
func (e *Evaluator) collectPartial(p Partial, acc *sketch.Accumulator) error {
	c := e.partials
	switch {
	case e.merger.countsOnly:
	case c.precision < e.merger.precision:
		s := acc.Sketch()
		s.Coarsen(c.precision)
		p.Sketch, _ = s.AppendBinary(nil) // encoding never fails
	default:
		p.Sketch, _ = acc.AppendBinary(nil) // likewise
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending = append(c.pending, p)
	c.sizeBytes += partialBytes + cap(p.Sketch)

	// One batch is collected while the previous one is sent.
	return e.merger.memory.Need(querymem.List, 2, c.sizeBytes)
}

// FlushPartials sends the collected partials in order, and empties e.Results.
func (e *Evaluator) FlushPartials() error {
	c := e.partials
	list := c.pending
	c.pending, c.sizeBytes, e.Results = nil, 0, e.Results[:0]
	if len(list) == 0 {
		return nil
	}
	slices.SortFunc(list, ComparePartials(e.query))
	return c.send(list)
}

// exportNodes ends a window of an evaluation that weights nodes.
func (v *Votes) exportNodes() error {
	acc := v.merger.workers[0].acc
	for i, id := range v.ids {
		acc.Merge(v.sketchAt(i))
		err := v.evaluator.collectPartial(Partial{Labels: v.labels, Node: id, Span: v.span, Count: acc.Count(), Nodes: 1}, acc)
		acc.Reset(v.merger.precision)
		if err != nil {
			return err
		}
	}
	return v.evaluator.FlushPartials()
}

// exportSelected collects the values that v has selected.
func (t *Table) exportSelected(p Partial, v *sketch.Vectors) error {
	acc := t.merger.workers[0].acc
	defer acc.Reset(t.merger.precision)
	if !t.merger.countsOnly {
		v.MergeInto(acc)
	}
	return t.collectPartial(p, acc)
}

// GroupKey joins label values with NUL, which no value contains.
func GroupKey(labels []window.Label) string {
	var b strings.Builder
	for _, l := range labels {
		b.WriteString(l.Value)
		b.WriteByte(0)
	}
	return b.String()
}
