package stream

import (
	"bytes"
	"encoding/binary"
	"math"
	"strconv"
)

// maxDecimalTag is above the tag of every float64, whose exponents lie within ±400.
const maxDecimalTag = 400 << 2

// appendDecimal writes a finite number as the shortest decimal that identifies it,
// ±digits × 10^exponent. People choose edges such as 0.025, which take two bytes. The tag is
// twice the zigzag encoding of the exponent, plus one for a negative number.
//
//	+-----------------+--------------+
//	| digits, uvarint | tag, uvarint |
//	+-----------------+--------------+
func appendDecimal(b []byte, v float64) []byte {
	digits, tag := toDecimal(v)
	return binary.AppendUvarint(binary.AppendUvarint(b, digits), tag)
}

func toDecimal(v float64) (digits, tag uint64) {
	var buf [32]byte
	mantissa, power, _ := bytes.Cut(strconv.AppendFloat(buf[:0], math.Abs(v), 'e', -1, 64), []byte("e"))
	exponent, _ := strconv.Atoi(string(power)) // AppendFloat has written a number
	for i, c := range mantissa {
		if c != '.' {
			digits = 10*digits + uint64(c-'0')
		}
		if i > 1 { // after the point
			exponent--
		}
	}
	tag = uint64(int64(exponent)<<1^int64(exponent)>>63) << 1
	if v < 0 {
		tag++
	}
	return digits, tag
}

// decimal reads what appendDecimal wrote.
func (r *reader) decimal() float64 {
	digits, tag := r.Uvarint("digits"), r.Number("tag", maxDecimalTag)
	var buf [32]byte
	text := append(strconv.AppendUint(buf[:0], digits, 10), 'e')
	text = strconv.AppendInt(text, int64(tag>>2)^-int64(tag>>1&1), 10)
	v, err := strconv.ParseFloat(string(text), 64)
	if r.check(err == nil); r.Err != nil {
		return 0
	}
	if tag&1 == 1 {
		v = -v
	}
	shortest, shortestTag := toDecimal(v)
	r.check(digits == shortest && tag == shortestTag)
	return v
}
