package sketch

import (
	"bytes"
	"fmt"
	"math"
	"math/big"
	"strings"
)

// Real is a computed number, such as a sum, a mean or an open bound, with a wider range than
// Number. It is an integer of up to 126 bits, a float64, or an infinity. Each value has one
// representation, so Reals can be compared with ==. The zero value is 0.
type Real struct {
	integer int128  // the value, if it is an integer
	float   float64 // the number, if it is not an integer; the integer field is then 0
}

// integerBits is the maximum bit length of an integer in a Real. It suffices for the sum of 2^62
// int64 values. The difference of two such integers still fits an int128.
const integerBits = 126

// Inf returns +∞ if sign ≥ 0, and -∞ otherwise.
func Inf(sign int) Real { return Real{float: math.Inf(sign)} }

// Real returns n as a Real.
func (n Number) Real() Real {
	if n.isFloat {
		return realOf(n.Float64())
	}
	return Real{integer: int128{uint64(int64(n.bits) >> 63), n.bits}}
}

// realOf converts f, which must not be NaN.
func realOf(f float64) Real {
	switch _, exponent := math.Frexp(f); {
	case math.IsInf(f, 0), f != math.Trunc(f), exponent > integerBits:
		return Real{float: f}
	case exponent <= 63:
		return Int(int64(f)).Real()
	default:
		// A float64 this large is an integer of 53 bits times a power of two.
		m, e := math.Frexp(f)
		w := Int(int64(m * (1 << 53))).Real().integer
		return Real{integer: w.shiftLeft(uint(e - 53))}
	}
}

// ParseReal parses "inf", "+inf", "-inf" or a decimal number. Unlike ParseNumber, it keeps integers
// of up to 126 bits exact.
func ParseReal(s string) (Real, error) {
	switch s {
	case "inf", "+inf":
		return Inf(1), nil
	case "-inf":
		return Inf(-1), nil
	}
	if digits := strings.TrimLeft(s, "+-"); len(digits) <= 38 && digits != "" && strings.Trim(digits, "0123456789") == "" {
		if i, ok := new(big.Int).SetString(s, 10); ok && i.BitLen() <= integerBits {
			return Real{integer: int128Of(i)}, nil
		}
	}
	n, err := ParseNumber(s)
	return n.Real(), err
}

// Number converts r to a Number, and reports whether that is exact.
func (r Real) Number() (n Number, ok bool) {
	if r.float != 0 {
		if !isFinite(r.float) {
			return Number{}, false
		}
		return finiteNumber(r.float), true
	}
	if i, ok := r.integer.int64(); ok {
		return Int(i), true
	}
	f := r.Float64()
	return finiteNumber(f), realOf(f) == r
}

// Int returns r as an integer, or false if it is not an integer of up to 126 bits.
func (r Real) Int() (i *big.Int, ok bool) {
	if r.float != 0 {
		return nil, false
	}
	return r.integer.big(), true
}

// Infinite returns -1 for -∞, +1 for +∞, and 0 for a finite number.
func (r Real) Infinite() int {
	switch {
	case math.IsInf(r.float, 1):
		return 1
	case math.IsInf(r.float, -1):
		return -1
	}
	return 0
}

// Float64 returns the float64 nearest to the number.
func (r Real) Float64() float64 {
	if r.float != 0 {
		return r.float
	}
	if i, ok := r.integer.int64(); ok {
		return float64(i)
	}
	f, _ := new(big.Float).SetInt(r.integer.big()).Float64()
	return f
}

// Cmp returns -1, 0 or +1 as r is less than, equal to or greater than o. It
// compares the exact values.
func (r Real) Cmp(o Real) int {
	switch {
	case r == o:
		return 0
	case r.float == 0 && o.float == 0:
		return r.integer.cmp(o.integer)
	case r.float != 0 && o.float != 0:
		if r.float < o.float {
			return -1
		}
		return 1
	case r.float == 0:
		return -o.Cmp(r)
	}
	// r is a float that is fractional or beyond the integer range, and o is an integer.
	i, small := o.integer.int64()
	switch {
	case r.float >= maxSafeInt, !small && o.integer.sign() < 0 && r.float > -maxSafeInt:
		return 1
	case r.float <= -maxSafeInt, !small:
		return -1
	}
	return finiteNumber(r.float).Cmp(Int(i))
}

// sign returns -1, 0 or +1.
func (r Real) sign() int { return r.Cmp(Real{}) }

// String returns the shortest decimal that ParseReal parses back to r.
func (r Real) String() string {
	switch r.Infinite() {
	case 1:
		return "inf"
	case -1:
		return "-inf"
	}
	if r.float != 0 {
		return finiteNumber(r.float).String()
	}
	return r.integer.big().String()
}

// MarshalJSON writes a JSON number, or a string for an infinity and for an integer beyond 2^53,
// which many JSON parsers would round.
func (r Real) MarshalJSON() ([]byte, error) {
	if i, ok := r.integer.int64(); r.Infinite() != 0 || r.float == 0 && (!ok || magnitude(i) > maxSafeInt) {
		return []byte(`"` + r.String() + `"`), nil
	}
	return []byte(r.String()), nil
}

// UnmarshalJSON accepts the syntax of ParseReal, with or without quotes.
func (r *Real) UnmarshalJSON(b []byte) error {
	if len(b) >= 2 && b[0] == '"' && b[len(b)-1] == '"' {
		b = b[1 : len(b)-1]
	} else if bytes.Equal(b, []byte("null")) {
		return nil // by the convention of encoding/json, null changes nothing
	}
	v, err := ParseReal(string(b))
	if err != nil {
		return fmt.Errorf("parse number %.60q: %w", b, err)
	}
	*r = v
	return nil
}

// quotientBits is the big.Float precision for divisions. It is so high that rounding never moves a
// quotient past a float64 or an integer.
const quotientBits = 256

// quotient returns numerator·2^exponent/denominator, rounded down and rounded up to the nearest
// Real. The denominator must be positive.
func quotient(numerator *big.Int, exponent int, denominator *big.Int) (down, up Real) {
	z := new(big.Float).SetInt(numerator)
	z.SetMantExp(z, exponent)
	q := new(big.Float).SetPrec(quotientBits).SetMode(big.ToNegativeInf)
	if denominator.BitLen() == 1 { // a sum needs only the rounding, which is far cheaper
		q.Set(z)
	} else {
		q.Quo(z, new(big.Float).SetInt(denominator))
	}

	exact := q.Acc() == big.Exact
	if magnitude := q.MantExp(nil); magnitude < integerBits {
		floor, accuracy := q.Int(nil) // big.Float.Int rounds towards zero
		if accuracy == big.Above {
			floor.Sub(floor, big.NewInt(1))
		}
		whole := Real{integer: int128Of(floor)}
		if exact && accuracy == big.Exact {
			return whole, whole
		}
		if magnitude > 53 {
			// Above 2^53, integers are closer together than floats, so round to integers.
			up := Real{integer: int128Of(floor.Add(floor, big.NewInt(1)))}
			return whole, up
		}
	}
	f, accuracy := q.Float64()
	low, high := f, f
	if accuracy == big.Above {
		low = math.Nextafter(f, math.Inf(-1))
	} else if accuracy == big.Below || !exact {
		high = math.Nextafter(f, math.Inf(1))
	}
	return realOf(low), realOf(high)
}
