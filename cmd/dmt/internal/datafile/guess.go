package datafile

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/shell"
)

// guesser finds the columns that have no usual name by their content. It accepts a column
// only if no other one competes with it.
type guesser struct {
	*detector
	columns
	header []string // nil if there is none
	rows   []record
	kinds  []kind
	labels []labelColumn
}

// byContent completes the columns that names did not tell. All rows have the same length.
func (d *detector) byContent(c columns, header []string, rows []record) (_ columns, err error) {
	if c.value >= 0 && (c.time >= 0 || d.timeless) && (c.node >= 0 || d.Node != "") && len(rows) == 0 {
		return c, nil
	}
	if len(rows) == 0 {
		return c, fmt.Errorf("no row below the header has its %d fields", len(header))
	}
	g := &guesser{detector: d, columns: c, header: header, rows: rows[:min(len(rows), kindRows)], kinds: kindsOf(rows)}
	if g.labels, err = findLabels(d.LabelColumns, namesOrBlanks(header, len(g.kinds))); err != nil {
		return c, err
	}
	if !d.timeless {
		if err := g.guessTime(); err != nil {
			return c, err
		}
	}
	if header != nil && g.isWide() {
		err = g.setWide(header, g.notNodes())
		return g.columns, err
	}
	if err := g.guessNode(); err != nil {
		return c, err
	}
	err = g.guessValue()
	return g.columns, err
}

func namesOrBlanks(header []string, fields int) []string {
	if header == nil {
		return make([]string, fields)
	}
	return header
}

func (g *guesser) name(i int) string {
	if g.header == nil {
		return strconv.Itoa(i + 1)
	}
	return strings.TrimSpace(g.header[i])
}

// list names columns in a message. One that has only a number comes with its first cell.
func (g *guesser) list(positions []int) string {
	return listWith(positions, func(i int) string {
		if name := g.name(i); name != strconv.Itoa(i+1) {
			return quoteShort(name)
		}
		return fmt.Sprintf("%d (%s)", i+1, quoteShort(g.rows[0].cells[i]))
	})
}

// firstCells returns the header, or else the first row.
func (g *guesser) firstCells() []string {
	if g.header == nil {
		return g.rows[0].cells
	}
	return g.header
}

func (g *guesser) isUsed(i int) bool {
	return g.isTime(i) || i == g.node || i == g.value || slices.ContainsFunc(g.labels, func(l labelColumn) bool { return l.column == i })
}

// unused returns the columns without a role that fit, at the top level or nested in JSON.
func (g *guesser) unused(nested bool, fits func(i int) bool) (positions []int) {
	for i := range g.kinds {
		if !g.isUsed(i) && (g.header != nil && g.nested[g.header[i]]) == nested && fits(i) {
			positions = append(positions, i)
		}
	}
	return positions
}

func (g *guesser) isNumber(i int) bool { return g.kinds[i].isNumber() }

func (g *guesser) guessTime() error {
	if g.time < 0 {
		isTime := func(i int) bool { return g.kinds[i].isTime() }
		times := g.unused(false, isTime)
		if len(times) == 0 {
			times = g.unused(true, isTime)
		}
		if len(times) == 0 && g.header != nil {
			times = g.unused(false, func(i int) bool { return slices.Contains(timeNames, stemName(g.header[i])) })
		}
		switch {
		case len(times) == 0:
			return noTimeColumn(g.firstCells())
		case len(times) > 1:
			return ambiguousf("the columns %s could all be the time: choose one with --time-column", g.list(times))
		case !g.At.IsZero() && g.kinds[times[0]] == aStamp:
			return ambiguousf("%s could be Unix times or other large numbers: leave out --at if they are times, or say --time-column none", g.list(times))
		case g.tooManyKeys:
			return fmt.Errorf("more than %d different keys: name the time with --time-column", maxKeys)
		}
		g.time = times[0]
	}
	if len(g.timeRest) > 0 || g.TimeColumn != "" {
		return nil
	}
	for _, r := range g.rows[:min(len(g.rows), 10)] {
		for _, i := range g.unused(false, func(i int) bool { return strings.Contains(r.cells[i], ":") && kindOf(r.cells[i]).isText() }) {
			if _, err := parseDate(g.timeText(r.cells) + " " + plainCell(r.cells[i])); err == nil {
				return ambiguousf("times could be the dates of %.80q with the clock of %.80q, or those dates alone: say --time-column %s or --time-column %s",
					g.name(g.time), g.name(i), shell.Quote(columnRefs(g.header, g.time, i)), shell.Quote(columnRef(g.header, g.time)))
			}
		}
	}
	return nil
}

