package plot

import (
	"regexp"
	"strconv"
	"strings"
)

// Unit is the unit of a metric's values. The zero Unit is unknown, and leaves numbers
// unchanged.
type Unit struct {
	symbol string
	// symbolsWithSIPrefix lists the unit's symbols with SI prefixes, each 1000 times the previous
	// one. It is nil for a unit without prefixes. symbol equals symbolsWithSIPrefix[symbolIndex].
	symbolsWithSIPrefix []string
	symbolIndex         int
}

var (
	timeSymbols = []string{"ns", "µs", "ms", "s"}
	byteSymbols = []string{"B", "kB", "MB", "GB", "TB", "PB"}
)

func scaledUnit(symbols []string, index int) Unit { return Unit{symbols[index], symbols, index} }

// knownUnits maps the UCUM unit codes of OpenTelemetry and the name suffixes of Prometheus to
// units.
var knownUnits = map[string]Unit{
	"ns": scaledUnit(timeSymbols, 0), "nanoseconds": scaledUnit(timeSymbols, 0),
	"us": scaledUnit(timeSymbols, 1), "microseconds": scaledUnit(timeSymbols, 1),
	"ms": scaledUnit(timeSymbols, 2), "milliseconds": scaledUnit(timeSymbols, 2),
	"s": scaledUnit(timeSymbols, 3), "seconds": scaledUnit(timeSymbols, 3),
	"By": scaledUnit(byteSymbols, 0), "bytes": scaledUnit(byteSymbols, 0),
	"percent": {symbol: "%"}, "celsius": {symbol: "°C"},
}

// maxUnitLength limits the length of an unrecognised unit, in characters. The unit is repeated at
// every tick, so a longer one would narrow the chart.
const maxUnitLength = 8

// UnitOf returns the unit that the sender stated. If stated is empty, it derives the unit from the
// last word of the metric name.
func UnitOf(name, stated string) Unit {
	if stated == "" {
		if at := strings.LastIndexByte(name, '_'); at >= 0 {
			return knownUnits[name[at+1:]]
		}
		return Unit{}
	}
	if u, ok := knownUnits[stated]; ok {
		return u
	}
	if stated == "1" || strings.HasPrefix(stated, "{") { // UCUM writes dimensionless units as "1" or in braces
		return Unit{}
	}
	return Unit{symbol: truncateRunes(escapeUnprintable(stated), maxUnitLength)}
}

var numberPattern = regexp.MustCompile(`-?\d+(,\d{3})*(\.\d+)?(e[-+]?\d+)?`)

// Format appends the unit to each number in text, so "0.02 to 1.5" becomes "20 ms to 1.5 s". It
// moves the decimal point but never rounds, so certified bounds remain valid.
func (u Unit) Format(text string) string {
	if u.symbol == "" {
		return text
	}
	return numberPattern.ReplaceAllStringFunc(text, u.formatNumber)
}

func (u Unit) formatNumber(text string) string {
	v, err := strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64)
	if err != nil || v == 0 || u.symbolsWithSIPrefix == nil {
		return text + " " + u.symbol
	}
	mantissa, power, _ := strings.Cut(strconv.FormatFloat(v, 'e', -1, 64), "e")
	exponent, _ := strconv.Atoi(power) // cannot fail: FormatFloat writes a numeric exponent
	// convert to the smallest unit in the list, such as from milliseconds to nanoseconds
	exponent += 3 * u.symbolIndex
	index := min(max(exponent/3, 0), len(u.symbolsWithSIPrefix)-1)
	exponent -= 3 * index
	const exactDigits = 15 // number of decimal digits that a float64 preserves
	digits := len(strings.NewReplacer("-", "", ".", "").Replace(mantissa))
	if exponent < -3 || exponent > 8 || digits > exactDigits || v >= 1e15 || v <= -1e15 {
		return text + " " + u.symbol
	}
	v, _ = strconv.ParseFloat(mantissa+"e"+strconv.Itoa(exponent), 64)
	return formatDecimal(v, -1) + " " + u.symbolsWithSIPrefix[index]
}
