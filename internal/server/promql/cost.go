package promql

import (
	"strings"

	"github.com/prometheus/prometheus/promql/parser"
)

// This file rejects expressions whose cost Prometheus' engine does not limit. The engine limits the
// samples in memory, but not the size of labels or the memory that it preallocates for series. It
// also checks for cancellation only between series.

const (
	// maxSubquerySteps limits the evaluation steps of a subquery. It allows [30d:1m] in a graph of
	// one month.
	maxSubquerySteps = 110_000

	// maxSubqueryPoints limits the points that a subquery processes per series, summed over all
	// evaluation times. Sorting that many points takes seconds.
	maxSubqueryPoints = 50_000_000

	// maxSeriesSteps limits the number of series times the number of steps. The engine preallocates
	// 16 bytes per series and step, even where there is no point.
	maxSeriesSteps = 1 << 25

	// maxNewLabelBytes limits the bytes that label_replace and label_join may add to one series.
	// The check assumes that every existing label is typicalLabelBytes long.
	maxNewLabelBytes  = 32 << 10
	typicalLabelBytes = 128
)

// labelSizeEstimate estimates the size of a series' labels after calls of label_replace and
// label_join.
type labelSizeEstimate struct{ longestLabelBytes, addedLabelBytes int }

// checkCost rejects an expression that would be too expensive to evaluate at the given times. It
// must also run after the data has been read, because the cost of count_values depends on the
// number of points.
func (v *evaluation) checkCost(e parser.Expr, at Instants) (labelSizeEstimate, error) {
	if n, ok := e.(*parser.SubqueryExpr); ok {
		inner := subqueryInstants(n, at)
		if err := checkSubquery(n, at, inner); err != nil {
			return labelSizeEstimate{}, err
		}
		return v.checkCost(n.Expr, inner)
	}
	cost := labelSizeEstimate{longestLabelBytes: typicalLabelBytes}
	for _, operand := range operands(e) {
		c, err := v.checkCost(*operand, at)
		if err != nil {
			return c, err
		}
		cost = labelSizeEstimate{max(cost.longestLabelBytes, c.longestLabelBytes), cost.addedLabelBytes + c.addedLabelBytes}
	}
	switch n := e.(type) {
	case *parser.Call:
		var err error
		if cost, err = cost.addRelabelingCost(n); err != nil {
			return cost, err
		}
	case *parser.AggregateExpr:
		if n.Op != parser.COUNT_VALUES {
			break
		}
		// in the worst case, each point becomes a separate series
		if series := max(v.numPoints, at.Len()); series*at.Len() > maxSeriesSteps {
			return cost, executionError("count_values may make too many series for %d steps: use a longer step, or select fewer series", at.Len())
		}
	}
	return cost, nil
}

// checkSubquery rejects a subquery with too many steps or points. It is given the evaluation times
// of the enclosing expression (outer) and of the subquery's own steps (inner).
func checkSubquery(n *parser.SubqueryExpr, outer, inner Instants) error {
	if inner.Len() > maxSubquerySteps {
		return invalidQueryError("a subquery has %d steps, the limit is %d: use a longer step after the colon", inner.Len(), maxSubquerySteps)
	}
	if work := int64(outer.Len()) * (n.Range.Milliseconds() / inner.Step); work > maxSubqueryPoints && n.Timestamp == nil {
		return invalidQueryError("the windows of a subquery have %d points together, the limit is %d: use a longer step", work, maxSubqueryPoints)
	}
	return nil
}

// addRelabelingCost returns the estimate after a label_replace or label_join call, or an error if
// the added labels exceed maxNewLabelBytes.
func (c labelSizeEstimate) addRelabelingCost(call *parser.Call) (labelSizeEstimate, error) {
	var value int
	switch call.Func.Name {
	case "label_replace":
		replacement := stringLiteralValue(call.Args[2])
		value = len(replacement) + strings.Count(replacement, "$")*c.longestLabelBytes
	case "label_join":
		value = len(call.Args[3:]) * (c.longestLabelBytes + len(stringLiteralValue(call.Args[2])))
	default:
		return c, nil
	}
	if c = (labelSizeEstimate{max(c.longestLabelBytes, value), c.addedLabelBytes + len(stringLiteralValue(call.Args[1])) + value}); c.addedLabelBytes > maxNewLabelBytes {
		return c, invalidQueryError("label_replace and label_join may add more than %d bytes to a series: use fewer of them, or fewer sources", maxNewLabelBytes)
	}
	return c, nil
}

// chargeSeriesTimesSteps multiplies the number of series by the number of evaluation steps, and
// adds the product to the expression's running total. It fails if the total exceeds maxSeriesSteps.
func (v *evaluation) chargeSeriesTimesSteps(series int, at Instants) error {
	if v.totalSeriesTimesSteps += series * at.Len(); v.totalSeriesTimesSteps > maxSeriesSteps {
		return executionError("the expression has %d series over %d steps: aggregate with sum by (..), or use a longer step", series, at.Len())
	}
	return nil
}