// guessNode accepts the only column of text in a file whose header, if any, has no usual name.
func (g *guesser) guessNode() error {
	if g.node >= 0 || g.Node != "" {
		return nil
	}
	texts := g.unused(false, func(i int) bool { return g.kinds[i].isText() })
	numbers := g.unused(false, g.isNumber)
	if g.foreignHeader && g.value >= 0 && g.ValueColumn == "" {
		numbers = append(numbers, g.value)
	}
	if (g.header == nil || g.foreignHeader) && len(texts) == 1 && len(numbers) == 1 && g.NodeColumn == "" {
		g.node = texts[0]
		return nil
	}
	wide := ""
	if g.header != nil && g.nested == nil && !g.isLog && g.value < 0 && len(g.namedValues(false)) == 0 {
		if len(numbers) > 1 {
			return ambiguousf("the columns %s could be measurements of one node (--node NAME --value-column COLUMN) or nodes (--wide)", g.list(numbers))
		}
		wide = ", or say with --wide that each column is a node"
	}
	return fmt.Errorf("no column for the node in %s: state the node of all rows with --node NAME, or name the column with --node-column%s", list(g.firstCells()), wide)
}

// namedValues returns the columns with a usual name in another spelling, such as durationMs.
func (g *guesser) namedValues(nested bool) []int {
	return g.unused(nested, func(i int) bool {
		name := g.name(i)
		if nested {
			name = leafName(name)
		}
		stem := stemName(name)
		return (g.isNumber(i) || g.kinds[i] == aQuantity) && !g.isSecondTime(i) && (slices.Contains(valueNames, stem) || slices.Contains(otherValueNames, stem))
	})
}

func (g *guesser) guessValue() error {
	if g.value >= 0 {
		return g.checkUsualName()
	}
	if g.tooManyKeys {
		return fmt.Errorf("more than %d different keys: name the value with --value-column", maxKeys)
	}
	numbers, named := g.unused(false, g.isNumber), g.namedValues(false)
	if len(named) == 0 && !slices.ContainsFunc(numbers, func(i int) bool { return !g.isIdentifier(i) }) {
		// Beside "level", res.duration is the value, but battery.value need not be.
		named = slices.DeleteFunc(g.namedValues(true), func(i int) bool { return len(numbers) > 0 && stemName(leafName(g.name(i))) == valueNames[0] })
	}
	if len(named) == 1 && !slices.ContainsFunc(numbers, func(i int) bool { return i != named[0] && g.matchesMetric(i) }) {
		g.value = named[0]
		return nil
	}
	if len(numbers) == 0 {
		numbers = g.unused(false, func(i int) bool { return g.kinds[i] == aQuantity })
	}
	if len(numbers) == 1 {
		g.value = numbers[0]
		return g.checkGuess()
	}
	numbers = append(numbers, g.unused(true, g.isNumber)...)
	if len(numbers) == 0 {
		return fmt.Errorf("no column for the value in %s: name it with --value-column", list(g.firstCells()))
	}
	return ambiguousf("the value could be in %s: choose the column with --value-column", g.list(append(numbers, g.rivals()...)))
}

// checkUsualName returns an error if the value was found by a name such as "elapsed", although
// the metric is no duration and has the name of another column.
func (g *guesser) checkUsualName() error {
	if g.ValueColumn != "" || plainName(g.name(g.value)) == valueNames[0] || lookupUnit(unitInName(g.metricName()).known).dimension == duration ||
		slices.ContainsFunc(splitWords(g.metricName()), func(word string) bool { return isValueName(word) || isDurationWord(word) }) {
		return nil
	}
	if others := g.unused(false, func(i int) bool { return g.isNumber(i) && g.matchesMetric(i) && !g.isIdentifier(i) }); len(others) > 0 {
		return ambiguousf("the value could be in %s: choose the column with --value-column", g.list(append(others, g.value)))
	}
	return nil
}

