package promql

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/promql/parser"
)

// This file recognises the expressions that one query of sketches answers:
//
//	read      = histogram_quantile(c, shape) | histogram_fraction(c, c, shape) | histogram_avg(shape)
//	          | amount | presence
//	amount    = rate(x[w]) | irate(x[w]) | increase(x[w]) | sum(amount) | amount * c | c * amount
//	          | amount / c | histogram_count(amount) | histogram_sum(amount)
//	shape     = amount, which may also have avg for its outermost sum, and "> 0", label_replace
//	            and label_join anywhere
//	presence  = absent(x) | absent_over_time(x[w]) | present_over_time(x[w]) | group(x) | count(x)

// quantity is the number that a read gives for each group and window.
type quantity int

const (
	distribution quantity = iota // x, and x_bucket with its label le
	count
	sum
	quantile
	fraction
	mean
	presence // 1 if the group is live
)

// read is a subexpression that merged sketches answer.
type read struct {
	*selection
	at       Instants
	function string        // rate, irate or increase; empty for presence
	window   time.Duration // 0 for presence at an instant

	quantity  quantity
	arguments [2]float64  // of quantile and fraction
	steps     []labelStep // from the inside out

	factor, divisor float64
	averaged        bool // the last grouping is an avg, which leaves only the shape right
	nonEmpty        bool // "> 0" has removed idle groups

	withName bool    // results have the label __name__
	arrival  arrival // set by settle

	// around returns the expression that the engine applies to the result. It may be nil.
	around func(parser.Expr) parser.Expr
}

// labelStep is by (names), without (names), or a relabeling.
type labelStep struct {
	without    bool
	names      []string
	relabeling *relabeling
}

// keeps reports whether the results of r depend on a label, which may have several names.
func (r *read) keeps(name string, synonyms ...string) bool {
	for _, s := range r.steps {
		switch {
		case s.relabeling != nil:
			if slices.Contains(s.relabeling.sources, name) {
				return true
			}
		case s.without:
			if slices.ContainsFunc(s.names, func(n string) bool { return n == name || slices.Contains(synonyms, n) }) {
				return false
			}
		case !slices.Contains(s.names, name):
			return false
		}
	}
	return true
}

func takesHistogram(c *parser.Call) bool { return strings.HasPrefix(c.Func.Name, "histogram_") }

func histogramOperand(c *parser.Call) *parser.Expr { return &c.Args[len(c.Args)-1] }

// matchRead returns nil if e as a whole is no read.
func (v *evaluation) matchRead(e parser.Expr, at Instants) (*read, error) {
	switch n := unwrap(e).(type) {
	case *parser.Call:
		switch n.Func.Name {
		case "histogram_quantile":
			return v.matchShape(n, quantile, at)
		case "histogram_fraction":
			return v.matchShape(n, fraction, at)
		case "histogram_avg":
			return v.matchShape(n, mean, at)
		case "absent", "absent_over_time", "present_over_time":
			return v.matchPresenceCall(n, at)
		}
	case *parser.AggregateExpr:
		if n.Op == parser.GROUP || n.Op == parser.COUNT {
			return v.matchPresenceAggregation(n, at)
		}
	}
	return v.matchAmount(e, at, false)
}

func (v *evaluation) matchShape(c *parser.Call, q quantity, at Instants) (*read, error) {
	r, err := v.matchAmount(*histogramOperand(c), at, true)
	if r == nil || r.quantity != distribution || !r.buckets.includeInf() {
		return nil, err
	}
	for i, argument := range c.Args[:len(c.Args)-1] {
		var ok bool
		if r.arguments[i], ok = v.constant(argument); !ok {
			return nil, nil
		}
	}
	if !r.buckets.all() {
		v.inform("%s reads all values of %s, whatever le selects", c.Func.Name, r.written)
	}
	if r.suffix == "_bucket" && !r.keeps(LeLabel) {
		v.Warn("Prometheus gives no result for %s of %s without le: add le to by (..)", c.Func.Name, r.written)
	}
	r.quantity = q
	return r, nil
}

// matchAmount matches an amount, or a shape.
func (v *evaluation) matchAmount(e parser.Expr, at Instants, shape bool) (*read, error) {
	switch n := unwrap(e).(type) {
	case *parser.AggregateExpr:
		if n.Op != parser.SUM && (!shape || n.Op != parser.AVG) {
			return nil, nil
		}
		r, err := v.matchAmount(n.Expr, at, shape)
		if r == nil || r.averaged {
			return nil, err
		}
		r.steps, r.averaged = append(r.steps, labelStep{without: n.Without, names: n.Grouping}), n.Op == parser.AVG
		return r, nil
	case *parser.UnaryExpr:
		r, err := v.matchAmount(n.Expr, at, shape)
		if r != nil && n.Op == parser.SUB {
			r.factor = -r.factor
		}
		return r, err
	case *parser.BinaryExpr:
		return v.matchOperator(n, at, shape)
	case *parser.Call:
		switch n.Func.Name {
		case "rate", "irate", "increase":
			return v.matchRate(n, at)
		case "label_replace", "label_join":
			if shape {
				return v.matchRelabeling(n, at)
			}
		case "histogram_count", "histogram_sum":
			r, err := v.matchAmount(n.Args[0], at, false)
			if r == nil || r.quantity != distribution || !r.buckets.all() {
				return nil, err
			}
			if r.quantity = count; n.Func.Name == "histogram_sum" {
				r.quantity = sum
			}
			return r, nil
		}
	}
	return nil, nil
}

