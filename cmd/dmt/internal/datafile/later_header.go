package datafile

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/units"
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
	// in a file with one column per node: whether each column holds a node's values, keyed by
	// column name
	isNodeColumn    map[string]bool
	exampleNodeName string // in a file with one column per node: the name of any one node column
}

func newFirstHeaderInfo(l columnLayout) firstHeaderInfo {
	h := firstHeaderInfo{columnLayout: l, headerWords: map[string]bool{}, isNodeColumn: map[string]bool{}}
	words := slices.Concat(timeNames, valueNames)
	for _, i := range []int{l.timeColumn, l.nodeColumn, l.valueColumn} {
		if i >= 0 && l.columnNames != nil {
			words = append(append(words, units.SplitWords(l.columnNames[i])...), nameWithoutUnitOrZone(l.columnNames[i]))
		}
	}
	for _, word := range words {
		h.headerWords[strings.ToLower(word)] = true
	}
	for i, node := range l.nodeByColumn {
		h.isNodeColumn[l.columnNames[i]] = node != ""
		if node != "" {
			h.exampleNodeName = l.columnNames[i]
		}
	}
	return h
}

// mayBeHeader is a quick test of whether a line that failed to parse could be another header. It
// reports whether any cell has a word that is typical of this file's headers.
func (h *firstHeaderInfo) mayBeHeader(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		words := units.SplitWords(name)
		return len(words) == 0 && h.timeColumn >= 0 && h.columnNames != nil && name == h.columnNames[h.timeColumn] ||
			len(words) > 0 && (h.headerWords[strings.ToLower(words[0])] && len(words) <= 6 || h.headerWords[canonicalName(name)])
	})
}

// isSimilarHeader reports whether a line resembles the file's first header. It looks for that
// header's time, node and value columns in the line. One match at the same position is enough, and
// so are two matches anywhere.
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

// tryParseMidFileHeader parses the current line as a new header, which then applies to the
// following rows. Concatenated files have such headers. It returns errNotHeader if the line is not
// a header, and another error if the header is unusable.
func (r *Reader) tryParseMidFileHeader() error {
	line, f := sampleRow{r.splitter.lineNumber, r.splitter.text, r.splitter.cells}, &r.format
	_, declared := parseW3CFieldsLine(line.text)
	// A line that starts with "#" is normally a comment. It can be a header only if it is a
	// "#Fields:" line, or if the file's first header also starts with "#".
	if f.delimiter == 0 || f.accessLogColumns != nil || f.options.Header == WithoutHeader && f.columnNames == nil ||
		line.text[0] == '#' && !declared && !strings.HasPrefix(r.firstHeaderOfFile.headerText, "#") {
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
	if r.firstHeaderOfFile.unitsRow == nil && !slices.ContainsFunc(cells, func(cell string) bool { return parseUnitsRowCell(cell).Known != "" || isZone(normaliseCell(cell)) }) {
		return false
	}
	next.headerText, _, _ = strings.Cut(next.headerText, "\n")
	next.setUnitsRow(r.splitter.text, cells)
	if err := next.applyHeaderZoneAndUnits(&r.firstHeaderOfFile); err != nil {
		r.headerErr = fmt.Errorf("row is below the unusable row of units in line %d: %s", r.splitter.lineNumber, err.Error())
		return false
	}
	r.switchFormat(next)
	return true
}

func (r *Reader) switchFormat(next fileFormat) {
	r.format, r.headerErr, r.splitter.headerFieldCount = next, nil, next.fieldCount
	r.labeller.resolveColumns(next.columnNames)
	r.filter.resolveColumns(&r.format, r.labeller.columns)
	r.counts.findCandidates(&r.format, r.labeller.columns)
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

// findMatchingColumn looks up column i of this layout by name in another header, and returns its
// index there, or -1. The two names may differ in their unit or time zone.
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
	unflagged := f.options.unflaggedNames(f.columnNames)
	if first.timeColumn >= 0 {
		f.timeColumn = first.findMatchingColumn(first.timeColumn, f.columnNames)
		for _, i := range first.extraTimeColumns {
			f.extraTimeColumns = append(f.extraTimeColumns, first.findMatchingColumn(i, f.columnNames))
		}
		if f.timeColumn < 0 || slices.Contains(f.extraTimeColumns, -1) {
			if f.timeColumn, f.extraTimeColumns, _ = findTimeColumns(f.columnNames, unflagged, ""); f.timeColumn < 0 {
				return errors.New("header has no column for the time")
			}
		}
	}
	if first.nodeByColumn != nil {
		err = f.findNodeColumnsOfMidFileHeader(first)
	} else {
		err = f.resolveNodeAndValueColumns(first, unflagged)
	}
	if err != nil {
		return err
	}
	f.countColumn = first.findMatchingColumn(first.countColumn, f.columnNames)
	if f.countColumn < 0 && first.countColumn >= 0 {
		return fmt.Errorf("header has no count column that matches %s", first.describeColumn(first.countColumn))
	}
	f.chooseUnitColumn(nil)
	// the file's first header was followed by a row of units, so expect such a row here too
	if first.unitsRow != nil {
		f.isAwaitingUnitsRow = true
		return nil
	}
	return f.applyHeaderZoneAndUnits(first)
}

func (f *fileFormat) resolveNodeAndValueColumns(first *firstHeaderInfo, unflagged []string) error {
	if f.nodeColumn = first.findMatchingColumn(first.nodeColumn, f.columnNames); f.nodeColumn < 0 && f.options.NodeColumn != noColumn {
		// if several columns match, the index is -1, as if none matched
		f.nodeColumn, _ = findColumnByWellKnownName(unflagged, "", nodeNames)
	}
	if f.nodeColumn < 0 && f.options.Node == "" {
		return errors.New("header has no column for the node")
	}
	if f.valueColumn = first.findMatchingColumn(first.valueColumn, f.columnNames); f.valueColumn >= 0 {
		return nil
	}
	// This header lacks the value column of the first header. Accept a different column only if
	// either column is called just "value". Specific names, such as latency and duration, may mean
	// different measurements.
	f.valueColumn, _ = findColumnByWellKnownName(unflagged, "", valueNames)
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

// applyHeaderZoneAndUnits applies the time zone and the units that a header in the middle
// of the file states.
func (f *fileFormat) applyHeaderZoneAndUnits(first *firstHeaderInfo) error {
	f.isAwaitingUnitsRow = false
	f.applyTimeColumnZoneAndUnit()
	if f.timeParser.unitOfRelativeTimes.Dimension == units.Time && f.timeParser.headerUnit.Dimension == units.Time && f.options.TimeFormat == "" {
		f.timeParser.unitOfRelativeTimes = f.timeParser.headerUnit
	}
	return f.setUnitConversions(first.hasUnit)
}
