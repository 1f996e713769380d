package sketch

import (
	"fmt"
	"strings"
)

// Format implements fmt.Formatter. The verbs %e, %f and %g print n like a float64, but lose no digit of a
// large integer. %d prints an integer. All other verbs apply to the result of String.
func (n Number) Format(f fmt.State, verb rune) {
	var operand any
	integer, isInteger := n.Int64()
	isFloatVerb := strings.ContainsRune("eEfFgG", verb)

	switch {
	case verb == 'v' && f.Flag('#'):
		_, _ = fmt.Fprintf(f, "sketch.Number{bits:%#x, isFloat:%t}", n.bits, n.isFloat)
		return
	case isFloatVerb && isInteger && magnitude(integer) > maxSafeInt:
		operand = n.big()
	case isFloatVerb:
		operand = n.Float64()
	case verb == 'd' && isInteger:
		operand = integer
	default:
		operand = n.String()
	}
	_, _ = fmt.Fprintf(f, fmt.FormatString(f, verb), operand)
}

// String returns the value and its interval, as in "500 [499, 501]" or "12 (10, +Inf)". An exact estimate
// has no interval, and an empty one is "no values".
func (e Estimate) String() string { return e.formatNumbers("%v") }

// Format implements fmt.Formatter, with the layout of String. A numeric verb such as %.1f applies to each number,
// with its flags and width, so it rounds the bounds to the nearest digit too. %+v and %#v print all fields.
func (e Estimate) Format(f fmt.State, verb rune) {
	format := fmt.FormatString(f, verb)

	var text string
	switch {
	case verb == 'v' && (f.Flag('+') || f.Flag('#')):
		type fields Estimate // without this method
		text = strings.Replace(fmt.Sprintf(format, fields(e)), "sketch.fields", "sketch.Estimate", 1)
	case strings.ContainsRune("deEfFgG", verb):
		text = e.formatNumbers(format)
	default:
		text = fmt.Sprintf(format, e.String())
	}
	_, _ = fmt.Fprint(f, text)
}

func (e Estimate) formatNumbers(format string) string {
	if e.Empty {
		return "no values"
	}
	value := fmt.Sprintf(format, e.Value)
	if e.Exact {
		return value
	}

	lower := "[" + fmt.Sprintf(format, e.Lower)
	switch {
	case e.OpenBelow:
		lower = "(-Inf"
	case e.AboveLower:
		lower = "(" + lower[1:]
	}

	upper := fmt.Sprintf(format, e.Upper) + "]"
	if e.OpenAbove {
		upper = "+Inf)"
	}
	return value + " " + lower + ", " + upper
}
