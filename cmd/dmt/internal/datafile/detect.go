package datafile

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// dialectSampleBytes is how much of the file is examined to detect the delimiter and the columns.
// More is examined if the lines are long. Detecting time and number formats uses the larger
// sampleBytes, because a row that resolves their ambiguity may be rare.
const dialectSampleBytes = 64 << 10

// maxHeaderSearchRows is the number of leading rows that are searched for the header.
const maxHeaderSearchRows = 100

// maxColumns bounds the memory and time that detection takes for each row.
const maxColumns = 100_000

// usualDelimiters are tried in this order.
var usualDelimiters = []byte{',', ';', '\t', '|', ' '}

// sampleRow is one row of the sample, split into cells.
type sampleRow struct {
	lineNumber int
	text       string
	cells      []string
}

// formatDetector holds the options and intermediate results of one attempt to detect a file's
// format.
type formatDetector struct {
	Options
	fileName string
	// format of the file that the rows came from, if this is a file of rejected rows; otherwise nil
	formatOfOriginalFile *originalFileFormat

	hasNoTimeColumn           bool // the file has no timestamps, so all rows get the time Options.At
	isAccessLog               bool
	headerLacksWellKnownNames bool // the header has no well-known name for either the time or the node column

	isNestedKey        map[string]bool // for each JSON key, whether it occurs only inside a nested object
	hasTooManyJSONKeys bool            // the limit on JSON keys was reached, so some keys were not collected
}

// detectFormat detects the format of a file from a sample of its start. whole is true if the sample
// is the entire file.
func detectFormat(o Options, name string, sample []byte, whole bool) (fileFormat, error) {
	notes, sample, err := cutOriginalFormatComments(sample)
	if err != nil {
		return fileFormat{}, err
	}
	hasNoTimeColumn := o.TimeColumn == noColumn && !o.At.IsZero()
	if hasNoTimeColumn {
		o.TimeColumn = ""
	}
	d := formatDetector{Options: o, fileName: name, formatOfOriginalFile: notes, hasNoTimeColumn: hasNoTimeColumn}
	if notes != nil && notes.flagValues != nil {
		d.hasNoTimeColumn = notes.hasNoTimeColumn && o.TimeColumn == ""
		if d.Options, err = notes.applyToOptions(o, true); err != nil {
			return fileFormat{}, err
		}
		if f, err := d.detectRejectsFileFormat(sample, whole); err == nil || notes.delimiter == 0 || notes.accessLogColumns != nil {
			return f, err
		}
		if d.Options, err = notes.applyToOptions(o, false); err != nil {
			return fileFormat{}, err
		}
	}
	f, err := d.detectTableOrKeys(sample, whole)

	// A single percentile is a measurement, so with --where or labels, checkSummaryTable decides.
	if notes == nil && len(o.Where)+len(o.LabelColumns) == 0 && (err != nil || f.timeColumn < 0) {
		if err := checkHdrHistogram(sample); err != nil {
			return f, err
		}
	}
	if missing, ok := errors.AsType[*missingColumnError](err); ok && o.Header != WithoutHeader {
		if line := findLineWithName(sample, missing.name); line > 0 {
			return f, fmt.Errorf("%s: line %d has %.80q, but is not read as the header: if it is one, add --header and --delimiter, "+
				"remove the lines above it, and check that it has a name for each column", missing.flag, line, missing.name)
		}
		if !whole && firstJSONObjectLine(sample) > 0 {
			return f, fmt.Errorf("%w; only the keys in the first mebibyte are known, so move a line with this key to the top", err)
		}
	}
	return f, err
}

// detectWithOrWithoutTimes looks for a table with times, and then, with --at, for one without.
func (d formatDetector) detectWithOrWithoutTimes(sample []byte, whole bool) (fileFormat, error) {
	f, err := d.detectFromContent(sample, whole)
	missing, isMissing := errors.AsType[*missingColumnError](err)
	lacksTimes := isMissing && missing.rowsLackTimes || errors.Is(err, errNoTimeColumn) && !d.At.IsZero()
	if !lacksTimes || d.TimeColumn != "" {
		return f, err
	}

	d.hasNoTimeColumn = true
	f, err = d.detectFromContent(sample, whole)
	if d.At.IsZero() && !isMissingColumnError(err) {
		return f, fmt.Errorf("%w: name it with --time-column, or state the time of all rows with --at TIME", errNoTimeColumn)
	}
	return f, err
}

