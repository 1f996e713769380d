package datafile

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// statedUnit is the unit in the name of a column or metric. At most one field is set.
type statedUnit struct {
	known     string
	ambiguous string // a unit or something else, as "min" in rtt_min
	unknown   string // text in brackets that is no known unit, or a unit in the middle of the name
}

var bracketed = regexp.MustCompile(`[(\[（［]([^()\[\]（）［］]*)[)\]）］]`)

// unitInName parses names such as latency_ms, durationMs, "Duration (min)" and "Time [ms/op]".
// A rate such as "Wind (m/s)" or requests_per_second has no known unit.
func unitInName(name string) (found statedUnit) {
	outside := bracketed.ReplaceAllString(name, " ")
	for _, m := range bracketed.FindAllStringSubmatch(name, 4) {
		found = unitInBrackets(strings.TrimSpace(m[1]))
		if slices.Contains([]string{"min", "hour", "day", "week"}, strings.ToLower(strings.Trim(m[1], " ."))) && !longDuration.MatchString(outside) {
			found = statedUnit{ambiguous: found.known} // "RTT (min)", "Latency (day)"
		}
		if found.known != "" {
			return found
		}
	}
	inWords := unitInWords(outside)
	if inWords.known != "" || found == (statedUnit{}) || inWords.ambiguous != "" && found.ambiguous == "" {
		return inWords
	}
	return found
}

var (
	// statistics are words that say how values were aggregated.
	statistics = regexp.MustCompile(`(?i)^(max|maximum|avg|average|mean|median|sum|total|p\d+)$`)
	// longDuration matches the names of quantities that are measured in minutes.
	longDuration = regexp.MustCompile(`(?i)^\W*(time|t|zeit)\W*$|duration|dauer|elapsed|runtime|uptime|downtime|\bage\b|wait`)
	// shortDuration matches the names of those that are not.
	shortDuration = regexp.MustCompile(`(?i)latency|rtt|ping|jitter|^\s*min\s*$`)
	// gluedUnit matches durationms and RTTMs. Other words do not split, as those of "CPUs" must not.
	gluedUnit = regexp.MustCompile(`(?i)(duration|latency|time|elapsed|rtt|delay|p\d\d+)(ms|us|ns|secs?|seconds|millis)$`)
	// periodWords make the next word a period instead of a unit, as in latency_business_hours.
	periodWords = strings.Fields("all last past by business office working work peak off after two three four seven thirty")
)

func unitInBrackets(text string) statedUnit {
	if above, below, isRate := strings.Cut(strings.Replace(text, " per ", "/", 1), "/"); isRate && !isDigits(above) {
		if above = strings.TrimSpace(above); isUnit(above) && len(above) > 1 && !isUnit(strings.TrimSpace(below)) {
			return statedUnit{known: above} // ms/op
		}
		return statedUnit{}
	}
	words := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(" ,;.:_", r) })
	words = slices.DeleteFunc(words, func(word string) bool { return word == "in" || statistics.MatchString(word) })
	for i, word := range slices.Backward(words) {
		switch {
		case isUnit(word) && i > 0 && strings.EqualFold(words[i-1], "per"):
			return statedUnit{unknown: text}
		case isBasicUnit(word) && i > 0 && strings.Trim(words[i-1], "0123456789/×x*") == "":
			return statedUnit{ambiguous: text} // a step of "10 ms", or a window of "10 s"
		case isBasicUnit(word), isUnit(word) && len(words) == 1:
			return statedUnit{known: word}
		}
	}
	if len(words) == 0 {
		return statedUnit{}
	}
	return statedUnit{unknown: text}
}

func unitInWords(name string) (found statedUnit) {
	words := splitWords(strings.ReplaceAll(gluedUnit.ReplaceAllString(name, "$1 $2"), "/", " slash "))
	for n := len(words); n > 1 && (statistics.MatchString(words[n-1]) || words[n-1] == "min" && isBasicUnit(words[n-2])); n-- {
		words = words[:n-1] // latency_ms_p99
	}
	word := func(i int) string {
		if i < 0 || i >= len(words) {
			return ""
		}
		return strings.ToLower(words[i])
	}
	for i, unit := range slices.Backward(words) {
		u, before, after := lookupUnit(unit), word(i-1), word(i+1)
		spelledOut := len(unit) > 3 && (strings.HasSuffix(word(i), "s") || strings.HasSuffix(word(i), "sec") || strings.HasSuffix(word(i), "en")) || word(i) == "hrs"
		switch {
		case u.dimension == noDimension:
		case before == "per", before == "slash" && u.exponent == 0 && !isDurationWord(word(i-2)):
			return statedUnit{} // Pages/sec, but not "Latency / s"
		case after == "" && (isBasicUnit(unit) || u.dimension >= temperature):
			return statedUnit{known: unit}
		case !u.dimension.isTime() || isDigits(before) || slices.Contains(periodWords, before):
		case after == "" && (spelledOut || before == "in"), i == 0 && spelledOut, (after == "per" || after == "slash") && len(unit) > 1:
			return statedUnit{known: unit} // age_days, hours_worked, ns/op
		case after == "" && u.dimension == duration:
			return statedUnit{ambiguous: unit}
		case spelledOut || word(i) == "ms" || word(i) == "ns":
			found = statedUnit{unknown: unit} // cpu_ns_default
		}
	}
	return found
}

func isDurationWord(word string) bool {
	return slices.Contains([]string{"t", "time", "latency", "duration", "elapsed", "delay", "rtt"}, word)
}

