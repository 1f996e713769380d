package datafile

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// A header with numbers as names, such as "run,16,256", looks like a row of data. It is recognised
// by comparing it with the rows below. DESIGN.md lists the rules.

// rowRole is the result of that comparison.
type rowRole int

const (
	roleData rowRole = iota
	roleUnclear
	roleLikelyHeader // only its numbers speak for a header
	roleHeader
)

// comparedRows is the number of rows whose numbers are compared with those of a possible header.
// With more rows, the result could still change while a file grows. With fewer, ordinary values
// would more often lie outside their range.
const comparedRows = 20

var (
	// usualNamePattern matches further common column names, in the form that canonicalName returns.
	usualNamePattern = lazy.Regexp(`^(run|trial|round|step|iter|rep|sample|rank|name|label|size|bytes|threads|workers|clients|` +
		`concurrency|batch|hour|day|week|ms|us|ns|mean|avg|median|std|p\d\d+)$`)
	// rowNameHeadings are the names that stand above a column of text, but hardly in it.
	rowNameHeadings = []string{"node", "host", "hostname", "name", "label", "id"}
	// outcomePattern matches the words that programs write in place of a number.
	outcomePattern = lazy.Regexp(`(?i)time.?out|timed|err|fail|refused|reset|abort|cancel|unknown|invalid|missing|warm|cold|^[-+]?(inf|infinity|nil|ok)$`)
)

// findNumericHeader returns the index of the only row that can be a header with numbers as names,
// and the role of that row. first is the index of the first row that looks like data.
func (d *formatDetector) findNumericHeader(rows []sampleRow, first int) (int, rowRole) {
	fields := len(rows[first].cells)

	// A header has no time, so in a file with times it lies above the data, or above a row of units.
	at := first
	if !d.hasNoTimeColumn {
		at--
		if at > 0 && isRowOfUnits(rows[at].cells) {
			at--
		}
	}
	if at < 0 || len(rows[at].cells) != fields || isComment(rows[at]) || !slices.ContainsFunc(rows[at].cells, isNumericCell) {
		return -1, roleData
	}

	if d.Header == WithHeader {
		return at, roleHeader
	}

	var below []sampleRow
	for _, r := range rows[at+1 : min(len(rows), kindSampleRows)] {
		isRepeat := r.text == rows[at].text && slices.ContainsFunc(r.cells, func(cell string) bool { return !isNumericCell(cell) })
		if trimToFieldCount(&r.cells, fields) && !isCommentRow(r) && !isRowOfUnits(r.cells) && !isRepeat {
			below = append(below, r)
		}
	}
	if len(below) == 0 {
		return -1, roleData
	}

	// A flag whose number is not a position can only mean a name.
	role := d.compareWithRowsBelow(rows[at].cells, below)
	if role != roleData && d.hasFlaggedColumns(rows[at].cells) && !d.hasFlaggedColumns(make([]string, fields)) {
		role = roleHeader
	}
	return at, role
}

// isRowOfUnits reports whether a row has a unit, and no number.
func isRowOfUnits(cells []string) bool {
	return !slices.ContainsFunc(cells, isNumericCell) && !hasTime(cells) &&
		slices.ContainsFunc(cells, func(cell string) bool { return isUnit(strings.Trim(cell, " ()[]")) })
}

// compareWithRowsBelow decides whether a row with numbers is a header. A word in place of a number
// may also be data, as in "timeout,30000", so it decides alone only if it is a usual column name.
func (d *formatDetector) compareWithRowsBelow(cells []string, below []sampleRow) rowRole {
	// Only a number selects a column here. Any other flag gives -1.
	valueColumn, _ := findColumn(make([]string, len(cells)), d.ValueColumn, "")

	var numbers []float64
	var hasName, hasWord, hasOutcome, hasEmptyCorner bool
	allUnlike := true
	for i, cell := range cells {
		cell = normaliseCell(cell)
		column := summariseColumn(below, i, cell)
		number, isNumber := parsePlainNumber(cell)

		switch {
		case isNumber:
			numbers = append(numbers, number)
			allUnlike = allUnlike && column.isUnlike(number, !strings.ContainsAny(cell, ".,"))
		case cell == "" && i == 0:
			hasEmptyCorner = !column.hasCell
		case isMissingValue(cell):
		case column.hasCell:
			return roleData // a name does not occur in its own column
		case strings.HasSuffix(cell, "%"):
			hasName = hasName || column.isNumeric() && !column.hasPercentage
		case classifyCell(cell) != kindText:
		case isUsualColumnName(cell) && column.numbers > 2*column.texts:
			hasName = true // even above a few cells such as "Total"
		case !column.isNumeric():
			hasWord = hasWord || slices.Contains(rowNameHeadings, canonicalName(cell)) || column.texts == 0 && isUsualColumnName(cell)
		case outcomePattern().MatchString(cell):
			hasOutcome = true
		case i == valueColumn:
			hasName = true
		default:
			hasWord = true
		}
	}

	ascend, countUp := len(numbers) > 1, len(numbers) > 0
	for i := 1; i < len(numbers); i++ {
		ascend = ascend && numbers[i] > numbers[i-1]
		countUp = countUp && numbers[i] == numbers[i-1]+1
	}
	// pandas numbers its columns from 0, and leaves its index without a name.
	arePositions := countUp && numbers[0] == 0 && len(numbers) >= len(cells)-1
	areYears := countUp && ascend && 1900 <= numbers[0] && numbers[0] < 2100
	areSeries := ascend && (countUp || !slices.ContainsFunc(numbers, func(n float64) bool { return !isRound(n) }))

	switch {
	case hasName:
		return roleHeader
	case hasOutcome:
		return roleUnclear
	case hasEmptyCorner && arePositions && (ascend || hasIndexColumn(below)):
		return roleHeader
	case areSeries && (hasWord && len(numbers) > 2 || allUnlike && (hasWord || hasEmptyCorner)):
		return roleLikelyHeader
	case allUnlike && (areYears || arePositions && len(numbers) > 2):
		return roleLikelyHeader
	case hasWord, hasEmptyCorner && (areSeries || arePositions), areYears, arePositions && allUnlike:
		return roleUnclear
	}
	return roleData
}

