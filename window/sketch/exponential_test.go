package sketch

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

// exponentialOf counts values in an exponential histogram, as an instrumented program would.
func exponentialOf(scale int, vs []float64, extremes bool) Exponential {
	h := Exponential{Scale: scale}
	for _, v := range vs {
		if v == 0 {
			h.Zeros++
			continue
		}
		i := binIndexOfFloat(math.Abs(v))
		if scale <= maxScale {
			i >>= maxScale - scale
		} else {
			i <<= scale - maxScale // pick the first of the finer bins within the bin at scale 8
		}
		sign := &h.Positive
		if v < 0 {
			sign = &h.Negative
		}
		*sign = append(*sign, ExponentialBin{Index: i, Count: 1})
	}
	if extremes && len(vs) > 0 {
		least, greatest := slices.Min(vs), slices.Max(vs)
		h.Min, h.Max = &least, &greatest
	}
	return h
}

// The sketch of a histogram survives a round trip, and its intervals contain the true quantiles. It
// does not depend on the order of the bins, or on when it was coarsened.
func TestExponential_QuantilesLieInTheirIntervals(t *testing.T) {
	r := rand.New(rand.NewPCG(11, 3))
	draws := []func() float64{
		func() float64 { return math.Exp(3 * r.NormFloat64()) },
		func() float64 { return math.Round(10 * r.NormFloat64()) },
		func() float64 { return float64(r.IntN(3)) },
		func() float64 { return math.Ldexp(r.NormFloat64(), r.IntN(2100)-1060) },
		func() float64 { return -7 },
	}
	for range 3000 {
		draw, vs := draws[r.IntN(len(draws))], make([]float64, 1+r.IntN(1<<r.IntN(9)))
		for i := range vs {
			if vs[i] = draw(); math.IsInf(vs[i], 0) {
				vs[i] = math.MaxFloat64
			}
		}
		scale, precision := minScale+r.IntN(maxImportedScale-minScale+1), MinPrecision+r.IntN(4)
		if scale > maxScale {
			// shifting their bin indexes by 12 bits would overflow
			vs = slices.DeleteFunc(vs, func(v float64) bool { return math.Abs(v) < 0x1p-1000 })
		}
		known := r.IntN(2) == 0
		h := exponentialOf(scale, vs, known)
		s, err := h.Sketch(precision)
		if err != nil {
			t.Fatalf("scale %d, %v: %v", scale, vs, err)
		}
		checkSameBytes(t, "decoded", mustDecode(t, encode(s)), s)
		r.Shuffle(len(h.Positive), func(i, j int) { h.Positive[i], h.Positive[j] = h.Positive[j], h.Positive[i] })
		late, err := h.Sketch(MaxPrecision)
		if err != nil {
			t.Fatal(err)
		}
		late.Coarsen(precision)
		checkSameBytes(t, "coarsened later", late, s)
		if s.Zeros() == s.Count() { // zeros are exact, whatever the histogram's scale and extremes
			scale, known = precision, true
		}
		if s.Count() != uint64(len(vs)) || s.Precision() != precision || s.Cap() != min(scale, precision) {
			t.Fatalf("scale %d, precision %d: %d of %d values, precision %d, cap %d", scale, precision, s.Count(), len(vs), s.Precision(), s.Cap())
		}
		if len(vs) == 0 {
			continue
		}
		if s.ExactExtremes() != known {
			t.Fatalf("extremes known: %v, want %v", s.ExactExtremes(), known)
		}
		slices.Sort(vs)
		for _, rank := range []int{0, len(vs) / 3, len(vs) / 2, len(vs) - 1} {
			o, v := s.orderStat(uint64(rank+1)), finiteNumber(vs[rank])
			if v.less(o.lower) || o.upper.less(v) {
				t.Fatalf("scale %d, %d values, extremes %v: value %d is %v, outside [%v, %v]", scale, len(vs), known, rank, v, o.lower, o.upper)
			}
		}
	}
}

