package datafile

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/tidwall/gjson"
	"golang.org/x/text/unicode/norm"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/window"
)

// Reader reads the rows of a file, from the first to the last.
type Reader struct {
	format            fileFormat // the file's format, with the layout of the most recent header
	firstHeaderOfFile firstHeaderInfo
	decodedText       *textReader
	splitter          *rowSplitter
	jsonReader        *jsonCellReader     // extracts the cells from JSON lines; nil for other formats
	keyValueReader    *keyValueCellReader // likewise for lines with key=value
	filter            *rowFilter
	labeller          *rowLabeller
	nodeNameByCell    map[string]string // cache of validated node names, keyed by cell text
	// rows of the current line that Read has yet to return; a line yields several rows if the file
	// has one column per node
	pendingRows []Row

	// error with which all rows are rejected while the latest header is unusable; otherwise nil
	headerErr     error
	isAfterHeader bool // whether the previous line was a header
	// text of the header above the last rejected row, to detect when RejectedRow.Header must be set
	headerOfLastRejectedRow string
	unknownUnits            []string

	// These are those of the last valid time since the header, which may state a zone or a unit.
	lastTimeText string
	lastUnix     int64

	linesWithoutValueKey int
	zeroCountRows        int
	counts               countWatcher
}

// Rows returns a Reader positioned at the start of the file. Every byte read from the file is also
// written to progress.
func (f *File) Rows(progress io.Writer) (_ *Reader, err error) {
	r := &Reader{format: f.format, firstHeaderOfFile: newFirstHeaderInfo(f.format.columnLayout), headerOfLastRejectedRow: f.format.headerText, nodeNameByCell: map[string]string{}}
	r.format.timeParser.seenFormats = slices.Clone(f.format.timeParser.seenFormats)
	if r.filter, r.labeller, err = r.format.newRowProcessors(); err != nil {
		return nil, err
	}
	r.counts.findCandidates(&r.format, r.labeller.columns)
	if r.format.hasKeys {
		r.keyValueReader = newKeyValueCellReader(r.format.columnNames, r.usedColumns(), r.format.valueColumn)
		for _, c := range r.filter.quantityNameColumns {
			if isMessageKey(c.name) {
				r.keyValueReader.messageColumns = append(r.keyValueReader.messageColumns, c.columnIndex)
			}
		}
	} else if r.format.delimiter == 0 {
		r.jsonReader = newJSONCellReader(r.format.columnNames, r.usedColumns())
	}
	if r.decodedText, err = f.open(progress); err != nil {
		return nil, err
	}
	r.splitter = newRowSplitter(r.decodedText, f.format.dialect)
	r.splitter.headerFieldCount = f.format.fieldCount
	return r, nil
}

func (r *Reader) usedColumns() []int {
	f := &r.format
	used := append([]int{f.timeColumn, f.nodeColumn, f.valueColumn, f.countColumn, f.unitColumn}, f.extraTimeColumns...)
	for _, c := range r.counts.candidates {
		used = append(used, c.index)
	}
	for _, c := range r.filter.conditions {
		used = append(used, c.columnIndex)
	}
	for _, column := range r.filter.quantityNameColumns {
		used = append(used, column.columnIndex)
	}
	for _, c := range r.labeller.columns {
		used = append(used, c.columnIndex)
	}
	return slices.DeleteFunc(used, func(i int) bool { return i < 0 })
}

// Close releases the open file and its decompressor.
func (r *Reader) Close() error { return r.decodedText.Close() }

// Unterminated reports whether the row that Read last returned had no line ending. Such a row may
// be incomplete, because another program may still have been writing it.
func (r *Reader) Unterminated() bool { return r.splitter.rowLacksLineEnding }

// Text returns the whole text of the row that Read last returned, without its line ending.
func (r *Reader) Text() string { return r.splitter.text }

// Read returns the next row, or io.EOF after the last one. For an invalid row the error is a
// *RejectedRow, and reading can continue. For a row with two interpretations it is an
// *AmbiguousError, which also replaces io.EOF if the rows have raised a doubt. Without
// another doubt, a *MixedError may replace io.EOF.
func (r *Reader) Read() (Row, error) {
	row, err := r.readRow()
	if column := r.filter.certainMix; column != nil {
		// Read some more rows, so that the error can list more of the measurements.
		for range kindSampleRows {
			if _, err := r.readRow(); err != nil && !isRejectedRow(err) {
				break
			}
		}
		return Row{}, &AmbiguousError{column.seen.mixedLine, column.describeMix()}
	}
	if err == nil {
		return row, nil
	}
	if errors.Is(err, io.EOF) {
		return Row{}, cmp.Or(r.checkDoubtsAtEnd(), err)
	}
	if rejected, ok := errors.AsType[*RejectedRow](err); ok && r.headerOfLastRejectedRow != r.format.headerText && r.headerErr == nil {
		rejected.Header, r.headerOfLastRejectedRow = r.format.headerText, r.format.headerText
	}
	return Row{}, err
}

