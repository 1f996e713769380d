package promql

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/promql/parser"
)

// dataSource is the origin of a subexpression's data.
type dataSource int

const (
	// fromNowhere means that the subexpression reads no data: it has no selectors, or its metrics
	// are unknown and there is no upstream Prometheus.
	fromNowhere dataSource = iota
	// fromUpstream means that the upstream Prometheus can evaluate the whole subexpression.
	fromUpstream
	// fromPrecomputed means that the subexpression needs dmt's data. The parts that read data are
	// evaluated first, and the local PromQL engine then combines their results.
	fromPrecomputed
)

// subexpr is a subexpression that is evaluated before the engine runs, and then replaced by its
// result.
type subexpr struct {
	expr        *parser.Expr
	instants    Instants
	sketchQuery *sketchQuery // nil if the upstream Prometheus evaluates the subexpression
}

// planExpr splits an expression between dmt's sketches and the upstream Prometheus, and appends the
// parts to v.subexprs. Each part is as large as possible, and reads from only one of the two
// sources. If the whole expression needs only the upstream, nothing is appended.
func (v *evaluation) planExpr(e *parser.Expr, at Instants) (dataSource, error) {
	r, err := v.matchSketchQuery(*e, at)
	if err = cmp.Or(err, v.ctx.Err()); err != nil {
		return 0, err
	}
	if r != nil {
		if advice := v.explainIfUnsupported(r, *e); advice != "" {
			return v.assignToUpstreamOrReject(*e, advice)
		}
		v.subexprs = append(v.subexprs, subexpr{e, at, r})
		return fromPrecomputed, nil
	}
	switch n := (*e).(type) {
	case *parser.VectorSelector:
		return v.planSelector(n, n, at)
	case *parser.MatrixSelector:
		return v.planSelector(n, n.VectorSelector.(*parser.VectorSelector), at)
	case *parser.SubqueryExpr:
		inner := subqueryInstants(n, at)
		from, err := v.planExpr(&n.Expr, inner)
		if err == nil && from == fromPrecomputed { // check the limits before any data is read
			err = checkSubquery(n, at, inner)
		}
		return from, err
	case *parser.Call:
		if takesHistogram(n) {
			return v.planUnmatchedHistogramCall(n, at)
		}
	}
	return v.planOperands(*e, at)
}

// planOperands plans the operands of an expression that the engine or the upstream evaluates.
func (v *evaluation) planOperands(e parser.Expr, at Instants) (dataSource, error) {
	first := len(v.subexprs)
	var all dataSource
	var remote []subexpr
	for _, operand := range operands(e) {
		from, err := v.planExpr(operand, at)
		if err != nil {
			return 0, err
		}
		all = max(all, from)
		if from == fromUpstream {
			remote = append(remote, subexpr{expr: operand, instants: at})
		}
	}
	if all != fromPrecomputed {
		return all, nil
	}
	for _, r := range queriesWhoseEdgesMatter(e, v.subexprs[first:]) {
		const advice = "an aggregation of cumulative buckets depends on their edges; keep le with by (le)"
		if v.Upstream != nil {
			v.subexprs = v.subexprs[:first]
			return v.assignToUpstreamOrReject(e, advice)
		}
		r.warningForOtherEdges = fmt.Sprintf("%s differs from the result of Prometheus: %s", abbreviateExpr(e), advice)
	}
	for _, p := range remote {
		// An operand such as x[5m] cannot be fetched separately, because the range query API does
		// not return range vectors.
		if (*p.expr).Type() == parser.ValueTypeMatrix {
			v.subexprs = v.subexprs[:first]
			return v.assignToUpstreamOrReject(e, "its range selects a metric that dmt does not have")
		}
	}
	v.subexprs = append(v.subexprs, remote...)
	return fromPrecomputed, nil
}

// queriesWhoseEdgesMatter returns the queries whose bucket edges are not listed in their selector and
// affect e. Edges affect every aggregation that removes le, except max and group.
func queriesWhoseEdgesMatter(e parser.Expr, parts []subexpr) (queries []*sketchQuery) {
	n, ok := e.(*parser.AggregateExpr)
	if !ok || n.Op == parser.MAX || n.Op == parser.GROUP || slices.Contains(n.Grouping, LeLabel) != n.Without {
		return nil
	}
	for _, p := range parts {
		if r := p.sketchQuery; r != nil && r.resultKind == kindDistribution && r.keepsLabel(LeLabel) && !r.leFilter.hasListedEdges {
			queries = append(queries, r)
		}
	}
	return queries
}

