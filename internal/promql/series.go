package promql

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// aggregations are what is read as one; those that reduce has not are refused.
var aggregations = map[string]bool{
	"sum": true, "avg": true, "min": true, "max": true, "count": true, "topk": true, "bottomk": true,
	"group": true, "stddev": true, "stdvar": true, "quantile": true, "count_values": true,
}

// reduce are the aggregations of several numbers to one.
var reduce = map[string]func(a, b float64) float64{
	"sum": func(a, b float64) float64 { return a + b },
	"avg": func(a, b float64) float64 { return a + b }, // divided afterwards
	"min": func(a, b float64) float64 {
		if b < a || math.IsNaN(a) {
			return b
		}
		return a
	},
	"max": func(a, b float64) float64 {
		if b > a || math.IsNaN(a) {
			return b
		}
		return a
	},
	"count": func(a, _ float64) float64 { return a },
}

func (v *evaluation) aggregate(a aggregation) (any, error) {
	if a.param != nil && a.op != "topk" && a.op != "bottomk" {
		if reduce[a.op] != nil {
			return nil, bad("%s takes one argument, as in %s by (node) (..)", a.op, a.op)
		}
		return nil, unsupported(a.op)
	}
	defer v.groupBy(&a.grouping)()
	value, err := v.eval(a.of)
	if err != nil {
		return nil, err
	}
	if m, ok := value.(*merged); ok && a.op == "sum" {
		return m.group(a.grouping), nil
	}
	series, err := v.series(value, a.of)
	if err != nil {
		return nil, err
	}
	switch {
	case a.op == "topk" || a.op == "bottomk":
		if a.param == nil {
			return nil, bad("%s takes a number and series: %s(5, ..)", a.op, a.op)
		}
		k, err := v.constant(a.param, a.op)
		return v.top(series, a.grouping, k, a.op == "topk"), err
	case reduce[a.op] == nil:
		return nil, unsupported(a.op)
	}
	return v.reduce(series, a), nil
}

// groupsOf returns the series that share the labels that are kept, in order.
func groupsOf(series []Series, g grouping) [][]Series {
	at := make(map[string]int)
	var groups [][]Series
	for _, s := range series {
		key := keyOf(kept(s.Labels, g))
		i, ok := at[key]
		if !ok {
			i = len(groups)
			at[key], groups = i, append(groups, nil)
		}
		groups[i] = append(groups[i], s)
	}
	return groups
}

func kept(labels []window.Label, g grouping) []window.Label {
	return slices.DeleteFunc(slices.Clone(labels), func(l window.Label) bool { return !g.keeps(l.Name) })
}

func (v *evaluation) reduce(series []Series, a aggregation) []Series {
	var all []Series
	for _, group := range groupsOf(series, a.grouping) {
		s := Series{Labels: kept(group[0].Labels, a.grouping), Values: make([]float64, v.at.Len())}
		for i := range s.Values {
			n := 0.0
			for _, of := range group {
				x := of.Values[i]
				if Absent(x) {
					continue
				}
				if n++; n == 1 {
					s.Values[i] = x
				} else {
					s.Values[i] = reduce[a.op](s.Values[i], x)
				}
			}
			switch {
			case n == 0:
				s.Values[i] = absent
			case a.op == "avg":
				s.Values[i] /= n
			case a.op == "count":
				s.Values[i] = n
			}
		}
		all = append(all, s)
	}
	return all
}

// ranked is a value of the series with an index.
type ranked struct {
	value float64
	index int
}

// top leaves of each group the k greatest or least values of every instant. Of equal values
// it prefers those of earlier series.
func (v *evaluation) top(series []Series, g grouping, k float64, greatest bool) []Series {
	order := func(a, b ranked) int {
		if greatest || math.IsNaN(a.value) || math.IsNaN(b.value) { // NaN is last in both orders
			return cmp.Or(cmp.Compare(b.value, a.value), a.index-b.index)
		}
		return cmp.Or(cmp.Compare(a.value, b.value), a.index-b.index)
	}
	var all []Series
	var best []ranked
	for _, group := range groupsOf(series, g) {
		for i := range v.at.Len() {
			best = takeBest(best[:0], group, i, k, order)
			for _, r := range best {
				group[r.index].Values[i] = r.value
			}
		}
		if v.at.Len() > 1 {
			all = append(all, group...)
			continue
		}
		for _, r := range best { // a table shows them in this order
			all = append(all, group[r.index])
		}
	}
	return all
}

// takeBest removes all values of an instant from the series, and returns the first k of them
// in order. It uses the memory of best.
func takeBest(best []ranked, series []Series, instant int, k float64, order func(a, b ranked) int) []ranked {
	n := 0
	if k > 0 {
		n = int(min(math.Ceil(k), float64(len(series))))
	}
	trim := func() {
		slices.SortFunc(best, order)
		best = best[:min(n, len(best))]
	}
	trimmed := false // so that best[n-1] is the value to beat
	for i, s := range series {
		r := ranked{s.Values[instant], i}
		s.Values[instant] = absent
		if n == 0 || Absent(r.value) || trimmed && order(r, best[n-1]) > 0 {
			continue
		}
		if best = append(best, r); len(best) == 2*n {
			trim()
			trimmed = true
		}
	}
	trim()
	return best
}

