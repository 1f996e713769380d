package datafile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// A file made by concatenating several files has further headers between its rows. The rows below
// such a later header are parsed according to that header. If the header lacks a required column or
// names a different quantity, its rows are rejected, because parsing them by position would
// ingest the wrong column.

// errNotHeader reports that a line is not a header.
var errNotHeader = errors.New("line is not a header")

// firstHeaderInfo is the layout of the file's first header, indexed for comparison with later
// headers.
type firstHeaderInfo struct {
	columnLayout
	headerWords map[string]bool // a line that contains none of these words cannot be a header
	// if the file has one column per node, whether each column name stands for a node
	isNodeColumn    map[string]bool
	exampleNodeName string // if the file has one column per node, the name of one of those columns
}

func newFirstHeaderInfo(l columnLayout) firstHeaderInfo {
	h := firstHeaderInfo{columnLayout: l, headerWords: map[string]bool{}, isNodeColumn: map[string]bool{}}
	words := slices.Concat(timeNames, valueNames)
	for _, i := range []int{l.timeColumn, l.nodeColumn, l.valueColumn} {
		if i >= 0 && l.columnNames != nil {
			words = append(append(words, splitWords(l.columnNames[i])...), nameWithoutUnitOrZone(l.columnNames[i]))
		}
	}
	for _, word := range words {
		h.headerWords[strings.ToLower(word)] = true
	}
	for i, node := range l.nodeByColumn {
		if h.isNodeColumn[l.columnNames[i]] = node != ""; node != "" {
			h.exampleNodeName = l.columnNames[i]
		}
	}
	return h
}

// mayBeHeader reports whether the cells in names include a word that is typical of this file's
// headers. It is a cheap first check of whether a line that failed to parse is another header.
func (h *firstHeaderInfo) mayBeHeader(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		words := splitWords(name)
		return len(words) == 0 && h.timeColumn >= 0 && h.columnNames != nil && name == h.columnNames[h.timeColumn] ||
			len(words) > 0 && (h.headerWords[strings.ToLower(words[0])] && len(words) <= 6 || h.headerWords[canonicalName(name)])
	})
}

// isSimilarHeader reports whether names could be a variant of the file's first header. Of that
// header's time, node and value columns, names must contain at least two, or one at the same
// position.
func (h *firstHeaderInfo) isSimilarHeader(names []string) bool {
	found := 0
	for _, i := range []int{h.timeColumn, h.nodeColumn, h.valueColumn} {
		if at := h.findMatchingColumn(i, names); at >= 0 && at == i {
			return true
		} else if at >= 0 {
			found++
		}
	}
	return found > 1
}

// tryParseMidFileHeader parses the current line as a further header, such as concatenated files
// have, and uses its columns for the following rows. It returns errNotHeader if the line is not a
// header, and another error if the header is unusable.
func (r *Reader) tryParseMidFileHeader() error {
	line, f := sampleRow{r.splitter.lineNumber, r.splitter.text, r.splitter.cells}, &r.format
	_, declared := parseW3CFieldsLine(line.text)
	// A comment line can be a header only if the first header was a comment too, as in the output
	// of sadf.
	if f.delimiter == 0 || f.accessLogColumns != nil || line.text[0] == '#' && !declared && !strings.HasPrefix(r.firstHeaderOfFile.headerText, "#") {
		return errNotHeader
	}
	names := headerNames(line)
	if slices.Equal(names, f.columnNames) {
		r.headerErr, r.isAfterHeader = nil, true
		return nil
	}
	if !declared && (len(names) < min(2, f.fieldCount) || len(names) > maxColumns || !r.firstHeaderOfFile.mayBeHeader(names) || hasTime(names) ||
		slices.ContainsFunc(names, isNumericCell) && (f.nodeByColumn == nil || r.firstHeaderOfFile.findMatchingColumn(r.firstHeaderOfFile.timeColumn, names) < 0)) {
		return errNotHeader
	}
	next := *f
	next.columnLayout = columnLayout{columnNames: names, fieldCount: len(names), headerText: line.text}
	err := next.findColumnsOfMidFileHeader(&r.firstHeaderOfFile)
	if err == nil {
		r.switchFormat(next)
		r.isAfterHeader = true
		return nil
	}
	if !declared && (!r.firstHeaderOfFile.isSimilarHeader(names) || line.text[0] == '#' && r.firstHeaderOfFile.findMatchingColumn(r.firstHeaderOfFile.timeColumn, names) < 0) {
		return errNotHeader
	}
	// Do not wrap err. It may be an *AmbiguousError, which would fail the whole file instead of
	// rejecting these rows.
	r.headerErr, r.headerOfLastRejectedRow = fmt.Errorf("row is below the unusable header in line %d: %s", line.lineNumber, err.Error()), line.text
	return fmt.Errorf("header in the middle of the file cannot be used: %s", err.Error())
}

