package datafile

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// columnGuesser identifies the time, node and value columns by their content, when their names are
// not recognised. It picks a column only if no other column is plausible.
type columnGuesser struct {
	*formatDetector
	columnIndexes
	header       []string // column names; nil if the file has no header
	rows         []sampleRow
	columnKinds  []cellKind
	labelColumns []labelColumn
}

// findColumnsByContent fills in the columns that were not found by name. All rows must have the
// same number of cells.
func (d *formatDetector) findColumnsByContent(c columnIndexes, header []string, rows []sampleRow) (_ columnIndexes, err error) {
	if c.valueColumn >= 0 && (c.timeColumn >= 0 || d.hasNoTimeColumn) && (c.nodeColumn >= 0 || d.Node != "") && len(rows) == 0 {
		return c, nil
	}
	if len(rows) == 0 {
		return c, fmt.Errorf("no row has the %d fields that the header has", len(header))
	}
	g := &columnGuesser{formatDetector: d, columnIndexes: c, header: header, rows: rows[:min(len(rows), kindSampleRows)], columnKinds: inferColumnKinds(rows)}
	if g.labelColumns, err = findLabelColumns(d.LabelColumns, headerOrEmptyNames(header, len(g.columnKinds))); err != nil {
		return c, err
	}
	if !d.hasNoTimeColumn {
		if err := g.guessTimeColumn(); err != nil {
			return c, err
		}
	}
	if header != nil && g.hasColumnPerNode() {
		err = g.assignNodesToColumns(header, g.nonNodeColumnMask())
		return g.columnIndexes, err
	}
	if err := g.guessNodeColumn(); err != nil {
		return c, err
	}
	err = g.guessValueColumn()
	return g.columnIndexes, err
}

func headerOrEmptyNames(header []string, fields int) []string {
	if header == nil {
		return make([]string, fields)
	}
	return header
}

func (g *columnGuesser) columnName(i int) string {
	if g.header == nil {
		return strconv.Itoa(i + 1)
	}
	return strings.TrimSpace(g.header[i])
}

// listColumns formats columns for a message. An unnamed column is shown as its number and first
// cell.
func (g *columnGuesser) listColumns(positions []int) string {
	return formatList(positions, func(i int) string {
		if name := g.columnName(i); name != "" && name != strconv.Itoa(i+1) {
			return quoteTruncated(name)
		}
		return fmt.Sprintf("%d (%s)", i+1, quoteTruncated(g.rows[0].cells[i]))
	})
}

// headerOrFirstRow returns the header, or the first row if there is no header.
func (g *columnGuesser) headerOrFirstRow() []string {
	if g.header == nil {
		return g.rows[0].cells
	}
	return g.header
}

func (g *columnGuesser) isColumnAssigned(i int) bool { return g.hasRole(i, g.labelColumns) }

// unassignedColumns returns the unused columns for which the callback returns true. A column is
// unused unless it holds the time, node, value, count or a label. The first argument chooses between
// nested JSON keys (true) and top-level columns (false).
func (g *columnGuesser) unassignedColumns(nested bool, matches func(i int) bool) (positions []int) {
	for i := range g.columnKinds {
		if !g.isColumnAssigned(i) && (g.header != nil && g.isNestedKey[g.header[i]]) == nested && matches(i) {
			positions = append(positions, i)
		}
	}
	return positions
}

func (g *columnGuesser) isNumberColumn(i int) bool { return g.columnKinds[i].isNumber() }

func (g *columnGuesser) guessTimeColumn() error {
	if err := g.findTimeInObject(); err != nil {
		return err
	}
	if err := g.checkGuessedClock(); err != nil {
		return err
	}

	if g.timeColumn < 0 {
		isTime := func(i int) bool { return g.columnKinds[i].isTime() }
		times := g.unassignedColumns(false, isTime)
		if len(times) == 0 {
			times = g.unassignedColumns(true, isTime)
		}
		if len(times) == 0 && g.header != nil {
			times = g.unassignedColumns(false, func(i int) bool { return slices.Contains(timeNames, nameWithoutUnitOrZone(g.header[i])) })
		}
		switch {
		case len(times) == 0:
			return fmt.Errorf("%w%s", noTimeColumnError(g.headerOrFirstRow()), g.describeLabel(timeNames))
		case len(times) > 1:
			return ambiguousFormatErrorf("the columns %s could all be the time: choose one with --time-column%s", g.listColumns(times), g.suggestTimeOfDay(times))
		case !g.At.IsZero() && g.columnKinds[times[0]] == kindUnixTime:
			return ambiguousFormatErrorf("%s could be Unix times or other large numbers: if they are the times of the rows, leave out --at; if not, add --time-column none", g.listColumns(times))
		case g.hasTooManyJSONKeys:
			return fmt.Errorf("file has more than %d different keys: name the time with --time-column", maxJSONKeys)
		}
		g.timeColumn = times[0]
	}
	if len(g.extraTimeColumns) > 0 || g.TimeColumn != "" {
		return nil
	}
	for _, r := range g.rows[:min(len(g.rows), 10)] {
		for _, i := range g.unassignedColumns(false, func(i int) bool { return strings.Contains(r.cells[i], ":") && classifyCell(r.cells[i]).isText() }) {
			if _, err := parseDate(g.joinTimeCells(r.cells) + " " + normaliseCell(r.cells[i])); err == nil {
				return ambiguousFormatErrorf("times could be the dates of %.80q with the time of day in %.80q, or those dates alone: use --time-column %s or --time-column %s",
					g.columnName(g.timeColumn), g.columnName(i), shell.Quote(joinColumnNames(g.header, g.timeColumn, i)), shell.Quote(columnNameOrNumber(g.header, g.timeColumn)))
			}
		}
	}
	return nil
}

