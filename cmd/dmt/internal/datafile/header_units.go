package datafile

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

var bracketedTextPattern = lazy.Regexp(`[(\[（［]([^()\[\]（）［］]*)[)\]）］]`)

// unitInName extracts the unit from a name such as latency_ms, durationMs, "Duration (min)" or
// "Time [ms/op]". A rate such as "Wind (m/s)" or requests_per_second has no known unit.
func unitInName(name string) (found units.Mention) {
	outside := bracketedTextPattern().ReplaceAllString(name, " ")
	for _, m := range bracketedTextPattern().FindAllStringSubmatch(name, 4) {
		found = unitFromBracketedText(strings.TrimSpace(m[1]))
		if slices.Contains([]string{"min", "hour", "day", "week"}, strings.ToLower(strings.Trim(m[1], " ."))) && !longDurationPattern().MatchString(outside) {
			// In "RTT (min)" or "Latency (day)", the bracketed word is probably not a unit.
			found = units.Mention{Ambiguous: found.Known}
		}
		if found.Known != "" {
			return found
		}
	}
	inWords := units.InName(outside)
	if inWords.Known != "" || found == (units.Mention{}) || inWords.Ambiguous != "" && found.Ambiguous == "" {
		return inWords
	}
	return found
}

var (
	// longDurationPattern matches the names of quantities that are plausibly measured in minutes or
	// longer units.
	longDurationPattern = lazy.Regexp(`(?i)^\W*(time|t|zeit)\W*$|duration|dauer|elapsed|runtime|uptime|downtime|\bage\b|wait`)
	// shortDurationPattern matches the names of quantities that are too short to be measured in
	// minutes.
	shortDurationPattern = lazy.Regexp(`(?i)(^|[^a-z])(rtt|ping|jitter)`)
)

func unitFromBracketedText(text string) units.Mention {
	if above, below, isRate := strings.Cut(strings.Replace(text, " per ", "/", 1), "/"); isRate && !isDigits(above) {
		if above = strings.TrimSpace(above); isUnit(above) && len(above) > 1 && !isUnit(strings.TrimSpace(below)) {
			// the text is a cost per operation, such as ms/op, so the values have the unit before
			// the slash
			return units.Mention{Known: above}
		}
		return units.Mention{}
	}
	words := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(" ,;.:_", r) })
	words = slices.DeleteFunc(words, func(word string) bool { return word == "in" || units.StatisticPattern().MatchString(word) })
	for i, word := range slices.Backward(words) {
		switch {
		case isUnit(word) && i > 0 && strings.EqualFold(words[i-1], "per"):
			return units.Mention{Unrecognised: text}
		case units.IsTypical(word) && i > 0 && strings.Trim(words[i-1], "0123456789/×x*") == "":
			// "(10 ms)" may be the sampling interval, and not the unit of the values
			return units.Mention{Ambiguous: text}
		case units.IsTypical(word), isUnit(word) && len(words) == 1:
			return units.Mention{Known: word}
		}
	}
	if len(words) == 0 {
		return units.Mention{}
	}
	return units.Mention{Unrecognised: text}
}

// parseUnitsRowCell parses a cell of the row of units below the header.
func parseUnitsRowCell(cell string) units.Mention {
	if cell = strings.Trim(cell, " ()[]"); cell == "" {
		return units.Mention{}
	}
	return unitFromBracketedText(cell)
}

// headerUnit returns the unit that the header states for column i. A row of units takes precedence
// over the column name.
func (l *columnLayout) headerUnit(i int) units.Mention {
	if l.columnNames == nil {
		return units.Mention{}
	}
	stated := unitInName(l.columnNames[i])
	if l.nodeByColumn != nil {
		stated = l.unitByColumn[i]
	} else if strings.EqualFold(stated.Known+stated.Ambiguous, "min") && l.isMinimumRatherThanMinutes(l.columnNames[i]) {
		stated = units.Mention{}
	}
	if l.unitsRow != nil {
		if below := parseUnitsRowCell(l.unitsRow[i]); below.Known != "" || stated.Known == "" && below != (units.Mention{}) {
			return below
		}
	}
	return stated
}

// isMinimumRatherThanMinutes reports whether "min" in a column name means minimum rather than
// minutes. It does if another column has the same name with "max" or "avg" in place of "min".
func (l *columnLayout) isMinimumRatherThanMinutes(name string) bool {
	name = strings.ToLower(name)
	at := strings.LastIndex(name, "min")
	return at >= 0 && slices.ContainsFunc(l.columnNames, func(other string) bool {
		rest, ok := strings.CutPrefix(strings.ToLower(other), name[:at])
		return ok && units.StatisticPattern().MatchString(strings.TrimSuffix(rest, name[at+len("min"):]))
	})
}