// tryUnitsRow parses the line after a header as a row of units, and reports whether that succeeded.
func (r *Reader) tryUnitsRow() bool {
	next, cells := r.format, r.splitter.cells
	if !trimToFieldCount(&cells, next.fieldCount) || !next.isUnitsRow(cells) || r.isCommentLine() {
		return false
	}
	if r.firstHeaderOfFile.unitsRow == nil && !slices.ContainsFunc(cells, func(cell string) bool { return parseUnitsRowCell(cell).knownUnit != "" || isZone(normaliseCell(cell)) }) {
		return false
	}
	next.headerText, _, _ = strings.Cut(next.headerText, "\n")
	next.setUnitsRow(r.splitter.text, cells)
	if err := next.applyZoneAndUnitsOfMidFileHeader(&r.firstHeaderOfFile); err != nil {
		r.headerErr = fmt.Errorf("row is below the row of units in line %d, which cannot be used: %s", r.splitter.lineNumber, err.Error())
		return false
	}
	r.switchFormat(next)
	return true
}

func (r *Reader) switchFormat(next fileFormat) {
	r.format, r.headerErr, r.splitter.headerFieldCount = next, nil, next.fieldCount
	r.labeller.resolveColumns(next.columnNames)
	r.filter.resolveColumns(&r.format, r.labeller.columns)
	for _, c := range r.filter.conditions {
		if c.columnIndex < 0 && c.wantedValues != nil {
			r.format.warnf("--where leaves out the rows below a later header, which has no column %q", c.columnNameOrNumber)
		}
	}
}

// isNameOfColumn reports whether name matches the name of column i, ignoring case, punctuation and
// unit.
func (l *columnLayout) isNameOfColumn(i int, name string) bool {
	return i >= 0 && l.columnNames != nil && (name == l.columnNames[i] || nameWithoutUnitOrZone(name) != "" && nameWithoutUnitOrZone(name) == nameWithoutUnitOrZone(l.columnNames[i]))
}

// findMatchingColumn returns the index in names of the column that matches column i of this layout,
// or -1.
func (l *columnLayout) findMatchingColumn(i int, names []string) int {
	if i < 0 || l.columnNames == nil {
		return -1
	}
	if exact := slices.Index(names, l.columnNames[i]); exact >= 0 {
		return exact
	}
	stem := nameWithoutUnitOrZone(l.columnNames[i])
	// an ambiguous match counts as no match
	found, _ := findUniqueColumn(names, "", func(name string) bool { return stem != "" && nameWithoutUnitOrZone(name) == stem })
	return found
}

