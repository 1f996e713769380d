package sketch

import (
	"encoding/binary"
	"math"
	"math/big"
	"math/bits"
)

// ledger is an exact sum: of any 2^64 numbers, of any sign and size, without
// one rounding. It counts in units of 2^-1074, the least float64, as a two's
// complement integer, low limbs first. The greatest float64 is below 2^2098 of
// them, and 2^62 values times a billion need 92 bits more, and a sign.
//
//	bit   0                    1074      1138                        2239
//	      +- - - - - - - - - - -+---------+- - - - - - - - - - - - - -+
//	      | fractions           | int64   | beyond                 | ± |
//	      +- - - - - - - - - - -+---------+- - - - - - - - - - - - - -+
//	limb  0         …          16   …  17   …                       34
type ledger [35]uint64

// unit is the exponent of the unit.
const unit = -1074

// add adds n·times.
func (l *ledger) add(n Number, times uint64) {
	if !n.float {
		v := int64(n.bits)
		high, low := bits.Mul64(magnitude(v), times)
		l.addAt(high, low, -unit, v < 0)
		return
	}
	// An exponent field of 0 and one of 1 stand for the same power.
	mantissa, exponent := n.bits&(1<<52-1), int(n.bits>>52)&0x7ff
	if exponent > 0 {
		mantissa |= 1 << 52
		exponent--
	}
	high, low := bits.Mul64(mantissa, times)
	l.addAt(high, low, exponent, n.bits>>63 != 0)
}

// addInt128 adds an integer.
func (l *ledger) addInt128(v int128) {
	negative := v.sign() < 0
	if negative {
		v = int128{}.sub(v)
	}
	l.addAt(v.high, v.low, -unit, negative)
}

// addAt adds a magnitude of 128 bits, shifted up by so many bits, or takes it
// away.
func (l *ledger) addAt(high, low uint64, shift int, negative bool) {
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

// bitsAt returns the 128 bits from a position on, and whether all others are zero.
func (l *ledger) bitsAt(shift int) (high, low uint64, only bool) {
	at, by := shift/64, uint(shift%64)
	high, low = l[at+1]>>by|l[at+2]<<(64-by), l[at]>>by|l[at+1]<<(64-by)
	var same ledger
	same.addAt(high, low, shift, false)
	return high, low, same == *l
}

// plus adds another sum.
func (l *ledger) plus(o *ledger) {
	carry := uint64(0)
	for i := range l {
		l[i], carry = bits.Add64(l[i], o[i], carry)
	}
}

// minus takes another sum away.
func (l *ledger) minus(o *ledger) {
	borrow := uint64(0)
	for i := range l {
		l[i], borrow = bits.Sub64(l[i], o[i], borrow)
	}
}

// times multiplies by k, up to 2^32.
func (l *ledger) times(k uint64) {
	carry := uint64(0)
	for i := range l {
		high, low := bits.Mul64(l[i], k)
		var c uint64
		l[i], c = bits.Add64(low, carry, 0)
		carry = high + c
	}
}

func (l *ledger) negative() bool { return l[len(l)-1]>>63 != 0 }

// less tells whether l is less than o.
func (l *ledger) less(o *ledger) bool {
	d := *l
	d.minus(o)
	return d.negative()
}

// big returns the sum as numerator·2^exponent.
func (l *ledger) big() (numerator *big.Int, exponent int) {
	x, negative := *l, l.negative()
	if negative {
		x = ledger{}
		x.minus(l)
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
	return numerator, 64*first + unit
}

// Measure is a number that was computed of all values, with its certificate.
type Measure struct {
	// Value is the best guess, never outside [Lower, Upper].
	Value Real

	// Lower ≤ truth ≤ Upper, always.
	Lower, Upper Real

	// MaxRelativeError bounds |Value-x|/|x| for every x in [Lower, Upper]. It is
	// +Inf where that interval holds zero and more, or has no end: only the
	// interval is claimed.
	MaxRelativeError float64

	// Exact tells that Lower equals Upper, and so is the truth.
	Exact bool

	// Empty tells that there was no value to compute it of; nothing else is set.
	Empty bool
}

// Float64 returns the value, NaN if there is none.
func (m Measure) Float64() float64 {
	if m.Empty {
		return math.NaN()
	}
	return m.Value.Float64()
}

// measure returns what lies between two sums by a denominator above zero. The
// value is the middle.
func measure(lower, upper *ledger, denominator *big.Int) Measure {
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
	middle.plus(upper)
	n, e = middle.big()
	m.Value, _ = quotient(n, e-1, denominator)
	if m.Value.Cmp(m.Lower) < 0 {
		m.Value = m.Lower
	}
	if m.Value.Infinite() < 0 { // where a finite guess is as good
		m.Value = realOf(-math.MaxFloat64)
	}
	m.MaxRelativeError = realError(m.Value, m.Lower, m.Upper)
	return m
}

// realError bounds |value-x|/|x| for every x in [lower, upper].
func realError(value, lower, upper Real) float64 {
	if lower.sign() <= 0 && upper.sign() >= 0 || lower.Infinite() != 0 || upper.Infinite() != 0 {
		return math.Inf(1)
	}
	near, far := math.Abs(lower.Float64()), math.Abs(upper.Float64())
	if near > far {
		near, far = far, near
	}
	return relativeError(math.Abs(value.Float64()), near, far)
}
