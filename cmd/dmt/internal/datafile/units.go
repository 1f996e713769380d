package datafile

import (
	"cmp"
	"fmt"
	"math/big"
	"strconv"
	"strings"
	"unicode"

	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func isUnit(s string) bool { return units.OfWord(s).Dimension != units.Unknown }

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
// number without a unit needs no conversion. Sizes have none, because a file's megabyte may be 1024 kilobytes.
func findConversion(from, to string) (unitConversion, bool) {
	a, b := units.OfWord(from), units.OfWord(to)
	switch {
	case from == "" || a == b:
		return unitConversion{}, true
	case a.Dimension != units.Time || b.Dimension != units.Time:
		return unitConversion{}, false
	}
	return unitConversion{a.Factor, b.Factor, a.Exponent - b.Exponent}, true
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
	if units.OfWord(p.cellUnit) == units.OfWord(column) {
		p.cellUnit = "" // the header states the same unit as the cells, so a cell may omit its unit
	}
	p.targetUnit = cmp.Or(column, p.cellUnit)
	wanted := unitInName(metric).Known
	have, want := units.OfWord(p.targetUnit).Dimension, units.OfWord(wanted).Dimension
	if _, ok := findConversion(p.targetUnit, wanted); ok {
		p.targetUnit = wanted
	} else if have == want && have != units.Unknown || have.IsTime() && want.IsTime() {
		return fmt.Errorf("values are in %s, which cannot be converted to the %s of the metric %s: convert them, or choose a --metric that ends in _%s",
			p.targetUnit, wanted, metric, strings.ToLower(strings.TrimPrefix(p.targetUnit, "°")))
	}
	return nil
}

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
