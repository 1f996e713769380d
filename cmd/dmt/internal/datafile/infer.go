package datafile

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// inferCellFormats infers from the sample how times and numbers are written, and checks the
// encoding of the node names. The majority of the rows decides, so a single malformed row does not
// affect the others.
func (f *fileFormat) inferCellFormats(rows []sampleRow) error {
	filter, labeller, err := f.newRowProcessors()
	if err != nil {
		return err
	}
	var matching []sampleRow
	data := make([]sampleRow, 0, len(rows))
	for _, r := range rows {
		if r.lineNumber >= f.firstDataLine && f.alignRowToHeader(&r.cells) && (f.delimiter == 0 || !isCommentRow(r)) {
			data = append(data, r)
			if filter.conditions != nil && filter.matches(r.cells) {
				matching = append(matching, r)
			}
		}
	}
	if matching == nil {
		matching = data
	}
	if err := f.checkEncoding(data); err != nil {
		return err
	}
	if err := f.inferTimeFormat(data, labeller.columns); err != nil {
		return err
	}
	f.chooseUnitColumn(matching)
	if f.formatOfOriginalFile != nil && 0 < f.formatOfOriginalFile.unitColumn && f.formatOfOriginalFile.unitColumn <= f.fieldCount && f.unitColumn < 0 {
		f.unitColumn = f.formatOfOriginalFile.unitColumn - 1
	}
	f.inferDecimalMark(data)
	f.inferCountFormat(data)
	if err := f.inferUnits(matching); err != nil {
		return err
	}
	f.checkUnitColumn(matching)
	f.checkUnitsInLabel(matching, labeller.columns)
	f.checkNodesOfWideFile(matching, labeller.columns)
	f.checkSummaryTable(matching, labeller.columns)
	f.findUnusedColumns(matching, labeller.columns)
	return nil
}

// checkEncoding returns an error if the node names show that the file is not UTF-8. That is the
// case if every name with non-ASCII characters is invalid UTF-8.
func (f *fileFormat) checkEncoding(data []sampleRow) error {
	var nodes []sampleRow
	for _, node := range f.nodeByColumn {
		nodes = append(nodes, sampleRow{text: node})
	}
	for _, r := range data {
		if f.nodeColumn >= 0 && !isASCII(r.cells[f.nodeColumn]) {
			nodes = append(nodes, sampleRow{lineNumber: r.lineNumber, text: r.cells[f.nodeColumn]})
		}
	}
	nodes = slices.DeleteFunc(nodes, func(r sampleRow) bool { return isASCII(r.text) })
	if len(nodes) == 0 || slices.ContainsFunc(nodes, func(r sampleRow) bool { return utf8.ValidString(r.text) }) {
		return nil
	}
	node := nodes[0].text
	western, _ := charmap.Windows1252.NewDecoder().String(node)  // cannot fail: every byte decodes in this encoding
	cyrillic, _ := charmap.Windows1251.NewDecoder().String(node) // cannot fail: every byte decodes in this encoding
	return &AmbiguousError{nodes[0].lineNumber, fmt.Sprintf("node %.40q is not UTF-8; it is %.40s in windows-1252 and %.40s in windows-1251: use --encoding", node, western, cyrillic)}
}

func (f *fileFormat) inferDecimalMark(data []sampleRow) {
	f.numberParser = numberParser{decimalMark: f.options.Decimal, assumesDecimalPoint: f.delimiter == ',' || f.delimiter == 0 || f.accessLogColumns != nil || f.isW3CLog()}
	if f.numberParser.decimalMark == "" {
		f.numberParser.decimalMark = inferDecimalMarkOfColumns(data, f.valueColumns())
	}
}

// inferDecimalMarkOfColumns returns the decimal mark that most cells of the columns show, or "" if no
// cell shows one.
func inferDecimalMarkOfColumns(data []sampleRow, columns []int) string {
	seen := map[string]int{}
	for _, r := range data {
		for _, i := range columns {
			text := normaliseCell(r.cells[i])
			seen[inferDecimalMarkOf(strings.TrimSpace(strings.TrimSuffix(text, unitSuffix(text))))]++
		}
	}

	if seen["point"]+seen["comma"] == 0 {
		return ""
	}
	return moreFrequentKey(seen, "comma", "point")
}

// isW3CLog reports whether the header is a "#Fields:" line. Such logs are in UTC.
func (l *columnLayout) isW3CLog() bool {
	_, ok := parseW3CFieldsLine(l.headerText)
	return ok
}

