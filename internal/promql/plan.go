package promql

import (
	"cmp"
	"slices"
	"time"

	"github.com/prometheus/prometheus/promql/parser"
)

// origin says where the data of a subexpression comes from.
type origin int

const (
	// fromNowhere: it has no selectors, or there is no upstream and dmt lacks their metrics.
	fromNowhere origin = iota
	// fromUpstream: it can be evaluated there as a whole.
	fromUpstream
	// fromParts: it is a part, or contains parts, and the engine evaluates the rest.
	fromParts
)

// part is a subexpression that is evaluated before the engine runs, and then replaced by
// its result.
type part struct {
	expr *parser.Expr
	at   Instants
	read *read // nil for the upstream
}

// plan appends the largest subexpressions of *e that sketches can answer to v.parts. Beside
// these, it appends the largest ones that need only the upstream. So each selector has one
// source for its whole range.
func (v *evaluation) plan(e *parser.Expr, at Instants) (origin, error) {
	r, err := v.matchRead(*e, at)
	if err = cmp.Or(err, v.ctx.Err()); err != nil {
		return 0, err
	}
	if r != nil {
		if advice := v.unanswerable(r, *e); advice != "" {
			return v.refuse(*e, advice)
		}
		v.parts = append(v.parts, part{e, at, r})
		return fromParts, nil
	}
	switch n := (*e).(type) {
	case *parser.VectorSelector:
		return v.planSelector(n, n, at)
	case *parser.MatrixSelector:
		return v.planSelector(n, n.VectorSelector.(*parser.VectorSelector), at)
	case *parser.SubqueryExpr:
		inner := subqueryInstants(n, at)
		from, err := v.plan(&n.Expr, inner)
		if err == nil && from == fromParts { // before these are read
			err = checkSubquery(n, at, inner)
		}
		return from, err
	case *parser.Call:
		if takesHistogram(n) {
			return v.planUnmatched(n, at)
		}
	}
	return v.planOperands(*e, at)
}

// planOperands plans a node that the engine or the upstream evaluates.
func (v *evaluation) planOperands(e parser.Expr, at Instants) (origin, error) {
	first := len(v.parts)
	var all origin
	var remote []part
	for _, operand := range operands(e) {
		from, err := v.plan(operand, at)
		if err != nil {
			return 0, err
		}
		if all = max(all, from); from == fromUpstream {
			remote = append(remote, part{expr: operand, at: at})
		}
	}
	if all != fromParts {
		return all, nil
	}
	if addsUpBuckets(e, v.parts[first:]) {
		const advice = "an aggregation of cumulative buckets depends on their edges; keep le with by (le)"
		if v.Upstream != nil {
			v.parts = v.parts[:first]
			return v.refuse(e, advice)
		}
		v.Warn("%s differs from the result of Prometheus: %s", brief(e), advice)
	}
	for _, p := range remote {
		if (*p.expr).Type() == parser.ValueTypeMatrix { // which a range query cannot return
			v.parts = v.parts[:first]
			return v.refuse(e, "its range is of a metric that dmt does not have")
		}
	}
	v.parts = append(v.parts, remote...)
	return fromParts, nil
}

// addsUpBuckets reports whether e aggregates over le, and one of its parts has edges that dmt
// has chosen. The greatest bucket is the same for any edges.
func addsUpBuckets(e parser.Expr, parts []part) bool {
	n, ok := e.(*parser.AggregateExpr)
	if !ok || n.Op == parser.MAX || n.Op == parser.GROUP || slices.Contains(n.Grouping, LeLabel) != n.Without {
		return false
	}
	return slices.ContainsFunc(parts, func(p part) bool {
		return p.read != nil && p.read.quantity == distribution && p.read.keeps(LeLabel) && !p.read.buckets.listed
	})
}

