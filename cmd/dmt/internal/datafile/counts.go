package datafile

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A file of aggregated values has a count column, which says how often each row's value occurred.

// countNames are the usual names of a count column, in the form that canonicalName returns. They
// only cause a warning: such a column may as well hold another measurement.
var countNames = strings.Fields("count counts cnt n weight frequency freq occurrences samples samplecount numsamples " +
	"requests requestcount hits calls doccount countstar anzahl")

// errCountWithColumnPerNode rejects a file in which one count would apply to the values of several
// nodes.
var errCountWithColumnPerNode = errors.New("--count-column needs one value in each row, not a column for each node: " +
	"choose one with --value-column COLUMN --node NAME, without --wide")

// hasCountColumn reports whether a flag selects a count column.
func (o *Options) hasCountColumn() bool { return o.CountColumn != "" && o.CountColumn != noColumn }

// findCountColumn returns the index of the column that --count-column selects, or -1.
func (o *Options) findCountColumn(header []string) (int, error) {
	if !o.hasCountColumn() {
		return -1, nil
	}
	return findColumn(header, o.CountColumn, "--count-column")
}

// checkCountColumn returns an error if the count column has a second role.
func (f *fileFormat) checkCountColumn(labels []labelColumn) error {
	if f.countColumn < 0 {
		return nil
	}

	var role string
	switch {
	case f.nodeByColumn != nil:
		return errCountWithColumnPerNode
	case f.countColumn == f.valueColumn:
		role = "the value"
	case f.countColumn == f.nodeColumn:
		role = "the node"
	case f.isTimeColumn(f.countColumn):
		role = "the time"
	case hasLabelColumn(labels, f.countColumn):
		role = "a label"
	default:
		return nil
	}
	return flagerr.Errorf("count-column", "%s is %s and cannot also be the count", f.describeColumn(f.countColumn), role)
}

// inferCountFormat chooses the decimal mark of the counts. It is that of the values, or else the one
// that the counts show. The counts never change how the values are read.
func (f *fileFormat) inferCountFormat(data []sampleRow) {
	if f.countColumn < 0 {
		return
	}

	// In a table, a count of 1.000 is as likely a thousand as one.
	f.countParser = numberParser{decimalMark: f.numberParser.decimalMark, assumesDecimalPoint: f.delimiter == 0}
	if f.countParser.decimalMark == "" {
		f.countParser.decimalMark = inferDecimalMarkOfColumns(data, []int{f.countColumn})
	}
}

// parseCount parses the count of a row: a whole number from 0 to sketch.MaxCount.
func (f *fileFormat) parseCount(cell string) (uint64, error) {
	text := normaliseCell(cell)
	if isMissingValue(text) {
		filter := columnNameOrNumber(f.columnNames, f.countColumn) + "!=" + strings.TrimSpace(cell)
		return 0, fmt.Errorf("count %.40q is not a number; --where %s leaves such rows out", text, shell.Quote(filter))
	}

	number, err := f.countParser.parseNumber(text)
	if isAmbiguousFormatError(err) {
		return 0, ambiguousFormatErrorf("count %.40s could have a decimal mark or a separator of thousands: use --decimal point or comma", text)
	}

	n, whole := number.Int64()
	switch {
	case err == nil && number.Float64() > sketch.MaxCount:
		return 0, fmt.Errorf("count %.40q is above the limit of %d", text, uint64(sketch.MaxCount))
	case err == nil && number.Float64() < 0:
		return 0, fmt.Errorf("count %.40q is negative", text)
	case err == nil && whole:
		return uint64(n), nil
	case f.countParser.decimalMark != "" && strings.ContainsAny(text, ".,"):
		return 0, fmt.Errorf("count %.40q is not a whole number in a file with a decimal %s", text, f.countParser.decimalMark)
	}
	return 0, fmt.Errorf("count %.40q is not a whole number", text)
}

// findCountCandidates returns the columns of the current header that are named like a count and have
// no other role. There are none with --count-column.
func (r *Reader) findCountCandidates() (columns []int) {
	f := &r.format
	if f.options.CountColumn != "" || f.formatOfOriginalFile != nil {
		return nil
	}

	for i, name := range f.columnNames {
		if !slices.Contains(countNames, canonicalName(lastKeyPathPart(name))) {
			continue
		}
		if i != f.valueColumn && i != f.nodeColumn && !f.isTimeColumn(i) && !hasLabelColumn(r.labeller.columns, i) {
			columns = append(columns, i)
		}
	}
	return columns
}

// onePattern matches 1, 1.0 and 1,00. With three zeros, the number could be a thousand.
var onePattern = lazy.Regexp(`^1([.,]0{1,2}|[.,]0{4,})?$`)

// checkCountCandidates sets unusedCountColumn if a candidate has a number that would change the count
// of the current row.
func (r *Reader) checkCountCandidates(cells []string) {
	if r.unusedCountColumn != "" {
		return
	}

	for _, i := range r.countCandidates {
		cell := normaliseCell(cells[i])
		if !onePattern().MatchString(cell) && classifyCell(cell).isNumber() {
			r.unusedCountColumn = columnNameOrNumber(r.format.columnNames, i)
			return
		}
	}
}

// UnusedCountColumn returns the value for --count-column if that flag is unset, and a column that
// looks like a count was ignored. Otherwise it returns "", and so it does for a column of averages,
// which weights do not turn into the values. Call it after all rows have been read.
func (r *Reader) UnusedCountColumn() string {
	if r.firstHeaderOfFile.hasAverages() {
		return ""
	}
	return r.unusedCountColumn
}

// hasAverages reports whether the value column is named like a mean or median.
func (l *columnLayout) hasAverages() bool {
	if l.valueColumn < 0 || l.columnNames == nil {
		return false
	}
	return slices.ContainsFunc(splitWords(l.columnNames[l.valueColumn]), func(word string) bool {
		return slices.Contains([]string{"average", "avg", "mean", "median"}, strings.ToLower(word))
	})
}

// ZeroCountRows returns the number of rows so far that have the count 0. Read skips them.
func (r *Reader) ZeroCountRows() int { return r.zeroCountRows }