// unitBelow parses a cell of the row of units below the header.
func unitBelow(cell string) statedUnit {
	if cell = strings.Trim(cell, " ()[]"); cell == "" {
		return statedUnit{}
	}
	return unitInBrackets(cell)
}

// headerUnit returns the unit that the header states for column i. The row of units
// overrides the name.
func (l *layout) headerUnit(i int) statedUnit {
	if l.names == nil {
		return statedUnit{}
	}
	stated := unitInName(l.names[i])
	if l.nodes != nil {
		stated = l.nodeUnits[i]
	} else if strings.EqualFold(stated.known+stated.ambiguous, "min") && l.hasMaximumOf(l.names[i]) {
		stated = statedUnit{}
	}
	if l.unitsRow != nil {
		if below := unitBelow(l.unitsRow[i]); below.known != "" || stated.known == "" && below != (statedUnit{}) {
			return below
		}
	}
	return stated
}

// hasMaximumOf reports whether "min" in a name means minimum, because another column has
// "max" or "avg" in its place.
func (l *layout) hasMaximumOf(name string) bool {
	name = strings.ToLower(name)
	at := strings.LastIndex(name, "min")
	return at >= 0 && slices.ContainsFunc(l.names, func(other string) bool {
		rest, ok := strings.CutPrefix(strings.ToLower(other), name[:at])
		return ok && statistics.MatchString(strings.TrimSuffix(rest, name[at+len("min"):]))
	})
}

// columnUnit returns the unit of the bare numbers in column i, or "". A unit that could be
// something else is an error if it would change the values.
func (f *form) columnUnit(i int) (string, error) {
	stated, flag := f.headerUnit(i), f.options.Unit
	wanted := lookupUnit(unitInName(f.options.metricName()).known)
	switch {
	case flag == noUnit:
		return "", nil
	case flag != "" && f.nodes != nil:
		return cmp.Or(stated.known, flag), nil
	case flag != "":
		if stated.known != "" && lookupUnit(stated.known) != lookupUnit(flag) {
			f.warnf("--unit %s overrides the %s that the header states for %s", flag, stated.known, f.describe(i))
		}
		return flag, nil
	case wanted.dimension != noDimension && lookupUnit(stated.ambiguous+stated.unknown) == wanted:
		return "", nil // the same either way
	case strings.EqualFold(stated.ambiguous, "min") && wanted.exponent < 0 && shortDuration.MatchString(f.names[i]):
		f.warnf("%q in the header of %s is taken for the minimum; --unit min says that it is the unit", stated.ambiguous, f.describe(i))
	case stated.ambiguous != "" && wanted.dimension == duration:
		unit := "UNIT"
		if isUnit(stated.ambiguous) {
			unit = stated.ambiguous
		}
		return "", ambiguousf("%.40q in the header of %s may or may not be the unit: say --unit %s, or --unit none to count the numbers as they are",
			stated.ambiguous, f.describe(i), unit)
	case stated.unknown != "" && wanted.dimension != noDimension:
		f.warnf("%.40q in the header of %s is not taken for a unit, so the numbers are counted as they are; see --unit", stated.unknown, f.describe(i))
	}
	return stated.known, nil
}

// valueUnit returns the unit of the first column of values that has one, or "".
func (f *form) valueUnit() (string, error) {
	for _, i := range f.valueColumns() {
		if unit, err := f.columnUnit(i); unit != "" || err != nil {
			return unit, err
		}
	}
	return "", nil
}

// bindUnits sets the conversion of each column of values to the target unit. If required is
// set, a column without a unit is an error, because others have one.
func (f *form) bindUnits(required bool) error {
	f.conversions = make([]conversion, f.fields)
	for _, i := range f.valueColumns() {
		unit, err := f.columnUnit(i)
		if err != nil {
			return err
		}
		if unit == "" && required {
			return ambiguousf("%s has no unit, and other values have one: state it with --unit", f.describe(i))
		}
		var ok bool
		if f.conversions[i], ok = convert(unit, f.numbers.target); !ok {
			return fmt.Errorf("%s is in %s, and other values are not: load it separately", f.describe(i), unit)
		}
	}
	return nil
}

// findUnitColumn returns the column that has the unit of each value, or -1: one called unit
// or latency_unit, or without a header the one after the value if it has mostly units.
func (l *layout) findUnitColumn(rows []record) int {
	if l.value < 0 {
		return -1
	}
	if next := l.value + 1; l.names == nil || isDigits(l.names[l.value]) {
		if next == l.fields || next == l.node {
			return -1
		}
		known := 0
		for _, r := range rows[:min(len(rows), kindRows)] {
			if cell := plainCell(r.cells[next]); isUnit(cell) && !slices.Contains([]string{"d", "h", "us", "US"}, cell) {
				known++
			} else if cell != "" && !isUnit(cell) {
				known--
			}
		}
		if known <= 0 {
			return -1
		}
		return next
	}
	value := plainName(l.names[l.value])
	parent := plainName(l.names[l.value][:strings.LastIndexByte(l.names[l.value], '.')+1])
	for _, name := range []string{value + "unit", parent + "unit", "unit", "timeunit", "uom", "unitofmeasure", "unitofmeasurement", "einheit"} {
		if i := slices.IndexFunc(l.names, func(n string) bool { return strings.TrimSuffix(plainName(n), "s") == name }); i >= 0 && i != l.node {
			return i
		}
	}
	return -1
}