// series makes series of numbers of a value.
func (v *evaluation) series(value any, of expr) ([]Series, error) {
	switch value := value.(type) {
	case *merged:
		return v.force(value, of)
	case []Series:
		return value, nil
	}
	return nil, bad("%s is a number, where series should be; vector(%s) makes one", of, of)
}

// operate works out an operator for one pair of numbers. A comparison that does not hold
// leaves nothing, and one that does leaves the value that is given.
func (b binary) operate(x, y, left float64) float64 {
	holds := false
	switch b.op {
	case "+":
		return x + y
	case "-":
		return x - y
	case "*":
		return x * y
	case "/":
		return x / y
	case "%":
		return math.Mod(x, y)
	case "^":
		return math.Pow(x, y)
	case "atan2":
		return math.Atan2(x, y)
	case "==":
		holds = x == y
	case "!=":
		holds = x != y
	case ">":
		holds = x > y
	case "<":
		holds = x < y
	case ">=":
		holds = x >= y
	case "<=":
		holds = x <= y
	}
	switch {
	case b.bool && holds:
		return 1
	case b.bool:
		return 0
	case holds:
		return left
	}
	return absent
}

func (v *evaluation) binary(b binary) (any, error) {
	defer v.groupBy(b.on)()
	left, err := v.eval(b.left)
	if err != nil {
		return nil, err
	}
	right, err := v.eval(b.right)
	if err != nil {
		return nil, err
	}
	x, leftNumber := left.(float64)
	y, rightNumber := right.(float64)
	m, ok := left.(*merged)
	if ok && rightNumber && (b.op == "*" || b.op == "/") {
		return m.scaled(b.operate(1, y, 0)), nil
	}
	if m, ok = right.(*merged); ok && leftNumber && b.op == "*" {
		return m.scaled(x), nil
	}
	set := b.op == "and" || b.op == "or" || b.op == "unless"
	if set && (leftNumber || rightNumber) {
		return nil, bad("%s takes series on both sides: vector(0) makes one of a number", b.op)
	}
	if leftNumber && rightNumber {
		b.bool = true // there is nothing to leave out
		return b.operate(x, y, x), nil
	}
	var lefts, rights []Series
	if !leftNumber {
		if lefts, err = v.series(left, b.left); err != nil {
			return nil, err
		}
	}
	if !rightNumber {
		if rights, err = v.series(right, b.right); err != nil {
			return nil, err
		}
	}
	switch {
	case leftNumber:
		return each(rights, func(y float64) float64 { return b.operate(x, y, y) }), nil
	case rightNumber:
		return each(lefts, func(x float64) float64 { return b.operate(x, y, x) }), nil
	}
	on := grouping{without: true}
	if b.on != nil {
		on = *b.on
	}
	if set {
		return b.combine(lefts, rights, on), nil
	}
	return b.match(lefts, rights, on)
}

// match works out an operator for the series of both sides that have the same labels.
func (b binary) match(lefts, rights []Series, on grouping) ([]Series, error) {
	others := make(map[string][]Series)
	for _, group := range groupsOf(rights, on) {
		others[keyOf(kept(group[0].Labels, on))] = group
	}
	var all []Series
	for _, group := range groupsOf(lefts, on) {
		labels := kept(group[0].Labels, on)
		other := others[keyOf(labels)]
		if other == nil {
			continue
		}
		if len(group) > 1 || len(other) > 1 {
			return nil, bad("several series of one side of %q have the labels of one series of the other; by (..) inside sum gives both sides the same", b.op)
		}
		s := Series{Labels: labels, Values: slices.Clone(group[0].Values)}
		for i, x := range s.Values {
			if y := other[0].Values[i]; Absent(y) {
				s.Values[i] = absent
			} else if !Absent(x) {
				s.Values[i] = b.operate(x, y, x)
			}
		}
		all = append(all, s)
	}
	return all, nil
}

// combine works out and, or, unless: which values are there.
func (b binary) combine(lefts, rights []Series, on grouping) []Series {
	if b.op == "or" {
		missing := binary{op: "unless"}.combine(rights, lefts, on)
		for _, s := range missing {
			same := slices.IndexFunc(lefts, func(l Series) bool { return slices.Equal(l.Labels, s.Labels) })
			if same < 0 {
				lefts = append(lefts, s)
				continue
			}
			for i, x := range s.Values {
				if !Absent(x) {
					lefts[same].Values[i] = x
				}
			}
		}
		return lefts
	}
	others := make(map[string][]Series)
	for _, group := range groupsOf(rights, on) {
		others[keyOf(kept(group[0].Labels, on))] = group
	}
	for _, s := range lefts {
		other := others[keyOf(kept(s.Labels, on))]
		for i := range s.Values {
			there := slices.ContainsFunc(other, func(o Series) bool { return !Absent(o.Values[i]) })
			if there != (b.op == "and") {
				s.Values[i] = absent
			}
		}
	}
	return lefts
}