func (r *Reader) readRow() (Row, error) {
	for len(r.pendingRows) == 0 {
		err := r.splitter.readRow()
		if err != nil && !isRejectedRow(err) && !isAmbiguousFormatError(err) {
			if !errors.Is(err, io.EOF) {
				err = fmt.Errorf("line %d: %w", r.splitter.consumedLineCount+1, err)
			}
			return Row{}, err
		}
		if r.splitter.lineNumber < r.format.firstDataLine && !isAmbiguousFormatError(err) {
			if slices.Contains(r.format.dataLinesAboveHeader, r.splitter.lineNumber) {
				return Row{}, r.splitter.rejectRow(errors.New("row looks like data, but comes before the header or the first valid row; if it is the header, add --header"))
			}
			continue
		}
		if err != nil {
			return Row{}, err
		}
		if isSeparatorLine(r.splitter.text) {
			continue
		}
		if r.isAfterHeader {
			r.lastTimeText = ""
		}
		if r.isAfterHeader && !r.isCommentLine() {
			r.isAfterHeader = false
			if r.tryUnitsRow() {
				continue
			}
			if r.format.isAwaitingUnitsRow {
				if err := r.format.applyHeaderZoneAndUnits(&r.firstHeaderOfFile); err != nil {
					r.headerErr = fmt.Errorf("row is below a header with missing or unusable units: %s", err.Error())
				}
			}
		}
		row, err := r.parseRow()
		if err == nil && r.format.nodeByColumn == nil {
			return row, nil
		}
		if err != nil && !errors.Is(err, errFiltered) {
			if err = r.classifyLineError(err); err != nil {
				return Row{}, err
			}
		}
	}
	row := r.pendingRows[0]
	r.pendingRows = r.pendingRows[1:]
	return row, nil
}

// tableFooterPattern matches the lines that psql and other database clients print below a table.
var tableFooterPattern = lazy.Regexp(`^\s*(\(\d+ \pL+( \pL+)?\)|\d+ rows? in set.*|Time: [\d.,]+ ms.*)[\s,;|]*$`)

// classifyLineError chooses the error for a line that failed to parse as data. It returns nil
// for a header, a comment, a footer, a line without the key of the value, or a row that --where
// excludes. Otherwise it returns the error for the user.
func (r *Reader) classifyLineError(err error) error {
	if errors.Is(err, errTooManyLabelSets) || errors.Is(err, errIncompleteExport) {
		return fmt.Errorf("line %d: %w", r.splitter.lineNumber, err)
	}
	if errors.Is(err, errNoValueKey) {
		r.linesWithoutValueKey++
		return nil
	}
	if headerErr := r.tryParseMidFileHeader(); headerErr == nil {
		return nil
	} else if !errors.Is(headerErr, errNotHeader) {
		return r.splitter.rejectRow(headerErr)
	}
	if errors.Is(err, errFilteredInvalid) || r.isCommentLine() || tableFooterPattern().MatchString(r.splitter.text) || r.jsonReader != nil && isK6MetricDeclarationLine(r.splitter.text) {
		return nil
	}
	if ambiguous, ok := errors.AsType[*AmbiguousError](err); ok {
		return &AmbiguousError{r.splitter.lineNumber, ambiguous.Text}
	}
	return r.splitter.rejectRow(err)
}

func (r *Reader) isCommentLine() bool {
	return isComment(sampleRow{text: r.splitter.text, cells: r.splitter.cells})
}

