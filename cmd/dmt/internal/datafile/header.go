package datafile

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// parseW3CFieldsLine returns the names in the "#Fields:" line of a W3C log or the "#fields" line
// of Zeek.
func parseW3CFieldsLine(text string) (names []string, ok bool) {
	const prefix = "#fields"
	if len(text) <= len(prefix) || !strings.EqualFold(text[:len(prefix)], prefix) || !strings.Contains(":\t", text[len(prefix):][:1]) ||
		strings.ContainsAny(text, ",;|") {
		return nil, false
	}
	return strings.Fields(text[len(prefix)+1:]), true
}

// headerNames returns the column names of a header row.
func headerNames(r sampleRow) []string {
	if names, ok := parseW3CFieldsLine(r.text); ok {
		return names
	}
	names := slices.Clone(r.cells)
	if strings.HasPrefix(r.text, "#") && len(names) > 0 {
		names[0] = strings.TrimLeft(names[0], "# ") // sysstat's sadf writes its header as a comment
	}
	return names
}

// spreadsheetErrorPattern matches spreadsheet error cells such as #N/A, and the "###" that replaces
// a time too wide for its column.
var spreadsheetErrorPattern = lazy.Regexp(`^(#{3,}|#[\p{Lu}¡¿/0_ ]+[!?]|#N/?[AVDB])$`)

// isComment reports whether a row that failed to parse is a comment.
func isComment(r sampleRow) bool {
	if !strings.HasPrefix(r.text, "#") {
		return false
	}
	if len(r.cells) == 0 || strings.HasPrefix(r.text, "# ") {
		return true
	}
	first := strings.TrimSpace(r.cells[0])
	return !spreadsheetErrorPattern().MatchString(first) || len(r.cells) < 2 && strings.Trim(first, "#") == ""
}

// isCommentRow reports whether a row is certainly a comment. If the row contains a time, it must
// begin with "#" and a space.
func isCommentRow(r sampleRow) bool {
	return isComment(r) && (strings.HasPrefix(r.text, "# ") || !hasTime(r.cells))
}

func isNumericCell(cell string) bool {
	k := classifyCell(cell)
	return k.isNumber() || k == kindNumberWithUnit
}

// findLayout locates the header. It sets the column names, the field count, the first data line and
// the columns that can be found by name. It returns the rows above and below the header.
func (d *formatDetector) findLayout(f *fileFormat, rows []sampleRow) (above, data []sampleRow, err error) {
	switch {
	case f.accessLogColumns != nil:
		d.isAccessLog, f.columnNames, f.fieldCount = true, f.accessLogColumns, len(f.accessLogColumns)
		if d.TimeColumn == "" {
			d.TimeColumn = logTimeColumn
		}
		f.columnIndexes, err = d.findColumnsByName(f.columnNames)
		if zone := slices.Index(f.columnNames, logZoneColumn); err == nil && zone == f.timeColumn+1 && len(f.extraTimeColumns) == 0 {
			f.extraTimeColumns = []int{zone}
		}
		return nil, rows, err
	case d.formatOfOriginalFile != nil && d.formatOfOriginalFile.fieldCount > 0:
		f.fieldCount = d.formatOfOriginalFile.fieldCount
		if !slices.ContainsFunc(rows, func(r sampleRow) bool { return len(r.cells) > 1 || f.fieldCount == 1 }) {
			return nil, nil, errors.New("no row contains the delimiter of the file from which these rows were rejected")
		}
		f.columnIndexes, err = d.findColumnsByName(make([]string, f.fieldCount))
		return nil, rows, err
	}

	// If the original had a header, a file of rejected rows begins with it.
	if d.formatOfOriginalFile != nil && d.formatOfOriginalFile.flagValues != nil {
		d.Header = DetectHeader
		if len(rows) > 0 && slices.ContainsFunc(rows[0].cells, isNumericCell) && d.hasFlaggedColumns(headerNames(rows[0])) {
			return d.useHeader(f, rows, 0)
		}
	}

	first := d.firstDataRow(rows)
	if first < 0 {
		return d.findLayoutWithoutData(f, rows)
	}

	if d.Header == WithoutHeader {
		// Invalid rows at the top of the table are rejected, not skipped as titles.
		for isBelowTableRow(rows, first) {
			first--
		}
		return d.useNoHeader(f, rows, first)
	}
	return d.findLayoutAroundData(f, rows, first)
}

