package datafile

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// These are the well-known names of the time, node and value columns. The first name of each list
// is the default. If a header has several matching columns, the column with exactly the default
// name wins. Otherwise such a header is ambiguous. All names are in the form that canonicalName
// returns.
var (
	timeNames  = []string{"timestamp", "time", "date", "datetime", "ts", "t", "epoch", "unixtime", "unix", "when", "at"}
	nodeNames  = []string{"node", "nodename", "nodeid", "host", "hostname", "instance", "server", "servername", "machine", "computer", "series"}
	valueNames = []string{"value", "latency", "elapsed", "duration", "responsetime", "rtt"}

	// fallbackValueNames are tried only if no column matches valueNames.
	fallbackValueNames = []string{"metricvalue", "requesttime", "timetaken", "rt"}
)

func isWellKnownColumnName(name string) bool {
	plain := canonicalName(name)
	return slices.Contains(timeNames, plain) || slices.Contains(nodeNames, plain) || slices.Contains(valueNames, plain)
}

// isUnitOrQuantityNameColumn reports whether a column with this name describes each row's value, as
// the columns "unit" and "metric" do.
func isUnitOrQuantityNameColumn(name string) bool {
	return quantityLikelihoodOf(name) != notQuantityColumn || strings.TrimSuffix(canonicalName(name), "s") == "unit"
}

// noColumn is the value of --node-column or --time-column for a file that has no such column. The
// node then comes from --node, or the time from --at.
const noColumn = "none"

// columnIndexes holds the positions of the time, node, value and count in a row. A missing column
// has the index -1.
type columnIndexes struct {
	timeColumn, nodeColumn, valueColumn int
	countColumn                         int
	extraTimeColumns                    []int // columns with further parts of the time: time of day, AM or PM, zone
	// if the file has one column per node, the node of each column, or "" for the other columns
	nodeByColumn []string
	// if the file has one column per node, Row.NodeWithUnit by column
	nodeWithUnitByColumn map[int]string
	// if the file has one column per node, the unit that each column's name states
	unitByColumn []units.Mention
}

var noColumns = columnIndexes{timeColumn: -1, nodeColumn: -1, valueColumn: -1, countColumn: -1}

func (c *columnIndexes) isTimeColumn(i int) bool {
	return i == c.timeColumn || slices.Contains(c.extraTimeColumns, i)
}

// valueColumns returns the indexes of all columns that hold values.
func (c *columnIndexes) valueColumns() (positions []int) {
	if c.nodeByColumn == nil {
		return []int{c.valueColumn}
	}
	for i, node := range c.nodeByColumn {
		if node != "" {
			positions = append(positions, i)
		}
	}
	return positions
}

// joinTimeCells returns the cells of a row's time as one text.
func (c *columnIndexes) joinTimeCells(cells []string) string {
	text := normaliseCell(cells[c.timeColumn])
	for _, i := range c.extraTimeColumns {
		if part := normaliseCell(cells[i]); part != "" {
			text += " " + part
		}
	}
	return text
}

// findColumnsByName finds the time, node, value and count columns by their names. It fails if a flag
// names a column that does not exist.
func (d *formatDetector) findColumnsByName(header []string) (c columnIndexes, err error) {
	c = noColumns
	var countErr error
	c.countColumn, countErr = d.findCountColumn(header)

	candidates := d.unflaggedNames(header)
	for i, name := range header {
		if d.isNestedKey[name] {
			candidates[i] = ""
		}
	}
	find := func(requested, flag string, names []string) (int, error) {
		if requested != "" {
			return findColumn(header, requested, flag)
		}
		return findColumnByWellKnownName(candidates, flag, names)
	}
	if !d.hasNoTimeColumn {
		if c.timeColumn, c.extraTimeColumns, err = findTimeColumns(header, candidates, d.TimeColumn); err != nil {
			return noColumns, err
		}
		// With --at, the time column may hold small offsets, which do not look like times.
		// Recognise it by its name, even if the name includes a unit, as "Time (min)" does.
		if c.timeColumn < 0 && !d.At.IsZero() {
			c.timeColumn = slices.IndexFunc(candidates, func(name string) bool { return slices.Contains(timeNames, nameWithoutUnitOrZone(name)) })
		}
	}
	if d.Wide {
		return c, nil
	}
	if d.NodeColumn != noColumn || slices.Contains(header, noColumn) {
		if c.nodeColumn, err = find(d.NodeColumn, "--node-column", nodeNames); err != nil {
			return c, err
		}
	}
	names := valueNames
	if isJMeterHeader(header) {
		names = []string{"elapsed"} // JMeter's "latency" is only a part of "elapsed"
	}
	c.valueColumn, err = find(d.ValueColumn, "--value-column", names)
	return c, cmp.Or(err, countErr)
}

