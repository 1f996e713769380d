package evaluate

import (
	"github.com/distributed-median-tracker/dmt/window"
)

// OmitsSketches reports whether only the presence of values is needed, and q can do without its sketches.
func (f Form) OmitsSketches(q window.Query) bool {
	return f.PresenceOnly && !q.Weighs() && !q.Rolls() && !q.ByWeekPart()
}

// Append adds a result without estimates, within the limits on results and memory. It needs Options.CountsOnly.
func (e *Evaluator) Append(r window.Result) error {
	if e.partials != nil {
		return e.collectPartial(Partial{Labels: r.Labels, Node: r.Node, Span: r.Span, Count: r.Count, Nodes: r.Nodes}, nil)
	}

	if err := e.checkRoomFor(1, "step"); err != nil {
		return err
	}
	if err := e.growResults(1); err != nil {
		return err
	}
	e.Results = append(e.Results, r)
	return nil
}
