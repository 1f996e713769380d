package promql

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/promql/parser"
)

// This file recognises the expressions that a single query of merged sketches can evaluate. In the
// grammar below, c is a constant, x a selector and w a duration:
//
//	query     = histogram_quantile(c, shape) | histogram_fraction(c, c, shape) | histogram_avg(shape)
//	          | amount | presence
//	amount    = rate(x[w]) | irate(x[w]) | increase(x[w]) | sum(amount) | amount * c | c * amount
//	          | amount / c | histogram_count(amount) | histogram_sum(amount)
//	presence  = absent(x) | absent_over_time(x[w]) | present_over_time(x[w]) | group(x) | count(x)
//
// A "shape" is an amount in which only the relative sizes of the histogram's buckets matter. It may
// also contain "> 0", label_replace and label_join, and its outermost aggregation may be avg.

// resultKind is the kind of value that a sketch query computes for each label set and window.
type resultKind int

const (
	kindDistribution resultKind = iota // a whole histogram, as from rate(x[5m]) or rate(x_bucket[5m])
	kindCount
	kindSum
	kindQuantile
	kindFraction
	kindMean
	kindPresence // 1 for each label set that has a live series, as from group(x)
)

// sketchQuery is a PromQL subexpression that is evaluated by querying merged sketches.
type sketchQuery struct {
	*resolvedSelector
	instants      Instants
	rateFunction  string        // "rate", "irate" or "increase"; empty for expressions such as absent(x)
	rangeDuration time.Duration // range of the selector; 0 for an instant selector

	resultKind            resultKind
	histogramFunctionArgs [2]float64       // constant arguments of histogram_quantile or histogram_fraction
	labelOperations       []labelOperation // aggregations and relabellings, innermost first

	resultMultiplier, resultDivisor float64
	// isAggregatedByAvg is true if the outermost aggregation is avg. It is evaluated as a sum,
	// which gives the same distribution but different counts.
	isAggregatedByAvg bool
	dropsEmptyGroups  bool // a "> 0" filter removes the label sets without values

	keepsMetricName      bool
	warningForOtherEdges string            // applies unless all series have the same recorded edges
	reportingSchedule    reportingSchedule // how often the senders report; set by planWindows
	fittedSeconds        int64             // if not 0, the newest part of each window that a rate reads
	subtractsEstimate    bool              // a window has cut a gap whose counts are estimated; set by apportionGaps

	// wrapResult, if not nil, builds the expression that the PromQL engine must still evaluate over
	// the query's result, such as absent(result).
	wrapResult func(parser.Expr) parser.Expr
}

// labelOperation is one operation that changes a result's labels: a "by" clause, a "without"
// clause, or a call of label_replace or label_join.
type labelOperation struct {
	isWithoutClause bool
	labelNames      []string
	relabeling      *relabeling
}

// keepsLabel reports whether a label survives the aggregations of r. A label also counts as kept if
// label_replace or label_join reads it before it is removed. The synonyms are other names by which
// a "without" clause can remove the label.
func (r *sketchQuery) keepsLabel(name string, synonyms ...string) bool {
	for _, s := range r.labelOperations {
		switch {
		case s.relabeling != nil:
			if slices.Contains(s.relabeling.sourceLabels, name) {
				return true
			}
		case s.isWithoutClause:
			if slices.ContainsFunc(s.labelNames, func(n string) bool { return n == name || slices.Contains(synonyms, n) }) {
				return false
			}
		case !slices.Contains(s.labelNames, name):
			return false
		}
	}
	return true
}

func takesHistogram(c *parser.Call) bool { return strings.HasPrefix(c.Func.Name, "histogram_") }

func histogramOperand(c *parser.Call) *parser.Expr { return &c.Args[len(c.Args)-1] }

// matchSketchQuery returns the sketch query that evaluates all of e, or nil if there is none.
func (v *evaluation) matchSketchQuery(e parser.Expr, at Instants) (*sketchQuery, error) {
	switch n := unwrapParens(e).(type) {
	case *parser.Call:
		switch n.Func.Name {
		case "histogram_quantile":
			return v.matchHistogramFunction(n, kindQuantile, at)
		case "histogram_fraction":
			return v.matchHistogramFunction(n, kindFraction, at)
		case "histogram_avg":
			return v.matchHistogramFunction(n, kindMean, at)
		case "absent", "absent_over_time", "present_over_time":
			return v.matchAbsentOrPresentCall(n, at)
		}
	case *parser.AggregateExpr:
		if n.Op == parser.GROUP || n.Op == parser.COUNT {
			return v.matchCountOrGroup(n, at)
		}
	}
	return v.matchRateExpr(e, at, false)
}

