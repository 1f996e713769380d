package stream

import (
	"bytes"
	"encoding/binary"
	"math"
	"strconv"
)

// maxDecimalTag is the largest valid tag, the number in which appendDecimal stores the exponent and
// the sign. The decimal exponent of every float64 is within ±400.
const maxDecimalTag = 400 << 2

// appendDecimal appends a finite number in the form ±digits × 10^exponent, with the fewest digits
// that identify it. This is compact for bucket edges, which people choose: 0.025 takes two bytes.
//
// The exponent and the sign share one number, the tag: 2 * zigzag(exponent), plus 1 if v is
// negative.
//
//	+-----------------+--------------+
//	| digits, uvarint | tag, uvarint |
//	+-----------------+--------------+
func appendDecimal(b []byte, v float64) []byte {
	digits, tag := toDecimal(v)
	return binary.AppendUvarint(binary.AppendUvarint(b, digits), tag)
}

// maxShortDigits is the largest mantissa for the fast conversion between decimal and float64, which
// uses arithmetic instead of text. Arithmetic is exact up to 15 digits, for two reasons:
//
//   - No two such decimals map to the same float. Without trailing zeros, each is therefore the
//     shortest form of its float.
//   - The mantissa and the power of ten are both exact floats, so one multiplication or division
//     rounds correctly.
const maxShortDigits = 1e15 - 1

var powersOfTen = [...]float64{1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12}

func toDecimal(v float64) (digits, tag uint64) {
	digits, exponent, ok := toDecimalFastPath(math.Abs(v))
	if !ok {
		digits, exponent = formatDecimal(math.Abs(v))
	}
	tag = uint64(int64(exponent)<<1^int64(exponent)>>63) << 1
	if v < 0 {
		tag++
	}
	return digits, tag
}

// toDecimalFastPath converts v to a decimal without formatting it as text. It returns false if v
// has too many digits.
func toDecimalFastPath(v float64) (digits uint64, exponent int, ok bool) {
	for i, power := range powersOfTen {
		scaled := math.RoundToEven(v * power)
		if scaled > maxShortDigits {
			break
		}
		if scaled/power == v {
			for digits, exponent = uint64(scaled), -i; digits != 0 && digits%10 == 0; digits /= 10 {
				exponent++
			}
			return digits, exponent, true
		}
	}
	return 0, 0, false
}

// formatDecimal returns the shortest decimal that identifies v, which must not be negative.
func formatDecimal(v float64) (digits uint64, exponent int) {
	var buf [32]byte
	mantissa, power, _ := bytes.Cut(strconv.AppendFloat(buf[:0], v, 'e', -1, 64), []byte("e"))
	exponent, _ = strconv.Atoi(string(power)) // cannot fail on the output of AppendFloat
	for i, c := range mantissa {
		if c != '.' {
			digits = 10*digits + uint64(c-'0')
		}
		if i > 1 { // each digit after the decimal point lowers the exponent by one
			exponent--
		}
	}
	return digits, exponent
}

// readDecimal decodes a number written by appendDecimal.
func (r *decoder) readDecimal() float64 {
	digits, tag := r.Uvarint("digits"), r.Number("tag", maxDecimalTag)
	exponent, sign := int64(tag>>2)^-int64(tag>>1&1), 1-2*float64(tag&1)
	if digits <= maxShortDigits && digits%10 != 0 && max(exponent, -exponent) < int64(len(powersOfTen)) {
		if exponent < 0 {
			return sign * float64(digits) / powersOfTen[-exponent]
		}
		return sign * float64(digits) * powersOfTen[exponent]
	}
	var buf [32]byte
	text := append(strconv.AppendUint(buf[:0], digits, 10), 'e')
	text = strconv.AppendInt(text, exponent, 10)
	v, err := strconv.ParseFloat(string(text), 64)
	r.failUnless(err == nil)
	if r.Err != nil {
		return 0
	}
	v *= sign
	shortest, shortestTag := toDecimal(v)
	r.failUnless(digits == shortest && tag == shortestTag)
	return v
}