// findTimeInObject replaces a time column of JSON objects, such as {"$date": ...}, with the key that holds the time.
func (g *columnGuesser) findTimeInObject() error {
	if g.timeColumn < 0 || g.columnKinds[g.timeColumn] != kindText {
		return nil
	}

	prefix := g.columnName(g.timeColumn) + "."
	keys := g.unassignedColumns(true, func(i int) bool { return strings.HasPrefix(g.header[i], prefix) })
	switch {
	case len(keys) == 0:
	case len(keys) == 1 && g.columnKinds[keys[0]].isTime():
		g.timeColumn = keys[0]
	default:
		return ambiguousFormatErrorf("the time %.80q is an object with the keys %s: choose with --time-column", g.columnName(g.timeColumn), g.listColumns(keys))
	}
	return nil
}

// suggestTimeOfDay returns the end of a message that names a pair for the first of several columns with only dates, or "".
func (g *columnGuesser) suggestTimeOfDay(times []int) string {
	isCandidate := func(i int) bool { return !g.isColumnAssigned(i) && !slices.Contains(times, i) }
	for _, date := range times {
		hasClock := func(r sampleRow) bool {
			return strings.Contains(midnightPattern().ReplaceAllString(normaliseCell(r.cells[date]), ""), ":")
		}
		if g.columnKinds[date] != kindDate || slices.ContainsFunc(g.rows, hasClock) {
			continue
		}
		if clock := findTimeOfDayColumn(g.rows, g.header, date, isCandidate); clock >= 0 {
			return ", or a date with its time of day, as in --time-column " + shell.Quote(joinColumnNames(g.header, date, clock))
		}
	}
	return ""
}

// guessNodeColumn takes the text column as the node, in a file with one text column and one number
// column. It does not guess if the header has a well-known name for the time or the node.
func (g *columnGuesser) guessNodeColumn() error {
	if g.nodeColumn >= 0 || g.Node != "" {
		return nil
	}
	texts := g.unassignedColumns(false, func(i int) bool { return g.columnKinds[i].isText() })
	numbers := g.unassignedColumns(false, g.isNumberColumn)
	if g.headerLacksWellKnownNames && g.valueColumn >= 0 && g.ValueColumn == "" {
		numbers = append(numbers, g.valueColumn)
	}
	if (g.header == nil || g.headerLacksWellKnownNames) && len(texts) == 1 && len(numbers) == 1 && g.NodeColumn == "" {
		g.nodeColumn = texts[0]
		return nil
	}
	wide := ""
	if g.header != nil && g.isNestedKey == nil && !g.isAccessLog && g.valueColumn < 0 && len(g.valueColumnsByName(false)) == 0 {
		if len(numbers) > 1 {
			return ambiguousFormatErrorf("the columns %s could be measurements of one node (--node NAME --value-column COLUMN) or nodes (--wide)", g.listColumns(numbers))
		}
		wide = ", or use --wide if each column is a node"
	}
	return fmt.Errorf("no column for the node in %s: state the node of all rows with --node NAME, or name the column with --node-column%s%s",
		quoteList(g.headerOrFirstRow()), wide, g.describeLabel(nodeNames))
}

// describeLabel returns the end of a message if a label has one of the names that a missing role would go by, or "".
func (g *columnGuesser) describeLabel(names []string) string {
	for _, l := range g.labelColumns {
		if slices.Contains(names, canonicalName(g.columnName(l.columnIndex))) {
			return fmt.Sprintf("; %.80q is left out, because --label-column has it", l.columnNameOrNumber)
		}
	}
	return ""
}

