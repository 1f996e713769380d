package sketch

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"strconv"
)

// maxSafeInt is the limit up to which every integer is exactly a float64. Many JSON parsers round
// larger integers.
const maxSafeInt = 1 << 53

// Number is an int64 or a finite float64. An integer that fits an int64 is always stored as one, so
// Numbers can be compared with ==. The zero value is 0.
type Number struct {
	bits    uint64 // the int64, or the IEEE 754 bits if isFloat is set
	isFloat bool
}

// Int returns v as a Number.
func Int(v int64) Number { return Number{bits: uint64(v)} }

// Float returns v as a Number. Integers in the range of int64 become integers,
// and -0 becomes 0. NaN and the infinities give ErrNotFinite.
func Float(v float64) (Number, error) {
	if !isFinite(v) {
		return Number{}, ErrNotFinite
	}
	return finiteNumber(v), nil
}

// ParseNumber parses a decimal number with an optional sign, fraction and exponent. Fractions and
// integers beyond int64 are rounded to the nearest float64. A number beyond the float64 range gives
// ErrNotFinite.
func ParseNumber(s string) (Number, error) {
	if i, err := strconv.ParseInt(s, 10, 64); err == nil {
		return Int(i), nil
	}
	for _, c := range []byte(s) {
		// ParseFloat would also accept hexadecimal, underscores, "inf" and "nan".
		if (c < '0' || c > '9') && c != '+' && c != '-' && c != '.' && c != 'e' && c != 'E' {
			return Number{}, fmt.Errorf("sketch: %.40q is not a decimal number", s)
		}
	}
	f, err := strconv.ParseFloat(s, 64)
	if math.IsInf(f, 0) {
		return Number{}, fmt.Errorf("%w: %.40q", ErrNotFinite, s)
	}
	if err != nil {
		return Number{}, fmt.Errorf("sketch: %.40q is not a decimal number", s)
	}
	return finiteNumber(f), nil
}

// finiteNumber returns v, which must be finite, as a Number.
func finiteNumber(v float64) Number {
	if i, ok := asInt(v); ok {
		return Int(i)
	}
	return Number{bits: math.Float64bits(v), isFloat: true}
}

// numberFromMagnitude converts u to a Number. u must not exceed 2^63.
func numberFromMagnitude(u uint64) Number {
	if u > math.MaxInt64 {
		return Number{bits: math.Float64bits(float64(u)), isFloat: true}
	}
	return Int(int64(u))
}

// asInt converts v to an int64, and reports whether v is an integer in that range.
func asInt(v float64) (int64, bool) {
	// Some machines convert 2^63 to math.MaxInt64, which rounds back to 2^63. So the round trip
	// alone is not enough, and the upper limit needs its own check.
	i := int64(v)
	return i, float64(i) == v && v < 1<<63
}

func isFinite(v float64) bool { return math.Abs(v) <= math.MaxFloat64 }

// Int64 returns the number as an int64, if it is one.
func (n Number) Int64() (v int64, ok bool) {
	if n.isFloat {
		return 0, false
	}
	return int64(n.bits), true
}

// Float64 returns the float64 nearest to the number.
func (n Number) Float64() float64 {
	if n.isFloat {
		return math.Float64frombits(n.bits)
	}
	return float64(int64(n.bits))
}

// Rounded formats an integer in full, and any other number with at most seven significant digits.
// The argument selects the direction: -1 rounds down, 1 up, and 0 to the nearest. Round the bounds
// of an interval outwards, so that it does not look narrower than it is.
func (n Number) Rounded(towards int) string {
	if _, whole := n.Int64(); whole {
		return n.String()
	}
	v := n.Float64()
	// Rounding to seven digits changes a number by less than a millionth.
	for _, nudged := range []float64{v, v + float64(towards)*math.Abs(v)*1e-6} {
		text := strconv.FormatFloat(nudged, 'g', 7, 64)
		short, err := strconv.ParseFloat(text, 64)
		if err == nil && (towards == 0 || towards < 0 && short <= v || towards > 0 && short >= v) {
			return text
		}
	}
	return n.String()
}

// Within formats an integer in full. It rounds any other number to the fewest digits that still lie
// in its interval [lower, upper].
func (n Number) Within(lower, upper Number) string {
	if _, whole := n.Int64(); whole {
		return n.String()
	}
	if math.Abs(n.Float64()) < 1e-4 && lower.sign() <= 0 && upper.sign() >= 0 {
		return "0"
	}
	for digits := 1; digits < 7; digits++ {
		v, err := strconv.ParseFloat(strconv.FormatFloat(n.Float64(), 'g', digits, 64), 64)
		if err == nil && !finiteNumber(v).less(lower) && !upper.less(finiteNumber(v)) {
			return finiteNumber(v).String()
		}
	}
	return n.Rounded(0)
}

// Cmp returns -1, 0 or +1 as n is less than, equal to or greater than o. The comparison is exact,
// even between an integer and a float.
func (n Number) Cmp(o Number) int {
	switch {
	case !n.isFloat && !o.isFloat:
		return cmp.Compare(int64(n.bits), int64(o.bits))
	case n.isFloat && o.isFloat:
		return cmp.Compare(n.Float64(), o.Float64())
	case o.isFloat:
		return -o.Cmp(n)
	}
	f, i := n.Float64(), int64(o.bits)
	switch {
	case f >= 1<<63:
		return 1
	case f < -1<<63:
		return -1
	case int64(math.Floor(f)) < i: // f is not an integer, so the two are never equal
		return -1
	}
	return 1
}

func (n Number) less(o Number) bool {
	// If either is positive, the bits of two floats are ordered as those of two integers are.
	if n.isFloat == o.isFloat && int64(n.bits&o.bits) >= 0 {
		return int64(n.bits) < int64(o.bits)
	}
	return n.Cmp(o) < 0
}

// sign returns -1, 0 or +1.
func (n Number) sign() int { return int(int64(n.bits)>>63) | int(-n.bits>>63) } // a float is never zero

// neg returns -n.
func (n Number) neg() Number {
	if !n.isFloat && int64(n.bits) != math.MinInt64 {
		return Int(-int64(n.bits))
	}
	return finiteNumber(-n.Float64())
}

// String returns the shortest decimal that parses back to n.
func (n Number) String() string {
	if n.isFloat {
		return strconv.FormatFloat(n.Float64(), 'g', -1, 64)
	}
	return strconv.FormatInt(int64(n.bits), 10)
}

// MarshalJSON writes a JSON number, or a string for an integer beyond 2^53, which many JSON parsers
// would round.
func (n Number) MarshalJSON() ([]byte, error) {
	s := n.String()
	if v, ok := n.Int64(); ok && magnitude(v) > maxSafeInt {
		s = `"` + s + `"`
	}
	return []byte(s), nil
}

// UnmarshalJSON parses a decimal number, with or without quotes.
func (n *Number) UnmarshalJSON(b []byte) error {
	if len(b) >= 2 && b[0] == '"' && b[len(b)-1] == '"' {
		b = b[1 : len(b)-1]
	} else if bytes.Equal(b, []byte("null")) {
		return nil // by the convention of encoding/json, null changes nothing
	}
	v, err := ParseNumber(string(b))
	if err != nil {
		return err
	}
	*n = v
	return nil
}