// columnUnit returns the unit of the plain numbers in column i, according to --unit or the header,
// or "". It returns an error if the header is ambiguous and a wrong guess would change the values.
func (f *fileFormat) columnUnit(i int) (string, error) {
	stated, flag := f.headerUnit(i), f.options.Unit
	wanted := units.OfWord(unitInName(f.options.metricName()).Known)
	switch {
	case flag == noUnit:
		return "", nil
	case flag != "" && f.nodeByColumn != nil:
		return cmp.Or(stated.Known, flag), nil
	case flag != "":
		if stated.Known != "" && units.OfWord(stated.Known) != units.OfWord(flag) {
			f.warnf("--unit %s overrides the %s that the header states for %s", flag, stated.Known, f.describeColumn(i))
		}
		return flag, nil
	case wanted.Dimension != units.Unknown && units.OfWord(stated.Ambiguous+stated.Unrecognised) == wanted:
		// The header's word may or may not be a unit, but it equals the metric's unit. Either way,
		// the values need no conversion.
		return "", nil
	case strings.EqualFold(stated.Ambiguous, "min") && wanted.Exponent < 0 && shortDurationPattern().MatchString(f.columnNames[i]):
		// The word means the minimum.
	case stated.Ambiguous != "" && wanted.Dimension == units.Time:
		unit := "UNIT"
		if isUnit(stated.Ambiguous) {
			unit = stated.Ambiguous
		}
		return "", ambiguousFormatErrorf("%.40q in the header of %s may or may not be the unit: use --unit %s, or --unit none to ingest the numbers unchanged",
			stated.Ambiguous, f.describeColumn(i), unit)
	case stated.Unrecognised != "" && wanted.Dimension != units.Unknown:
		f.doubtf("%.40q in the header of %s is not a known unit: state the unit with --unit, or add --unit none to ingest the numbers unchanged",
			stated.Unrecognised, f.describeColumn(i))
	}
	return stated.Known, nil
}

// firstUnitOfValueColumns returns the unit of the first value column that has a unit, or "".
func (f *fileFormat) firstUnitOfValueColumns() (string, error) {
	for _, i := range f.valueColumns() {
		if unit, err := f.columnUnit(i); unit != "" || err != nil {
			return unit, err
		}
	}
	return "", nil
}

// setUnitConversions prepares the conversion of each value column to the unit in which values are
// ingested. With requireUnit, a column without a unit is an error.
func (f *fileFormat) setUnitConversions(requireUnit bool) error {
	f.unitConversionByColumn = make([]unitConversion, f.fieldCount)
	for _, i := range f.valueColumns() {
		unit, err := f.columnUnit(i)
		if err != nil {
			return err
		}
		if unit == "" && requireUnit {
			return ambiguousFormatErrorf("%s has no unit, and other values have one: state it with --unit", f.describeColumn(i))
		}
		var ok bool
		if f.unitConversionByColumn[i], ok = findConversion(unit, f.numberParser.targetUnit); !ok {
			return fmt.Errorf("%s is in %s, and other values are not: load it separately", f.describeColumn(i), unit)
		}
	}
	return nil
}

// chooseUnitColumn sets the column that gives the unit of each value. A column that has a role is not it.
func (f *fileFormat) chooseUnitColumn(rows []sampleRow) {
	header := headerOrEmptyNames(f.columnNames, f.fieldCount)
	flagged := f.options.flaggedColumns(header)
	f.unitColumn = f.findUnitColumn(rows, func(i int) bool { return !f.hasRole(i, nil) && !slices.Contains(flagged, i) })
}

// checkUnitColumn raises a doubt if only the lesser part of the column of units has units. These may be words such as
// the department "hr", and would multiply their values.
func (f *fileFormat) checkUnitColumn(rows []sampleRow) {
	if !f.rejectsUnknownUnits {
		return
	}

	var others []string
	for _, r := range rows {
		if cell := normaliseCell(r.cells[f.unitColumn]); !isUnit(cell) && !isMissingValue(cell) {
			others = append(others, cell)
		}
	}
	if len(others) > 1 && 2*len(others) >= len(rows) {
		column := columnNameOrNumber(f.columnNames, f.unitColumn)
		f.doubtf("%s has units, but as often other text such as %.40q: if it has no units, use --label-column %s; otherwise choose rows with --where",
			f.describeColumn(f.unitColumn), others[0], shell.Quote("group="+column))
	}
}

