package datafile

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// columnLayout describes the columns of the rows below one header.
type columnLayout struct {
	columnIndexes
	unitColumn  int      // index of the column that gives the unit of each value, or -1
	columnNames []string // column names from the header; nil if there is no header
	fieldCount  int
	headerText  string
	unitsRow    []string // cells of the row of units below the header, or nil

	// conversion from each column's unit to the unit in which values are ingested
	unitConversionByColumn []unitConversion
	hasUnit                bool // the header or --unit states the unit of the values
	guessesUnit            bool // see File.Unit
	// a row with the unit of each column is expected next, so unitConversionByColumn is not set yet
	isAwaitingUnitsRow bool
}

// fileFormat is the result of detection: everything needed to parse the rows of a file.
type fileFormat struct {
	dialect
	columnLayout
	options Options
	// format of the file that the rows came from, if this is a file of rejected rows; otherwise nil
	formatOfOriginalFile *originalFileFormat

	sampleHasOnlyDates bool // all sampled times are midnight

	firstDataLine        int             // 1-based line on which the data begins
	dataLinesAboveHeader []int           // numbers of the lines before firstDataLine that look like data
	isNestedKey          map[string]bool // for each JSON key, whether it occurs only inside a nested object
	hasSketches          bool            // the file was written by "dmt export"

	// completedPart is 1 plus the position in extraTimeColumns of a time of day that needs completeTime, or else 0.
	completedPart int

	timeParser   timeParser
	numberParser numberParser
	countParser  numberParser
	// the sample had known units in the unit column, so a row with an unknown unit there is
	// rejected
	rejectsUnknownUnits bool

	unusedColumns []string // quoted names of the columns that could be labels; see findUnusedColumns

	warnings []string
	doubt    error // see doubtf
}

func (d *formatDetector) newFormat(dia dialect) fileFormat {
	return fileFormat{dialect: dia, columnLayout: columnLayout{columnIndexes: noColumns, unitColumn: -1}, options: d.Options, formatOfOriginalFile: d.formatOfOriginalFile}
}

// newRowProcessors returns a new row filter and labeller. Both keep state across the rows of one
// pass over the file.
func (f *fileFormat) newRowProcessors() (*rowFilter, *rowLabeller, error) {
	l, err := newRowLabeller(f)
	if err != nil {
		return nil, nil, err
	}
	if err := f.checkCountColumn(l.columns); err != nil {
		return nil, nil, err
	}
	s, err := newRowFilter(f, l.columns)
	return s, l, err
}

func (f *fileFormat) warnf(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); len(f.warnings) < maxListedItems && !slices.Contains(f.warnings, text) {
		f.warnings = append(slices.Clip(f.warnings), text)
	}
}

var delimiterByName = map[string]byte{"comma": ',', "semicolon": ';', "tab": '\t', "pipe": '|', "space": ' '}

// parseDelimiter returns the byte that Options.Delimiter stands for, or 0 if the option is empty.
func (o *Options) parseDelimiter() (byte, error) {
	if d := delimiterByName[o.Delimiter]; d != 0 || o.Delimiter == "" {
		return d, nil
	}
	if o.Delimiter == `\t` {
		return '\t', nil
	}
	if c := o.Delimiter[0]; len(o.Delimiter) == 1 && c != '"' && c != '\r' && c != '\n' && c < utf8.RuneSelf && !isDigit(c) {
		return c, nil
	}
	return 0, flagerr.Errorf("delimiter", "%q is not comma, semicolon, tab, pipe, space or a single character", o.Delimiter)
}

func delimiterName(d byte) string {
	for name, c := range delimiterByName {
		if c == d {
			return name
		}
	}
	return fmt.Sprintf("%q", d)
}

// alignRowToHeader adjusts the cells of a row to the header's number of fields, and reports whether
// that succeeded. In a space-separated file it first joins the date and the time of day, which
// share one header field.
func (f *fileFormat) alignRowToHeader(cells *[]string) bool {
	if extra := len(*cells) - f.fieldCount; extra > 0 && f.delimiter == ' ' && f.headerText != "" && f.timeColumn >= 0 && len(f.extraTimeColumns) == 0 {
		text := strings.Join((*cells)[f.timeColumn:f.timeColumn+extra+1], " ")
		if _, err := parseDate(text); err == nil {
			*cells = slices.Concat((*cells)[:f.timeColumn], []string{text}, (*cells)[f.timeColumn+extra+1:])
		}
	}
	return trimToFieldCount(cells, f.fieldCount)
}

// numberText returns the text of the number in column i. If the row has a unit column, the unit is
// appended.
func (l *columnLayout) numberText(cells []string, i int) string {
	text := normaliseCell(cells[i])
	if i == l.valueColumn && l.unitColumn >= 0 && text != "" && isDigit(text[len(text)-1]) {
		if unit := normaliseCell(cells[l.unitColumn]); isUnit(unit) {
			return text + " " + unit
		}
	}
	return text
}

// quoteName returns the quoted name of column i, or its number if it has no name.
func (l *columnLayout) quoteName(i int) string {
	if l.columnNames == nil || l.columnNames[i] == strconv.Itoa(i+1) {
		return strconv.Itoa(i + 1)
	}
	return strconv.Quote(intake.Shorten(strings.TrimSpace(l.columnNames[i]), 80))
}