// valueColumnsByName returns the numeric columns whose name is a variant of a usual value name,
// such as durationMs.
func (g *columnGuesser) valueColumnsByName(nested bool) []int {
	return g.unassignedColumns(nested, func(i int) bool {
		name := g.columnName(i)
		if nested {
			name = lastKeyPathPart(name)
		}
		stem := nameWithoutUnitOrZone(name)
		return (g.isNumberColumn(i) || g.columnKinds[i] == kindNumberWithUnit) && !g.isExtraTimestampColumn(i) && (slices.Contains(valueNames, stem) || slices.Contains(fallbackValueNames, stem))
	})
}

func (g *columnGuesser) guessValueColumn() error {
	if g.valueColumn >= 0 {
		return g.checkValueColumnFitsMetric()
	}
	if g.hasTooManyJSONKeys {
		return fmt.Errorf("file has more than %d different keys: name the value with --value-column", maxJSONKeys)
	}
	numbers, named := g.unassignedColumns(false, g.isNumberColumn), g.valueColumnsByName(false)
	if len(named) == 0 && !slices.ContainsFunc(numbers, func(i int) bool { return !g.isIdentifierColumn(i) }) {
		// The top-level columns have no numbers, apart from IDs such as "level", so search the
		// nested JSON keys. If there are such IDs, do not accept a generic key such as
		// battery.value.
		named = slices.DeleteFunc(g.valueColumnsByName(true), func(i int) bool {
			return len(numbers) > 0 && nameWithoutUnitOrZone(lastKeyPathPart(g.columnName(i))) == valueNames[0]
		})
	}
	if len(named) == 1 && !slices.ContainsFunc(numbers, func(i int) bool { return i != named[0] && g.matchesMetricName(i) }) {
		g.valueColumn = named[0]
		return nil
	}
	if len(numbers) == 0 {
		numbers = g.unassignedColumns(false, func(i int) bool { return g.columnKinds[i] == kindNumberWithUnit })
	}
	if len(numbers) == 1 {
		g.valueColumn = numbers[0]
		return g.checkGuessedValue()
	}
	numbers = append(numbers, g.unassignedColumns(true, g.isNumberColumn)...)
	if len(numbers) == 0 {
		return fmt.Errorf("no column for the value in %s: name it with --value-column%s", quoteList(g.headerOrFirstRow()), g.describeLabel(valueNames))
	}
	return ambiguousFormatErrorf("the value could be in %s: choose the column with --value-column", g.listColumns(append(numbers, g.otherValueCandidates()...)))
}

// checkValueColumnFitsMetric returns an error if the metric's name suggests a different value
// column than the recognised one. For example, a file may have the columns "elapsed" and "bytes",
// while the metric is response_bytes.
func (g *columnGuesser) checkValueColumnFitsMetric() error {
	if g.ValueColumn != "" || canonicalName(g.columnName(g.valueColumn)) == valueNames[0] || units.OfWord(unitInName(g.metricName()).Known).Dimension == units.Time ||
		slices.ContainsFunc(units.SplitWords(g.metricName()), func(word string) bool { return isValueName(word) || units.IsDurationWord(word) }) {
		return nil
	}
	if others := g.unassignedColumns(false, func(i int) bool {
		return g.isNumberColumn(i) && g.matchesMetricName(i) && !g.isIdentifierColumn(i)
	}); len(others) > 0 {
		return ambiguousFormatErrorf("the value could be in %s: choose the column with --value-column", g.listColumns(append(others, g.valueColumn)))
	}
	return nil
}

// checkGuessedValue returns an error if the only numeric column is unlikely to hold the values.
func (g *columnGuesser) checkGuessedValue() error {
	have := units.OfWord(unitInName(g.columnName(g.valueColumn)).Known).Dimension
	want := units.OfWord(unitInName(g.metricName()).Known).Dimension
	candidates, objection := g.otherValueCandidates(), ""
	switch {
	case g.matchesMetricName(g.valueColumn) && (want != units.Time || !g.isIdentifierColumn(g.valueColumn)):
		return nil
	case have != units.Size && g.isExtraTimestampColumn(g.valueColumn):
		objection = "looks like another time"
	case have == units.Size && want == units.Time, have == units.Time && want == units.Size:
		objection = "does not have the unit of the metric"
	// The column has a unit, or a name that is typical of values. If the metric is a duration, a
	// one-letter name is not enough: "v" may mean "version".
	case have != units.Unknown, isValueName(g.columnName(g.valueColumn)) && (len(g.columnName(g.valueColumn)) > 1 || want != units.Time):
		return nil
	case g.isIdentifierColumn(g.valueColumn):
		objection = "looks like an ID or a code"
	case len(candidates) > 0 && want == units.Time, slices.ContainsFunc(candidates, func(i int) bool {
		return g.matchesMetricName(i) || isValueName(lastKeyPathPart(g.columnName(i)))
	}):
		objection = "may not be the measurement"
	default:
		return nil
	}
	advice := "name the right column with --value-column"
	if len(candidates) > 0 {
		advice = "use --value-column " + shell.Quote(columnNameOrNumber(g.header, candidates[0]))
	}
	return ambiguousFormatErrorf("%.80q is the only column of numbers, but %s: %s, or confirm it with --value-column %s",
		g.columnName(g.valueColumn), objection, advice, shell.Quote(columnNameOrNumber(g.header, g.valueColumn)))
}