// findLineWithName returns the first line of a delimited file that has a cell with this name under
// any usual delimiter, or 0. A number counts only in the first row, since it may as well be a value.
func findLineWithName(sample []byte, name string) int {
	if name == "" || firstJSONObjectLine(sample) > 0 {
		return 0
	}
	for _, delimiter := range usualDelimiters {
		rows := readSample(sample, true, dialect{delimiter: delimiter})
		if isNumericCell(name) {
			rows = slices.DeleteFunc(rows, isTitle)
			rows = rows[:min(len(rows), 1)]
		}
		for _, r := range rows {
			if slices.ContainsFunc(headerNames(r), func(cell string) bool { return flagMatchesName(name, strings.TrimSpace(cell)) }) && !hasTime(r.cells) {
				return r.lineNumber
			}
		}
	}
	return 0
}

// detectRejectsFileFormat detects the format of a file of rejected rows. It uses the dialect
// of the original file, which is recorded in the comment lines at the top.
func (d formatDetector) detectRejectsFileFormat(sample []byte, whole bool) (fileFormat, error) {
	if d.formatOfOriginalFile.hasKeys {
		return d.detectKeyValueLines(d.findKeys(sample, whole))
	}
	if d.formatOfOriginalFile.delimiter == 0 {
		return d.detectJSON(sample, whole, 0)
	}
	dia := dialect{delimiter: d.formatOfOriginalFile.delimiter, quoteMode: d.Quotes, accessLogColumns: d.formatOfOriginalFile.accessLogColumns}
	if requested, _ := d.parseDelimiter(); requested != 0 { // Options.Check has validated the delimiter
		dia.delimiter = requested
	}
	rows := readSample(sample, whole, dia)
	f, _, err := d.detectTable(rows, dia)
	if err != nil {
		return f, err
	}
	return f, f.inferCellFormats(rows)
}

func (d formatDetector) detectFromContent(sample []byte, whole bool) (fileFormat, error) {
	start := bytes.TrimLeft(sample, " \t\r\n")
	if len(start) == 0 {
		return fileFormat{}, errors.New("file is empty: no header")
	}
	requested, err := d.parseDelimiter()
	if err != nil {
		return fileFormat{}, err
	}
	if first := firstJSONObjectLine(sample); requested == 0 && (first > 0 || start[0] == '{') {
		return d.detectJSONLinesOrDocument(sample, whole, first)
	}
	if requested == 0 && start[0] == '[' && (bytes.HasPrefix(bytes.TrimLeft(start[1:], " \t\r\n"), []byte("{"))) {
		return fileFormat{}, errors.New(insertFileName("file is a JSON array: run jq -c '.[]' FILE | dmt load - with the same flags", d.fileName))
	}
	top := sample
	for size := dialectSampleBytes; size < len(sample); size *= 2 {
		if bytes.Count(sample[:size], []byte("\n")) > maxHeaderSearchRows {
			top = sample[:size]
			break
		}
	}
	f, err := d.detectDialect(top, whole && len(top) == len(sample), requested)
	if err != nil {
		return f, err
	}
	return f, f.inferCellFormats(readSample(sample, whole, f.dialect))
}

// detectDialect tries each candidate delimiter, and accepts the delimiter with which the columns
// can be identified. If all fail, it returns the error of the delimiter that produced the most
// columns.
func (d formatDetector) detectDialect(top []byte, whole bool, requested byte) (fileFormat, error) {
	if requested == 0 || requested == ' ' {
		if columns := detectLogColumns(top); columns != nil {
			dia := dialect{delimiter: ' ', accessLogColumns: columns}
			f, _, err := d.detectTable(readSample(top, whole, dia), dia)
			return f, err
		}
	}
	candidates := usualDelimiters
	if requested != 0 {
		candidates = []byte{requested}
	} else if hint, ok := delimiterDeclaredInFile(top); ok {
		candidates = []byte{hint}
	}
	var found []fileFormat
	var bestErr error
	mostFields := -1
	for _, delimiter := range candidates {
		// The cells of any file may contain spaces, so try a space only if no other delimiter splits
		// the rows, or as a last resort below.
		fallback := delimiter == ' ' && len(candidates) > 1
		if fallback && mostFields > 1 {
			break
		}
		if mostFields > 1 && bytes.IndexByte(top, delimiter) < 0 {
			continue // its single column would lose, after a slow search for a time in every row
		}

		dia := dialect{delimiter: delimiter, quoteMode: d.Quotes}
		rows := readSample(top, whole, dia)
		if fallback && !d.hasNoTimeColumn && d.TimeColumn == "" && !isMissingColumnError(bestErr) &&
			!slices.ContainsFunc(rows, func(r sampleRow) bool { return hasTime(r.cells) }) {
			if len(rows) > 0 && classifyCell(rows[0].text) == kindNumber {
				bestErr = fmt.Errorf("%w: state the time of all numbers with --at TIME, or add them with the current time using dmt add METRIC - --node NODE", errNoTimeColumn)
			}
			break
		}
		f, fields, err := d.detectTable(rows, dia)
		if err == nil {
			found = append(found, f)
		} else if bestErr == nil || fields > mostFields || fields == mostFields && fields > 1 {
			// Keep the error of the delimiter that gave the most columns. In a tie the later
			// delimiter wins. The comma is tried first, and may really be a decimal mark.
			bestErr = err
		}
		mostFields = max(mostFields, fields)
	}
	if len(found) > 0 && len(candidates) > 1 {
		// A delimiter that does not occur in the file yields a single column, which may look valid.
		// Accept such a format only if no delimiter yields more columns.
		single := found[:1]
		found = slices.DeleteFunc(slices.Clone(found), func(f fileFormat) bool { return f.fieldCount == 1 })
		if mostFields <= 1 {
			found = single
		}
	}
	switch len(found) {
	case 0:
		if len(candidates) > 1 && mostFields > 1 {
			if f, ok := d.detectSpacesAsLastResort(top, whole, candidates[:len(candidates)-1]); ok {
				return f, nil
			}
		}
		return fileFormat{}, bestErr
	case 1:
		return found[0], nil
	}
	return fileFormat{}, ambiguousFormatErrorf("fields could be separated by %s or %s: use --delimiter", delimiterName(found[0].delimiter), delimiterName(found[1].delimiter))
}