// The minimum and maximum of a day bound the values of an hour. They narrow the outermost bins, but
// are not treated as values of that hour.
func TestExponential_ExtremesMayBeBounds(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 8))
	for range 1000 {
		day := make([]float64, 2+r.IntN(20))
		for i := range day {
			day[i] = math.Round(100*r.NormFloat64()) / 4
		}
		hour := day[r.IntN(len(day)):]
		h := exponentialOf(r.IntN(4), hour, false)
		least, greatest := slices.Min(day), slices.Max(day)
		h.Min, h.Max, h.Bounds = &least, &greatest, true
		s, err := h.Sketch(MaxPrecision)
		if err != nil {
			t.Fatal(err)
		}
		checkSameBytes(t, "decoded", mustDecode(t, encode(s)), s)
		if s.ExactExtremes() || s.Min().less(finiteNumber(least)) || finiteNumber(greatest).less(s.Max()) {
			t.Fatalf("%v of %v: extremes %v and %v, exact: %v", hour, day, s.Min(), s.Max(), s.ExactExtremes())
		}
		slices.Sort(hour)
		for i, v := range hour {
			if o := s.orderStat(uint64(i + 1)); finiteNumber(v).less(o.lower) || o.upper.less(finiteNumber(v)) {
				t.Fatalf("%v of %v: value %d is outside [%v, %v]", hour, day, i, o.lower, o.upper)
			}
		}
	}
}

func TestExponential_RejectsInvalidHistograms(t *testing.T) {
	f := func(description string, h Exponential, ok bool) {
		t.Helper()
		s, err := h.Sketch(7)
		if (err == nil) != ok {
			t.Errorf("%s: %v, %v", description, s, err)
		}
		if s != nil {
			checkSameBytes(t, description, mustDecode(t, encode(s)), s)
		}
	}
	one := func(scale int, i int32) Exponential {
		return Exponential{Scale: scale, Positive: []ExponentialBin{{i, 1}}}
	}
	f("empty", Exponential{}, true)
	f("a bin without values", Exponential{Positive: []ExponentialBin{{math.MaxInt32, 0}}}, true)
	f("scale 21", one(21, 0), false)
	f("scale -12", one(-12, 0), false)
	f("the greatest float", one(0, 1023), true)
	f("above the greatest float", one(0, 1024), false)
	f("the least float", one(0, -1075), true)
	f("below the least float", one(0, -1076), false)
	for _, scale := range []int{-11, -1, 0, 8, 20} {
		f("the greatest index", one(scale, math.MaxInt32), false)
		f("the least index", one(scale, math.MinInt32), false)
	}
	f("MaxCount", Exponential{Zeros: MaxCount - 1, Positive: []ExponentialBin{{0, 1}}}, true)
	f("MaxCount+1", Exponential{Zeros: MaxCount, Positive: []ExponentialBin{{0, 1}}}, false)
	f("overflowing zeros", Exponential{Zeros: math.MaxUint64, Positive: []ExponentialBin{{0, 1}}}, false)
	f("an overflowing bin", Exponential{Zeros: 1, Positive: []ExponentialBin{{0, math.MaxUint64}}}, false)

	// A minimum and maximum that contradict the bins or each other are ignored.
	nan, four, five, hundred := math.NaN(), 4.0, 5.0, 100.0
	for _, ends := range [][2]*float64{{&nan, &nan}, {&four, &hundred}, {&five, &four}, {nil, &hundred}} {
		h := one(0, 1) // one value in the bin (2, 4]
		h.Min, h.Max = ends[0], ends[1]
		f("extremes", h, true)
		if s, _ := h.Sketch(7); s.ExactExtremes() || s.Max() != Int(4) {
			t.Errorf("extremes %v: [%v, %v], exact %v", ends, s.Min(), s.Max(), s.ExactExtremes())
		}
	}
}

// Refine changes only the precision of a sketch, and not its estimates.
func TestSketch_Refine(t *testing.T) {
	for precision := MinPrecision; precision <= MaxPrecision; precision++ {
		s := sketchOf(precision, lognormal(3, 1000))
		fine := s.Clone()
		fine.Refine(MaxPrecision)
		if fine.Precision() != MaxPrecision || fine.Cap() != precision || fine.Median() != s.Median() {
			t.Errorf("refined from %d: precision %d, cap %d, %+v, want %+v", precision, fine.Precision(), fine.Cap(), fine.Median(), s.Median())
		}
		checkSameBytes(t, "decoded", mustDecode(t, encode(fine)), fine)
		fine.Coarsen(precision)
		checkSameBytes(t, "back again", fine, s)
		empty := New(precision)
		empty.Refine(MaxPrecision)
		checkSameBytes(t, "empty", empty, New(MaxPrecision))
		s.Refine(MinPrecision)
		if s.Precision() != precision {
			t.Errorf("Refine(%d) of %d gives %d", MinPrecision, precision, s.Precision())
		}
	}
}