func (v *evaluation) matchHistogramFunction(c *parser.Call, kind resultKind, at Instants) (*sketchQuery, error) {
	r, err := v.matchRateExpr(*histogramOperand(c), at, true)
	if r == nil || r.resultKind != kindDistribution || !r.leFilter.canFormHistogram() {
		return nil, err
	}
	for i, argument := range c.Args[:len(c.Args)-1] {
		var ok bool
		if r.histogramFunctionArgs[i], ok = v.evalConstant(argument); !ok {
			return nil, nil
		}
	}
	if !r.leFilter.selectsAll() {
		v.addInfo("%s reads all values of %s, whatever le selects", c.Func.Name, r.nameAsWritten)
	}
	if r.classicSuffix == "_bucket" && !r.keepsLabel(LeLabel) {
		v.Warn("Prometheus gives no result for %s of %s without le: add le to by (..)", c.Func.Name, r.nameAsWritten)
	}
	r.resultKind = kind
	return r, nil
}

// matchRateExpr converts e to a sketch query if e is a rate, irate or increase of a stored metric,
// possibly with sums and constant factors. With shapeOnly, it also accepts avg, "> 0" and
// relabelling. That suits callers such as histogram_quantile, which do not need absolute counts.
func (v *evaluation) matchRateExpr(e parser.Expr, at Instants, shapeOnly bool) (*sketchQuery, error) {
	switch n := unwrapParens(e).(type) {
	case *parser.AggregateExpr:
		if n.Op != parser.SUM && (!shapeOnly || n.Op != parser.AVG) {
			return nil, nil
		}
		r, err := v.matchRateExpr(n.Expr, at, shapeOnly)
		if r == nil || r.isAggregatedByAvg {
			return nil, err
		}
		r.labelOperations, r.isAggregatedByAvg = append(r.labelOperations, labelOperation{isWithoutClause: n.Without, labelNames: n.Grouping}), n.Op == parser.AVG
		return r, nil
	case *parser.UnaryExpr:
		r, err := v.matchRateExpr(n.Expr, at, shapeOnly)
		if r != nil && n.Op == parser.SUB {
			r.resultMultiplier = -r.resultMultiplier
		}
		return r, err
	case *parser.BinaryExpr:
		return v.matchOperator(n, at, shapeOnly)
	case *parser.Call:
		switch n.Func.Name {
		case "rate", "irate", "increase":
			return v.matchRateCall(n, at)
		case "label_replace", "label_join":
			if shapeOnly {
				return v.matchRelabeling(n, at)
			}
		case "histogram_count", "histogram_sum":
			r, err := v.matchRateExpr(n.Args[0], at, false)
			if r == nil || r.resultKind != kindDistribution || !r.leFilter.selectsAll() {
				return nil, err
			}
			r.resultKind = kindCount
			if n.Func.Name == "histogram_sum" {
				r.resultKind = kindSum
			}
			return r, nil
		}
	}
	return nil, nil
}

func (v *evaluation) matchRelabeling(c *parser.Call, at Instants) (*sketchQuery, error) {
	if _, err := v.checkCost(c, Instants{}); err != nil {
		return nil, err
	}
	r, err := v.matchRateExpr(c.Args[0], at, true)
	if r == nil {
		return nil, err
	}
	l := parseRelabeling(c)
	if l == nil {
		return nil, nil
	}
	r.labelOperations = append(r.labelOperations, labelOperation{relabeling: l})
	return r, nil
}

func (v *evaluation) matchOperator(n *parser.BinaryExpr, at Instants, shapeOnly bool) (*sketchQuery, error) {
	operand, number := n.LHS, n.RHS
	if n.Op == parser.MUL && n.LHS.Type() == parser.ValueTypeScalar {
		operand, number = number, operand
	}
	filter := shapeOnly && (n.Op == parser.GTR || n.Op == parser.NEQ) && !n.ReturnBool
	if n.Op != parser.MUL && n.Op != parser.DIV && !filter || number.Type() != parser.ValueTypeScalar {
		return nil, nil
	}
	r, err := v.matchRateExpr(operand, at, shapeOnly)
	if r == nil {
		return nil, err
	}
	c, ok := v.evalConstant(number)
	switch {
	case !ok || filter && c != 0:
		return nil, nil
	case filter:
		r.dropsEmptyGroups = true
	case r.resultKind != kindDistribution && (c == 0 || math.IsInf(c, 0)):
		// Let the PromQL engine apply a factor of 0 or infinity. Such a factor can turn an empty
		// series into NaN, and merging the series first would hide that NaN.
		return nil, nil
	case n.Op == parser.MUL:
		r.resultMultiplier *= c
	default:
		r.resultDivisor *= c
	}
	return r, nil
}