// describeColumn returns a phrase that identifies column i in a message.
func (l *columnLayout) describeColumn(i int) string { return "the column " + l.quoteName(i) }

// maxUnusedColumns is the most unused columns that DescribeFormat names. More would bury the rest of its line.
const maxUnusedColumns = 5

// DescribeFormat returns a one-line description of the detected format. The description is complete
// only after all rows have been read.
func (r *Reader) DescribeFormat() string {
	f := r.format
	f.columnLayout = r.firstHeaderOfFile.columnLayout
	var b strings.Builder
	switch {
	case f.hasSketches:
		return "sketches, as dmt export writes them"
	case f.accessLogColumns != nil:
		b.WriteString("access log; ")
	case f.hasKeys:
		b.WriteString("lines with key=value; ")
	case f.delimiter == 0:
		b.WriteString("JSON lines; ")
	default:
		b.WriteString(delimiterName(f.delimiter) + "-separated; ")
	}
	b.WriteString(f.describeTime() + ", " + f.describeValues())
	for _, c := range r.filter.conditions {
		if c.wantedValues != nil {
			fmt.Fprintf(&b, " where %q is %s", c.columnNameOrNumber, strings.Join(c.wantedValues, " or "))
		}
		if c.excludedValues != nil {
			fmt.Fprintf(&b, " where %q is not %s", c.columnNameOrNumber, strings.Join(c.excludedValues, " or "))
		}
	}
	for _, column := range r.filter.quantityNameColumns {
		if seen := column.seen.examples; !column.mayHoldURLs && len(seen) == 1 && !column.isDoubtful(seen[0]) {
			fmt.Fprintf(&b, " where %q is %s", intake.Shorten(column.name, 80), intake.Shorten(seen[0], 80))
		}
	}
	if unit := cmp.Or(f.numberParser.cellUnit, strings.TrimSuffix(f.options.Unit, noUnit)); unit != "" {
		b.WriteString(" in " + unit)
	} else if !f.hasUnit && f.options.Unit == "" && f.numberParser.targetUnit != "" {
		b.WriteString(" (no unit stated, taken as " + f.numberParser.targetUnit + ")")
	}
	if c, _ := findConversion(f.numberParser.cellUnit, f.numberParser.targetUnit); c != (unitConversion{}) || slices.ContainsFunc(f.unitConversionByColumn, func(c unitConversion) bool { return c != unitConversion{} }) {
		b.WriteString(" counted in " + f.numberParser.targetUnit)
	}
	if f.numberParser.decimalMark == "comma" {
		b.WriteString(" with decimal commas")
	}
	if f.countColumn >= 0 {
		b.WriteString(", count " + f.quoteName(f.countColumn))
	}
	for i, c := range r.labeller.columns {
		b.WriteString([]string{", labels ", " and "}[min(i, 1)] + c.labelName)
	}
	if unused := f.unusedColumns; len(unused) > maxUnusedColumns {
		fmt.Fprintf(&b, "; unused %s and %d more (see --label-column)", strings.Join(unused[:maxUnusedColumns], ", "), len(unused)-maxUnusedColumns)
	} else if unused != nil {
		fmt.Fprintf(&b, "; unused %s (see --label-column)", strings.Join(unused, ", "))
	}
	if r.linesWithoutValueKey > 0 {
		fmt.Fprintf(&b, "; skipped lines without %s: %d", f.quoteName(f.valueColumn), r.linesWithoutValueKey)
	}
	return b.String()
}

func (f *fileFormat) describeTime() string {
	if f.timeColumn < 0 {
		return "time of --at for all rows"
	}
	text := "time " + f.quoteName(f.timeColumn)
	for _, i := range f.extraTimeColumns {
		text += " and " + f.quoteName(i)
	}
	if unit := f.timeParser.unitOfRelativeTimes.Code; unit != "" {
		return text + " (" + unit + " after --at)"
	}
	if f.timeParser.seenFormats == nil {
		return text
	}
	for i, format := range f.timeParser.seenFormats {
		text += []string{" (", " and "}[min(i, 1)] + timeFormatDescriptions[format]
	}
	if f.timeParser.sawTimeWithoutZone {
		text += ", " + strings.Replace(f.timeParser.loc.String(), "Local", "local", 1) + " time"
	}
	return text + ")"
}

func (f *fileFormat) describeValues() string {
	switch {
	case f.nodeColumn >= 0:
		return fmt.Sprintf("node %s, value %s", f.quoteName(f.nodeColumn), f.quoteName(f.valueColumn))
	case f.nodeByColumn == nil:
		return fmt.Sprintf("node %s for all rows, value %s", f.options.Node, f.quoteName(f.valueColumn))
	}
	var nodes, without []string
	for i, node := range f.nodeByColumn {
		if node != "" {
			nodes = append(nodes, intake.Shorten(node, 80))
		} else if !f.isTimeColumn(i) && f.columnNames[i] != "" {
			without = append(without, f.columnNames[i])
		}
	}
	text := fmt.Sprintf("%d nodes with a column each: %s", len(nodes), strings.Join(nodes[:min(len(nodes), 3)], ", "))
	if len(nodes) > 3 {
		text += ", ..."
	}
	if without != nil {
		text += ", without " + quoteList(without)
	}
	return text
}