// findLayoutAroundData is findLayout for a file in which rows[first] is the first row that looks like
// data. It tries the evidence for a header from the strongest to the weakest.
func (d *formatDetector) findLayoutAroundData(f *fileFormat, rows []sampleRow, first int) (above, data []sampleRow, err error) {
	fields := len(rows[first].cells)
	numeric, role := d.findNumericHeader(rows, first)

	// A row with well-known names, or with the columns of the flags. A position in --value-column
	// also fits a title or a comment.
	header, headerErr := d.findHeader(f, rows[:min(len(rows), maxHeaderSearchRows)])
	if header >= 0 && headerErr == nil {
		r := rows[header]
		isRemark := header < first && isComment(r) && len(headerNames(r)) > max(fields, medianFieldCount(rows))
		isAboveHeader := header < numeric && role >= roleLikelyHeader && (len(r.cells) < min(2, fields) || isTitle(r) && !isComment(r))
		if !isDigits(d.ValueColumn) || !isRemark && !isAboveHeader {
			f.setHeader(r)
			return rows[:header], rows[header+1:], nil
		}
	}

	// A row with the names in the flags, whatever else it has.
	if named, row := d.findRowWithFlaggedNames(rows, first); named >= 0 {
		rows = slices.Clone(rows)
		rows[named] = row
		return d.useHeader(f, rows, named)
	}

	// A header that lacks a flag's column. A title lacks it too, but is shorter than the data.
	if headerErr != nil && role < roleLikelyHeader {
		width := len(headerNames(rows[header]))
		if width == fields || width > fields && !isComment(rows[header]) {
			return nil, nil, headerErr
		}
	}

	// Text above the data. In a space-separated file it may also be a title with one word per
	// column, so require a flag or punctuation typical of column names.
	header = findHeaderAbove(rows, first)
	if header >= 0 && (f.delimiter != ' ' || d.hasColumnFlags() || d.Header == WithHeader || strings.ContainsAny(rows[header].text, "([_")) {
		return d.useHeader(f, rows, header)
	}

	// A row with numbers, or any row if the user insists.
	switch {
	case d.Header == WithHeader && (numeric < 0 || numeric == first) && isBelowTableRow(rows, first):
		return d.useHeader(f, rows, first-1)
	case d.Header == WithHeader && numeric < 0:
		return d.useHeader(f, rows, first)
	case role >= roleLikelyHeader:
		return d.useNumericHeader(f, rows, numeric, role)
	case role == roleUnclear && numeric == first:
		f.doubtHeader(rows[first])
	}
	return d.useNoHeader(f, rows, first)
}

// findLayoutWithoutData is findLayout for a file in which no row looks like data.
func (d *formatDetector) findLayoutWithoutData(f *fileFormat, rows []sampleRow) (above, data []sampleRow, err error) {
	if len(rows) == 0 {
		return nil, nil, noTimeColumnError(nil)
	}

	header, headerErr := -1, error(nil)
	if d.Header != WithoutHeader {
		header, headerErr = d.findHeader(f, rows[:min(len(rows), maxHeaderSearchRows)])
	}
	if header >= 0 && headerErr == nil {
		f.setHeader(rows[header])
		return rows[:header], rows[header+1:], nil
	}
	if header < 0 && d.hasNoTimeColumn {
		return nil, nil, fmt.Errorf("no numbers below the header %s", quoteList(rows[0].cells))
	}

	// The error describes the header, or else the first row of the table.
	if header < 0 {
		usual := medianFieldCount(rows)
		header = max(0, slices.IndexFunc(rows, func(r sampleRow) bool { return len(r.cells) == usual && !isComment(r) }))
	}
	top := rows[header]
	c, err := d.findColumnsByName(headerNames(top))
	if err == nil || headerErr == nil && !d.hasColumnFlags() {
		return nil, nil, noTimeColumnError(top.cells)
	}
	if missing, ok := errors.AsType[*missingColumnError](err); ok {
		missing.rowsLackTimes = c.timeColumn < 0 && !d.hasNoTimeColumn
	}
	return nil, nil, err
}

// useHeader takes rows[i] for the header, although it may have no well-known name.
func (d *formatDetector) useHeader(f *fileFormat, rows []sampleRow, i int) (above, data []sampleRow, err error) {
	d.headerLacksWellKnownNames = true
	f.setHeader(rows[i])
	f.columnIndexes, err = d.findColumnsByName(f.columnNames)
	return rows[:i], rows[i+1:], err
}

// useNoHeader lets the data begin with rows[first], and the columns have only numbers.
func (d *formatDetector) useNoHeader(f *fileFormat, rows []sampleRow, first int) (above, data []sampleRow, err error) {
	f.fieldCount, f.firstDataLine = len(rows[first].cells), rows[first].lineNumber
	f.columnIndexes, err = d.findColumnsByName(make([]string, f.fieldCount))
	return rows[:first], rows[first:], err
}

