package plot

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// Unit is the unit of a metric's values. The zero Unit is unknown, and leaves numbers
// unchanged.
type Unit struct {
	unit   units.Unit
	symbol string // printable and short
}

// The multiples of a unit in which values are displayed, in steps of 1000.
var (
	timeSymbols = []string{"ns", "µs", "ms", "s"}
	byteSymbols = []string{"B", "kB", "MB", "GB", "TB", "PB"}
)

// maxUnitLength limits the length of an unrecognised unit, in characters. The unit is repeated at
// every tick, so a longer one would narrow the chart.
const maxUnitLength = 8

// UnitOf returns the unit of a metric, from the unit that its sender stated or else from its name; see units.Of.
func UnitOf(name, stated string) Unit {
	u := units.Of(name, stated)
	if u.Dimension != units.Unknown {
		return Unit{u, u.Symbol}
	}
	return Unit{u, truncateRunes(display.EscapeUnprintable(u.Symbol), maxUnitLength)}
}

func unitsOf(name string, stated []string) []units.Unit {
	return lists.Map(stated, func(text string) units.Unit { return units.Of(name, text) })
}

// CommonUnit returns the unit of a result of a metric name, given its window.Result.Units. It is unknown unless they
// all agree.
func CommonUnit(name string, stated []string) Unit {
	if len(stated) == 0 || MixedUnits(name, stated) != nil {
		return Unit{}
	}
	return UnitOf(name, stated[0])
}

// MixedUnits returns the units of a result for a message, with "none" for values that state no unit. It returns nil
// if all are known to be equal.
func MixedUnits(name string, stated []string) []string {
	if len(stated) < 2 || units.Agree(unitsOf(name, stated)...) {
		return nil
	}

	named := slices.DeleteFunc(lists.Map(stated, display.EscapeUnprintable), func(text string) bool { return text == "" })
	if len(named) < len(stated) {
		return append(named, "none")
	}
	return named
}

// UnitCondition returns the condition that selects a stated unit, for a message. A result does not tell which of the
// two labels has stated it.
func UnitCondition(stated string) string {
	return fmt.Sprintf("unit=%q (%s=%[1]q if Prometheus sent them)", stated, window.PrometheusUnitLabel)
}

// CheckUnits returns a *window.InputError if one result of a metric name would merge units that are known to differ,
// given its window.Answer.Units.
func CheckUnits(name string, stated []string) error {
	if len(stated) < 2 || !units.Differ(unitsOf(name, stated)...) {
		return nil
	}

	mixed := MixedUnits(name, stated)
	message := fmt.Sprintf("%s has values of different units (%s), which cannot be merged: select some with %s; a query can also group by that label",
		name, strings.Join(mixed, ", "), UnitCondition(mixed[0]))
	return &window.InputError{Field: "metric", Reason: window.ReasonMixedUnits, Message: message}
}

// UnitWarnings returns a sentence if a result merges units that are not known to be equal, given units that CheckUnits
// accepts.
func UnitWarnings(name string, stated []string) []string {
	mixed := MixedUnits(name, stated)
	if mixed == nil {
		return nil
	}
	return []string{fmt.Sprintf("the units of %s (%s) are not known to be equal, and are merged as if they were: see each apart, as with %s",
		name, strings.Join(mixed, ", "), UnitCondition(mixed[0]))}
}

// CheckComparable is CheckUnits and UnitWarnings for the two sides of a comparison, each of which has passed them.
func CheckComparable(name string, stated []string, baseName string, baseStated []string) (warnings []string, _ error) {
	current, base := unitsOf(name, stated), unitsOf(baseName, baseStated)
	both := slices.Concat(current, base)
	if slices.Equal(current, base) || len(current) == 0 || len(base) == 0 || units.Agree(both...) {
		return nil, nil
	}

	describe := func(side []units.Unit) string {
		codes := lists.Map(side, func(u units.Unit) string { return cmp.Or(u.Symbol, u.Code, "an unknown unit") })
		return display.EscapeUnprintable(strings.Join(lists.SortedSet(codes), " and "))
	}
	sides := fmt.Sprintf("the values are in %s, but those of the base in %s", describe(current), describe(base))
	if !units.Differ(both...) {
		return []string{sides + "; they are compared as if the units were equal"}, nil
	}

	message := sides + ", so they cannot be compared: select the same unit on both sides, or query each side and convert the results"
	return nil, &window.InputError{Field: "metric", Reason: window.ReasonMixedUnits, Message: message}
}

// normalise converts v to the smallest multiple of its unit, so that values in minutes and in milliseconds
// can be compared. isTime reports whether that is nanoseconds.
func (u Unit) normalise(v float64) (converted float64, isTime bool) {
	return v * float64(max(1, sizeOf(u.unit))), u.IsTime()
}

// IsTime reports whether u is known to be a unit of time.
func (u Unit) IsTime() bool { return u.unit.Dimension == units.Time }

// IsKnown reports whether the values have a unit, as opposed to plain numbers.
func (u Unit) IsKnown() bool { return u.symbol != "" }

// Duration returns the duration of the value 1, or 0 unless u is a unit of time.
func (u Unit) Duration() time.Duration { return u.unit.Duration() }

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
	symbols := timeSymbols
	if u.symbol == byteSymbols[0] {
		symbols = byteSymbols
	}

	v, err := strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64)
	if err != nil || v == 0 || !slices.Contains(symbols, u.symbol) {
		return text + " " + u.symbol
	}
	mantissa, power, _ := strings.Cut(strconv.FormatFloat(v, 'e', -1, 64), "e")
	exponent, _ := strconv.Atoi(power) // cannot fail: FormatFloat writes a numeric exponent
	// convert to the smallest unit in the list, such as from milliseconds to nanoseconds
	exponent += 3 * slices.Index(symbols, u.symbol)
	index := min(max(exponent/3, 0), len(symbols)-1)
	exponent -= 3 * index
	const exactDigits = 15 // number of decimal digits that a float64 preserves
	digits := len(strings.NewReplacer("-", "", ".", "").Replace(mantissa))
	if exponent < -3 || exponent > 8 || digits > exactDigits || v >= 1e15 || v <= -1e15 {
		return text + " " + u.symbol
	}
	v, _ = strconv.ParseFloat(mantissa+"e"+strconv.Itoa(exponent), 64)
	return formatDecimal(v, -1) + " " + symbols[index]
}