func (v *evaluation) matchRelabeling(c *parser.Call, at Instants) (*read, error) {
	if _, err := v.checkCost(c, Instants{}); err != nil {
		return nil, err
	}
	r, err := v.matchAmount(c.Args[0], at, true)
	if r == nil {
		return nil, err
	}
	l := relabelingOf(c)
	if l == nil {
		return nil, nil
	}
	r.steps = append(r.steps, labelStep{relabeling: l})
	return r, nil
}

func (v *evaluation) matchOperator(n *parser.BinaryExpr, at Instants, shape bool) (*read, error) {
	operand, number := n.LHS, n.RHS
	if n.Op == parser.MUL && n.LHS.Type() == parser.ValueTypeScalar {
		operand, number = number, operand
	}
	filter := shape && (n.Op == parser.GTR || n.Op == parser.NEQ) && !n.ReturnBool
	if n.Op != parser.MUL && n.Op != parser.DIV && !filter || number.Type() != parser.ValueTypeScalar {
		return nil, nil
	}
	r, err := v.matchAmount(operand, at, shape)
	if r == nil {
		return nil, err
	}
	c, ok := v.constant(number)
	switch {
	case !ok || filter && c != 0:
		return nil, nil
	case filter:
		r.nonEmpty = true
	case r.quantity != distribution && (c == 0 || math.IsInf(c, 0)):
		return nil, nil // an idle series becomes NaN, which a sum of counts would hide
	case n.Op == parser.MUL:
		r.factor *= c
	default:
		r.divisor *= c
	}
	return r, nil
}

func (v *evaluation) matchRate(c *parser.Call, at Instants) (*read, error) {
	if _, ok := unwrap(c.Args[0]).(*parser.MatrixSelector); !ok {
		return nil, nil
	}
	r, err := v.matchSelector(c.Args[0], at)
	if r != nil {
		r.function, r.quantity = c.Func.Name, quantityOfSuffix[r.suffix]
	}
	return r, err
}

// matchSelector matches a selector of a stored metric, with or without a window.
func (v *evaluation) matchSelector(e parser.Expr, at Instants) (*read, error) {
	r := &read{at: at, quantity: presence, factor: 1, divisor: 1}
	if e = unwrap(e); e.Type() == parser.ValueTypeMatrix {
		matrix, ok := e.(*parser.MatrixSelector)
		if !ok {
			return nil, nil
		}
		e, r.window = matrix.VectorSelector, matrix.Range
	}
	of, ok := e.(*parser.VectorSelector)
	if !ok {
		return nil, nil
	}
	var err error
	if r.selection, err = v.selectionOf(of, r.window, at); err != nil || !r.known() {
		return nil, err
	}
	return r, nil
}

func (v *evaluation) matchPresenceCall(c *parser.Call, at Instants) (*read, error) {
	r, err := v.matchSelector(c.Args[0], at)
	switch {
	case r == nil:
		return nil, err
	case c.Func.Name != "present_over_time":
		r.steps = []labelStep{{}}
		r.around = func(e parser.Expr) parser.Expr {
			// absent takes the labels of its result from the matchers of its operand.
			leaf := e.(*parser.VectorSelector)
			leaf.LabelMatchers = append(leaf.LabelMatchers, r.equalities()...)
			return &parser.Call{Func: parser.Functions["absent"], Args: parser.Expressions{leaf}}
		}
	case r.suffix == "_bucket":
		return nil, nil
	}
	return r, nil
}

func (v *evaluation) matchPresenceAggregation(n *parser.AggregateExpr, at Instants) (*read, error) {
	r, err := v.matchSelector(n.Expr, at)
	if r == nil {
		return nil, err
	}
	if n.Op == parser.GROUP { // which needs no single series
		r.steps = []labelStep{{without: n.Without, names: n.Grouping}}
	}
	r.withName = true
	r.around = func(e parser.Expr) parser.Expr {
		return &parser.AggregateExpr{Op: n.Op, Expr: e, Grouping: n.Grouping, Without: n.Without}
	}
	if r.suffix == "_bucket" && r.keeps(LeLabel) { // the senders' buckets are not stored as series
		return nil, nil
	}
	return r, nil
}

// unanswerable returns advice if r is no series of numbers, or if these depend on the buckets
// of the senders.
func (v *evaluation) unanswerable(r *read, e parser.Expr) (advice string) {
	switch {
	case r.quantity != distribution:
		return ""
	case r.suffix != "_bucket":
		return "it is a histogram, where numbers are needed; use histogram_quantile(0.5, " + brief(e) + ") or histogram_count"
	case !r.keeps(LeLabel) && !r.buckets.single() && (r.buckets.all() || v.Upstream != nil):
		return "a sum of cumulative buckets depends on their number; keep le with sum by (le), or use " + r.name + "_count"
	}
	return ""
}
