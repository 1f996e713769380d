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

// dimension is the kind of quantity that a unit measures. Only durations are converted: a
// megabyte is 1000 kilobytes for some and 1024 for others.
type dimension int

const (
	noDimension dimension = iota // not a unit
	duration
	size
	looseDuration // time without a fixed length in seconds, such as months and ticks
	temperature
	percentage
)

// unit is a unit of measurement. A duration is factor × 10^exponent seconds.
type unit struct {
	symbol    string // the same for all spellings
	dimension dimension
	factor    int64
	exponent  int
}

// units has the known spellings in lower case.
var units = func() map[string]unit {
	all := make(map[string]unit)
	add := func(spellings string, u unit) {
		u.symbol, _, _ = strings.Cut(spellings, " ")
		for s := range strings.FieldsSeq(spellings) {
			all[s] = u
		}
	}
	add("ns nsec nsecs nano nanos nanosecond nanoseconds", unit{"", duration, 1, -9})
	add("us µs μs usec usecs µsec μsec micro micros microsecond microseconds", unit{"", duration, 1, -6})
	add("ms msec msecs milli millis millisec millisecs millisecond milliseconds millisekunden", unit{"", duration, 1, -3})
	add("s sec secs second seconds sek sekunden", unit{"", duration, 1, 0})
	add("min mins minute minutes minuten", unit{"", duration, 60, 0})
	add("h hr hrs hour hours stunden", unit{"", duration, 3600, 0})
	add("d day days tage", unit{"", duration, 86400, 0})
	add("weeks week", unit{"", duration, 7 * 86400, 0})
	for _, s := range []string{"bytes byte", "bits", "kb kilobytes kbytes", "mb megabytes mbytes", "gb gigabytes", "tb terabytes", "kib", "mib", "gib", "tib"} {
		add(s, unit{dimension: size})
	}
	for _, s := range []string{"months month mon mons", "years year", "fortnights", "ticks", "jiffies", "cycles"} {
		add(s, unit{dimension: looseDuration})
	}
	for _, s := range []string{"°c celsius", "°f fahrenheit", "kelvin"} {
		add(s, unit{dimension: temperature})
	}
	add("% percent", unit{dimension: percentage})
	return all
}()

func lookupUnit(s string) unit {
	if s == "H" || s == "D" { // 3D is no duration
		return unit{}
	}
	return units[strings.ToLower(s)]
}

func isUnit(s string) bool { return lookupUnit(s).dimension != noDimension }

// isBasicUnit reports whether s is a size, a percentage, or a duration of at most a second.
// Other units are also common in columns that are no measurement, such as "age" or "window".
func isBasicUnit(s string) bool {
	u := lookupUnit(s)
	return u.factor == 1 || u.dimension == size || s == "%"
}

// unitOf returns the known unit after a number, as in "12 ms", or "". It is a suffix of s.
func unitOf(s string) string {
	if s == "" || isDigit(s[len(s)-1]) {
		return ""
	}
	digits := strings.LastIndexAny(s, "0123456789") + 1
	if unit := strings.TrimLeftFunc(s[digits:], unicode.IsSpace); digits > 0 && isUnit(unit) {
		return unit
	}
	return ""
}

// conversion turns a number in one unit into the same quantity in another: it multiplies by
// from/to × 10^exponent. The zero value changes nothing.
type conversion struct {
	from, to int64
	exponent int
}

// convert returns the conversion between two units, and false if there is none. A number
// without a unit needs no conversion.
func convert(from, to string) (conversion, bool) {
	a, b := lookupUnit(from), lookupUnit(to)
	switch {
	case from == "" || a == b:
		return conversion{}, true
	case a.dimension != duration || b.dimension != duration:
		return conversion{}, false
	}
	return conversion{a.factor, b.factor, a.exponent - b.exponent}, true
}

// apply converts in decimal arithmetic, because a float64 product would make 0.07 s into
// 70.00000000000001 ms.
func (c conversion) apply(v sketch.Number) (sketch.Number, error) {
	if c == (conversion{}) {
		return v, nil
	}
	text := strconv.FormatFloat(v.Float64(), 'f', -1, 64) + "e" + strconv.Itoa(c.exponent)
	if c.from == c.to {
		return sketch.ParseNumber(text)
	}
	exact, _ := new(big.Rat).SetString(text) // a decimal number, as just formatted
	f, _ := exact.Mul(exact, big.NewRat(c.from, c.to)).Float64()
	return sketch.Float(f)
}

// chooseTarget decides in which unit values are counted: in that of the metric if they can
// be converted to it, else in that of their column, else in that of most cells.
func (r *numberReader) chooseTarget(column, metric string) error {
	if lookupUnit(r.unit) == lookupUnit(column) {
		r.unit = "" // the column states it for bare numbers, too
	}
	r.target = cmp.Or(column, r.unit)
	wanted := unitInName(metric).known
	have, want := lookupUnit(r.target).dimension, lookupUnit(wanted).dimension
	if _, ok := convert(r.target, wanted); ok {
		r.target = wanted
	} else if have == want && have != noDimension || have.isTime() && want.isTime() {
		return fmt.Errorf("values are in %s, which cannot be converted to the %s of the metric %s: convert them, or choose a --metric that ends in _%s",
			r.target, wanted, metric, strings.ToLower(strings.TrimPrefix(r.target, "°")))
	}
	return nil
}

func (d dimension) isTime() bool { return d == duration || d == looseDuration }

// read returns the value of a cell in the target unit.
func (r *numberReader) read(s string, column conversion) (sketch.Number, error) {
	v, unit, err := r.quantity(s)
	switch {
	case err != nil:
		return v, err
	case unit == "" && r.unit != "":
		return v, fmt.Errorf("value %.40q has no unit, and others are in %s: add it", s, r.unit)
	case unit == "":
		return column.apply(v)
	case r.target == "":
		return v, fmt.Errorf("value %.40q has a unit, and others have none: convert it to theirs, or state theirs with --unit", s)
	}
	c, ok := convert(unit, r.target)
	if !ok {
		return v, fmt.Errorf("value %.40q is not in %s: convert it", s, r.target)
	}
	return c.apply(v)
}

// quantity returns the number in a cell and its unit, which is "" for a bare number.
func (r *numberReader) quantity(s string) (v sketch.Number, unit string, err error) {
	unit = unitOf(s)
	number := s
	if unit != "" {
		number = strings.TrimSpace(strings.TrimSuffix(s, unit))
	}
	if v, err = r.number(number); err == nil || kindOf(number).isNumber() {
		return v, unit, err
	}
	if seconds, ok := parseInterval(s); ok {
		v, err = sketch.Float(seconds)
		return v, "s", err
	}
	return v, unit, err
}
