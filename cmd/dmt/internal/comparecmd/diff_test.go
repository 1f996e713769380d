package comparecmd

import (
	"fmt"
	"math"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func exactEstimate(n sketch.Number) sketch.Estimate {
	return sketch.Estimate{Value: n, Lower: n, Upper: n, Exact: true}
}

func TestDifference_KeepsEveryDigit(t *testing.T) {
	f := func(current, base sketch.Number, want string) {
		t.Helper()
		b, err := difference(exactEstimate(current), exactEstimate(base)).MarshalJSON()
		if err != nil || string(b) != want {
			t.Errorf("%v - %v = %s, %v, want %s", current, base, b, err, want)
		}
	}
	f(sketch.Int(5), sketch.Int(7), `{"value":-2,"lower":-2,"upper":-2,"exact":true}`)
	f(sketch.Int(7), sketch.Int(7), `{"value":0,"lower":0,"upper":0,"exact":true}`)
	f(sketch.Int(1<<53+1), sketch.Int(0), `{"value":"9007199254740993","lower":"9007199254740993","upper":"9007199254740993","exact":true}`)
	f(sketch.Int(math.MaxInt64), sketch.Int(math.MaxInt64-1), `{"value":1,"lower":1,"upper":1,"exact":true}`)
	f(sketch.Int(math.MinInt64), sketch.Int(math.MaxInt64),
		`{"value":"-18446744073709551615","lower":"-18446744073709551615","upper":"-18446744073709551615","exact":true}`)
	f(numberOf(0.5), sketch.Int(1), `{"value":-0.5,"lower":-0.5,"upper":-0.5,"exact":true}`)

	// These differences are not representable as float64, so their bounds are rounded outward.
	f(sketch.Int(1<<60), numberOf(0.5), `{"value":"1152921504606846976","lower":"1152921504606846848","upper":"1152921504606846976","exact":false}`)
	f(numberOf(1e10), numberOf(0.1), `{"value":9.9999999999e+09,"lower":9.9999999999e+09,"upper":9.999999999900002e+09,"exact":false}`)
	f(numberOf(math.MaxFloat64), numberOf(-math.MaxFloat64), `{"value":null,"lower":1.7976931348623157e+308,"upper":null,"exact":false}`)
	f(numberOf(5e-324), numberOf(1e300), `{"value":-1e+300,"lower":-1e+300,"upper":-9.999999999999999e+299,"exact":false}`)
}

func TestRatio_NeedsNonZeroBase(t *testing.T) {
	between := func(lower, upper float64) sketch.Estimate {
		return sketch.Estimate{Value: numberOf((lower + upper) / 2), Lower: numberOf(lower), Upper: numberOf(upper)}
	}
	for _, base := range []sketch.Estimate{between(0, 0), between(-1, 1), between(0, 1), between(-1, 0)} {
		if r := ratio(between(1, 2), base); r != nil {
			t.Errorf("a ratio to [%v, %v]", base.Lower, base.Upper)
		}
	}
	f := func(current, base sketch.Estimate, lower, upper float64) {
		t.Helper()
		r := ratio(current, base)
		if r == nil || r.lower.round(-1) != lower || r.upper.round(1) != upper {
			t.Errorf("ratio of [%v, %v] to [%v, %v] = %+v, want [%v, %v]", current.Lower, current.Upper, base.Lower, base.Upper, r, lower, upper)
		}
	}
	f(between(2, 4), between(1, 2), 1, 4)
	f(between(-4, 2), between(1, 2), -4, 2)
	f(between(2, 4), between(-2, -1), -4, -1)
	f(between(-4, -2), between(-2, -1), 1, 4)
	f(between(0, 0), between(1, 2), 0, 0)
	f(between(1, 1), between(3, 3), 1.0/3, math.Nextafter(1.0/3, 1))
}

func TestJudgeChange_NeighbouringBucketsDiffer(t *testing.T) {
	median := func(counts ...uint64) sketch.Estimate {
		s, err := sketch.Explicit{Edges: []float64{0.25, 0.5, 1}, Counts: counts}.Sketch(sketch.DefaultPrecision)
		if err != nil {
			t.Fatal(err)
		}
		return s.Median()
	}
	fast, slow := median(0, 9, 0, 0), median(0, 0, 9, 0)

	got := []diffVerdict{judgeChange(slow, fast), judgeChange(fast, slow), judgeChange(slow, slow)}
	if want := []diffVerdict{"up", "down", "undecided"}; !slices.Equal(got, want) {
		t.Errorf("the verdicts on (0.25, 0.5] and (0.5, 1] are %q, want %q", got, want)
	}
}

// For any two true values within their intervals, the printed intervals contain their difference
// and ratio.
func TestDifferenceAndRatio_ContainTheTrueValue(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(name string) (sketch.Estimate, sketch.Number) {
			var numbers []sketch.Number
			for i := range 3 {
				if rapid.Bool().Draw(t, "whole") {
					numbers = append(numbers, sketch.Int(rapid.Int64().Draw(t, fmt.Sprint(name, i))))
				} else {
					numbers = append(numbers, numberOf(rapid.Float64().Draw(t, fmt.Sprint(name, i))))
				}
			}
			slices.SortFunc(numbers, sketch.Number.Cmp)
			return sketch.Estimate{Value: numbers[1], Lower: numbers[0], Upper: numbers[2]}, numbers[rapid.IntRange(0, 2).Draw(t, "truth")]
		}
		current, x := draw("current")
		base, y := draw("base")
		checkContains(t, "difference", difference(current, base), new(big.Rat).Sub(rational(x), rational(y)))
		if r := ratio(current, base); r != nil {
			checkContains(t, "ratio", r, new(big.Rat).Quo(rational(x), rational(y)))
		}
		if v := judgeChange(current, base); v == "up" && x.Cmp(y) <= 0 || v == "down" && x.Cmp(y) >= 0 {
			t.Fatalf("%v to %v is %s", y, x, v)
		}
	})
}