// operands returns the places of the direct subexpressions of e.
func operands(e parser.Expr) (list []*parser.Expr) {
	switch n := e.(type) {
	case *parser.ParenExpr:
		return append(list, &n.Expr)
	case *parser.StepInvariantExpr:
		return append(list, &n.Expr)
	case *parser.UnaryExpr:
		return append(list, &n.Expr)
	case *parser.BinaryExpr:
		return append(list, &n.LHS, &n.RHS)
	case *parser.AggregateExpr:
		if list = append(list, &n.Expr); n.Param != nil {
			list = append(list, &n.Param)
		}
	case *parser.Call:
		for i := range n.Args {
			list = append(list, &n.Args[i])
		}
	}
	return list
}

// planSelector plans a selector that is in no form that sketches can answer.
func (v *evaluation) planSelector(e parser.Expr, of *parser.VectorSelector, at Instants) (origin, error) {
	s, err := v.selectionOf(of, 0, at)
	switch {
	case err != nil:
		return 0, err
	case s.known() && e.Type() == parser.ValueTypeMatrix:
		return v.refuse(e, "dmt stores the values of each window, not samples; use rate, irate or increase, as in histogram_quantile(1, sum(rate("+s.name+"[1h]))) for the maximum")
	case s.known():
		return v.refuse(e, "without a window it would be all values since the process started; use rate("+s.name+s.suffix+"[5m]) or increase")
	case s.ambiguous:
		return v.refuse(e, "a pattern may match several metrics; name one, and combine the results with or")
	case v.Upstream != nil:
		return fromUpstream, nil
	}
	v.WarnUnknown(cmp.Or(s.written, brief(of)))
	return fromNowhere, nil
}

// planUnmatched plans a function of a histogram that matchRead has not matched. The engine must
// not get stored histograms: it would interpolate between the rows of a heat map.
func (v *evaluation) planUnmatched(c *parser.Call, at Instants) (origin, error) {
	stored, err := v.readsStored(*histogramOperand(c), at)
	if err != nil {
		return 0, err
	}
	if !stored {
		return v.planOperands(c, at)
	}
	if c.Func.Name == "histogram_stddev" || c.Func.Name == "histogram_stdvar" {
		return v.refuse(c, "use the interquartile range, histogram_quantile(0.75, ..) - histogram_quantile(0.25, ..)")
	}
	return v.refuse(c, c.Func.Name+" needs constant numbers and merged values, as in sum by (le) (rate(x_bucket[5m])); apply other functions and operators to its result")
}

// readsStored reports whether an expression has a selector of a stored metric.
func (v *evaluation) readsStored(e parser.Expr, at Instants) (found bool, err error) {
	parser.Inspect(e, func(node parser.Node, _ []parser.Node) error {
		if of, ok := node.(*parser.VectorSelector); ok && !found {
			var s *selection
			s, err = v.selectionOf(of, 0, at)
			found = err == nil && s.known()
		}
		return err // which ends the walk
	})
	return found, err
}

// refuse leaves an expression that sketches cannot answer to the upstream, or fails with advice.
func (v *evaluation) refuse(e parser.Expr, advice string) (origin, error) {
	if v.Upstream == nil {
		return 0, invalid("%s cannot be answered from sketches: %s", brief(e), advice)
	}
	v.inform("%s comes from the upstream Prometheus, without any values that only dmt has: %s", brief(e), advice)
	return fromUpstream, nil
}

// subqueryStep is the step of a subquery that states none: the default evaluation interval of
// Prometheus.
const subqueryStep = time.Minute

// subqueryInstants returns the instants at which the engine evaluates the operand of a subquery.
func subqueryInstants(n *parser.SubqueryExpr, at Instants) Instants {
	if n.Timestamp != nil {
		at = Instants{From: *n.Timestamp, To: *n.Timestamp}
	}
	step, offset := max(1, cmp.Or(n.Step, subqueryStep).Milliseconds()), n.OriginalOffset.Milliseconds()
	after := at.From - offset - n.Range.Milliseconds()
	first := after / step * step
	if first <= after {
		first += step
	}
	return Instants{From: first, To: at.At(at.Len()-1) - offset, Step: step}
}
