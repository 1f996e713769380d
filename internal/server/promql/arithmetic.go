package promql

import (
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/schema"
)

// Prometheus' engine matches the labels of two operands again at every step. For a ratio of two rates,
// that takes longer than computing the rates. This file matches them once.

var arithmetic = map[parser.ItemType]func(a, b float64) float64{
	parser.ADD: func(a, b float64) float64 { return a + b },
	parser.SUB: func(a, b float64) float64 { return a - b },
	parser.MUL: func(a, b float64) float64 { return a * b },
	parser.DIV: func(a, b float64) float64 { return a / b },
}

// plainSeries returns the name under which the result of e is precomputed. It returns false unless the
// series are in strict order, and have no label that an operator would remove.
func (ps precomputedSeries) plainSeries(e parser.Expr) (name string, ok bool) {
	leaf, ok := unwrapParens(e).(*parser.VectorSelector)
	if !ok || len(leaf.LabelMatchers) > 0 {
		return "", false
	}
	series, ok := ps[leaf.Name]
	for i, s := range series {
		ok = ok && len(s.Floats) > 0 && len(s.Histograms) == 0 && (i == 0 || labels.Compare(series[i-1].Metric, s.Metric) < 0)
		s.Metric.Range(func(l labels.Label) { ok = ok && !schema.IsMetadataLabel(l.Name) })
	}
	return leaf.Name, ok
}

// foldArithmetic replaces the basic operators in e by their results, if they have no modifiers and
// their operands are precomputed or literals. It overwrites the operands' series.
func (ps precomputedSeries) foldArithmetic(e *parser.Expr) {
	for _, operand := range operands(*e) {
		ps.foldArithmetic(operand)
	}
	n, ok := (*e).(*parser.BinaryExpr)
	if !ok || arithmetic[n.Op] == nil {
		return
	}
	if m := n.VectorMatching; m != nil &&
		(m.Card != parser.CardOneToOne || m.On || len(m.MatchingLabels) > 0 || m.FillValues != parser.VectorMatchFillValues{}) {
		return
	}
	apply := arithmetic[n.Op]
	left, hasLeft := ps.plainSeries(n.LHS)
	right, hasRight := ps.plainSeries(n.RHS)
	if number, ok := unwrapParens(n.RHS).(*parser.NumberLiteral); ok && hasLeft {
		mapPoints(ps[left], func(f float64) float64 { return apply(f, number.Val) })
		*e = n.LHS
	} else if number, ok := unwrapParens(n.LHS).(*parser.NumberLiteral); ok && hasRight {
		mapPoints(ps[right], func(f float64) float64 { return apply(number.Val, f) })
		*e = n.RHS
	} else if hasLeft && hasRight {
		ps[left], ps[right], *e = joinSeries(ps[left], ps[right], apply), nil, n.LHS
	}
}

func mapPoints(series []prom.Series, apply func(float64) float64) {
	for _, s := range series {
		for i := range s.Floats {
			s.Floats[i].F = apply(s.Floats[i].F)
		}
	}
}

// joinSeries combines the points that have the same labels and time on both sides.
func joinSeries(left, right []prom.Series, apply func(a, b float64) float64) []prom.Series {
	joined := left[:0]
	for _, s := range left {
		at, ok := slices.BinarySearchFunc(right, s, func(a, b prom.Series) int { return labels.Compare(a.Metric, b.Metric) })
		if !ok {
			continue
		}
		points, others := s.Floats[:0], right[at].Floats
		for _, p := range s.Floats {
			for len(others) > 0 && others[0].T < p.T {
				others = others[1:]
			}
			if len(others) > 0 && others[0].T == p.T {
				points = append(points, prom.FPoint{T: p.T, F: apply(p.F, others[0].F)})
			}
		}
		s.Floats = points
		if len(points) > 0 {
			joined = append(joined, s)
		}
	}
	return joined
}
