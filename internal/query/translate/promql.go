package translate

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// PromQL translates an expression or a selector. It returns false if the text is neither, or does
// not name a metric. Otherwise Selector and GroupBy of the result are valid.
//
// Conditions and groups on "instance" and "node" remain until the caller uses ResolveNodes.
func PromQL(text string) (Query, bool) { return translateText(text, false) }

// LiteralPromQL is PromQL for a metric whose own name ends like a series of a histogram, such as jobs_count.
func LiteralPromQL(text string) (Query, bool) { return translateText(text, true) }

func translateText(text string, isLiteral bool) (Query, bool) {
	if len(text) > window.MaxSelectorBytes {
		return Query{}, false
	}

	o, ok := scan(text)
	if !ok || len(o.selectors) == 0 || len(o.selectors) > len(o.operators)+1 {
		return Query{}, false
	}

	// Without a call or a range, a text such as page-load is a misspelt name, and not a difference.
	first := o.selectors[0]
	isRatio := !isLiteral && o.isRatio()
	if len(o.operators) > 0 && !strings.ContainsAny(text, "([{ ") && !isRatio {
		return Query{}, false
	}

	q := Query{Name: first.name, Last: first.length, Offset: first.offset}
	if !isLiteral {
		q.Name, q.Suffix = CutSuffix(first.name)
	}
	if q.Suffix == "_sum" {
		q.Stat = "sum"
	}

	for _, c := range first.conditions {
		q.addCondition(c)
	}
	for _, c := range o.calls {
		q.addCall(c)
	}
	q.addGroups(o.groupings)

	switch {
	case !isRatio:
		q.Approximate = q.Approximate || len(o.operators) > 0
	case q.Suffix == "_sum":
		q.Stat = "mean"
	}

	_, err := window.NewSelector(q.Name, q.Conditions...)
	return q, err == nil && q.hasValidGroups()
}

// isRatio reports whether the expression divides a series of a histogram by the count of the same values.
func (o outline) isRatio() bool {
	if len(o.selectors) != 2 || !slices.Equal(o.operators, []string{"/"}) {
		return false
	}

	part, whole := o.selectors[0], o.selectors[1]
	name, suffix := CutSuffix(part.name)
	if suffix != "_sum" && suffix != "_bucket" || whole.name != name+"_count" {
		return false
	}

	conditions := slices.DeleteFunc(slices.Clone(part.conditions), func(c window.Condition) bool {
		return c.Label() == "le" && suffix == "_bucket"
	})
	hasSameWindow := part.length == whole.length && part.offset == whole.offset
	return hasSameWindow && isSameSet(conditions, whole.conditions) && o.aggregatesInPairs()
}

// aggregatesInPairs reports whether the rates, sums and groupings can be the same on both sides of an operator.
func (o outline) aggregatesInPairs() bool {
	counts := make(map[string]int)
	for _, c := range o.calls {
		counts[c.name]++
	}
	for _, name := range []string{"rate", "irate", "increase", "sum", "count_over_time"} {
		if counts[name]%2 != 0 {
			return false
		}
	}

	if len(o.groupings) != 2 {
		return len(o.groupings) == 0
	}
	left := appendNew(slices.Clone(o.groupings[0]), "le") // only the side of the buckets needs le
	right := appendNew(slices.Clone(o.groupings[1]), "le")
	return isSameSet(left, right)
}

func isSameSet[T comparable](a, b []T) bool {
	isNotInA := func(v T) bool { return !slices.Contains(a, v) }
	isNotInB := func(v T) bool { return !slices.Contains(b, v) }
	return !slices.ContainsFunc(a, isNotInB) && !slices.ContainsFunc(b, isNotInA)
}

func (q *Query) addCondition(c window.Condition) {
	number, err := strconv.ParseFloat(c.Value(), 64)
	isNumber := err == nil && c.Operator() == window.OpEqual && !math.IsNaN(number)

	switch {
	case variablePattern().MatchString(c.Value()):
		q.Approximate = true
	case c.Label() == "le" && q.Suffix == "_bucket":
		if isNumber && !math.IsInf(number, 0) {
			q.AtMost = strconv.FormatFloat(number, 'g', -1, 64)
		}
		q.Approximate = q.Approximate || !isNumber
	case c.Label() == "quantile" && isNumber:
		q.addQuantile(number)
	default:
		q.Conditions = append(q.Conditions, c)
	}
}

func (q *Query) addCall(c call) {
	switch c.name {
	case "rate", "irate", "increase", "sum", "histogram_count", "count_over_time":
		// Every result is merged over its window and series, and has a count.
	case "histogram_quantile", "quantile_over_time", "quantile":
		if len(c.numbers) > 0 {
			q.addQuantile(c.numbers[0])
		}
		if q.Suffix != "_bucket" { // a native histogram may have any name
			q.Name += q.Suffix
			q.Suffix = ""
			q.Stat = ""
		}
	case "histogram_sum", "sum_over_time":
		q.Stat = "sum"
	case "histogram_avg", "avg_over_time":
		q.Stat = "mean"
	case "max_over_time":
		q.addQuantile(1)
	case "min_over_time":
		q.addQuantile(0)
	case "histogram_fraction":
		if len(c.numbers) != 2 {
			q.Approximate = true
			return
		}
		q.AtMost = strconv.FormatFloat(c.numbers[1], 'g', -1, 64)
		q.Approximate = q.Approximate || c.numbers[0] != 0
	case "topk":
		if len(c.numbers) > 0 {
			q.Top = int(min(c.numbers[0], window.MaxGroups))
		}
	default:
		q.Approximate = true
	}
}

// addQuantile reads a number above 1 as a percentage.
func (q *Query) addQuantile(quantile float64) {
	if quantile > 1 {
		quantile, _ = strconv.ParseFloat(strconv.FormatFloat(quantile, 'f', -1, 64)+"e-2", 64)
	}
	if quantile >= 0 && quantile <= 1 {
		q.Quantiles = appendNew(q.Quantiles, quantile)
	}
}

func (q *Query) addGroups(groupings [][]string) {
	if len(groupings) == 0 {
		return
	}

	for _, label := range groupings[0] {
		if label != "le" {
			q.GroupBy = appendNew(q.GroupBy, label)
		}
	}
}

func (q *Query) hasValidGroups() bool {
	isInvalid := func(label string) bool {
		_, err := window.NewMetric("x", window.Label{Name: label, Value: "x"})
		return err != nil
	}
	return len(q.GroupBy) <= window.MaxMatchers && !slices.ContainsFunc(q.GroupBy, isInvalid)
}