// detectSpacesAsLastResort detects a space-separated file whose cells contain other delimiters. It
// fails if one of these isolates a time in most rows: that is then the real delimiter, and a space
// would pick numbers out of a text.
func (d formatDetector) detectSpacesAsLastResort(top []byte, whole bool, others []byte) (fileFormat, bool) {
	if d.hasNoTimeColumn && d.ValueColumn == "" && len(d.namesInFlags()) == 0 {
		return fileFormat{}, false // neither a time nor a flag could confirm the columns
	}

	// A whole line such as "5,5 10" can be read as a date. A header with the flags' names outweighs that.
	lacksTime := func(r sampleRow) bool { return !hasTime(r.cells) || len(r.cells) == 1 && len(d.namesInFlags()) > 0 }
	for _, delimiter := range others {
		rows := readSample(top, whole, dialect{delimiter: delimiter, quoteMode: d.Quotes})
		if timed := slices.DeleteFunc(rows, lacksTime); 2*len(timed) >= max(1, len(rows)) {
			return fileFormat{}, false
		}
	}
	dia := dialect{delimiter: ' ', quoteMode: d.Quotes}
	f, fields, err := d.detectTable(readSample(top, whole, dia), dia)
	return f, err == nil && fields > 1
}

var fieldsLinePattern = lazy.Regexp(`(?m)^(#[Ff]ields[:\t].*)\n(?:#.*\n)*([^#\s].*)`)

// delimiterDeclaredInFile returns the delimiter that the file declares, if any. It recognises
// Excel's "sep=;" line, and a "#Fields:" line above tab- or space-separated rows.
func delimiterDeclaredInFile(top []byte) (byte, bool) {
	line, _, _ := bytes.Cut(bytes.TrimLeft(top, " \t\r\n"), []byte("\n"))
	line = bytes.Trim(line, "\"\r ")
	if len(line) == 5 && bytes.EqualFold(line[:4], []byte("sep=")) {
		return line[4], true
	}
	m := fieldsLinePattern().FindSubmatch(top[:min(len(top), dialectSampleBytes)])
	if m == nil {
		return 0, false
	}
	names, ok := parseW3CFieldsLine(strings.TrimSpace(string(m[1])))
	if ok && bytes.Count(m[2], []byte("\t")) == len(names)-1 {
		return '\t', true
	}
	return ' ', ok && len(bytes.Fields(m[2])) == len(names)
}

// readSample splits a sample into rows, omitting invalid rows and separator lines.
func readSample(sample []byte, whole bool, d dialect) []sampleRow {
	var rows []sampleRow
	r := newRowSplitter(bytes.NewReader(sample), d)
	for {
		err := r.readRow()
		if err != nil && !isRejectedRow(err) && !isAmbiguousFormatError(err) {
			break
		}
		if err == nil && !isSeparatorLine(r.text) {
			rows = append(rows, sampleRow{r.lineNumber, r.text, slices.Clone(r.cells)})
		}
	}
	if !whole && len(rows) > 1 {
		rows = rows[:len(rows)-1] // the end of the sample may have truncated the last row
	}
	return rows
}

