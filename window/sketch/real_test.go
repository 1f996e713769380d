package sketch

import (
	"math/big"
	"testing"

	"pgregory.net/rapid"
)

// exactFloat returns the finite r as a big.Float, without rounding.
func (r Real) exactFloat() *big.Float {
	z := new(big.Float).SetPrec(exactFloatPrecision)
	if i, ok := r.Int(); ok {
		return z.SetInt(i)
	}
	return z.SetFloat64(r.float)
}

func TestReal_RoundTripsAndCompares(t *testing.T) {
	corner := []string{"0", "1", "-1", "0.5", "-0.5", "9223372036854775807", "-9223372036854775808", "9223372036854775808", "-9223372036854775809",
		"42535295865117307932921825928971026432", "-42535295865117307932921825928971026432", "85070591730234615865843651857942052863", "1e+40", "-1e+40",
		"1.7976931348623157e+308", "5e-324", "-5e-324", "inf", "-inf", "9007199254740993", "1e-07"}
	value := func(s string) *big.Float {
		z, _, err := big.ParseFloat(s, 10, 2000, big.ToNearestEven)
		if err != nil {
			t.Fatal(err)
		}
		return z
	}
	for _, a := range corner {
		x, err := ParseReal(a)
		if err != nil || x.String() != a {
			t.Errorf("ParseReal(%q) = %v, %v", a, x, err)
		}
		b, err := x.MarshalJSON()
		var back Real
		if err != nil || back.UnmarshalJSON(b) != nil || back != x {
			t.Errorf("%q becomes %s and then %v, %v", a, b, back, err)
		}
		for _, c := range corner {
			y, _ := ParseReal(c)
			if got, want := x.Cmp(y), value(a).Cmp(value(c)); got != want {
				t.Errorf("%s.Cmp(%s) = %d, want %d", a, c, got, want)
			}
		}
	}
	for _, bad := range []string{"", "nan", "NaN", "Inf", "--1", "+-1", "0x1", "1_0", "1e400", "infinity", " 1"} {
		if r, err := ParseReal(bad); err == nil {
			t.Errorf("ParseReal(%q) = %v, want an error", bad, r)
		}
	}
	if r, err := ParseReal("85070591730234615865843651857942052864"); err != nil || r.float == 0 {
		t.Errorf("2^126 = %+v, %v, want a float", r, err)
	}
	rapid.Check(t, func(t *rapid.T) {
		f := rapid.Float64().Draw(t, "float")
		r := realOf(f)
		if r.Float64() != f || finiteNumber(f).Real() != r {
			t.Fatalf("%v becomes %v", f, r)
		}
		if n, ok := r.Number(); !ok || n != finiteNumber(f) {
			t.Fatalf("%v becomes %v", f, n)
		}
		i := rapid.Int64().Draw(t, "int")
		if n, ok := Int(i).Real().Number(); !ok || n != Int(i) {
			t.Fatalf("%d becomes %v", i, n)
		}
	})
}
