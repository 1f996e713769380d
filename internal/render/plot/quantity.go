package plot

import (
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

const termExpression = `(\d+(?:\.\d+)?)(ns|us|µs|μs|ms|min|s|m|h|d)`

// sizesByDimension lists the units that convert into each other, each as a multiple of the smallest.
var sizesByDimension = []map[string]int64{
	units.Nanoseconds,
	{
		"B": 1, "kB": 1e3, "KB": 1e3, "MB": 1e6, "GB": 1e9, "TB": 1e12, "PB": 1e15,
		"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40,
		"kBy": 1e3, "MBy": 1e6, "GBy": 1e9, "KiBy": 1 << 10, "MiBy": 1 << 20, "GiBy": 1 << 30,
	},
}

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
		term, _ := new(big.Rat).SetString(m[1]) // the pattern has checked the syntax
		term.Mul(term, big.NewRat(units.Nanoseconds[m[2]], 1))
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
	if m[2] == u.symbol {
		return m[1], true
	}

	for _, sizes := range sizesByDimension {
		from, to := sizes[m[2]], sizes[u.symbol]
		if from == 0 || to == 0 || u.symbol == "m" { // a sender's m means metres
			continue
		}

		number, _ := new(big.Rat).SetString(m[1]) // the pattern has checked the syntax
		number.Mul(number, big.NewRat(from, to))
		decimals, isExact := number.FloatPrec()
		return number.FloatString(decimals), isExact
	}
	return "", false
}
