package display

import (
	"math"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// estimate returns an estimate whose infinite bounds are marked as open. If the upper bound is
// infinite and the lower bound is 10, the lower bound is exclusive.
func estimate(value, lower, upper float64) sketch.Estimate {
	e := sketch.Estimate{OpenBelow: math.IsInf(lower, 0), OpenAbove: math.IsInf(upper, 0), Exact: lower == upper}
	e.Value, _ = sketch.Float(value)
	e.Lower, _ = sketch.Float(max(lower, -math.MaxFloat64))
	e.Upper, _ = sketch.Float(min(upper, math.MaxFloat64))
	e.AboveLower = e.OpenAbove && lower == 10
	e.MaxRelativeError = e.ErrorOf(e.Value)
	return e
}

func TestValue_WordsAndDigits(t *testing.T) {
	inf := math.Inf(1)
	for want, e := range map[string]sketch.Estimate{
		"above 10":      estimate(10, 10, inf),
		"at least 42":   estimate(42, 42, inf),
		"at most 0.005": estimate(0.0025, -inf, 0.005),
		"unknown":       estimate(0, -inf, inf),
		"1.43":          estimate(1.4312, 1, 2.5),
		"-1.43":         estimate(-1.4312, -2.5, -1),
		"1.5":           estimate(1.4991, 1.495, 1.503),
	} {
		if got := Value(e); got != want {
			t.Errorf("Value(%+v) = %q, want %q", e, got, want)
		}
	}
}

func TestExtremes_MarksBounds(t *testing.T) {
	f := func(least, greatest sketch.Estimate, want string) {
		t.Helper()
		if a, b := Extremes(&window.Extremes{Min: least, Max: greatest}); a+", "+b != want {
			t.Errorf("Extremes = %s, %s; want %s", a, b, want)
		}
	}
	f(estimate(2, 1, 2.5), estimate(7, 5, 10), "at least 1, at most 10")
	f(estimate(0.5, math.Inf(-1), 1), estimate(10, 10, math.Inf(1)), "at most 1, above 10")
	f(estimate(3, 3, 3), estimate(7, 5, 10), "3, at most 10")
}

func TestWidths_Line(t *testing.T) {
	var w Widths
	f := func(want string, resolutions ...sketch.Resolution) {
		t.Helper()
		w.Add(resolutions)
		if w.Line() != want {
			t.Errorf("Line = %q, want %q", w.Line(), want)
		}
	}
	f("wide intervals: of the values, 100 % came in explicit buckets; see "+Manual, sketch.Resolution{Explicit: true, Count: 1})
	f("wide intervals in 1 of 2 results: of their values, 100 % came in explicit buckets; see " + Manual)
	f("wide intervals in 2 of 3 results: of their values, under 0.1 % came in explicit buckets, 12.5 % at scale 0 (bins of 100 %), 87.5 % at scale 7 (bins of 0.54 %); see "+Manual,
		sketch.Resolution{Scale: 7, Count: 70_000}, sketch.Resolution{Scale: 0, Count: 10_000})
	w = Widths{}
	f("")
}

func TestWidths_NeedAnImpreciseEstimate(t *testing.T) {
	explicit := []sketch.Resolution{{Explicit: true, Count: 1000}}
	scale := func(n int) []sketch.Resolution { return []sketch.Resolution{{Scale: n, Count: 1000}} }
	f := func(r window.Result, want bool) {
		t.Helper()
		var w Widths
		w.AddResult(&r)
		if w.Wide() != want {
			t.Errorf("Wide() = %v for %+v, want %v", w.Wide(), r, want)
		}
	}
	quantile := func(bound float64) []window.QuantileEstimate {
		return []window.QuantileEstimate{{Estimate: sketch.Estimate{MaxRelativeError: bound}}}
	}
	count := func(lower, value, upper uint64) []window.RangeCount {
		return []window.RangeCount{{Ranks: sketch.Ranks{Lower: lower, Value: value, Upper: upper}}}
	}

	f(window.Result{Resolutions: scale(3), Estimates: quantile(0.05)}, false)
	f(window.Result{Resolutions: scale(3), Estimates: quantile(0.051)}, true)
	f(window.Result{Estimates: quantile(1)}, false)
	f(window.Result{Resolutions: explicit, Stats: []window.StatMeasure{{Measure: sketch.Measure{MaxRelativeError: 0.2}}}}, true)
	f(window.Result{Resolutions: explicit, Counts: count(900, 920, 940)}, false)
	f(window.Result{Resolutions: explicit, Counts: count(800, 920, 940)}, true)
	f(window.Result{Resolutions: explicit, Counts: count(900, 920, 1000)}, true)
	f(window.Result{Resolutions: scale(4), Counts: count(1, 5, 10)}, false)

	var w Widths
	w.Add(scale(4))
	w.AddOutliers(&window.Outliers{Resolutions: scale(3), Median: sketch.Estimate{MaxRelativeError: 0.045}})
	if w.Wide() {
		t.Errorf("narrow bins and medians give the note %q, want none", w.Line())
	}
}

func TestRound_GivesTheNumberThatItShows(t *testing.T) {
	number := func(text string) sketch.Number {
		n, err := sketch.ParseNumber(text)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}

	e := sketch.Estimate{Value: number("0.31862"), Lower: number("0.3175"), Upper: number("0.3195")}
	if got, want := Round(e), (Rounded{Text: "0.319", Number: number("0.319")}); got != want {
		t.Errorf("Round(%v) = %v, want %v", e, got, want)
	}
	e.OpenAbove = true
	if got, want := Round(e), (Rounded{Text: "at least 0.3175", IsRange: true}); got != want {
		t.Errorf("Round(%v) = %v, want %v", e, got, want)
	}
}