// currentCells returns the cells of the current line. It returns an error if the line does not have
// as many cells as the header, apart from empty cells at its end.
func (r *Reader) currentCells() ([]string, error) {
	f, cells := &r.format, r.splitter.cells
	if r.jsonReader != nil {
		return r.jsonReader.readCells(r.splitter.text)
	}
	if r.keyValueReader != nil {
		return r.keyValueReader.readCells(r.splitter.text)
	}
	if !f.alignRowToHeader(&cells) {
		found := len(cells)
		if f.delimiter == ' ' && f.accessLogColumns == nil && f.quoteMode == "" && strings.Contains(r.splitter.text, `"`) {
			return nil, fmt.Errorf("row has %d fields, the header has %d: use --quotes csv if text in quotes is one field", found, f.fieldCount)
		}
		if found < f.fieldCount && r.splitter.splitIgnoringQuotes() {
			cells = r.splitter.cells
		}
		if !trimToFieldCount(&cells, f.fieldCount) {
			return nil, fmt.Errorf("row has %d fields, the header has %d", found, f.fieldCount)
		}
	}
	if n := len(r.splitter.cells); n > f.fieldCount {
		if number := f.findNumberSplitAtComma(cells); number != "" {
			return nil, fmt.Errorf("row has %d fields, the header has %d: if %.40q is one number, put it in quotes; if it is two, use --delimiter comma", n, f.fieldCount, number)
		}
	}
	return cells, nil
}

// errFilteredInvalid reports that a line fails to parse and is also excluded by --where. Such a
// line is not rejected. It has its own error because it may be a header, which must not be skipped.
var errFilteredInvalid = errors.New("row is invalid and excluded by --where")

// parseRow parses the current line. If the file has one column per node, it stores a row for each
// node in r.pendingRows.
func (r *Reader) parseRow() (row Row, err error) {
	f := &r.format
	switch {
	case f.hasSketches:
		return r.parseExportedRow()
	case r.headerErr != nil:
		return row, r.headerErr
	case f.isAwaitingUnitsRow, (f.timeColumn < 0 || f.accessLogColumns != nil || f.hasKeys) && r.isCommentLine():
		return row, errors.New("line is a comment")
	case f.timeColumn < 0 && f.isRepeatedHeader(r.splitter.cells):
		return row, errors.New("line repeats the header")
	}
	cells, err := r.currentCells()
	if err != nil {
		return row, err
	}
	row.Line, row.Unix = r.splitter.lineNumber, f.options.At.Unix()
	if f.timeColumn >= 0 {
		row.Unix, err = r.parseTime(f.timeText(cells))
	} else if f.valueColumn >= 0 && r.jsonReader == nil && classifyCell(cells[f.valueColumn]) == kindText {
		err = fmt.Errorf("value %.40q is not a finite decimal number", cells[f.valueColumn])
	}
	if err != nil {
		if !r.filter.matches(cells) {
			err = errFilteredInvalid
		}
		return row, err
	}
	if !r.filter.matchAndRecord(cells) {
		return row, errFiltered
	}
	if f.countColumn >= 0 {
		if row.Count, err = f.parseCount(cells[f.countColumn]); err != nil {
			return row, err
		}
		// Such a row needs no valid value: the mean of an empty group is often NaN or empty.
		if row.Count == 0 {
			r.zeroCountRows++
			return row, errFiltered
		}
	}
	if row.Metric, err = r.labeller.metricForRow(cells); err != nil {
		return row, err
	}
	if f.nodeByColumn != nil {
		r.filter.recordQuantity(&row, cells, f.valueColumn)
		return row, r.parseRowWithColumnPerNode(row, cells)
	}
	if row.Node, err = r.parseNode(cells); err != nil {
		return row, err
	}
	r.filter.recordQuantity(&row, cells, f.valueColumn)
	if f.unitColumn >= 0 {
		if unit := normaliseCell(cells[f.unitColumn]); !isMissingValue(unit) && !isUnit(unit) {
			if err := r.handleUnknownUnit(unit); err != nil {
				return row, err
			}
		}
	}
	row.Value, err = f.numberParser.parseValue(f.numberText(cells, f.valueColumn), f.unitConversionByColumn[f.valueColumn])
	if cell := strings.TrimSpace(cells[f.valueColumn]); err != nil && isMissingValue(cell) {
		err = fmt.Errorf("%w; --where %s leaves such rows out", err, shell.Quote(columnNameOrNumber(f.columnNames, f.valueColumn)+"!="+cell))
	}
	if err == nil {
		r.counts.addRow(&row, cells)
	}
	return row, err
}

// parseTime parses a time once for the adjacent rows that share it.
func (r *Reader) parseTime(text string) (int64, error) {
	if text != "" && text == r.lastTimeText {
		return r.lastUnix, nil
	}

	unix, err := r.format.timeParser.parseTime(text)
	if err == nil {
		r.lastTimeText, r.lastUnix = text, unix
	}
	return unix, err
}