func (f *fileFormat) inferUnits(data []sampleRow) error {
	inUnit, numbers := map[string]int{}, 0
	columns := f.valueColumns()
	for _, r := range data {
		for _, i := range columns {
			text := f.numberText(r.cells, i)
			if isMissingValue(text) {
				continue
			}
			unit := unitSuffix(text)
			if number := strings.TrimSuffix(text, unit); strings.Trim(number, "0123456789.,+- ") != "" {
				if _, isInterval := parseInterval(text); isInterval {
					unit = "s"
				}
			}
			inUnit[unit]++
			numbers++
		}
		f.rejectsUnknownUnits = f.rejectsUnknownUnits || f.unitColumn >= 0 && len(normaliseCell(r.cells[f.unitColumn])) > 1 && isUnit(normaliseCell(r.cells[f.unitColumn]))
	}
	bare := inUnit[""]
	if 2*bare < numbers {
		delete(inUnit, "")
		f.numberParser.cellUnit = slices.MaxFunc(slices.Sorted(maps.Keys(inUnit)), func(a, b string) int { return inUnit[a] - inUnit[b] })
	}
	if f.formatOfOriginalFile != nil {
		f.numberParser.cellUnit = f.formatOfOriginalFile.cellUnit
	}
	isNameWithUnit := isUnit(unitInName(f.options.metricName()).Known)
	if isUnit(f.options.Unit) {
		if bare == 0 && numbers > 0 && f.formatOfOriginalFile == nil && isNameWithUnit {
			f.warnf("--unit has no effect: each value has its own unit")
		}
		// with --unit, a number without its own unit is valid even if most cells have one
		f.numberParser.cellUnit = ""
	}
	stated, err := f.firstUnitOfValueColumns()
	if err != nil {
		return err
	}
	if f.nodeByColumn != nil && stated != "" {
		f.numberParser.cellUnit = ""
	}
	source := cmp.Or(stated, f.numberParser.cellUnit)
	if err := f.numberParser.chooseTargetUnit(stated, f.options.metricName()); err != nil {
		return err
	}
	f.checkTargetUnit(source)
	f.hasUnit = stated != ""
	f.guessesUnit = !f.hasUnit && !isNameWithUnit && f.formatOfOriginalFile == nil &&
		units.OfWord(source).Dimension == units.Time && units.Differ(lists.Map(slices.Collect(maps.Keys(inUnit)), units.OfWord)...)
	return f.setUnitConversions(f.hasUnit && units.OfWord(stated).Dimension == units.Time)
}

// checkTargetUnit raises a doubt if the metric name is unclear about the unit of the values, or
// contradicts it.
func (f *fileFormat) checkTargetUnit(source string) {
	inMetric := unitInName(f.options.metricName())
	have, want := units.OfWord(source), units.OfWord(inMetric.Known)
	switch possibleUnit := inMetric.Ambiguous + inMetric.Unrecognised; {
	case strings.EqualFold(possibleUnit, "min") && shortDurationPattern().MatchString(f.options.metricName()): // the minimum
	case possibleUnit != "" && have.Dimension == units.Time && have != units.OfWord(possibleUnit) && f.options.Unit != noUnit:
		f.doubtf("%q in the name of the metric may or may not be a unit, and the values are in %s: "+
			"end the name in a unit such as _ms or _minutes, or use --unit none to keep them so", possibleUnit, source)
	case have.Dimension == units.Size && want.Dimension == units.Time, have.Dimension == units.Time && want.Dimension == units.Size:
		f.doubtf("the values are in %s, but the name of the metric states %s: choose another --value-column or --metric, "+
			"or add --unit none to ignore the unit of a header", source, inMetric.Known)
	}
}

// headerZone returns the time zone that the header states, or "".
func (l *columnLayout) headerZone() string {
	if l.columnNames == nil || l.timeColumn < 0 {
		return ""
	}
	for _, i := range append([]int{l.timeColumn}, l.extraTimeColumns...) {
		below := ""
		if l.unitsRow != nil {
			below = "(" + strings.Trim(l.unitsRow[i], " ()[]") + ")"
		}
		if zone := cmp.Or(zoneInName(below), zoneInName(l.columnNames[i])); zone != "" {
			return zone
		}
	}
	if l.isW3CLog() {
		return "UTC"
	}
	return ""
}