// checkGuess returns an error if the only column of numbers is unlikely to be the measurement.
func (g *guesser) checkGuess() error {
	have := lookupUnit(unitInName(g.name(g.value)).known).dimension
	want := lookupUnit(unitInName(g.metricName()).known).dimension
	rivals, doubt := g.rivals(), ""
	switch {
	case g.matchesMetric(g.value) && (want != duration || !g.isIdentifier(g.value)):
		return nil
	case have != size && g.isSecondTime(g.value):
		doubt = "looks like another time"
	case have == size && want == duration, have == duration && want == size:
		doubt = "does not have the unit of the metric"
	case have != noDimension, isValueName(g.name(g.value)) && (len(g.name(g.value)) > 1 || want != duration): // "v" is also a version
		return nil
	case g.isIdentifier(g.value):
		doubt = "looks like an ID or a code"
	case len(rivals) > 0 && want == duration, slices.ContainsFunc(rivals, func(i int) bool { return g.matchesMetric(i) || isValueName(leafName(g.name(i))) }):
		doubt = "may not be the measurement"
	default:
		return nil
	}
	advice := "name the right column with --value-column"
	if len(rivals) > 0 {
		advice = "say --value-column " + shell.Quote(columnRef(g.header, rivals[0]))
	}
	return ambiguousf("%.80q is the only column of numbers, but %s: %s, or confirm it with --value-column %s",
		g.name(g.value), doubt, advice, shell.Quote(columnRef(g.header, g.value)))
}

// isValueName reports whether a name is one that logs and databases give to a measured value.
func isValueName(name string) bool {
	stem := stemName(name)
	return slices.Contains(valueNames, stem) || slices.Contains([]string{"v", "val", "runtime", "took", "dur", "dauer", "wait", "exectime", "executiontime", "querytime", "totaltime"}, stem)
}

// rivals returns the columns that may be the measurement although they are not plain numbers
// at the top level.
func (g *guesser) rivals() []int {
	saysValue := func(name string) bool {
		return unitInName(name).known != "" || slices.Contains(valueNames, stemName(name))
	}
	return append(
		g.unused(false, func(i int) bool {
			return g.kinds[i] == aQuantity && !hasIdentifierName(g.name(i)) ||
				!g.isNumber(i) && g.kinds[i] != aDate && lookupUnit(unitInName(g.name(i)).known).dimension == duration && len(splitWords(g.name(i))) > 1
		}),
		g.unused(true, func(i int) bool { return g.kinds[i] != aText && g.kinds[i] != aDate && saysValue(leafName(g.name(i))) })...)
}

// matchesMetric reports whether the name of the metric has all words of the name of column i.
func (g *guesser) matchesMetric(i int) bool {
	metric, words := splitWords(strings.ToLower(g.metricName())), splitWords(g.name(i))
	return len(words) > 0 && !slices.ContainsFunc(words, func(word string) bool { return !slices.Contains(metric, strings.ToLower(word)) })
}

var (
	// identifierWords end the names of columns whose integers are not measured.
	identifierWords = strings.Fields("id pid spid ppid tid uid gid status code errno port seq severity version")
	// identifierName matches further names in the form of plainName. The empty name is an index.
	identifierName = regexp.MustCompile(`^((log)?level|lvl|priority|(status|exit|return|response|error)code|rc|sequence|index|idx|no|nr|(line|row|seq)(no|num|number)?|` +
		`thread|worker|table|shard|partition|year|month|attempt|iteration|vu|(user|thread|request|process|trace|session|job|query|conn)id|unnamed\d+|)$`)
)

func hasIdentifierName(name string) bool {
	words := splitWords(name)
	return identifierName.MatchString(plainName(name)) || slices.Contains(identifierWords, strings.ToLower(words[len(words)-1]))
}

func (g *guesser) isIdentifier(i int) bool {
	return hasIdentifierName(g.name(i)) && !slices.ContainsFunc(g.rows, func(r record) bool {
		n, ok := parseDecimal(plainCell(r.cells[i]))
		return ok && n.fraction
	})
}

// isSecondTime reports whether column i has Unix times within a year of those of their rows.
func (g *guesser) isSecondTime(i int) bool {
	if g.kinds[i] != aStamp || g.time < 0 {
		return false
	}
	const year = 366 * 86400
	times, near := timeReader{format: g.TimeFormat, loc: time.UTC}, 0
	for _, r := range g.rows {
		at, err := times.read(g.timeText(r.cells))
		n, ok := parseDecimal(plainCell(r.cells[i]))
		if other := n.seconds(perSecond[unixUnit(n.whole)]); err == nil && ok {
			if other < at-year || other > at+year {
				return false
			}
			near++
		}
	}
	return near > 0
}
