package promql

import (
	"strings"

	"github.com/prometheus/prometheus/promql/parser"
)

// This file rejects expressions whose cost the engine does not bound. It limits the samples that
// it holds, but not the size of labels or the room that it reserves for series, and it looks at
// its context only between series.

const (
	// maxSubquerySteps bounds the instants of a subquery. It allows [30d:1m] in a graph of a month.
	maxSubquerySteps = 110_000

	// maxSubqueryWork bounds the points in all windows of one series of a subquery. Sorting so
	// many takes seconds.
	maxSubqueryWork = 50_000_000

	// maxCells bounds series times instants. The engine reserves 16 bytes for each, with or
	// without a point.
	maxCells = 1 << 25

	// maxNewLabelBytes bounds the labels that an expression may add to a series whose labels
	// have usualLabelBytes each.
	maxNewLabelBytes = 32 << 10
	usualLabelBytes  = 128
)

// labelCost is an estimate of the labels of a series, in bytes.
type labelCost struct{ longest, added int }

// checkCost checks an expression that the engine evaluates at some instants. The check of
// count_values is complete only once the parts have been read, and v.points counts their points.
func (v *evaluation) checkCost(e parser.Expr, at Instants) (labelCost, error) {
	if n, ok := e.(*parser.SubqueryExpr); ok {
		inner := subqueryInstants(n, at)
		if err := checkSubquery(n, at, inner); err != nil {
			return labelCost{}, err
		}
		return v.checkCost(n.Expr, inner)
	}
	cost := labelCost{longest: usualLabelBytes}
	for _, operand := range operands(e) {
		c, err := v.checkCost(*operand, at)
		if err != nil {
			return c, err
		}
		cost = labelCost{max(cost.longest, c.longest), cost.added + c.added}
	}
	switch n := e.(type) {
	case *parser.Call:
		return cost.after(n)
	case *parser.AggregateExpr:
		if n.Op == parser.COUNT_VALUES && max(v.points, at.Len())*at.Len() > maxCells { // each point may become a series
			return cost, failed("count_values may make too many series for %d steps: use a longer step, or select fewer series", at.Len())
		}
	}
	return cost, nil
}

// checkSubquery checks a subquery that is evaluated at outer, and its operand at inner.
func checkSubquery(n *parser.SubqueryExpr, outer, inner Instants) error {
	if inner.Len() > maxSubquerySteps {
		return invalid("a subquery has %d steps, the limit is %d: use a longer step after the colon", inner.Len(), maxSubquerySteps)
	}
	if work := int64(outer.Len()) * (n.Range.Milliseconds() / inner.Step); work > maxSubqueryWork && n.Timestamp == nil {
		return invalid("the windows of a subquery have %d points together, the limit is %d: use a longer step", work, maxSubqueryWork)
	}
	return nil
}

// after returns the cost after a call.
func (c labelCost) after(call *parser.Call) (labelCost, error) {
	var value int
	switch call.Func.Name {
	case "label_replace":
		replacement := stringOf(call.Args[2])
		value = len(replacement) + strings.Count(replacement, "$")*c.longest
	case "label_join":
		value = len(call.Args[3:]) * (c.longest + len(stringOf(call.Args[2])))
	default:
		return c, nil
	}
	if c = (labelCost{max(c.longest, value), c.added + len(stringOf(call.Args[1])) + value}); c.added > maxNewLabelBytes {
		return c, invalid("label_replace and label_join may add more than %d bytes to a series: use fewer of them, or fewer sources", maxNewLabelBytes)
	}
	return c, nil
}

// reserve counts the series of a part, and fails beyond maxCells.
func (v *evaluation) reserve(series int, at Instants) error {
	if v.cells += series * at.Len(); v.cells > maxCells {
		return failed("the expression has %d series over %d steps: aggregate with sum by (..), or use a longer step", series, at.Len())
	}
	return nil
}