// applyTimeColumnZoneAndUnit applies the time zone and unit that the header states for the time
// column.
func (f *fileFormat) applyTimeColumnZoneAndUnit() {
	f.timeParser.setZone(f.options.Location, f.headerZone())
	f.timeParser.headerUnit = units.Unit{}
	if f.timeColumn >= 0 && f.columnNames != nil {
		stated := unitInName(f.columnNames[f.timeColumn]).Known
		if f.unitsRow != nil {
			stated = cmp.Or(parseUnitsRowCell(f.unitsRow[f.timeColumn]).Known, stated)
		}
		f.timeParser.headerUnit = units.OfWord(stated)
	}
}

func (f *fileFormat) inferTimeFormat(data []sampleRow, labels []labelColumn) error {
	f.timeParser = timeParser{format: f.options.TimeFormat, originOfRelativeTimes: f.options.At}
	f.applyTimeColumnZoneAndUnit()
	if f.timeColumn < 0 {
		return nil
	}
	if err := f.chooseCompletedPart(data); err != nil {
		return err
	}
	if f.formatOfOriginalFile != nil && f.formatOfOriginalFile.flagValues != nil {
		f.timeParser.unitOfRelativeTimes = units.OfWord(f.formatOfOriginalFile.unitOfRelativeTimes)
	} else if first := f.firstRowWithTime(data); first != nil {
		if err := cmp.Or(f.checkDateColumn(first), f.detectRelativeTimes(first)); err != nil {
			return err
		}
	}
	seen := map[string]int{}
	for _, r := range data {
		d, err := parseDate(f.timeText(r.cells))

		// Rejecting only these rows would leave those of the morning in a wrong zone.
		if err == nil && d.isPeriod() {
			return &AmbiguousError{r.lineNumber, fmt.Sprintf("time %.40q looks like a period, whose end would be read as a time zone: "+
				"keep only the start of each period", f.timeText(r.cells))}
		}
		if err == nil && d.positionOfMonthName < 0 && d.dateNumbers[0] != d.dateNumbers[1] {
			seen[d.inferDayMonthYearOrder()]++
		}
	}
	if f.timeParser.format == "" && seen["dmy"] != seen["mdy"] {
		f.timeParser.format = moreFrequentKey(seen, "dmy", "mdy")
	}
	if err := f.checkSampleHasUnambiguousTime(data); err != nil {
		return err
	}

	f.checkLostTimeOfDay(data, labels)
	return f.checkZoneAndAMPMColumns(data[:min(len(data), kindSampleRows)], labels)
}

// firstRowWithTime returns the first row whose time cell is a number, a date or a time of day, or
// nil.
func (f *fileFormat) firstRowWithTime(data []sampleRow) *sampleRow {
	for i, r := range data {
		text := f.timeText(r.cells)
		if _, isClock := parseElapsed(text); isClock || !slices.Contains([]cellKind{kindText, kindMissing}, classifyCell(text)) {
			return &data[i]
		}
	}
	return nil
}

// checkDateColumn returns an error if the row's time column holds only a time of day while another
// column holds the date.
func (f *fileFormat) checkDateColumn(r *sampleRow) error {
	if len(f.extraTimeColumns) > 0 || !strings.Contains(r.cells[f.timeColumn], ":") {
		return nil
	}
	for i, cell := range r.cells {
		if _, err := parseDate(normaliseCell(cell) + " " + f.timeText(r.cells)); err == nil && i != f.timeColumn && classifyCell(cell) == kindDate {
			return ambiguousFormatErrorf("%s has only the time of day: use --time-column %s", f.describeColumn(f.timeColumn), shell.Quote(joinColumnNames(f.columnNames, i, f.timeColumn)))
		}
	}
	return nil
}

// detectRelativeTimes decides whether the time column holds offsets from --at. It does if the first
// row's time can be read as a duration of less than about three years.
func (f *fileFormat) detectRelativeTimes(first *sampleRow) error {
	if f.options.At.IsZero() || f.options.TimeFormat != "" && unitsPerSecond[f.options.TimeFormat] == 0 {
		return nil
	}
	text := f.timeText(first.cells)
	trial := f.timeParser
	trial.unitOfRelativeTimes = cmp.Or(units.OfWord(f.options.TimeFormat), f.timeParser.headerUnit)
	if _, isInterval := parseElapsed(text); isInterval && trial.unitOfRelativeTimes.Dimension != units.Time {
		trial.unitOfRelativeTimes = units.OfWord("s")
	}
	if trial.unitOfRelativeTimes.Dimension != units.Time {
		if classifyCell(text) == kindNumber {
			return &AmbiguousError{first.lineNumber, fmt.Sprintf("time %.40s is an offset from --at in an unknown unit: use --time-format s, ms, us or ns", text)}
		}
		return nil
	}
	if _, err := trial.parseRelativeTime(text); err == nil {
		f.timeParser = trial
	}
	return nil
}

