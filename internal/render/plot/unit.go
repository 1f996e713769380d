package plot

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// Unit is the unit of a metric's values. The zero Unit is unknown, and leaves numbers
// unchanged.
type Unit struct {
	symbol string
	// symbolsWithSIPrefix lists the multiples of the unit, such as ns, µs, ms and s, in steps of
	// 1000. It is nil for a unit without multiples. The unit itself is at symbolIndex.
	symbolsWithSIPrefix []string
	symbolIndex         int
}

var (
	timeSymbols = []string{"ns", "µs", "ms", "s"}
	byteSymbols = []string{"B", "kB", "MB", "GB", "TB", "PB"}
)

func unitWithSIPrefixes(symbols []string, index int) Unit {
	return Unit{symbols[index], symbols, index}
}

// knownUnits is keyed by the codes of units.Of.
var knownUnits = map[string]Unit{
	"ns":      unitWithSIPrefixes(timeSymbols, 0),
	"us":      unitWithSIPrefixes(timeSymbols, 1),
	"ms":      unitWithSIPrefixes(timeSymbols, 2),
	"s":       unitWithSIPrefixes(timeSymbols, 3),
	"By":      unitWithSIPrefixes(byteSymbols, 0),
	"percent": {symbol: "%"},
	"celsius": {symbol: "°C"},
}

// maxUnitLength limits the length of an unrecognised unit, in characters. The unit is repeated at
// every tick, so a longer one would narrow the chart.
const maxUnitLength = 8

// UnitOf returns the unit of a metric, from the unit that its sender stated or else from its name; see units.Of.
func UnitOf(name, stated string) Unit {
	code := units.Of(name, stated)
	if u, ok := knownUnits[code]; ok {
		return u
	}
	return Unit{symbol: truncateRunes(display.EscapeUnprintable(code), maxUnitLength)}
}

// DistinctUnits returns the different units of a result of a metric name, given its window.Result.Units.
func DistinctUnits(name string, stated []string) (distinct []Unit) {
	for _, text := range stated {
		unit := UnitOf(name, text)
		if !slices.ContainsFunc(distinct, func(u Unit) bool { return u.symbol == unit.symbol }) {
			distinct = append(distinct, unit)
		}
	}
	return distinct
}

// CommonUnit returns the only one of DistinctUnits, or else the unknown unit.
func CommonUnit(name string, stated []string) Unit {
	if distinct := DistinctUnits(name, stated); len(distinct) == 1 {
		return distinct[0]
	}
	return Unit{}
}

// MixedUnits returns the units of a result for a message, with "none" for values that state no unit. It returns nil
// if all values have the same unit.
func MixedUnits(name string, stated []string) []string {
	if len(stated) < 2 {
		return nil
	}

	// Stated units without a known symbol differ by their text, as {request} and {byte} do.
	named := slices.DeleteFunc(slices.Clone(stated), func(text string) bool { return text == "" })
	hasUnknown := slices.ContainsFunc(named, func(text string) bool { return !knownUnits[units.Of("", text)].IsKnown() })
	switch {
	case len(DistinctUnits(name, stated)) == 1 && (len(named) == 1 || !hasUnknown):
		return nil
	case len(named) < len(stated):
		return append(named, "none")
	}
	return named
}

// CheckUnits returns a *window.InputError if one result of a metric name would merge units that are known to differ,
// given its window.Answer.Units. Values whose unit is unknown may well have that of the others.
func CheckUnits(name string, stated []string) error {
	if len(stated) > 0 && stated[0] == "" && !UnitOf(name, "").IsKnown() {
		stated = stated[1:]
	}

	mixed := MixedUnits(name, stated)
	if mixed == nil {
		return nil
	}
	message := fmt.Sprintf("%s has values of different units (%s), which cannot be merged: select one with unit=%q, or group by unit",
		name, display.EscapeUnprintable(strings.Join(mixed, ", ")), mixed[0])
	return &window.InputError{Field: "metric", Reason: window.ReasonMixedUnits, Message: message}
}

// UnitWarnings returns a sentence if values of an unknown unit are merged with others, given units that CheckUnits accepts.
func UnitWarnings(name string, stated []string) []string {
	mixed := MixedUnits(name, stated)
	if mixed == nil {
		return nil
	}
	return []string{fmt.Sprintf("some values of %s state no unit, and count as %s like the others; group by unit to see them apart",
		name, display.EscapeUnprintable(mixed[0]))}
}

// CheckComparable returns a *window.InputError if the two sides of a comparison are known to have different units.
func CheckComparable(current, base Unit) error {
	if !current.IsKnown() || !base.IsKnown() || current.symbol == base.symbol {
		return nil
	}
	message := fmt.Sprintf("the values are in %s, but those of the base in %s, so they cannot be compared: "+
		"select the same unit on both sides, or query each side and convert the results", current, base)
	return &window.InputError{Field: "metric", Reason: window.ReasonMixedUnits, Message: message}
}

// normalise converts v to the smallest multiple of its unit, so that values in minutes and in milliseconds
// can be compared. isTime reports whether that is nanoseconds.
func (u Unit) normalise(v float64) (converted float64, isTime bool) {
	if u.symbol == "m" { // a sender means metres
		return v, false
	}

	_, isTime = units.Nanoseconds[u.symbol]
	for _, sizes := range sizesByDimension {
		if size, ok := sizes[u.symbol]; ok {
			return v * float64(size), isTime
		}
	}
	return v, false
}

// IsTime reports whether u is known to be a unit of time.
func (u Unit) IsTime() bool { return slices.Equal(u.symbolsWithSIPrefix, timeSymbols) }

// IsKnown reports whether the values have a unit, as opposed to plain numbers.
func (u Unit) IsKnown() bool { return u.symbol != "" }

// Duration returns the duration of the value 1, or 0 unless u is a unit of time.
func (u Unit) Duration() time.Duration { return units.Duration(u.symbol) }

var numberPattern = lazy.Regexp(`-?\d+(,\d{3})*(\.\d+)?(e[-+]?\d+)?`)

// Format appends the unit to each number in text, so "0.02 to 1.5" becomes "20 ms to 1.5 s". It
// moves the decimal point but never rounds, so certified bounds remain valid.
func (u Unit) Format(text string) string {
	if u.symbol == "" {
		return text
	}
	return numberPattern().ReplaceAllStringFunc(text, u.formatNumber)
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