// checkUnitsInLabel examines a label that would otherwise be the column of units, and whose cells are all units.
func (f *fileFormat) checkUnitsInLabel(rows []sampleRow, labels []labelColumn) {
	i := f.findUnitColumn(rows, func(i int) bool { return hasLabelColumn(labels, i) })
	if i < 0 || f.unitColumn >= 0 || f.options.Unit != "" || f.formatOfOriginalFile != nil {
		return
	}

	var needsConversion string
	var stated []units.Unit
	for _, r := range rows {
		cell := normaliseCell(r.cells[i])
		if !isUnit(cell) && !isMissingValue(cell) {
			return
		}
		if conversion, _ := findConversion(cell, f.numberParser.targetUnit); conversion != (unitConversion{}) {
			needsConversion = cell
		}
		stated = append(stated, units.OfWord(cell))
	}

	// A label with another name, as in team=unit, says that the cells only look like units.
	isCalledUnit := slices.ContainsFunc(labels, func(l labelColumn) bool {
		return l.columnIndex == i && strings.Contains(strings.ToLower(l.labelName), "unit")
	})
	isChecked := slices.ContainsFunc(labels, func(l labelColumn) bool {
		return l.labelName == window.PrometheusUnitLabel || l.labelName == window.UnitLabel
	})
	switch {
	case needsConversion == "" && isCalledUnit && !isChecked && units.Differ(stated...):
		f.warnf("%s is an ordinary label, so a query may merge its units: to have them checked, use --label-column %s",
			f.describeColumn(i), shell.Quote(window.PrometheusUnitLabel+"="+columnNameOrNumber(f.columnNames, i)))
	case needsConversion == "":
	case isCalledUnit && !f.hasUnit:
		f.doubtf("%s is a label, so its %.40q would not be converted to %s: leave out that --label-column to convert the values, "+
			"or add --unit none to ingest the numbers unchanged", f.describeColumn(i), needsConversion, f.numberParser.targetUnit)
	default:
		f.warnf("%s is a label, so its %.40q is not read as a unit", f.describeColumn(i), needsConversion)
	}
}

// findUnitColumn returns the index of the candidate that gives the unit of each value, or -1. If the
// file has a header, that column has a name such as unit or latency_unit. Otherwise it is the
// column after the value column, provided that most of its cells are units.
func (l *columnLayout) findUnitColumn(rows []sampleRow, isCandidate func(int) bool) int {
	if l.valueColumn < 0 {
		return -1
	}
	next := l.valueColumn + 1
	if l.columnNames == nil || isDigits(l.columnNames[l.valueColumn]) {
		if next == l.fieldCount || !isCandidate(next) {
			return -1
		}
		known := 0
		for _, r := range rows[:min(len(rows), kindSampleRows)] {
			if cell := normaliseCell(r.cells[next]); isUnit(cell) && !slices.Contains([]string{"d", "h", "us", "US"}, cell) {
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
	value := canonicalName(l.columnNames[l.valueColumn])
	parent := canonicalName(l.columnNames[l.valueColumn][:strings.LastIndexByte(l.columnNames[l.valueColumn], '.')+1])
	for _, name := range []string{value + "unit", parent + "unit", "unit", "timeunit", "uom", "unitofmeasure", "unitofmeasurement", "einheit"} {
		if i := slices.IndexFunc(l.columnNames, func(n string) bool { return strings.TrimSuffix(canonicalName(n), "s") == name }); i >= 0 && isCandidate(i) {
			return i
		}
	}
	return -1
}

// handleUnknownUnit handles an unrecognised unit in the unit column. It rejects the row if other
// rows have known units, and otherwise records the unit for doubtUnknownUnits.
func (r *Reader) handleUnknownUnit(cell string) error {
	if r.format.rejectsUnknownUnits {
		return fmt.Errorf("unit %.40q is not known: convert the value to %s", cell, r.format.numberParser.targetUnit)
	}
	if len(r.unknownUnits) < maxListedItems && !slices.Contains(r.unknownUnits, cell) {
		r.unknownUnits = append(r.unknownUnits, cell)
	}
	return nil
}

// doubtUnknownUnits raises a doubt if the column of units has several unknown ones, or one for a metric in a unit of
// time. Beside a unit in the header or --unit, the column is about something else, such as departments.
func (r *Reader) doubtUnknownUnits(f *fileFormat) {
	unknown := r.unknownUnits
	isDuration := units.OfWord(f.numberParser.targetUnit).Dimension == units.Time
	if len(unknown) == 0 || len(unknown) == 1 && !isDuration || f.hasUnit || f.options.Unit != "" {
		return
	}

	advice := "state the unit with --unit, or add --unit none to ingest the numbers unchanged"
	if len(unknown) > 1 && f.unitColumn >= 0 {
		column := columnNameOrNumber(f.columnNames, f.unitColumn)
		advice = fmt.Sprintf("choose one, as with --where %s, keep them apart with --label-column %s, or add --unit none to mix the numbers",
			shell.Quote(column+"="+intake.Shorten(unknown[0], maxKeyPathBytes)), shell.Quote(column))
	}
	f.doubtf("the column of units has %s, which cannot be converted: %s", quoteList(unknown), advice)
}