// isTitle reports whether a row is a comment, or has text in only the first of several cells.
func isTitle(r sampleRow) bool {
	return isComment(r) || len(r.cells) > 1 && strings.TrimSpace(strings.Join(r.cells[1:], "")) == "" && !isNumericCell(r.cells[0])
}

// isBelowTableRow reports whether the row above rows[i] is as wide, and is not a title.
func isBelowTableRow(rows []sampleRow, i int) bool {
	return i > 0 && len(rows[i-1].cells) == len(rows[i].cells) && !isTitle(rows[i-1])
}

// namesInFlags returns the columns of the flags that cannot be positions.
func (o *Options) namesInFlags() []string {
	return slices.DeleteFunc(o.columnsNamedByFlags(), isDigits)
}

// hasFlaggedColumns reports whether a header has every column that a flag selects.
func (o *Options) hasFlaggedColumns(names []string) bool {
	return !slices.ContainsFunc(o.columnsNamedByFlags(), func(flag string) bool {
		_, err := findColumn(names, flag, "")
		return isMissingColumnError(err)
	})
}

// findRowWithFlaggedNames returns the last row up to rows[first] that is as wide as the data and has
// all names in the flags, or -1. It returns a comment such as "# ms count" without its mark.
func (d *formatDetector) findRowWithFlaggedNames(rows []sampleRow, first int) (int, sampleRow) {
	if len(d.namesInFlags()) == 0 {
		return -1, sampleRow{}
	}

	// A row of data may have a name as its text.
	if i := findHeaderAbove(rows, first); i >= 0 && d.hasFlaggedColumns(rows[i].cells) {
		return i, rows[i]
	}

	// Without times, a long title with a number looks like data too.
	usual := medianFieldCount(rows)
	if d.hasNoTimeColumn && len(rows[first].cells) > usual {
		first += max(0, slices.IndexFunc(rows[first:], func(r sampleRow) bool { return len(r.cells) == usual && d.looksLikeDataRow(r.cells, usual) }))
	}

	for i := first; i >= 0; i-- {
		r := rows[i]
		if len(r.cells) == len(rows[first].cells)+1 && r.cells[0] == "#" {
			r.text, r.cells = strings.TrimLeft(r.text, "# \t,;|"), r.cells[1:]
		}
		isData := i == first && hasTime(r.cells) && !d.hasNoTimeColumn
		if !isData && len(r.cells) == len(rows[first].cells) && d.hasFlaggedColumns(headerNames(r)) {
			return i, r
		}
	}
	return -1, sampleRow{}
}

func (f *fileFormat) setHeader(r sampleRow) {
	f.columnNames, f.headerText = headerNames(r), r.text
	f.fieldCount, f.firstDataLine = len(f.columnNames), r.lineNumber+1
}

// looksLikeDataRow reports whether a row is probably data, rather than a title or a header.
// Normally that means that the row contains a time. usualFields is the typical number of cells in
// the file's rows.
func (d *formatDetector) looksLikeDataRow(cells []string, usualFields int) bool {
	if d.hasNoTimeColumn {
		// The file has no times, so look for a number. A short row is probably a title.
		return len(cells) >= usualFields && slices.ContainsFunc(cells, isNumericCell)
	}
	// If --time-column selects a column by position, any number in that column counts as a time.
	if d.TimeColumn != "" && len(cells) >= usualFields {
		if i, _, err := findTimeColumns(make([]string, len(cells)), nil, d.TimeColumn); err == nil && isNumericCell(cells[i]) {
			return true
		}
	}
	return hasTime(cells)
}

func (d *formatDetector) firstDataRow(rows []sampleRow) int {
	usual := medianFieldCount(rows)
	return slices.IndexFunc(rows, func(r sampleRow) bool { return d.looksLikeDataRow(r.cells, usual) && !isCommentRow(r) })
}

