package datafile

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// The usual names of columns, as plainName writes them. The first one wins where the header
// has it in exactly this spelling; of the others there may be only one.
var (
	timeNames  = []string{"timestamp", "time", "date", "datetime", "ts", "t", "epoch", "unixtime", "unix", "when", "at"}
	nodeNames  = []string{"node", "nodename", "nodeid", "host", "hostname", "instance", "server", "servername", "machine", "computer", "series"}
	valueNames = []string{"value", "latency", "elapsed", "duration", "responsetime", "rtt"}

	// otherValueNames count only if no column has one of valueNames.
	otherValueNames = []string{"metricvalue", "requesttime", "timetaken", "rt"}
)

func isUsualName(name string) bool {
	plain := plainName(name)
	return slices.Contains(timeNames, plain) || slices.Contains(nodeNames, plain) || slices.Contains(valueNames, plain)
}

// qualifiesValue reports whether a column may give the unit or the measurement of each value.
func qualifiesValue(name string) bool {
	return measurementRank(name) != notMeasurement || strings.TrimSuffix(plainName(name), "s") == "unit"
}

// noColumn is the value of --node-column and --time-column that leaves the node to --node, and
// the time to --at.
const noColumn = "none"

// columns are positions in a row; -1 where there is no such column.
type columns struct {
	time, node, value int
	timeRest          []int        // further parts of the time: clock, AM or PM, zone
	nodes             []string     // wide: the node of each column, "" for other columns
	nodeUnits         []statedUnit // wide: the unit in the name of each column
}

var noColumns = columns{time: -1, node: -1, value: -1}

func (c *columns) isTime(i int) bool { return i == c.time || slices.Contains(c.timeRest, i) }

// valueColumns returns the positions of all columns of values.
func (c *columns) valueColumns() (positions []int) {
	if c.nodes == nil {
		return []int{c.value}
	}
	for i, node := range c.nodes {
		if node != "" {
			positions = append(positions, i)
		}
	}
	return positions
}

// timeText returns the time of a row, from one column or several.
func (c *columns) timeText(cells []string) string {
	text := plainCell(cells[c.time])
	for _, i := range c.timeRest {
		if part := plainCell(cells[i]); part != "" {
			text += " " + part
		}
	}
	return text
}

// named finds columns by their names. A column that a flag names must exist.
func (d *detector) named(header []string) (c columns, err error) {
	c = noColumns
	// Nested keys, and a value called "time" in a file without times, are not found by a usual name.
	usual := slices.Clone(header)
	for i, name := range header {
		if d.nested[name] || !d.At.IsZero() && (strings.EqualFold(name, d.ValueColumn) || d.ValueColumn == strconv.Itoa(i+1)) {
			usual[i] = ""
		}
	}
	find := func(asked, flag string, names []string) (int, error) {
		if asked != "" {
			return findColumn(header, asked, flag)
		}
		return findUsual(usual, flag, names)
	}
	if !d.timeless {
		if c.time, c.timeRest, err = findTime(header, usual, d.TimeColumn); err != nil {
			return noColumns, err
		}
		if c.time < 0 && !d.At.IsZero() { // small numbers under "Time (min)" are not found by content
			c.time = slices.IndexFunc(usual, func(name string) bool { return slices.Contains(timeNames, stemName(name)) })
		}
	}
	if d.Wide {
		return c, nil
	}
	if d.NodeColumn != noColumn || slices.Contains(header, noColumn) {
		if c.node, err = find(d.NodeColumn, "--node-column", nodeNames); err != nil {
			return c, err
		}
	}
	names := valueNames
	if isJMeter(header) {
		names = []string{"elapsed"} // of which the latency is a part
	}
	c.value, err = find(d.ValueColumn, "--value-column", names)
	return c, err
}