// operands returns pointers to the direct subexpressions of e, so that they can be replaced.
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
		list = append(list, &n.Expr)
		if n.Param != nil {
			list = append(list, &n.Param)
		}
	case *parser.Call:
		for i := range n.Args {
			list = append(list, &n.Args[i])
		}
	}
	return list
}

// planSelector handles a selector that no sketch query covers, such as a bare metric name. The
// selector is sent to the upstream Prometheus if there is one. Otherwise it causes an error or a
// warning.
func (v *evaluation) planSelector(e parser.Expr, selector *parser.VectorSelector, at Instants) (dataSource, error) {
	s, err := v.resolveSelector(selector, 0, at)
	switch {
	case err != nil:
		return 0, err
	case s.isStored() && e.Type() == parser.ValueTypeMatrix:
		return v.assignToUpstreamOrReject(e, "dmt stores the values of each window, not samples; use rate, irate or increase, as in histogram_quantile(1, sum(rate("+s.name+"[1h]))) for the maximum")
	case s.isStored():
		return v.assignToUpstreamOrReject(e, "without a window it would be all values since the process started; use rate("+s.name+s.classicSuffix+"[5m]) or increase")
	case s.isAmbiguous:
		return v.assignToUpstreamOrReject(e, "a pattern may match several metrics; name one, and combine the results with or")
	case v.Upstream != nil:
		return fromUpstream, nil
	}
	v.WarnUnknown(cmp.Or(s.nameAsWritten, abbreviateExpr(selector)))
	return fromNowhere, nil
}

// planUnmatchedHistogramCall handles a histogram_* call that is not a sketch query. If the call
// reads a stored metric, it is forwarded or rejected. The local engine must not evaluate it,
// because the engine would interpolate within wide buckets.
func (v *evaluation) planUnmatchedHistogramCall(c *parser.Call, at Instants) (dataSource, error) {
	stored, err := v.selectsStoredMetric(*histogramOperand(c), at)
	if err != nil {
		return 0, err
	}
	if !stored {
		return v.planOperands(c, at)
	}
	if c.Func.Name == "histogram_stddev" || c.Func.Name == "histogram_stdvar" {
		return v.assignToUpstreamOrReject(c, "use the interquartile range, histogram_quantile(0.75, ..) - histogram_quantile(0.25, ..)")
	}
	return v.assignToUpstreamOrReject(c, c.Func.Name+" needs constant numbers and merged values, as in sum by (le) (rate(x_bucket[5m])); apply other functions and operators to its result")
}

// selectsStoredMetric reports whether an expression contains a selector of a metric that dmt
// stores.
func (v *evaluation) selectsStoredMetric(e parser.Expr, at Instants) (found bool, err error) {
	parser.Inspect(e, func(node parser.Node, _ []parser.Node) error {
		if selector, ok := node.(*parser.VectorSelector); ok && !found {
			var s *resolvedSelector
			s, err = v.resolveSelector(selector, 0, at)
			found = err == nil && s.isStored()
		}
		return err // a non-nil error stops the traversal
	})
	return found, err
}

// assignToUpstreamOrReject handles an expression that sketches cannot evaluate. It assigns the
// expression to the upstream if there is one, and otherwise returns an error with the advice.
func (v *evaluation) assignToUpstreamOrReject(e parser.Expr, advice string) (dataSource, error) {
	if v.Upstream == nil {
		return 0, invalidQueryError("%s cannot be answered from sketches: %s", abbreviateExpr(e), advice)
	}
	v.addInfo("%s comes from the upstream Prometheus, without any values that only dmt has: %s", abbreviateExpr(e), advice)
	return fromUpstream, nil
}

// defaultSubqueryStep is the step of a subquery that does not specify one. It equals Prometheus'
// default evaluation interval.
const defaultSubqueryStep = time.Minute

// subqueryInstants returns the times at which the engine evaluates the operand of a subquery.
func subqueryInstants(n *parser.SubqueryExpr, at Instants) Instants {
	if n.Timestamp != nil {
		at = Instants{From: *n.Timestamp, To: *n.Timestamp}
	}
	step, offset := max(1, cmp.Or(n.Step, defaultSubqueryStep).Milliseconds()), n.OriginalOffset.Milliseconds()
	after := at.From - offset - n.Range.Milliseconds()
	first := after / step * step
	if first <= after {
		first += step
	}
	return Instants{From: first, To: at.At(at.Len()-1) - offset, Step: step}
}
