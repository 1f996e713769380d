package plot

import (
	"cmp"
	"math/big"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// quantityPattern matches a number and its unit. The short exponent bounds the work of Convert.
var quantityPattern = lazy.Regexp(`^([-+]?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d{1,3})?) ?([\pL%°]+)$`)

var (
	// compoundPattern matches a duration in several units, such as 1m30s. termPattern matches one of its terms.
	compoundPattern = lazy.Regexp(`^[-+]?(?:` + termExpression + `){2,}$`)
	termPattern     = lazy.Regexp(termExpression)
)

const termExpression = `(\d+(?:\.\d+)?)(\pL+)`

// lookupQuantityUnit returns the unit that follows a number. As in Go's durations, m means minutes.
func lookupQuantityUnit(text string) units.Unit {
	if text == "m" {
		text = "min"
	}
	return units.Lookup(text)
}

// sizeOf returns a unit in nanoseconds or bytes, or 0 if it converts to no other.
func sizeOf(u units.Unit) int64 { return cmp.Or(int64(u.Duration()), u.Factor) }

// String returns the symbol of the unit, or "" if it is unknown.
func (u Unit) String() string { return u.symbol }

// HasUnit reports whether text is a number followed by letters, such as 300ms, or a duration such as 1m30s.
func HasUnit(text string) bool { return quantityPattern().MatchString(normaliseQuantity(text)) }

// normaliseQuantity trims white space, and rewrites a duration in several units in nanoseconds.
func normaliseQuantity(text string) string {
	text = strings.TrimSpace(text)
	if !compoundPattern().MatchString(text) {
		return text
	}

	sum := new(big.Rat)
	for _, m := range termPattern().FindAllStringSubmatch(text, -1) {
		nanoseconds := int64(lookupQuantityUnit(m[2]).Duration())
		if nanoseconds == 0 {
			return text
		}

		term, _ := new(big.Rat).SetString(m[1]) // the pattern has checked the syntax
		term.Mul(term, big.NewRat(nanoseconds, 1))
		sum.Add(sum, term)
	}
	if text[0] == '-' {
		sum.Neg(sum)
	}

	decimals, _ := sum.FloatPrec() // a sum of decimals is exact
	return sum.FloatString(decimals) + "ns"
}

// Convert returns a quantity such as 300ms as a decimal number in the unit u. The conversion is exact. It
// returns false if the units do not convert, or if the result has no finite decimal form.
func (u Unit) Convert(quantity string) (string, bool) {
	m := quantityPattern().FindStringSubmatch(normaliseQuantity(quantity))
	if m == nil {
		return "", false
	}
	if units.Of("", m[2]) == u.unit {
		return m[1], true
	}

	from := lookupQuantityUnit(m[2])
	if from.Dimension != u.unit.Dimension || from.Factor == 0 || u.unit.Factor == 0 {
		return "", false
	}

	number, _ := new(big.Rat).SetString(m[1]) // the pattern has checked the syntax
	number.Mul(number, big.NewRat(sizeOf(from), sizeOf(u.unit)))
	decimals, isExact := number.FloatPrec()
	return number.FloatString(decimals), isExact
}