// findTime finds the columns that --time-column names in header, or else a usual name in usual.
func findTime(header, usual []string, asked string) (first int, rest []int, err error) {
	if asked == "" {
		if first, err = findUsual(usual, "--time-column", timeNames); err == nil {
			if first >= 0 && plainName(usual[first]) == "date" {
				if clock := slices.IndexFunc(usual, func(name string) bool { return stemName(name) == "time" && zoneInName(name) != "" }); clock >= 0 {
					return first, []int{clock}, nil // "Time (CET)"
				}
			}
			return first, nil, nil
		}
		// "Date" and "Time" together are one time.
		date := slices.IndexFunc(usual, func(name string) bool { return plainName(name) == "date" })
		clock := slices.IndexFunc(usual, func(name string) bool { return plainName(name) == "time" })
		if date < 0 || clock < 0 {
			return -1, nil, err
		}
		return date, []int{clock}, nil
	}
	parts := []string{asked}
	if !slices.Contains(header, asked) {
		parts = strings.Split(asked, ",")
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

// isJMeter reports whether JMeter wrote the header.
func isJMeter(header []string) bool {
	for _, name := range []string{"timestamp", "elapsed", "label", "latency"} {
		if !slices.ContainsFunc(header, func(h string) bool { return plainName(h) == name }) {
			return false
		}
	}
	return true
}

// findUsual returns the column with one of the usual names, or -1.
func findUsual(header []string, flag string, usual []string) (int, error) {
	if i, err := onlyOne(header, flag, func(name string) bool { return name == usual[0] }); i >= 0 || err != nil {
		return i, err
	}
	return onlyOne(header, flag, func(name string) bool { return slices.Contains(usual, plainName(name)) })
}

// findColumn returns the column that a flag names, by name or by its number from 1.
func findColumn(header []string, asked, flag string) (int, error) {
	if i := slices.Index(header, asked); i >= 0 && asked != "" {
		return i, nil
	}
	same := func(name string) bool {
		return asked != "" && strings.EqualFold(strings.TrimSpace(name), strings.TrimSpace(asked))
	}
	if i, err := onlyOne(header, flag, same); i >= 0 || err != nil {
		return i, err
	}
	if n, err := strconv.Atoi(asked); err == nil && 1 <= n && n <= len(header) {
		return n - 1, nil
	}
	if !slices.ContainsFunc(header, func(name string) bool { return name != "" }) {
		return -1, fmt.Errorf("%s: no column %.80q: the file has no header, and its columns have the numbers 1 to %d", flag, asked, len(header))
	}
	// The likely candidates come first, as the list is cut.
	var similar, others []string
	for _, name := range header {
		if strings.Contains(strings.ToLower(name), strings.ToLower(leafName(asked))) {
			similar = append(similar, name)
		} else {
			others = append(others, name)
		}
	}
	return -1, fmt.Errorf("%s: no column %.80q in the header %s", flag, asked, list(append(similar, others...)))
}

func onlyOne(header []string, flag string, fits func(string) bool) (int, error) {
	first := slices.IndexFunc(header, fits)
	if first < 0 {
		return -1, nil
	}
	if second := slices.IndexFunc(header[first+1:], fits); second >= 0 {
		return -1, ambiguousf("the columns %.80q and %.80q both fit: choose one with %s", header[first], header[first+1+second], flag)
	}
	return first, nil
}

// columnRef returns the text by which a flag selects column i: its name, or its number if
// the name is missing, long or not unique.
func columnRef(header []string, i int) string {
	if i < len(header) {
		name := strings.TrimSpace(header[i])
		if found, err := findColumn(header, name, ""); err == nil && found == i && len(name) <= maxKeyPath && !strings.ContainsAny(name, ",=") {
			return name
		}
	}
	return strconv.Itoa(i + 1)
}

// columnRefs joins the references to several columns as --time-column takes them.
func columnRefs(header []string, positions ...int) string {
	refs := make([]string, len(positions))
	for n, i := range positions {
		refs[n] = columnRef(header, i)
	}
	return strings.Join(refs, ",")
}

// errNoTimeColumn says that a file has no times. With --at it is read again without them.
var errNoTimeColumn = errors.New("no column for the time")

func noTimeColumn(cells []string) error {
	row := "header"
	if slices.ContainsFunc(cells, isQuantity) {
		row = "first row"
	}
	return fmt.Errorf("%w in the %s %s: name it with --time-column, or state the time of all rows with --at TIME", errNoTimeColumn, row, list(cells))
}