// isRound reports whether a person might choose a number as a parameter: it is small and whole, a
// multiple of ten, a power of two or a usual percentile.
func isRound(n float64) bool {
	fraction, _ := math.Frexp(n)
	return n > 0 && n == math.Trunc(n) && (n < 10 || math.Mod(n, 10) == 0 || fraction == 0.5) ||
		slices.ContainsFunc(usualShares, func(share float64) bool { return isAbout(n, share) || isAbout(n/100, share) })
}

func isAbout(a, b float64) bool { return math.Abs(a-b) < 1e-9 }

func isUsualColumnName(name string) bool {
	plain := canonicalName(name)
	return plain != "" && (isWellKnownColumnName(name) || hasIdentifierName(name) || slices.Contains(countNames, plain) || usualNamePattern().MatchString(plain))
}

// hasIndexColumn reports whether the first column has ascending whole numbers.
func hasIndexColumn(rows []sampleRow) bool {
	previous := int64(-1)
	for _, r := range rows[:min(len(rows), comparedRows)] {
		index, err := strconv.ParseInt(normaliseCell(r.cells[0]), 10, 64)
		if err != nil || index <= previous {
			return false
		}
		previous = index
	}
	return true
}

// parsePlainNumber parses a number without a unit, with a decimal point or comma. It is meant for
// comparisons within a column, and does not resolve 1,234.
func parsePlainNumber(cell string) (float64, bool) {
	text := normaliseNumber(cell, '.', ',')
	if text == "" {
		text = normaliseNumber(cell, ',', '.')
	}
	number, err := strconv.ParseFloat(text, 64)
	return number, err == nil
}

// columnSummary describes the cells below one cell of a possible header.
type columnSummary struct {
	numbers, texts int  // times count as numbers
	hasCell        bool // that cell occurs again
	hasPercentage  bool

	// of the first comparedRows rows
	lowest, highest float64
	hasWholeNumber  bool
}

func summariseColumn(rows []sampleRow, i int, top string) columnSummary {
	c := columnSummary{lowest: math.Inf(1), highest: math.Inf(-1)}
	for n, r := range rows {
		cell := normaliseCell(r.cells[i])
		switch classifyCell(cell) {
		case kindMissing:
		case kindText:
			c.texts++
		default:
			c.numbers++
		}
		c.hasCell = c.hasCell || cell == top
		c.hasPercentage = c.hasPercentage || strings.HasSuffix(cell, "%")

		if number, ok := parsePlainNumber(cell); ok && n < comparedRows {
			c.lowest = min(c.lowest, number)
			c.highest = max(c.highest, number)
			c.hasWholeNumber = c.hasWholeNumber || !strings.ContainsAny(cell, ".,")
		}
	}
	return c
}

func (c *columnSummary) isNumeric() bool { return c.numbers > 0 && c.texts == 0 }

// isUnlike reports whether a number does not belong to the column: it is whole where the others
// have decimals, or lies outside their range by a factor of two.
func (c *columnSummary) isUnlike(number float64, isWhole bool) bool {
	if c.lowest > c.highest {
		return false
	}
	return isWhole && !c.hasWholeNumber || number < c.lowest-math.Abs(c.lowest)/2 || number > c.highest+math.Abs(c.highest)
}

// useNumericHeader takes rows[i] for the header. Without --header that is a guess, so it rejects
// a flag whose number is the name of one column and the position of another.
func (d *formatDetector) useNumericHeader(f *fileFormat, rows []sampleRow, i int, role rowRole) (above, data []sampleRow, err error) {
	if d.Header == WithHeader {
		return d.useHeader(f, rows, i)
	}

	header := rows[i]
	for _, flag := range d.columnsNamedByFlags() {
		byPosition, _ := findColumn(make([]string, len(header.cells)), flag, "") // -1 for a name
		byName, _ := findColumn(header.cells, flag, "")                          // useHeader reports any error
		if byPosition >= 0 && byName != byPosition {
			return nil, nil, ambiguousFormatErrorf("the column %s could be the one with that name in line %d, or the one named %s: "+
				"add --header to select columns by name, or --no-header if that line is data",
				flag, header.lineNumber, quoteTruncated(header.cells[byPosition]))
		}
	}

	// Among rows with times, one without is no data.
	if role == roleLikelyHeader && d.hasNoTimeColumn {
		f.doubtHeader(header)
	}
	return d.useHeader(f, rows, i)
}

func (f *fileFormat) doubtHeader(r sampleRow) {
	f.doubtf("line %d could be a header or data: use --header or --no-header", r.lineNumber)
}

// isRepeatedHeader reports whether a line repeats the header. Without times, nothing else keeps a
// header with a number in the value column from being read as data.
func (l *columnLayout) isRepeatedHeader(cells []string) bool {
	return l.columnNames != nil && slices.Equal(cells, l.columnNames) &&
		slices.ContainsFunc(cells, func(cell string) bool { return !isNumericCell(cell) })
}