type fataler interface{ Fatalf(string, ...any) }

// checkContains checks that the interval contains truth in every output format.
func checkContains(t fataler, name string, i *valueWithInterval, truth *big.Rat) {
	for _, format := range []string{"json", "csv", "table"} {
		for _, towards := range []int{-1, 1} {
			side := i.lower
			if towards > 0 {
				side = i.upper
			}
			text := side.text(&cli.Output{Format: format}, towards)
			if format == "json" {
				b, err := side.json(towards)
				if err != nil {
					t.Fatalf("%s: %v", name, err)
				}
				text = strings.Trim(string(b), `"`)
			}
			if text == "" || text == "null" || strings.HasSuffix(strings.ToLower(text), "inf") {
				continue // an unbounded end contains every value
			}
			if shown := parseExact(t, text); shown.Cmp(truth)*towards < 0 {
				t.Fatalf("%s: %s in %s leaves out %s", name, text, format, truth.RatString())
			}
		}
	}
}

// parseExact parses a printed number as a client would: integers exactly, others as float64.
func parseExact(t fataler, text string) *big.Rat {
	if i, ok := new(big.Int).SetString(text, 10); ok {
		return new(big.Rat).SetInt(i)
	}
	v, err := strconv.ParseFloat(text, 64)
	if err != nil {
		t.Fatalf("%v", err)
	}
	return new(big.Rat).SetFloat64(v)
}

func numberOf(v float64) sketch.Number {
	n, err := sketch.Float(v)
	if err != nil {
		panic(err)
	}
	return n
}

func rational(n sketch.Number) *big.Rat {
	if i, ok := n.Int64(); ok {
		return new(big.Rat).SetInt64(i)
	}
	return new(big.Rat).SetFloat64(n.Float64())
}
