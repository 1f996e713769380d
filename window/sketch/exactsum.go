package sketch

import (
	"encoding/binary"
	"math"
	"math/big"
	"math/bits"
)

// exactSum is a fixed-point accumulator that adds int64 and float64 values without rounding. It is
// a two's complement integer in units of 2^-1074, the smallest float64, with its low limbs first.
// The largest float64 is below 2^2098 units. Summing 2^62 values and scaling by a billion needs 92
// more bits, and a sign.
//
//	bit   0                    1074      1138                        2239
//	      +- - - - - - - - - - -+---------+- - - - - - - - - - - - - -+
//	      | fractions           | int64   | beyond                 | ± |
//	      +- - - - - - - - - - -+---------+- - - - - - - - - - - - - -+
//	limb  0         …          16   …  17   …                       34
type exactSum [35]uint64

// unitExponent is the binary exponent of the lowest bit of an exactSum.
const unitExponent = -1074

// add adds n·times.
func (l *exactSum) add(n Number, times uint64) {
	if !n.isFloat {
		v := int64(n.bits)
		high, low := bits.Mul64(magnitude(v), times)
		l.addShifted(high, low, -unitExponent, v < 0)
		return
	}
	// The exponent fields 0 (subnormal) and 1 denote the same power of two.
	mantissa, exponent := n.bits&(1<<52-1), int(n.bits>>52)&0x7ff
	if exponent > 0 {
		mantissa |= 1 << 52
		exponent--
	}
	high, low := bits.Mul64(mantissa, times)
	l.addShifted(high, low, exponent, n.bits>>63 != 0)
}

// addInt128 adds an integer.
func (l *exactSum) addInt128(v int128) {
	negative := v.sign() < 0
	if negative {
		v = int128{}.sub(v)
	}
	l.addShifted(v.high, v.low, -unitExponent, negative)
}

// addShifted adds a 128-bit magnitude shifted left by shift bits, or subtracts it if negative is set.
func (l *exactSum) addShifted(high, low uint64, shift int, negative bool) {
	by := uint(shift % 64)
	x := [3]uint64{low << by, high<<by | low>>(64-by), high >> (64 - by)}
	at, carry := shift/64, uint64(0)
	if negative {
		for i := range x {
			l[at+i], carry = bits.Sub64(l[at+i], x[i], carry)
		}
		for i := at + 3; carry > 0 && i < len(l); i++ {
			l[i], carry = bits.Sub64(l[i], 0, carry)
		}
		return
	}
	for i := range x {
		l[at+i], carry = bits.Add64(l[at+i], x[i], carry)
	}
	for i := at + 3; carry > 0 && i < len(l); i++ {
		l[i], carry = bits.Add64(l[i], 0, carry)
	}
}

// bitsAt extracts 128 bits of the sum, starting at the given bit position. It also reports whether
// all other bits are zero.
func (l *exactSum) bitsAt(shift int) (high, low uint64, only bool) {
	at, by := shift/64, uint(shift%64)
	high, low = l[at+1]>>by|l[at+2]<<(64-by), l[at]>>by|l[at+1]<<(64-by)
	var same exactSum
	same.addShifted(high, low, shift, false)
	return high, low, same == *l
}

// addSum adds o to l.
func (l *exactSum) addSum(o *exactSum) {
	carry := uint64(0)
	for i := range l {
		l[i], carry = bits.Add64(l[i], o[i], carry)
	}
}

// subSum subtracts o from the sum.
func (l *exactSum) subSum(o *exactSum) {
	borrow := uint64(0)
	for i := range l {
		l[i], borrow = bits.Sub64(l[i], o[i], borrow)
	}
}

// multiply multiplies l by k ≤ 2^32.
func (l *exactSum) multiply(k uint64) {
	carry := uint64(0)
	for i := range l {
		high, low := bits.Mul64(l[i], k)
		var c uint64
		l[i], c = bits.Add64(low, carry, 0)
		carry = high + c
	}
}

func (l *exactSum) isNegative() bool { return l[len(l)-1]>>63 != 0 }

// less reports whether l is less than o.
func (l *exactSum) less(o *exactSum) bool {
	d := *l
	d.subSum(o)
	return d.isNegative()
}

// big returns the sum as numerator·2^exponent.
func (l *exactSum) big() (numerator *big.Int, exponent int) {
	x, negative := *l, l.isNegative()
	if negative {
		x = exactSum{}
		x.subSum(l)
	}
	first := 0
	for first < len(x)-1 && x[first] == 0 {
		first++
	}
	b := make([]byte, 0, 8*len(x))
	for i := len(x) - 1; i >= first; i-- {
		b = binary.BigEndian.AppendUint64(b, x[i])
	}
	numerator = new(big.Int).SetBytes(b)
	if negative {
		numerator.Neg(numerator)
	}
	return numerator, 64*first + unitExponent
}

// Measure is a statistic of all values, such as their sum or mean, with its certified interval.
type Measure struct {
	// Value is the best estimate, and always lies in [Lower, Upper].
	Value Real

	// Lower and Upper always enclose the true value.
	Lower, Upper Real

	// MaxRelativeError bounds |Value-x|/|x| for every x in [Lower, Upper]. It is +Inf if the
	// measure is inexact and the interval contains zero or is unbounded; only the interval is
	// meaningful then.
	MaxRelativeError float64

	// Exact is true if Lower equals Upper, so that Value is the true value.
	Exact bool

	// Empty is true if there were no values. No other field is set then.
	Empty bool
}

// Float64 returns Value, or NaN if the measure is Empty.
func (m Measure) Float64() float64 {
	if m.Empty {
		return math.NaN()
	}
	return m.Value.Float64()
}

// newMeasure returns a Measure with the interval [lower/denominator, upper/denominator]. Its
// estimate is the midpoint. The denominator must be positive.
func newMeasure(lower, upper *exactSum, denominator *big.Int) Measure {
	var m Measure
	n, e := lower.big()
	m.Lower, m.Upper = quotient(n, e, denominator)
	if *lower != *upper {
		n, e = upper.big()
		_, m.Upper = quotient(n, e, denominator)
	}
	if m.Exact = m.Lower == m.Upper; m.Exact {
		m.Value = m.Lower
		return m
	}
	middle := *lower
	middle.addSum(upper)
	n, e = middle.big()
	m.Value, _ = quotient(n, e-1, denominator)
	if m.Value.Cmp(m.Lower) < 0 {
		m.Value = m.Lower
	}
	if m.Value.Infinite() < 0 { // replace an estimate of -Inf by a finite one, which is no less accurate
		m.Value = realOf(-math.MaxFloat64)
	}
	m.MaxRelativeError = relativeErrorBound(m.Value, m.Lower, m.Upper)
	return m
}

// relativeErrorBound bounds |value-x|/|x| for every x in [lower, upper].
func relativeErrorBound(value, lower, upper Real) float64 {
	if lower.sign() <= 0 && upper.sign() >= 0 || lower.Infinite() != 0 || upper.Infinite() != 0 {
		return math.Inf(1)
	}
	near, far := math.Abs(lower.Float64()), math.Abs(upper.Float64())
	if near > far {
		near, far = far, near
	}
	return magnitudeErrorBound(math.Abs(value.Float64()), near, far)
}
