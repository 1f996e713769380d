package datafile

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A file of aggregated values has a count column, which says how often each row's value occurred.

// These are the usual names of a count column, in the form that canonicalName returns. They only raise a doubt: such a
// column may as well hold another measurement. Under one of looseCountNames, it mostly does.
var (
	looseCountNames = strings.Fields("n weight frequency freq requests requestcount hits calls")
	countNames      = append(strings.Fields("count counts cnt occurrences samples samplecount numsamples doccount countstar anzahl"), looseCountNames...)
)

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

// countWatcher looks for a count column that no flag has named.
type countWatcher struct {
	candidates []countCandidate // of the current header
	unused     string           // name or number of a column below an earlier header that looks like counts

	hasAverages  bool
	hasOnlyDates bool

	lastValueByGroup map[rowGroup]float64
	sharesTime       bool // two rows have been in the same group, as those of a histogram are
	isUnsorted       bool // the values of a group have not ascended
}

// rowGroup identifies the rows that would form one histogram.
type rowGroup struct {
	unix         int64
	metric, node string
}

// maxWatchedGroups bounds the memory of a countWatcher. With fewer, it would miss more histograms that are sorted by
// their values first.
const maxWatchedGroups = 100_000

// countCandidate is a column that is named like a count, and has no role.
type countCandidate struct {
	index     int
	flag      string // name or number
	isLoose   bool   // see looseCountNames
	mayBeMass bool   // the name is "weight"

	rows        int
	last        float64
	isIndex     bool // each number is one more than the last
	hasWeight   bool // a number is not 1
	hasFraction bool
}

// findCandidates begins to watch the columns of a new header. There are none with --count-column.
func (w *countWatcher) findCandidates(f *fileFormat, labels []labelColumn) {
	w.unused = w.unusedColumn()
	w.candidates = nil
	w.hasAverages = f.hasAverages()
	w.hasOnlyDates = f.sampleHasOnlyDates
	if f.options.CountColumn != "" {
		return
	}

	for i, name := range f.columnNames {
		name = canonicalName(lastKeyPathPart(name))
		if slices.Contains(countNames, name) && !f.hasRole(i, labels) {
			w.candidates = append(w.candidates, countCandidate{
				index: i, flag: columnNameOrNumber(f.columnNames, i), isLoose: slices.Contains(looseCountNames, name), isIndex: true,
				mayBeMass: name == "weight",
			})
		}
	}
}

// thousandsPattern matches a number whose points or commas may all separate thousands.
var thousandsPattern = lazy.Regexp(`^[1-9]\d{0,2}([.,]\d{3})+$`)

func (w *countWatcher) addRow(row *Row, cells []string) {
	if len(w.candidates) == 0 {
		return
	}

	if w.lastValueByGroup == nil || len(w.lastValueByGroup) == maxWatchedGroups {
		w.lastValueByGroup = make(map[rowGroup]float64)
	}
	group, value := rowGroup{row.Unix, row.Metric, strings.Clone(row.Node)}, row.Value.Float64() // the node would keep its line
	if last, ok := w.lastValueByGroup[group]; ok {
		w.sharesTime = true
		w.isUnsorted = w.isUnsorted || value <= last
	}
	w.lastValueByGroup[group] = value

	for i := range w.candidates {
		c := &w.candidates[i]
		cell := normaliseCell(cells[c.index])
		if thousandsPattern().MatchString(cell) {
			cell = strings.NewReplacer(".", "", ",", "").Replace(cell)
		}
		n, isNumber := parsePlainNumber(cell)
		if !isNumber {
			continue
		}

		c.isIndex = c.isIndex && (c.rows == 0 || n == c.last+1)
		c.hasWeight = c.hasWeight || n != 1
		c.hasFraction = c.hasFraction || n != math.Trunc(n)
		c.last = n
		c.rows++
	}
}

// unusedColumn returns the name or number of a column that looks like counts, or "".
func (w *countWatcher) unusedColumn() string {
	for _, c := range w.candidates {
		// Any two orders of a day share their date, and each has a weight.
		isOrderList := c.mayBeMass && w.hasOnlyDates && w.isUnsorted
		isHistogram := w.sharesTime && !isOrderList
		isOtherMeasurement := c.isLoose && (c.hasFraction || c.isIndex && c.rows > 2 || !isHistogram && !w.hasAverages)
		if c.hasWeight && !isOtherMeasurement {
			return c.flag
		}
	}
	return w.unused
}

// doubtUnusedColumn raises a doubt if the rows seem to stand for several values each.
func (w *countWatcher) doubtUnusedColumn(f *fileFormat) {
	switch column := w.unusedColumn(); {
	case column == "":
	case f.hasAverages():
		f.doubtf("%s seems to summarise the values that %.80q counts, and does not give their quantiles, even with weights: "+
			"load the raw values, or add --count-column none for the quantiles of the averages", f.describeColumn(f.valueColumn), column)
	default:
		f.doubtf("the column %.80q may say how often each value occurred: use --count-column %s, or --count-column none if each row is one value",
			column, shell.Quote(column))
	}
}

// hasAverages reports whether the value column is named like a mean or median.
func (l *columnLayout) hasAverages() bool {
	if l.valueColumn < 0 || l.columnNames == nil {
		return false
	}
	return slices.ContainsFunc(units.SplitWords(l.columnNames[l.valueColumn]), func(word string) bool {
		return slices.Contains([]string{"average", "avg", "mean", "median"}, strings.ToLower(word))
	})
}

// ZeroCountRows returns the number of rows so far that have the count 0. Read skips them.
func (r *Reader) ZeroCountRows() int { return r.zeroCountRows }