// isValueName reports whether logs and databases commonly use the name for a measured value.
func isValueName(name string) bool {
	stem := nameWithoutUnitOrZone(name)
	return slices.Contains(valueNames, stem) || slices.Contains([]string{"v", "val", "runtime", "took", "dur", "dauer", "wait", "exectime", "executiontime", "querytime", "totaltime"}, stem)
}

// otherValueCandidates returns the less obvious candidates for the value column. These are nested
// JSON keys, and columns that are not plain numbers, such as cells with a unit.
func (g *columnGuesser) otherValueCandidates() []int {
	suggestsValue := func(name string) bool {
		return unitInName(name).Known != "" || slices.Contains(valueNames, nameWithoutUnitOrZone(name))
	}
	return append(
		g.unassignedColumns(false, func(i int) bool {
			return g.columnKinds[i] == kindNumberWithUnit && !hasIdentifierName(g.columnName(i)) ||
				!g.isNumberColumn(i) && g.columnKinds[i] != kindDate && units.OfWord(unitInName(g.columnName(i)).Known).Dimension == units.Time && len(units.SplitWords(g.columnName(i))) > 1
		}),
		g.unassignedColumns(true, func(i int) bool {
			return g.columnKinds[i] != kindText && g.columnKinds[i] != kindDate && suggestsValue(lastKeyPathPart(g.columnName(i)))
		})...)
}

// matchesMetricName reports whether every word in the name of column i also occurs in the metric
// name.
func (g *columnGuesser) matchesMetricName(i int) bool {
	metric, words := units.SplitWords(strings.ToLower(g.metricName())), units.SplitWords(g.columnName(i))
	return len(words) > 0 && !slices.ContainsFunc(words, func(word string) bool { return !slices.Contains(metric, strings.ToLower(word)) })
}

var (
	// identifierWords are final words of column names that mark integer IDs or codes, not
	// measurements.
	identifierWords = strings.Fields("id pid spid ppid tid uid gid status code errno port seq severity version")
	// identifierNamePattern matches the names of ID columns, in lower case and without punctuation.
	// It also matches the empty name, because an unnamed column is usually a row index.
	identifierNamePattern = lazy.Regexp(`^((log)?level|lvl|priority|(status|exit|return|response|error)code|rc|sequence|index|idx|no|nr|(line|row|seq)(no|num|number)?|` +
		`thread|worker|table|shard|partition|year|month|attempt|iteration|vu|(user|thread|request|process|trace|session|job|query|conn)id|unnamed\d+|)$`)
)

func hasIdentifierName(name string) bool {
	words := units.SplitWords(name)
	return identifierNamePattern().MatchString(canonicalName(name)) || slices.Contains(identifierWords, strings.ToLower(words[len(words)-1]))
}

func (g *columnGuesser) isIdentifierColumn(i int) bool {
	return hasIdentifierName(g.columnName(i)) && !slices.ContainsFunc(g.rows, func(r sampleRow) bool {
		n, ok := parseDecimal(normaliseCell(r.cells[i]))
		return ok && n.hasFraction
	})
}

// isExtraTimestampColumn reports whether column i is a second timestamp. Its cells must all be Unix
// times within a year of the row's time.
func (g *columnGuesser) isExtraTimestampColumn(i int) bool {
	if g.columnKinds[i] != kindUnixTime || g.timeColumn < 0 {
		return false
	}
	const year = 366 * 86400
	times, near := timeParser{format: g.TimeFormat, loc: time.UTC}, 0
	for _, r := range g.rows {
		at, err := times.parseTime(g.joinTimeCells(r.cells))
		n, ok := parseDecimal(normaliseCell(r.cells[i]))
		other := n.toSeconds(unitsPerSecond[inferUnixUnit(n.integerPart)])
		if err == nil && ok {
			if other < at-year || other > at+year {
				return false
			}
			near++
		}
	}
	return near > 0
}