// findColumnsOfMidFileHeader finds the time, node and value columns in a header that appears in the
// middle of the file. It tries the column names of the file's first header, and then the well-known
// names.
func (f *fileFormat) findColumnsOfMidFileHeader(first *firstHeaderInfo) (err error) {
	f.columnIndexes = noColumns
	if first.timeColumn >= 0 {
		f.timeColumn = first.findMatchingColumn(first.timeColumn, f.columnNames)
		for _, i := range first.extraTimeColumns {
			f.extraTimeColumns = append(f.extraTimeColumns, first.findMatchingColumn(i, f.columnNames))
		}
		if f.timeColumn < 0 || slices.Contains(f.extraTimeColumns, -1) {
			if f.timeColumn, f.extraTimeColumns, _ = findTimeColumns(f.columnNames, f.columnNames, ""); f.timeColumn < 0 {
				return errors.New("header has no column for the time")
			}
		}
	}
	if first.nodeByColumn != nil {
		err = f.findNodeColumnsOfMidFileHeader(first)
	} else {
		err = f.resolveNodeAndValueColumns(first)
	}
	if err != nil {
		return err
	}
	f.unitColumn = f.findUnitColumn(nil)
	// the file's first header was followed by a row of units, so expect such a row here too
	if first.unitsRow != nil {
		f.isAwaitingUnitsRow = true
		return nil
	}
	return f.applyZoneAndUnitsOfMidFileHeader(first)
}

func (f *fileFormat) resolveNodeAndValueColumns(first *firstHeaderInfo) error {
	if f.nodeColumn = first.findMatchingColumn(first.nodeColumn, f.columnNames); f.nodeColumn < 0 && f.options.NodeColumn != noColumn {
		// if several columns match, the index is -1, as if none matched
		f.nodeColumn, _ = findColumnByWellKnownName(f.columnNames, "", nodeNames)
	}
	if f.nodeColumn < 0 && f.options.Node == "" {
		return errors.New("header has no column for the node")
	}
	if f.valueColumn = first.findMatchingColumn(first.valueColumn, f.columnNames); f.valueColumn >= 0 {
		return nil
	}
	// The header lacks the first header's value column. Accept another name only if one of the two
	// is the generic "value". Two specific names, such as latency and duration, may be different
	// quantities.
	f.valueColumn, _ = findColumnByWellKnownName(f.columnNames, "", valueNames)
	if f.valueColumn < 0 || first.columnNames != nil && nameWithoutUnitOrZone(f.columnNames[f.valueColumn]) != valueNames[0] && nameWithoutUnitOrZone(first.columnNames[first.valueColumn]) != valueNames[0] {
		return fmt.Errorf("header has no value column that matches %s; load these rows with another --metric or --value-column", first.describeColumn(first.valueColumn))
	}
	return nil
}

func (f *fileFormat) findNodeColumnsOfMidFileHeader(first *firstHeaderInfo) error {
	skip := make([]bool, f.fieldCount)
	var nodes []string
	unknown := false
	for i, name := range f.columnNames {
		node, known := first.isNodeColumn[name]
		if skip[i] = f.isTimeColumn(i) || name == "" || known && !node; !skip[i] {
			nodes, unknown = append(nodes, name), unknown || !known
		}
	}
	if unknown && !f.options.Wide {
		if example := first.exampleNodeName; !slices.ContainsFunc(nodes, func(name string) bool {
			return name == example || nodeFromLabelInColumnName(name) != "" && nodeFromLabelInColumnName(name) == nodeFromLabelInColumnName(example) && quantityInColumnName(name) == quantityInColumnName(example)
		}) {
			nodes = append(nodes, example)
		}
		if !looksLikeNodes(nodes) {
			return errors.New("header has new columns that do not look like node names; use --wide if each column is a node")
		}
	}
	return f.assignNodesToColumns(f.columnNames, skip)
}

// applyZoneAndUnitsOfMidFileHeader applies the time zone and the units that a header in the middle
// of the file states.
func (f *fileFormat) applyZoneAndUnitsOfMidFileHeader(first *firstHeaderInfo) error {
	f.isAwaitingUnitsRow = false
	f.applyTimeColumnZoneAndUnit()
	if f.timeParser.unitOfRelativeTimes.dimension == dimensionDuration && f.timeParser.headerUnit.dimension == dimensionDuration && f.options.TimeFormat == "" {
		f.timeParser.unitOfRelativeTimes = f.timeParser.headerUnit
	}
	return f.setUnitConversions(first.hasUnit)
}