// findHeader returns the index of the header row, or -1. In order of preference, the header is:
//   - a "#Fields:" line, or a row that names the time, node and value columns;
//   - a row that names only the time or the node column, and is followed by data.
//
// It also returns an error if a flag names a column that the header lacks.
func (d *formatDetector) findHeader(f *fileFormat, rows []sampleRow) (best int, err error) {
	best, usual := -1, medianFieldCount(rows)
	for i, r := range rows {
		names := headerNames(r)
		c, namedErr := d.findColumnsByName(names)
		complete := namedErr == nil && d.hasAllColumns(c)
		if _, declared := parseW3CFieldsLine(r.text); declared {
			if d.formatOfOriginalFile == nil && !startsWithData(rows[i+1:], len(names)) {
				continue // the rows below this "#Fields:" line do not match it, so treat it as an ordinary comment
			}
			f.columnIndexes = c
			return i, namedErr
		}
		if d.looksLikeDataRow(names, usual) && !d.hasTimeColumnName(c, names) {
			if complete && best < 0 {
				return -1, nil // the flags select columns by number, and the file has no header
			}
			if i > 0 && bothLookLikeDataRows(rows[i-1], r) && d.rowFitsBestHeader(best, err, rows, i) {
				return best, nil // the data has begun, so any header further down belongs to a concatenated file
			}
			continue
		}
		if complete && !d.isDataRowWithBadTime(c, names) {
			f.columnIndexes = c
			return i, nil
		}
		if complete || hasTime(names) || len(names) < 2 {
			continue
		}
		c, ok := d.acceptIncompleteHeader(c, namedErr, names, rows[i+1:], usual)
		if ok && (best < 0 || err != nil && len(names) > len(rows[best].cells)) {
			best, f.columnIndexes, err = i, c, namedErr
		}
	}
	return best, err
}

// hasAllColumns reports whether all required columns are known, so that none must be guessed from
// the content.
func (d *formatDetector) hasAllColumns(c columnIndexes) bool {
	if c.timeColumn < 0 && !d.hasNoTimeColumn {
		return false
	}
	return c.valueColumn >= 0 && (c.nodeColumn >= 0 || d.Node != "") || d.formatOfOriginalFile != nil && d.Wide
}

// hasTimeColumnName reports whether the row's cell in the time column is a name rather than a
// timestamp.
func (d *formatDetector) hasTimeColumnName(c columnIndexes, cells []string) bool {
	if c.timeColumn < 0 || !classifyCell(cells[c.timeColumn]).isText() {
		return false
	}
	return !isDigits(d.TimeColumn) || !strings.ContainsAny(cells[c.timeColumn], "0123456789")
}

// isDataRowWithBadTime reports whether a header candidate is really a data row with an invalid
// time. It is if --value-column selects a column by position, and the row has a number there.
func (d *formatDetector) isDataRowWithBadTime(c columnIndexes, cells []string) bool {
	return isDigits(d.ValueColumn) && c.valueColumn >= 0 && isNumericCell(cells[c.valueColumn]) && !slices.Contains(timeNames, canonicalName(cells[max(c.timeColumn, 0)]))
}

// acceptIncompleteHeader reports whether a row can be the header even though it lacks some required
// columns.
func (d *formatDetector) acceptIncompleteHeader(c columnIndexes, namedErr error, names []string, below []sampleRow, usualFields int) (columnIndexes, bool) {
	if len(below) > 0 && len(below[0].cells) < len(names) {
		return c, false
	}
	if namedErr != nil {
		// The row lacks a column that a flag names. It may still be the header, and accepting it
		// gives the user the error about that flag.
		return c, c.timeColumn >= 0 || !slices.ContainsFunc(names, isNumericCell)
	}
	lacksTime := c.timeColumn < 0 && !d.hasNoTimeColumn && !slices.Contains(d.flaggedColumns(names), 0)
	if lacksTime && len(below) > 0 && (names[0] == "" || len(names) > 2) && isTimeFollowedByNumbers(below[0].cells, len(names)) {
		c.timeColumn = 0 // the first column is the time regardless of its name; pandas leaves its index unnamed
	}
	isData := func(r sampleRow) bool { return d.looksLikeDataRow(r.cells, usualFields) }
	return c, c.timeColumn >= 0 || c.nodeColumn >= 0 && slices.ContainsFunc(below[:min(len(below), 2)], isData)
}

func bothLookLikeDataRows(a, b sampleRow) bool {
	return len(a.cells) == len(b.cells) && hasTimeAndNumber(a) && hasTimeAndNumber(b)
}

// startsWithData reports whether the rows begin with data, ignoring comments. A data row has a
// time, and exactly the given number of fields.
func startsWithData(rows []sampleRow, fields int) bool {
	i := slices.IndexFunc(rows, func(r sampleRow) bool { return !isComment(r) })
	return i >= 0 && len(rows[i].cells) == fields && hasTime(rows[i].cells)
}

// hasTimeAndNumber reports whether a row has a time and a number.
func hasTimeAndNumber(r sampleRow) bool {
	at := slices.IndexFunc(r.cells, func(cell string) bool { return classifyCell(cell).isTime() })
	if at < 0 || isComment(r) {
		return false
	}
	after := r.cells[at+1:]
	if len(after) > 0 && classifyCell(r.cells[at]+" "+after[0]) == kindDate {
		after = after[1:] // skip the time of day that follows the date
	}
	return slices.ContainsFunc(r.cells[:at], isNumericCell) || slices.ContainsFunc(after, isNumericCell)
}

