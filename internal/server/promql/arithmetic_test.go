package promql

import (
	"fmt"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
)

// arithmeticOperands returns new series, because folding overwrites them.
func arithmeticOperands() precomputedSeries {
	series := func(job string, values ...float64) prom.Series {
		s := prom.Series{Metric: labels.FromStrings("job", job)}
		for i, value := range values {
			s.Floats = append(s.Floats, prom.FPoint{T: int64(1000 * i), F: value})
		}
		return s
	}

	return precomputedSeries{
		"api":       {series("api", 6, 8)},
		"other_api": {series("api", 2, 4)},
		"db":        {series("db", 3, 2)},
		"both":      {series("api", 1, 5), series("db", 7, 9)},
	}
}

// parsePrecomputed parses an expression whose selectors name precomputed series. Those have no matchers.
func parsePrecomputed(t *testing.T, expression string) parser.Expr {
	t.Helper()
	e, err := promParser.ParseExpr(expression)
	if err != nil {
		t.Fatal(err)
	}

	parser.Inspect(e, func(node parser.Node, _ []parser.Node) error {
		if leaf, ok := node.(*parser.VectorSelector); ok {
			leaf.LabelMatchers = nil
		}
		return nil
	})
	return e
}

// Folding matches series by all their labels, so it must leave every other matching to the engine.
func TestFoldArithmetic_LeavesOtherMatchingToTheEngine(t *testing.T) {
	for _, c := range []struct {
		expression string
		wantFolded bool
	}{
		{"api / other_api", true},
		{"api / db", true},
		{"both - api", true},
		{"1 - api * 2", true},
		{"api / ignoring() other_api", true},

		{"api / on() other_api", false}, // the result has no labels
		{"api / on() db", false},        // the series match despite their labels
		{"api / on(job) other_api", false},
		{"api / ignoring(job) db", false},
		{"both / on() group_left db", false},
		{"api % other_api", false},
	} {
		evaluate := func(shouldFold bool) (result string, isFolded bool) {
			e := parsePrecomputed(t, c.expression)
			operands := arithmeticOperands()
			if shouldFold {
				operands.foldArithmetic(&e)
			}
			_, isFolded = operands.plainSeries(e)

			v := &evaluation{ctx: t.Context()}
			r, err := v.runEngine(e, operands, Instants{From: 0, To: 1000, Step: 1000})
			if err != nil {
				t.Fatalf("evaluate %s: %v", c.expression, err)
			}
			return fmt.Sprint(r.Value), isFolded
		}

		want, _ := evaluate(false)
		got, isFolded := evaluate(true)
		if got != want || isFolded != c.wantFolded {
			t.Errorf("%s = %q, folded: %v; want %q, folded: %v", c.expression, got, isFolded, want, c.wantFolded)
		}
	}
}