func (v *evaluation) matchRateCall(c *parser.Call, at Instants) (*sketchQuery, error) {
	if _, ok := unwrapParens(c.Args[0]).(*parser.MatrixSelector); !ok {
		return nil, nil
	}
	r, err := v.matchSelector(c.Args[0], at)
	if r != nil {
		r.rateFunction, r.resultKind = c.Func.Name, resultKindBySuffix[r.classicSuffix]
	}
	return r, err
}

// matchSelector matches an instant or range selector of a stored metric.
func (v *evaluation) matchSelector(e parser.Expr, at Instants) (*sketchQuery, error) {
	r := &sketchQuery{instants: at, resultKind: kindPresence, resultMultiplier: 1, resultDivisor: 1}
	if e = unwrapParens(e); e.Type() == parser.ValueTypeMatrix {
		matrix, ok := e.(*parser.MatrixSelector)
		if !ok {
			return nil, nil
		}
		e, r.rangeDuration = matrix.VectorSelector, matrix.Range
	}
	selector, ok := e.(*parser.VectorSelector)
	if !ok {
		return nil, nil
	}
	var err error
	if r.resolvedSelector, err = v.resolveSelector(selector, r.rangeDuration, at); err != nil || !r.isStored() {
		return nil, err
	}
	return r, nil
}

func (v *evaluation) matchAbsentOrPresentCall(c *parser.Call, at Instants) (*sketchQuery, error) {
	r, err := v.matchSelector(c.Args[0], at)
	switch {
	case r == nil:
		return nil, err
	case c.Func.Name != "present_over_time":
		r.labelOperations = []labelOperation{{}}
		r.wrapResult = func(e parser.Expr) parser.Expr {
			// absent() derives the labels of its result from the matchers of its operand.
			leaf := e.(*parser.VectorSelector)
			leaf.LabelMatchers = append(leaf.LabelMatchers, r.equalityMatchers()...)
			return &parser.Call{Func: parser.Functions["absent"], Args: parser.Expressions{leaf}}
		}
	case r.classicSuffix == "_bucket":
		return nil, nil
	}
	return r, nil
}

func (v *evaluation) matchCountOrGroup(n *parser.AggregateExpr, at Instants) (*sketchQuery, error) {
	r, err := v.matchSelector(n.Expr, at)
	if r == nil {
		return nil, err
	}
	// Storage can merge the series for group(), but count() needs each series separately.
	if n.Op == parser.GROUP {
		r.labelOperations = []labelOperation{{isWithoutClause: n.Without, labelNames: n.Grouping}}
	}
	r.keepsMetricName = true
	r.wrapResult = func(e parser.Expr) parser.Expr {
		return &parser.AggregateExpr{Op: n.Op, Expr: e, Grouping: n.Grouping, Without: n.Without}
	}
	// dmt does not store a series per le value, so it cannot list or count such series.
	if r.classicSuffix == "_bucket" && r.keepsLabel(LeLabel) {
		return nil, nil
	}
	return r, nil
}

// explainIfUnsupported returns advice for the user if sketches cannot evaluate r, and "" if they
// can. They cannot if r yields a histogram where a number is needed, or if r depends on the
// senders' bucket edges.
func (v *evaluation) explainIfUnsupported(r *sketchQuery, e parser.Expr) (advice string) {
	switch {
	case r.resultKind != kindDistribution:
		return ""
	case r.classicSuffix != "_bucket":
		return "it is a histogram, where numbers are needed; use histogram_quantile(0.5, " + abbreviateExpr(e) + ") or histogram_count"
	case !r.keepsLabel(LeLabel) && !r.leFilter.selectsAtMostOne() && (r.leFilter.selectsAll() || v.Upstream != nil):
		return "a sum of cumulative buckets depends on their number; keep le with sum by (le), or use " + r.name + "_count"
	}
	return ""
}