func (r *Reader) parseNode(cells []string) (string, error) {
	f := &r.format
	if f.nodeColumn < 0 {
		return r.cachedNodeName(f.options.Node)
	}
	cell := cells[f.nodeColumn]
	if r.jsonReader != nil && strings.HasPrefix(cell, "{") && json.Valid([]byte(cell)) {
		key := "KEY"
		if gjson.Get(cell, "name").Exists() {
			key = "name"
		}
		return "", fmt.Errorf("node %.40q is a JSON object: name one of its keys, as with --node-column %s", cell, shell.Quote(columnNameOrNumber(f.columnNames, f.nodeColumn)+"."+key))
	}
	if r.splitter.readsQuotesAsPlainText && strings.HasPrefix(strings.TrimSpace(cell), `"`) {
		return "", fmt.Errorf("node %.40q has a stray quote", cell)
	}
	return r.cachedNodeName(cell)
}

// maxCachedNodes limits the size of the Reader's cache of node names.
const maxCachedNodes = 10_000

// cachedNodeName validates and normalises a node name, and caches the result. Node names repeat,
// and validating a long or non-ASCII one in each row would take a third of the load time.
func (r *Reader) cachedNodeName(cell string) (string, error) {
	if node, ok := r.nodeNameByCell[cell]; ok {
		return node, nil
	}
	node, err := normaliseNodeName(cell)
	if err == nil && len(r.nodeNameByCell) < maxCachedNodes && len(cell) <= window.MaxNodeBytes {
		// clone, so that the cache does not keep a long line in memory
		r.nodeNameByCell[strings.Clone(cell)] = strings.Clone(node)
	}
	return node, err
}

// findNumberSplitAtComma detects a number such as 1,5 that was wrongly split into two cells. It
// returns the rejoined number, or "". Without this check, a row whose last column is empty would be
// accepted with a wrong value.
func (f *fileFormat) findNumberSplitAtComma(cells []string) string {
	if f.delimiter != ',' || f.options.Delimiter != "" {
		return ""
	}
	for i := 0; i+1 < len(cells) && (f.nodeByColumn != nil || i <= max(f.valueColumn, f.nodeColumn, f.countColumn)); i++ {
		both := cells[i] + "," + cells[i+1]
		if i == f.timeColumn || i == f.nodeColumn || !commaNumberPattern().MatchString(both) {
			continue
		}
		// Check that the cell after the comma is a number. A long number is classified as a Unix
		// time, so accept that too, except in the time column.
		if k := classifyCell(cells[i+1]); k == kindNumber || k == kindUnixTime && i+1 != f.timeColumn {
			return both
		}
	}
	return ""
}

// commaNumberPattern matches the start of a number that uses a comma as decimal mark or thousands
// separator.
var commaNumberPattern = lazy.Regexp(`^\s*[-+−]?(\d+|\d{1,3}(\.\d{3})+),\d`)

// parseRowWithColumnPerNode queues one row for each non-empty value cell. One invalid cell rejects
// the whole line, so that the corrected line can be loaded again without duplicating values.
func (r *Reader) parseRowWithColumnPerNode(row Row, cells []string) (err error) {
	r.pendingRows = r.pendingRows[:0]
	for i, node := range r.format.nodeByColumn {
		cell := normaliseCell(cells[i])
		if node == "" || isMissingValue(cell) {
			continue
		}
		if row.Node, err = r.cachedNodeName(node); err == nil {
			row.Value, err = r.format.numberParser.parseValue(cell, r.format.unitConversionByColumn[i])
		}
		if err != nil {
			r.pendingRows = r.pendingRows[:0]
			return fmt.Errorf("column %.80q: %w", node, err)
		}
		row.NodeWithUnit = r.format.nodeWithUnitByColumn[i]
		r.pendingRows = append(r.pendingRows, row)
	}
	return nil
}

// normaliseName trims a node name or label value and converts it to Unicode normal form NFC. It
// rejects invalid UTF-8.
func normaliseName(s string) (string, error) {
	s = UnescapeFormula(strings.TrimSpace(strings.TrimRight(s, "\x00 ")))
	if isASCII(s) {
		return s, nil
	}
	if strings.ContainsRune(s, utf8.RuneError) {
		return s, fmt.Errorf("%.40q is not valid UTF-8: see --encoding", s)
	}
	return norm.NFC.String(s), nil
}

func normaliseNodeName(s string) (string, error) {
	s, err := normaliseName(s)
	if err != nil {
		return s, fmt.Errorf("node %w", err)
	}
	return s, window.CheckNode(s)
}
