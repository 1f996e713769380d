package datafile

import (
	"cmp"
	"fmt"
	"math/big"
	"strconv"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// unitDimension is the kind of quantity that a unit measures. Only durations are converted. Sizes
// are not, because a megabyte may mean 1000 or 1024 kilobytes.
type unitDimension int

const (
	noDimension unitDimension = iota // the text is not a known unit
	dimensionDuration
	dimensionSize
	dimensionVariableDuration // time without a fixed length in seconds, such as months and ticks
	dimensionTemperature
	dimensionPercentage
)

// unit is a unit of measurement. A unit of duration equals secondsMantissa × 10^decimalExponent
// seconds.
type unit struct {
	symbol          string // canonical spelling of the unit
	dimension       unitDimension
	secondsMantissa int64
	decimalExponent int
}

// unitBySpelling maps each known spelling, in lower case, to its unit.
var unitBySpelling = func() map[string]unit {
	all := make(map[string]unit)
	add := func(spellings string, u unit) {
		u.symbol, _, _ = strings.Cut(spellings, " ")
		for s := range strings.FieldsSeq(spellings) {
			all[s] = u
		}
	}
	add("ns nsec nsecs nano nanos nanosecond nanoseconds", unit{"", dimensionDuration, 1, -9})
	add("us µs μs usec usecs µsec μsec micro micros microsecond microseconds", unit{"", dimensionDuration, 1, -6})
	add("ms msec msecs milli millis millisec millisecs millisecond milliseconds millisekunden", unit{"", dimensionDuration, 1, -3})
	add("s sec secs second seconds sek sekunden", unit{"", dimensionDuration, 1, 0})
	add("min mins minute minutes minuten", unit{"", dimensionDuration, 60, 0})
	add("h hr hrs hour hours stunden", unit{"", dimensionDuration, 3600, 0})
	add("d day days tage", unit{"", dimensionDuration, 86400, 0})
	add("weeks week", unit{"", dimensionDuration, 7 * 86400, 0})
	for _, s := range []string{"bytes byte", "bits", "kb kilobytes kbytes", "mb megabytes mbytes", "gb gigabytes", "tb terabytes", "kib", "mib", "gib", "tib"} {
		add(s, unit{dimension: dimensionSize})
	}
	for _, s := range []string{"months month mon mons", "years year", "fortnights", "ticks", "jiffies", "cycles"} {
		add(s, unit{dimension: dimensionVariableDuration})
	}
	for _, s := range []string{"°c celsius", "°f fahrenheit", "kelvin"} {
		add(s, unit{dimension: dimensionTemperature})
	}
	add("% percent", unit{dimension: dimensionPercentage})
	return all
}()

func lookupUnit(s string) unit {
	if s == "H" || s == "D" { // upper-case H and D do not mean hours and days: "3D" is not three days
		return unit{}
	}
	return unitBySpelling[strings.ToLower(s)]
}

func isUnit(s string) bool { return lookupUnit(s).dimension != noDimension }

// isTypicalValueUnit reports whether s is a unit that usually marks a measurement: a size, a
// percentage, or a second or less. Longer time units do not count, because they are also common in
// columns such as "age" or "window".
func isTypicalValueUnit(s string) bool {
	u := lookupUnit(s)
	return u.secondsMantissa == 1 || u.dimension == dimensionSize || s == "%"
}

// unitSuffix returns the known unit that follows the number in s, as in "12 ms", or "".
func unitSuffix(s string) string {
	if s == "" || isDigit(s[len(s)-1]) {
		return ""
	}
	digits := strings.LastIndexAny(s, "0123456789") + 1
	if unit := strings.TrimLeftFunc(s[digits:], unicode.IsSpace); digits > 0 && isUnit(unit) {
		return unit
	}
	return ""
}

// unitConversion converts a number between two units by multiplying it by numerator/denominator ×
// 10^exponent. The zero value leaves numbers unchanged.
type unitConversion struct {
	numerator, denominator int64
	exponent               int
}

// findConversion returns the conversion between two units, and false if they are incompatible. A
// number without a unit needs no conversion.
func findConversion(from, to string) (unitConversion, bool) {
	a, b := lookupUnit(from), lookupUnit(to)
	switch {
	case from == "" || a == b:
		return unitConversion{}, true
	case a.dimension != dimensionDuration || b.dimension != dimensionDuration:
		return unitConversion{}, false
	}
	return unitConversion{a.secondsMantissa, b.secondsMantissa, a.decimalExponent - b.decimalExponent}, true
}

// apply converts v to the target unit. It uses decimal arithmetic, because multiplying floats would
// turn 0.07 s into 70.00000000000001 ms.
func (c unitConversion) apply(v sketch.Number) (sketch.Number, error) {
	if c == (unitConversion{}) {
		return v, nil
	}
	text := strconv.FormatFloat(v.Float64(), 'f', -1, 64) + "e" + strconv.Itoa(c.exponent)
	if c.numerator == c.denominator {
		return sketch.ParseNumber(text)
	}
	exact, _ := new(big.Rat).SetString(text) // cannot fail: text was just formatted as a decimal number
	f, _ := exact.Mul(exact, big.NewRat(c.numerator, c.denominator)).Float64()
	return sketch.Float(f)
}

// chooseTargetUnit chooses the unit in which values are ingested. In order of preference, that is:
//   - the unit in the metric's name, if the values can be converted to it;
//   - the unit of the value column;
//   - the unit that most cells state.
func (p *numberParser) chooseTargetUnit(column, metric string) error {
	if lookupUnit(p.cellUnit) == lookupUnit(column) {
		p.cellUnit = "" // the header states the same unit as the cells, so a cell may omit its unit
	}
	p.targetUnit = cmp.Or(column, p.cellUnit)
	wanted := unitInName(metric).knownUnit
	have, want := lookupUnit(p.targetUnit).dimension, lookupUnit(wanted).dimension
	if _, ok := findConversion(p.targetUnit, wanted); ok {
		p.targetUnit = wanted
	} else if have == want && have != noDimension || have.isTime() && want.isTime() {
		return fmt.Errorf("values are in %s, which cannot be converted to the %s of the metric %s: convert them, or choose a --metric that ends in _%s",
			p.targetUnit, wanted, metric, strings.ToLower(strings.TrimPrefix(p.targetUnit, "°")))
	}
	return nil
}

func (d unitDimension) isTime() bool { return d == dimensionDuration || d == dimensionVariableDuration }

// parseValue parses a value cell and converts it to the target unit.
func (p *numberParser) parseValue(s string, column unitConversion) (sketch.Number, error) {
	v, unit, err := p.parseQuantity(s)
	switch {
	case err != nil:
		return v, err
	case unit == "" && p.cellUnit != "":
		return v, fmt.Errorf("value %.40q has no unit, and others are in %s: add the unit", s, p.cellUnit)
	case unit == "":
		return column.apply(v)
	case p.targetUnit == "":
		return v, fmt.Errorf("value %.40q has a unit, and others have none: convert it, or state the unit of the other values with --unit", s)
	}
	c, ok := findConversion(unit, p.targetUnit)
	if !ok {
		return v, fmt.Errorf("value %.40q is not in %s: convert it", s, p.targetUnit)
	}
	return c.apply(v)
}

// parseQuantity returns the number in a cell and its unit, which is "" if the cell has none.
func (p *numberParser) parseQuantity(s string) (v sketch.Number, unit string, err error) {
	unit = unitSuffix(s)
	number := s
	if unit != "" {
		number = strings.TrimSpace(strings.TrimSuffix(s, unit))
	}
	if v, err = p.parseNumber(number); err == nil || classifyCell(number).isNumber() {
		return v, unit, err
	}
	if seconds, ok := parseInterval(s); ok {
		v, err = sketch.Float(seconds)
		return v, "s", err
	}
	return v, unit, err
}
