package window

import (
	"errors"
	"math"
	"math/big"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestParseRange_RoundTrips(t *testing.T) {
	f := func(text, canonical string) {
		t.Helper()
		r, err := ParseRange(text)
		if err != nil || r.String() != canonical {
			t.Errorf("ParseRange(%q) = %v, %v, want %s", text, r, err, canonical)
		}
		if again, err := ParseRange(canonical); err != nil || again != r {
			t.Errorf("%s parses as %v, %v", canonical, again, err)
		}
	}
	f("[10,20)", "[10,20)")
	f(" ( -0.5 , 1e3 ] ", "(-0.5,1000]")
	f("[7,7]", "[7,7]")
	f("(-inf,-inf]", "(-inf,-inf)")
	f("[-inf,inf]", "(-inf,inf)")
	f("(-inf,20000]", "(-inf,20000]")
	f("[9223372036854775807,9223372036854775808]", "[9223372036854775807,9223372036854775808]")
	if AtMost(sketch.Int(5).Real()).String() != "(-inf,5]" || Below(sketch.Int(5).Real()).String() != "(-inf,5)" || AtMost(sketch.Inf(1)).String() != "(-inf,inf)" {
		t.Error("AtMost or Below has an unexpected String")
	}
}

func TestParseRange_RejectsWithReason(t *testing.T) {
	f := func(text, reason string) {
		t.Helper()
		r, err := ParseRange(text)
		var in *InputError
		if !errors.As(err, &in) || in.Field != "range" || in.Reason != reason {
			t.Errorf("ParseRange(%q) = %v, %v, want reason %s", text, r, err, reason)
		}
	}
	for _, text := range []string{"", "[", "10,20", "[10,20", "10,20)", "[10 20)", "[10..20)", "[[1,2))", "()", "[]"} {
		f(text, ReasonBadRange)
	}
	f("[a,20)", ReasonBadNumber)
	f("[,20)", ReasonBadNumber)
	f("[1,nan]", ReasonNotFinite)
	f("[20,10)", ReasonRange)
	f("[10,10)", ReasonRange)
	f("[1,2,3)", ReasonBadNumber)
}

func TestParseStat_RoundTrips(t *testing.T) {
	for _, text := range []string{"sum", "mean", "iqm", "iqr", "trimmed:0.1:0.9", "winsorised:0:0.99", "trimmed:0.000000001:1"} {
		if s, err := ParseStat(text); err != nil || s.String() != text {
			t.Errorf("ParseStat(%q) = %v, %v", text, s, err)
		}
	}
	f := func(text, reason string) {
		t.Helper()
		s, err := ParseStat(text)
		var in *InputError
		if !errors.As(err, &in) || in.Field != "stat" || in.Reason != reason {
			t.Errorf("ParseStat(%q) = %v, %v, want reason %s", text, s, err, reason)
		}
	}
	for _, text := range []string{"", ":", "median", "Mean", ":0.1:0.9", "means"} {
		f(text, ReasonUnknown)
	}
	for _, text := range []string{"mean:0.1", "trimmed", "trimmed:0.1", "trimmed:0.1:0.9:1", "trimmed:0.9:0.1", "trimmed:0.5:0.5", "winsorised:0:1.1", "trimmed:-0.1:1", "trimmed:nan:1"} {
		f(text, ReasonRange)
	}
}

func TestQuery_Check_RejectsInvalidDistributionFields(t *testing.T) {
	one, two := sketch.Int(1), sketch.Int(2)
	f := func(field, reason string, q Query) {
		t.Helper()
		q.Metric = "m"
		_, err := q.Check(time.Unix(0, 0), TenSeconds)
		var in *InputError
		if !errors.As(err, &in) || in.Field != field || in.Reason != reason {
			t.Errorf("%+v: %v, want field %s, reason %s", q, err, field, reason)
		}
	}
	f("method", ReasonUnknown, Query{Method: 2})
	f("between", ReasonTooMany, Query{Counts: make([]Range, MaxCounts+1)})
	f("between[1]", ReasonRange, Query{Counts: []Range{AtMost(one.Real()), {From: two.Real(), To: one.Real()}}})
	f("stats", ReasonTooMany, Query{Stats: make([]Stat, MaxStats+1)})
	f("stats[0]", ReasonUnknown, Query{Stats: []Stat{{Kind: 99}}})
	f("stats[1]", ReasonRange, Query{Stats: []Stat{{}, {Kind: Trimmed}}})
	f("stats[0]", ReasonRange, Query{Stats: []Stat{{Kind: Mean, To: 1}}})
	f("edges", ReasonTooMany, Query{Edges: make([]sketch.Number, MaxEdges+1)})
	f("edges[1]", ReasonRange, Query{Edges: []sketch.Number{two, one}})
	f("edges[1]", ReasonRange, Query{Edges: []sketch.Number{one, one}})
	f("bins", ReasonConflict, Query{Edges: []sketch.Number{one}, Bins: 10})
	f("bins", ReasonRange, Query{Bins: 1})
	f("bins", ReasonRange, Query{Bins: -1})
	f("bins", ReasonRange, Query{Bins: MaxEdges + 1})
	f("bin_scale", ReasonUnknown, Query{Bins: 10, BinScale: 9})
	f("bin_scale", ReasonConflict, Query{BinScale: LogBins})
	if _, err := (Query{Metric: "m", Edges: []sketch.Number{one, two}, Counts: []Range{AtMost(one.Real())}, Stats: []Stat{{Kind: Mean}}, Method: NearestRank}).Check(time.Unix(0, 0), TenSeconds); err != nil {
		t.Error(err)
	}
}

func numberStrings(numbers []sketch.Number) (all []string) {
	for _, n := range numbers {
		all = append(all, n.String())
	}
	return all
}

func sketchOf(t rapid.TB, values ...float64) *sketch.Sketch {
	t.Helper()
	s := sketch.New(sketch.DefaultPrecision)
	for _, v := range values {
		if err := s.Add(v); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func TestRoundEdges(t *testing.T) {
	f := func(bins int, scale BinScale, values []float64, want ...string) {
		t.Helper()
		got := numberStrings(roundEdges(sketchOf(t, values...).Profile(), bins, scale))
		if len(got) != len(want) {
			t.Errorf("roundEdges of %v in %d = %v, want %v", values, bins, got, want)
			return
		}
		for i := range want {
			if got[i] != want[i] {
				t.Errorf("roundEdges of %v in %d = %v, want %v", values, bins, got, want)
				return
			}
		}
	}
	f(10, AutoBins, []float64{0, 99}, "0", "10", "20", "30", "40", "50", "60", "70", "80", "90", "100")
	f(10, AutoBins, []float64{0, 100}, "0", "20", "40", "60", "80", "100", "120")
	f(10, AutoBins, []float64{7}, "7", "8")
	f(4, AutoBins, []float64{0.1, 0.35}, "0.1", "0.2", "0.3", "0.4")
	f(2, AutoBins, []float64{-5, 5}, "-10", "0", "10")
	f(100, AutoBins, []float64{1, 2, 3}, "1", "2", "3", "4")
	f(10, LogBins, []float64{1, 90_000}, "1", "10", "100", "1000", "10000", "100000")
	f(15, LogBins, []float64{1, 90_000}, "1", "2", "5", "10", "20", "50", "100", "200", "500", "1000", "2000", "5000", "10000", "20000", "50000", "100000")
	f(16, AutoBins, []float64{0, 1, 90_000}, "0", "1", "2", "5", "10", "20", "50", "100", "200", "500", "1000", "2000", "5000", "10000", "20000", "50000", "100000")
	f(5, AutoBins, []float64{7, 7, 7, 7}, "7", "8")
	f(5, AutoBins, []float64{1, 2000, 4000, 6000, 8000, 9999}, "0", "2000", "4000", "6000", "8000", "10000")
	f(3, LogBins, []float64{1, 90_000}, "1", "100", "10000", "1000000")
	f(10, LogBins, []float64{-90, -3, 0}, "-100", "-50", "-20", "-10", "-5", "-2", "0", "2")
	f(10, LogBins, []float64{-90, 3}, "-90", "-80", "-70", "-60", "-50", "-40", "-30", "-20", "-10", "0", "10")
	f(10, LinearBins, []float64{1, 90_000}, "0", "10000", "20000", "30000", "40000", "50000", "60000", "70000", "80000", "90000", "100000")
	f(10, AutoBins, nil)
	f(10, LogBins, []float64{0, 0}, "0", "1")
}

func TestRoundEdges_EncloseAllValues(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		values := rapid.SliceOfN(rapid.OneOf(rapid.Float64(), rapid.Float64Range(-1000, 1000), rapid.Float64Range(0, 1e9),
			rapid.Map(rapid.Int64(), func(i int64) float64 { return float64(i) })), 1, 20).Draw(t, "values")
		p := sketchOf(t, values...).Profile()
		bins := rapid.IntRange(MinBins, MaxEdges).Draw(t, "bins")
		scale := rapid.SampledFrom([]BinScale{AutoBins, LinearBins, LogBins}).Draw(t, "scale")
		edges := roundEdges(p, bins, scale)
		if len(edges) < 2 || len(edges)-1 > bins+1 { // zeros may get an extra bin of their own
			t.Fatalf("%d edges for %d bins: %v", len(edges), bins, numberStrings(edges))
		}
		h := p.Histogram(edges) // Histogram panics unless the edges ascend
		if far := max(math.Abs(p.Min().Float64()), math.Abs(p.Max().Float64())); far > 1e300 || p.Nearest().Float64() < 1e-280 {
			return
		}
		if h.Counts[0].Upper > 0 || h.Counts[len(edges)].Upper > 0 {
			t.Fatalf("edges %v leave out values of %v to %v", numberStrings(edges), p.Min(), p.Max())
		}
	})
}

// roundEdges terminates and returns edges for the largest and smallest float64 values, beyond which
// there is no power of ten.
func TestRoundEdges_TerminatesForExtremeValues(t *testing.T) {
	const least, most = math.SmallestNonzeroFloat64, math.MaxFloat64
	for _, values := range [][]float64{{least}, {-least}, {most}, {-most}, {least, most}, {-least, -most}, {0, least, most}, {-least, 0, -most}, {-most, most}, {-least, least}, {0}, {math.MaxInt64, math.MinInt64}} {
		for _, scale := range []BinScale{AutoBins, LinearBins, LogBins} {
			for _, bins := range []int{MinBins, 3, 20, MaxEdges} {
				p := sketchOf(t, values...).Profile()
				edges := roundEdges(p, bins, scale)
				if h := p.Histogram(edges); len(edges) < 2 || len(edges)-1 > bins+1 || len(h.Counts) != len(edges)+1 {
					t.Errorf("roundEdges of %v in %d, %v = %v", values, bins, scale, numberStrings(edges))
				}
			}
		}
	}
}

func TestDescribe_KeepsQueryOrder(t *testing.T) {
	s := sketchOf(t, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
	q := Query{
		Metric: "m", Quantiles: []float64{0.5}, Bins: 5, Method: NearestRank,
		Counts: []Range{AtMost(sketch.Int(9).Real()), {From: sketch.Int(2).Real(), To: sketch.Int(4).Real(), OpenTo: true}},
		Stats:  []Stat{{Kind: Sum}, {Kind: Mean}, {Kind: Trimmed, From: sketch.Whole / 10, To: sketch.Whole}, {Kind: InterquartileMean}, {Kind: InterquartileRange}, {Kind: Winsorised, To: sketch.Whole / 2}},
	}
	var r Result
	q.Describe(&r, s)
	if r.Count != 10 || r.Min != sketch.Int(1) || r.Max != sketch.Int(10) || r.Estimates[0].Value != sketch.Int(5) {
		t.Errorf("result %+v", r)
	}
	if r.Counts[0].Value != 9 || !r.Counts[0].Exact() || r.Counts[1].Value != 2 || r.Counts[1].Range != q.Counts[1] {
		t.Errorf("counts %+v", r.Counts)
	}
	for i, want := range []float64{55, 5.5, 6, 5.5, 4.5, 4} {
		if m := r.Stats[i]; m.Stat != q.Stats[i] || m.Float64() != want || !m.Exact {
			t.Errorf("%v = %+v, want %v", q.Stats[i], m.Measure, want)
		}
	}
	if len(r.Histogram.Edges) != 4 || r.Histogram.Counts[1].Value != 4 || q.Estimates() != 1+2+8*6+13 {
		t.Errorf("histogram %+v, %d estimates", r.Histogram, q.Estimates())
	}
}

func TestFraction_FollowsRoundingMode(t *testing.T) {
	for count := range uint64(1000) {
		low, near, high := Fraction(count, 999, big.ToZero), Fraction(count, 999, big.ToNearestEven), Fraction(count, 999, big.AwayFromZero)
		exact := new(big.Rat).SetFrac64(int64(count), 999)
		if new(big.Rat).SetFloat64(low).Cmp(exact) > 0 || new(big.Rat).SetFloat64(high).Cmp(exact) < 0 || low > near || near > high {
			t.Fatalf("%d of 999 = %v, %v, %v", count, low, near, high)
		}
	}
	if Fraction(0, 0, big.ToZero) != 0 || Fraction(7, 7, big.ToZero) != 1 {
		t.Error("want Fraction(0, 0) = 0 and Fraction(7, 7) = 1")
	}
}

func FuzzParseRange(f *testing.F) {
	for _, s := range []string{"[10,20)", "(-inf,5]", "[1e300,inf)", "[nan,1]", "((1,2]]"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		r, err := ParseRange(s)
		if err != nil {
			if _, ok := errors.AsType[*InputError](err); !ok {
				t.Fatalf("ParseRange(%q): %v names no field", s, err)
			}
			return
		}
		if again, err := ParseRange(r.String()); err != nil || again != r {
			t.Fatalf("%q is %v, which parses back as %v, %v", s, r, again, err)
		}
	})
}

func FuzzParseStat(f *testing.F) {
	for _, s := range []string{"mean", "trimmed:0.1:0.9", "winsorised:0:1", "iqr:"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		stat, err := ParseStat(s)
		if err != nil {
			if _, ok := errors.AsType[*InputError](err); !ok {
				t.Fatalf("ParseStat(%q): %v names no field", s, err)
			}
			return
		}
		if again, err := ParseStat(stat.String()); err != nil || again != stat {
			t.Fatalf("%q is %v, which parses back as %v, %v", s, stat, again, err)
		}
	})
}