// unflaggedNames returns the header without the names of the columns to which a flag gives a role. Every guess
// chooses among the rest. --where gives no role.
func (o *Options) unflaggedNames(header []string) []string {
	names := slices.Clone(header)
	for _, i := range o.flaggedColumns(header) {
		names[i] = ""
	}
	return names
}

// flaggedColumns returns the columns to which a flag gives a role. The lookup of each role reports a missing one.
func (o *Options) flaggedColumns(header []string) (columns []int) {
	flags := []string{o.TimeColumn, o.NodeColumn, o.ValueColumn, o.CountColumn}
	if !slices.Contains(header, o.TimeColumn) {
		flags = append(flags[1:], strings.Split(o.TimeColumn, ",")...)
	}
	for _, label := range o.LabelColumns {
		_, column := splitLabelFlag(label)
		flags = append(flags, column)
	}

	for _, flag := range flags {
		if flag == "" {
			continue
		}
		if i, err := findColumn(header, flag, ""); err == nil {
			columns = append(columns, i)
		}
	}
	return columns
}

// hasRole reports whether column i is the time, the node, the value, the count or a label.
func (c *columnIndexes) hasRole(i int, labels []labelColumn) bool {
	return c.isTimeColumn(i) || i == c.nodeColumn || i == c.valueColumn || i == c.countColumn || hasLabelColumn(labels, i)
}

// findTimeColumns returns the indexes of the columns that hold the time. If timeFlag, the value of
// --time-column, is set, it looks up those columns in the header. Otherwise it searches the
// candidates for a well-known name. The candidates are the header's names, with the ineligible ones
// blank.
func findTimeColumns(header, candidates []string, timeFlag string) (first int, rest []int, err error) {
	if timeFlag == "" {
		if first, err = findColumnByWellKnownName(candidates, "--time-column", timeNames); err == nil {
			if first >= 0 && canonicalName(candidates[first]) == "date" {
				if clock := slices.IndexFunc(candidates, func(name string) bool { return nameWithoutUnitOrZone(name) == "time" && zoneInName(name) != "" }); clock >= 0 {
					// the first column holds only the date, and a column such as "Time (CET)" holds
					// the time of day
					return first, []int{clock}, nil
				}
			}
			return first, nil, nil
		}
		// Separate "Date" and "Time" columns together make up the timestamp.
		date := slices.IndexFunc(candidates, func(name string) bool { return canonicalName(name) == "date" })
		clock := slices.IndexFunc(candidates, func(name string) bool { return canonicalName(name) == "time" })
		if date < 0 || clock < 0 {
			return -1, nil, err
		}
		return date, []int{clock}, nil
	}
	parts := []string{timeFlag}
	if !slices.Contains(header, timeFlag) {
		parts = strings.Split(timeFlag, ",")
	}
	for _, part := range parts {
		i, err := findColumn(header, part, "--time-column")
		if err != nil {
			return -1, nil, err
		}
		rest = append(rest, i)
	}
	return rest[0], rest[1:], nil
}

// isJMeterHeader reports whether header belongs to a JMeter results file.
func isJMeterHeader(header []string) bool {
	for _, name := range []string{"timestamp", "elapsed", "label", "latency"} {
		if !slices.ContainsFunc(header, func(h string) bool { return canonicalName(h) == name }) {
			return false
		}
	}
	return true
}

// findColumnByWellKnownName returns the index of the column whose name is in wellKnownNames, or -1.
func findColumnByWellKnownName(header []string, flag string, wellKnownNames []string) (int, error) {
	if i, err := findUniqueColumn(header, flag, func(name string) bool { return name == wellKnownNames[0] }); i >= 0 || err != nil {
		return i, err
	}
	return findUniqueColumn(header, flag, func(name string) bool { return slices.Contains(wellKnownNames, canonicalName(name)) })
}

