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
	// scaled lists the symbols of a unit that has prefixes, each 1000 times the previous one.
	// symbol is scaled[index].
	scaled []string
	index  int
}

var (
	timeSymbols = []string{"ns", "µs", "ms", "s"}
	byteSymbols = []string{"B", "kB", "MB", "GB", "TB", "PB"}
)

func scaledUnit(symbols []string, index int) Unit { return Unit{symbols[index], symbols, index} }

// knownUnits has the UCUM codes of OpenTelemetry and the suffixes of Prometheus.
var knownUnits = map[string]Unit{
	"ns": scaledUnit(timeSymbols, 0), "nanoseconds": scaledUnit(timeSymbols, 0),
	"us": scaledUnit(timeSymbols, 1), "microseconds": scaledUnit(timeSymbols, 1),
	"ms": scaledUnit(timeSymbols, 2), "milliseconds": scaledUnit(timeSymbols, 2),
	"s": scaledUnit(timeSymbols, 3), "seconds": scaledUnit(timeSymbols, 3),
	"By": scaledUnit(byteSymbols, 0), "bytes": scaledUnit(byteSymbols, 0),
	"percent": {symbol: "%"}, "celsius": {symbol: "°C"},
}

// maxUnitLength bounds a stated unit, in characters. It is repeated at every tick, so a
// longer one takes width from the graph.
const maxUnitLength = 8

// UnitOf returns the unit that the sender has stated or, without one, the unit that the
// last word of the metric's name implies.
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
	if stated == "1" || strings.HasPrefix(stated, "{") { // dimensionless in UCUM
		return Unit{}
	}
	return Unit{symbol: shortened(clean(stated), maxUnitLength)}
}

var numberPattern = regexp.MustCompile(`-?\d+(,\d{3})*(\.\d+)?(e[-+]?\d+)?`)

// Format adds the unit to each number in text: "0.02 to 1.5" becomes "20 ms to 1.5 s". It
// only moves the decimal point, so a bound stays a bound.
func (u Unit) Format(text string) string {
	if u.symbol == "" {
		return text
	}
	return numberPattern.ReplaceAllStringFunc(text, u.formatNumber)
}

func (u Unit) formatNumber(text string) string {
	v, err := strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64)
	if err != nil || v == 0 || u.scaled == nil {
		return text + " " + u.symbol
	}
	mantissa, power, _ := strings.Cut(strconv.FormatFloat(v, 'e', -1, 64), "e")
	exponent, _ := strconv.Atoi(power) // FormatFloat writes digits
	exponent += 3 * u.index            // of the smallest symbol
	index := min(max(exponent/3, 0), len(u.scaled)-1)
	exponent -= 3 * index
	const exactDigits = 15 // a float64 preserves so many decimal digits
	digits := len(strings.NewReplacer("-", "", ".", "").Replace(mantissa))
	if exponent < -3 || exponent > 8 || digits > exactDigits || v >= 1e15 || v <= -1e15 {
		return text + " " + u.symbol
	}
	v, _ = strconv.ParseFloat(mantissa+"e"+strconv.Itoa(exponent), 64)
	return decimal(v, -1) + " " + u.scaled[index]
}