// rowFitsBestHeader reports whether rows[i] fits the best header candidate so far, which is
// rows[best]. If best is negative, it reports whether rows[i] can be parsed without a header.
func (d *formatDetector) rowFitsBestHeader(best int, bestErr error, rows []sampleRow, i int) bool {
	if best >= 0 {
		return bestErr == nil && len(headerNames(rows[best])) == len(rows[i].cells)
	}
	_, err := d.findColumnsByName(make([]string, len(rows[i].cells)))
	return err == nil && len(rows[i].cells) >= medianFieldCount(rows)
}

// findHeaderAbove returns the index of a row of names directly above the first data row, or -1. A
// row of units may lie between the two.
func findHeaderAbove(rows []sampleRow, first int) int {
	fields := len(rows[first].cells)
	for i := first - 1; i >= max(first-2, 0); i-- {
		names := rows[i].cells
		if len(names) != fields || slices.ContainsFunc(names, isNumericCell) || strings.HasPrefix(rows[i].text, "# ") {
			break
		}
		named := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
			return strings.TrimSpace(name) == "" || isUnit(strings.Trim(name, " ()[]")) && i == first-1 && first > 1
		})
		if len(named) == fields || len(named) > 1 && len(named) == fields-1 {
			return i
		}
	}
	return -1
}

// rowsBeforeSecondHeader returns the rows up to the next header with different column names, as
// concatenated files have. The rows below such a header would mislead format detection.
func rowsBeforeSecondHeader(rows []sampleRow, names []string) []sampleRow {
	for i, r := range rows[:min(len(rows), kindSampleRows)] {
		if i > 0 && !hasTime(r.cells) && !slices.ContainsFunc(r.cells, isNumericCell) && !slices.Equal(r.cells, names) &&
			slices.ContainsFunc(r.cells, func(name string) bool { return slices.Contains(timeNames, canonicalName(name)) }) {
			return rows[:i]
		}
	}
	return rows
}

// isTimeFollowedByNumbers reports whether a row has a time followed only by numbers or missing
// values.
func isTimeFollowedByNumbers(cells []string, fields int) bool {
	return trimToFieldCount(&cells, fields) && hasTime(cells[:1]) && !slices.ContainsFunc(cells[1:], func(c string) bool { return classifyCell(c) > kindUnixTime })
}

// isUnitsRow reports whether the row below the header is a row of units, which has neither a time
// nor a value.
func (l *columnLayout) isUnitsRow(cells []string) bool {
	if l.timeColumn < 0 {
		return slices.ContainsFunc(l.valueColumns(), func(i int) bool { return isUnit(strings.Trim(cells[i], " ()[]")) })
	}
	if slices.ContainsFunc(cells, func(cell string) bool { return l.isNameOfColumn(l.timeColumn, cell) }) &&
		slices.ContainsFunc(cells, func(cell string) bool {
			return !l.isNameOfColumn(l.timeColumn, cell) && parseUnitsRowCell(cell).Unrecognised != ""
		}) {
		return false // the row repeats the name of the time column, so it is a second header and not a row of units
	}
	if l.nodeColumn >= 0 && normaliseCell(cells[l.nodeColumn]) != "" && len(normaliseCell(cells[l.valueColumn])) > 1 && isMissingValue(normaliseCell(cells[l.valueColumn])) {
		return false // the row is data with a missing value, such as n/a
	}
	if strings.ContainsAny(cells[l.timeColumn], "0123456789") && !isZone(strings.Trim(cells[l.timeColumn], " ()[]")) {
		return false
	}
	return !slices.ContainsFunc(l.valueColumns(), func(i int) bool { return strings.ContainsAny(cells[i], "0123456789") })
}

func (l *columnLayout) setUnitsRow(text string, cells []string) {
	l.headerText, l.unitsRow = l.headerText+"\n"+text, slices.Clone(cells)
}

// looksLikeData reports whether a row at the top of the file is data rather than a title. The row
// must have a number in a value column. In a file with a header, it must also have a time.
func (l *columnLayout) looksLikeData(cells []string) bool {
	return slices.ContainsFunc(l.valueColumns(), func(i int) bool { return isNumericCell(cells[i]) }) &&
		(l.columnNames == nil || l.timeColumn >= 0 && classifyCell(cells[l.timeColumn]).isTime())
}