// checkSampleHasUnambiguousTime returns nil if at least one time in the sample parses
// unambiguously. Otherwise it returns the first *AmbiguousError, if any.
func (f *fileFormat) checkSampleHasUnambiguousTime(data []sampleRow) (first error) {
	f.timeParser.sampleHasUnambiguousTime = f.formatOfOriginalFile != nil && f.formatOfOriginalFile.flagValues != nil
	for _, r := range data {
		_, err := f.timeParser.parseTime(f.timeText(r.cells))
		if err == nil {
			f.timeParser.sampleHasUnambiguousTime = true
			return nil
		}
		if ambiguous, ok := errors.AsType[*AmbiguousError](err); ok && first == nil {
			first = &AmbiguousError{r.lineNumber, ambiguous.Text}
		}
	}
	return first
}

// checkZoneAndAMPMColumns returns an error if a part of the time seems to be in a separate column:
// a time zone, or AM or PM. Ignoring that column would give wrong times. It checks the column after
// the time, and columns with a name such as "timezone".
func (f *fileFormat) checkZoneAndAMPMColumns(data []sampleRow, labels []labelColumn) error {
	parts := append([]int{f.timeColumn}, f.extraTimeColumns...)
	zoneIsUnknown := f.options.Location == nil && f.headerZone() == ""
	for i := range f.fieldCount {
		named := f.columnNames != nil && slices.Contains([]string{"tz", "timezone", "utcoffset", "tzoffset"}, canonicalName(f.columnNames[i]))
		follows := i == parts[len(parts)-1]+1 && f.delimiter != 0 && !hasLabelColumn(labels, i)
		if !named && !follows || f.hasRole(i, nil) {
			continue
		}
		for _, r := range data {
			suffix, orFlag := normaliseCell(r.cells[i]), ""
			// A cell such as -1200 could be a UTC offset or a plain number. Treat it as an offset
			// only in a column with a name such as "timezone", or in a file without a header.
			if zoneIsUnknown && isZone(suffix) && (named || f.columnNames == nil && len(suffix) > len("+02") || !classifyCell(suffix).isNumber()) {
				orFlag = ", or name the zone of all times with --tz"
			} else if !strings.EqualFold(suffix, "am") && !strings.EqualFold(suffix, "pm") {
				continue
			}
			if f.timeParser.wouldSuffixChangeTime(f.timeText(r.cells), suffix) {
				return &AmbiguousError{r.lineNumber, fmt.Sprintf("%.40q in %s may belong to the time: use --time-column %s%s",
					suffix, f.describeColumn(i), shell.Quote(joinColumnNames(f.columnNames, append(parts, i)...)), orFlag)}
			}
		}
	}
	return nil
}

// wouldSuffixChangeTime reports whether appending AM, PM or a time zone to a timestamp changes the
// instant that it denotes. It returns false if the timestamp already has a zone.
func (p *timeParser) wouldSuffixChangeTime(text, suffix string) bool {
	if p.unitOfRelativeTimes.Dimension == units.Time {
		alone, _ := parseElapsed(text) // 0 for an invalid time, whose row is rejected later
		joined, ok := parseElapsed(text + " " + suffix)
		return ok && joined != alone
	}
	d, err := parseDate(text)
	if _, joinErr := parseDate(text + " " + suffix); err != nil || joinErr != nil || d.hasUTCOffset || d.zoneName != "" {
		return false
	}
	trial := *p
	trial.seenFormats = nil
	alone, err := trial.parseTime(text)
	joined, joinErr := trial.parseTime(text + " " + suffix)
	return err == nil && (joinErr != nil || joined != alone)
}

func moreFrequentKey(seen map[string]int, a, b string) string {
	if seen[a] > seen[b] {
		return a
	}
	return b
}

func isASCII(s string) bool {
	for i := range len(s) {
		if s[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}