// findColumn returns the index of the column that a flag refers to, by name or by 1-based number.
func findColumn(header []string, requested, flag string) (int, error) {
	if i := slices.Index(header, requested); i >= 0 && requested != "" {
		return i, nil
	}
	same := func(name string) bool {
		return requested != "" && strings.EqualFold(strings.TrimSpace(name), strings.TrimSpace(requested))
	}
	if i, err := findUniqueColumn(header, flag, same); i >= 0 || err != nil {
		return i, err
	}
	respelled := func(name string) bool { return requested != "" && flagMatchesName(requested, name) }
	if i, err := findUniqueColumn(header, flag, respelled); i >= 0 || err != nil {
		return i, err
	}
	if n, err := strconv.Atoi(requested); err == nil && 1 <= n && n <= len(header) {
		return n - 1, nil
	}
	if !slices.ContainsFunc(header, func(name string) bool { return name != "" }) {
		return -1, &missingColumnError{flag: flag, name: requested, detail: fmt.Sprintf(": the file has no header, and its columns have the numbers 1 to %d", len(header))}
	}
	// List similar names first, because the list in the error is truncated.
	var similar, others []string
	for _, name := range header {
		if strings.Contains(strings.ToLower(name), strings.ToLower(lastKeyPathPart(requested))) {
			similar = append(similar, name)
		} else {
			others = append(others, name)
		}
	}
	return -1, &missingColumnError{flag: flag, name: requested, detail: " in the header " + quoteList(append(similar, others...))}
}

// missingColumnError reports that a flag's column is not in the row that was taken for the header.
// That row may be the wrong one, or split at the wrong delimiter.
type missingColumnError struct {
	flag, name, detail string

	// The rows have no times. A header is then hard to find, unless detection expects none.
	rowsLackTimes bool
}

func (e *missingColumnError) Error() string {
	return fmt.Sprintf("%s: no column %.80q%s", e.flag, e.name, e.detail)
}

func isMissingColumnError(err error) bool {
	_, ok := errors.AsType[*missingColumnError](err)
	return ok
}

func findUniqueColumn(header []string, flag string, matches func(string) bool) (int, error) {
	first := slices.IndexFunc(header, matches)
	if first < 0 {
		return -1, nil
	}
	if second := slices.IndexFunc(header[first+1:], matches); second >= 0 {
		return -1, ambiguousFormatErrorf("the columns %.80q and %.80q both match: choose one with %s", header[first], header[first+1+second], flag)
	}
	return first, nil
}

// columnNameOrNumber returns the flag value that selects column i: the column's name, or its number
// if the name is missing, too long or not unique.
func columnNameOrNumber(header []string, i int) string {
	if i < len(header) {
		name := strings.TrimSpace(header[i])
		if found, err := findColumn(header, name, ""); err == nil && found == i && len(name) <= maxKeyPathBytes && !strings.ContainsAny(name, ",=") {
			return name
		}
	}

	// A name wins over a position, so a number that is also a name needs another spelling.
	number := strconv.Itoa(i + 1)
	for slices.ContainsFunc(header, func(name string) bool { return strings.TrimSpace(name) == number }) {
		number = "0" + number
	}
	return number
}

// joinColumnNames returns the comma-separated --time-column value that selects several columns.
func joinColumnNames(header []string, positions ...int) string {
	refs := make([]string, len(positions))
	for n, i := range positions {
		refs[n] = columnNameOrNumber(header, i)
	}
	return strings.Join(refs, ",")
}

// errNoTimeColumn reports that a file has no timestamps. If --at is set, detection is retried
// without a time column.
var errNoTimeColumn = errors.New("no column for the time")

func noTimeColumnError(cells []string) error {
	row := "header"
	if slices.ContainsFunc(cells, isNumericCell) {
		row = "first row"
	}
	return fmt.Errorf("%w in the %s %s: name it with --time-column, or state the time of all rows with --at TIME", errNoTimeColumn, row, quoteList(cells))
}
