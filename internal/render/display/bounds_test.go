package display

import (
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestRange_HasFewDigits(t *testing.T) {
	f := func(lower, upper float64, want string) {
		t.Helper()
		if got := Range(estimate(lower, lower, upper)); got != want {
			t.Errorf("Range(%v, %v) = %q, want %q", lower, upper, got, want)
		}
	}
	f(6.938887e-18, 396.0042e-6, "0 to 0.000397")
	f(-396.0042e-6, -6.938887e-18, "-0.000397 to 0")
	f(0.0996094, 0.1003906, "0.0996 to 0.1004")
	f(195584, 196607, "195500 to 196700")
	f(-1.23456, 9.9999, "-1.24 to 10")
	f(0.005, 0.1, "0.005 to 0.1")
	f(1234567, 1234567, "1234567 to 1234567")
	f(0.1234567, 0.1234567, "0.1234 to 0.1235")
	f(1.048576, math.Inf(1), "at least 1.048576")
}

// randomInterval returns an interval of any sign, size and width.
func randomInterval(r *rand.Rand) (lower, upper sketch.Number) {
	var errLower, errUpper error
	switch r.IntN(3) {
	case 0:
		n := int64(r.Uint64()) >> r.IntN(64)
		lower, upper = sketch.Int(n), sketch.Int(n+r.Int64()>>r.IntN(64))
	case 1:
		lower, errLower = sketch.Float(math.Float64frombits(r.Uint64()))
		upper, errUpper = sketch.Float(math.Float64frombits(r.Uint64()))
	default:
		v := r.NormFloat64() * math.Pow10(r.IntN(24)-12)
		lower, errLower = sketch.Float(v)
		upper, errUpper = sketch.Float(v * (1 + math.Pow10(-r.IntN(18))))
	}

	if errLower != nil || errUpper != nil {
		return randomInterval(r)
	}
	if lower.Cmp(upper) > 0 {
		return upper, lower
	}
	return lower, upper
}

func TestRange_ContainsTheInterval(t *testing.T) {
	check := func(lower, upper sketch.Number) {
		t.Helper()
		text := Range(sketch.Estimate{Lower: lower, Upper: upper})
		from, to, _ := strings.Cut(text, " to ")
		below, errBelow := sketch.ParseNumber(from)
		above, errAbove := sketch.ParseNumber(to)
		if errBelow != nil || errAbove != nil || below.Cmp(lower) > 0 || above.Cmp(upper) < 0 {
			t.Fatalf("Range(%v, %v) = %q, want an interval that contains it", lower, upper, text)
		}

		lo, hi := lower.Float64(), upper.Float64()
		if lo < 1e-12 || hi > 1e15 || hi < lo*1.005 {
			return
		}
		if above.Float64()-below.Float64() > 1.5*(hi-lo) {
			t.Fatalf("Range(%v, %v) = %q, want at most 1.5 times the width", lower, upper, text)
		}
		mantissa, _, _ := strings.Cut(to, "e")
		if digits := strings.Trim(strings.Replace(mantissa, ".", "", 1), "0"); len(digits) > 4 {
			t.Fatalf("Range(%v, %v) = %q, want at most four digits", lower, upper, text)
		}
	}

	check(sketch.Int(math.MinInt64), sketch.Int(math.MaxInt64))
	extreme := estimate(0, -1.7976e308, 1.7976e308) // three digits would overflow
	check(extreme.Lower, extreme.Upper)

	r := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		check(randomInterval(r))
	}
}

func TestBrief_HasThreeDigits(t *testing.T) {
	for want, e := range map[string]sketch.Estimate{
		"196000":   estimate(196095, 195584, 196607),
		"0.000012": estimate(0.000012, 0.000012, 0.000012),
		"1.23e-09": estimate(1.234e-9, 1e-9, 2e-9),
		"0":        estimate(0, 0, 0),
		"above 10": estimate(10, 10, math.Inf(1)),
	} {
		if got := Brief(e); got != want {
			t.Errorf("Brief(%+v) = %q, want %q", e, got, want)
		}
	}
}