// detectTable finds the header and the columns, given rows that were split with one candidate
// delimiter. It returns the number of fields even on error, so that the caller can compare
// delimiters.
func (d formatDetector) detectTable(rows []sampleRow, dia dialect) (f fileFormat, fields int, err error) {
	f = d.newFormat(dia)
	if slices.ContainsFunc(rows[:min(len(rows), maxHeaderSearchRows)], func(r sampleRow) bool { return len(r.cells) > maxColumns }) {
		return f, maxColumns, fmt.Errorf("file has more than %d columns: split the file, or write a row for each value", maxColumns)
	}
	above, data, err := d.findLayout(&f, rows)
	if err != nil {
		return f, medianFieldCount(rows), err
	}
	var completeRows []sampleRow
	for _, r := range data {
		if f.alignRowToHeader(&r.cells) && !isCommentRow(r) {
			completeRows = append(completeRows, r)
		}
	}
	if f.columnNames == nil && d.formatOfOriginalFile == nil && 2*len(completeRows) < len(rows) {
		return f, medianFieldCount(rows), fmt.Errorf("%w in any header, and most rows do not have the %d fields of line %d", errNoTimeColumn, f.fieldCount, data[0].lineNumber)
	}
	if f.columnIndexes, err = d.findColumnsByContent(f.columnIndexes, f.columnNames, rowsBeforeSecondHeader(completeRows, f.columnNames)); err != nil {
		return f, f.fieldCount, err
	}
	if d.hasNoTimeColumn && d.formatOfOriginalFile == nil && f.valueColumn >= 0 && !slices.ContainsFunc(completeRows, func(r sampleRow) bool { return isNumericCell(r.cells[f.valueColumn]) }) {
		return f, f.fieldCount, fmt.Errorf("%s has no numbers", f.describeColumn(f.valueColumn))
	}
	if f.headerText != "" && len(completeRows) > 0 && completeRows[0].lineNumber == data[0].lineNumber && f.isUnitsRow(completeRows[0].cells) {
		f.firstDataLine = completeRows[0].lineNumber + 1
		f.setUnitsRow(completeRows[0].text, completeRows[0].cells)
	}
	f.recordDataLinesAboveHeader(above)
	// Check that the columns named by --where and --label-column exist with this delimiter.
	_, _, err = f.newRowProcessors()
	return f, f.fieldCount, err
}

// recordDataLinesAboveHeader records the lines above the header that look like data. The Reader
// rejects these lines, but skips all other lines above the header.
func (f *fileFormat) recordDataLinesAboveHeader(above []sampleRow) {
	title := 0
	for i, r := range above {
		fitted := r.cells
		switch {
		case trimToFieldCount(&fitted, f.fieldCount) && !isCommentRow(r) && f.looksLikeData(fitted), isRowOfOtherTable(above, i):
			f.dataLinesAboveHeader = append(f.dataLinesAboveHeader, r.lineNumber)
		case hasTimeAndNumber(r) && title == 0:
			title = r.lineNumber
		}
	}
	if title > 0 {
		f.warnf("line %d has a time and a number, but is skipped as a title of the table that begins in line %d", title, f.firstDataLine)
	}
}

// isRowOfOtherTable reports whether rows[i] has a time and a number, and a neighbour that is its header or a like row.
// Titles such as "From,DATE,Rows,0" and "To,DATE,Rows,9" are not alike, because they begin with different words.
func isRowOfOtherTable(rows []sampleRow, i int) bool {
	r := rows[i]
	if !hasTimeAndNumber(r) {
		return false
	}

	at := slices.IndexFunc(r.cells, func(cell string) bool { return classifyCell(cell).isTime() })
	isLike := func(n int) bool {
		return 0 <= n && n < len(rows) && bothLookLikeDataRows(r, rows[n]) && (at == 0 || r.cells[0] == rows[n].cells[0])
	}
	if isLike(i-1) || isLike(i+1) {
		return true
	}

	for _, above := range slices.Backward(rows[:i]) {
		if !bothLookLikeDataRows(r, above) {
			return len(above.cells) == len(r.cells) && slices.Contains(timeNames, canonicalName(above.cells[at]))
		}
	}
	return false
}

// isSeparatorLine reports whether a line has no letters or digits: it is empty, or has only
// delimiters or dashes.
func isSeparatorLine(s string) bool {
	for i := range len(s) {
		if c := s[i]; isDigit(c) || c|0x20 >= 'a' && c|0x20 <= 'z' || c >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// medianFieldCount returns the median number of fields in the first rows.
func medianFieldCount(rows []sampleRow) int {
	var n []int
	for _, r := range rows[:min(len(rows), maxHeaderSearchRows)] {
		n = append(n, len(r.cells))
	}
	slices.Sort(n)
	if len(n) == 0 {
		return 0
	}
	return n[len(n)/2]
}

// trimToFieldCount drops surplus empty cells from the end of a row, and reports whether the row
// then has the given number of fields.
func trimToFieldCount(cells *[]string, fields int) bool {
	for len(*cells) > fields && strings.TrimSpace((*cells)[len(*cells)-1]) == "" {
		*cells = (*cells)[:len(*cells)-1]
	}
	return len(*cells) == fields
}
