package datafile

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/shell"
)

// selection applies --where, and keeps different measurements out of one metric.
type selection struct {
	conditions []condition
	guards     []guard             // of the current header
	measured   map[string][]string // the values seen in guarded columns, by plain name
	mixed      []guard             // those that deserve a warning
	matched    bool                // a row met all conditions
}

// condition is all that --where says about one column.
type condition struct {
	ref      string // the column, as a flag names it
	column   int    // -1 below a header that lacks it
	wanted   []string
	excluded []string
	occurs   map[string]bool // for each wanted and excluded value, whether a row had it
	examples []string        // other values that rows had
}

// guard is a column that names the measurement of each row.
type guard struct {
	column    int
	name, key string
	strict    bool // a second value ends the load; otherwise it is a warning
	hasURLs   bool // URLs and paths in it are no measurements
}

// endsLoad reports whether a second value after first is an error. Numbers may just count the
// rows, and a JSON object may hold the labels of one measurement.
func (g *guard) endsLoad(first string) bool {
	return g.strict && !isDigits(first) && !strings.HasPrefix(first, "{")
}

// cutCondition splits COLUMN=VALUE or COLUMN!=VALUE.
func cutCondition(text string) (column, value string, negated bool) {
	column, value, _ = strings.Cut(text, "=")
	column, negated = strings.CutSuffix(column, "!")
	return column, value, negated
}

func newSelection(f *form, labels []labelColumn) (*selection, error) {
	s := &selection{measured: map[string][]string{}}
	header := namesOrBlanks(f.names, f.fields)
	for _, text := range f.options.Where {
		name, value, negated := cutCondition(text)
		if negated && slices.Contains(header, name+"!") {
			name, negated = name+"!", false
		}
		column, err := findColumn(header, name, "--where")
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(s.conditions, func(c condition) bool { return c.column == column })
		if i < 0 {
			i = len(s.conditions)
			s.conditions = append(s.conditions, condition{ref: columnRef(header, column), column: column, occurs: map[string]bool{}})
		}
		c := &s.conditions[i]
		if c.occurs[value] = false; negated {
			c.excluded = append(c.excluded, value)
		} else {
			c.wanted = append(c.wanted, value)
		}
	}
	s.bindGuards(f, labels)
	return s, nil
}

// rebind finds the columns again below another header.
func (s *selection) rebind(f *form, labels []labelColumn) {
	for i := range s.conditions {
		s.conditions[i].column, _ = findColumn(f.names, s.conditions[i].ref, "") // a missing column is empty
	}
	s.bindGuards(f, labels)
}

// rank says how surely the name of a column means "the measurement of this row".
type rank int

const (
	notMeasurement rank = iota
	possibly            // gives a warning, if the column of values is just called "value"
	likely              // ends the load, under the same condition
	justName            // "name" is the measurement for InfluxDB 1, and the URL for k6
	certainly
)

func measurementRank(name string) rank {
	switch plainName(name) {
	case "metric", "metrics", "metricname", "field", "measurement":
		return certainly
	case "name":
		if strings.TrimSpace(name) == "__name__" {
			return certainly
		}
		return justName
	case "variable", "parameter", "measure", "measurename", "measurementname", "fieldname", "counter", "countername", "indicator", "statistic":
		return likely
	case "type", "kind", "key", "item", "sensor", "metrictype", "metricid", "sensortype", "sensorname", "itemname", "tagname", "entityid":
		return possibly
	}
	return notMeasurement
}

// genericValue matches the name of a column of values that names no measurement.
var genericValue = regexp.MustCompile(`(?i)\b(value|val|state|reading|wert|messwert)\b`)

func (s *selection) bindGuards(f *form, labels []labelColumn) {
	s.guards = nil
	value := ""
	if f.value >= 0 && f.names != nil {
		value = f.names[f.value]
	}
	generic := genericValue.MatchString(strings.Join(splitWords(value), " "))
	ranks := make([]rank, len(f.names))
	for i, name := range f.names {
		if !f.nested[name] {
			ranks[i] = measurementRank(name)
		} else if leaf := leafName(name); strings.TrimSuffix(name, leaf) == strings.TrimSuffix(value, leafName(value)) || leaf == "__name__" {
			ranks[i] = measurementRank(leaf)
		} else if measurementRank(leaf) == certainly {
			ranks[i] = possibly
		}
	}
	// A user who names the time, node and value has seen the column "name", and means all rows.
	o := &f.options
	explicit := slices.Contains(f.names, cmp.Or(o.TimeColumn, timeNames[0])) && slices.Contains(f.names, cmp.Or(o.NodeColumn, nodeNames[0])) &&
		slices.Contains(f.names, cmp.Or(o.ValueColumn, valueNames[0]))
	nameIsStrict := !explicit && !slices.Contains(ranks, certainly)
	for i, r := range ranks {
		if r == notMeasurement || r <= likely && !generic || i == f.node || i == f.value || f.nodes != nil && f.nodes[i] != "" ||
			slices.ContainsFunc(s.conditions, func(c condition) bool { return c.column == i && c.wanted != nil }) ||
			slices.ContainsFunc(labels, func(l labelColumn) bool { return l.column == i }) {
			continue
		}
		strict := r == certainly || r == likely || r == justName && nameIsStrict
		s.guards = append(s.guards, guard{column: i, name: columnRef(f.names, i), key: plainName(f.names[i]), strict: strict,
			hasURLs: r == justName && (!generic || slices.Contains(ranks, certainly))})
	}
}

// errFiltered says that --where leaves a row out.
var errFiltered = errors.New("left out by --where")

func (c *condition) cell(cells []string) string {
	if c.column < 0 {
		return ""
	}
	return strings.TrimSpace(cells[c.column])
}

// wouldMatch reports whether a row meets all conditions.
func (s *selection) wouldMatch(cells []string) bool {
	for i := range s.conditions {
		c := &s.conditions[i]
		if cell := c.cell(cells); slices.Contains(c.excluded, cell) || c.wanted != nil && !slices.Contains(c.wanted, cell) {
			return false
		}
	}
	return true
}

// matches is wouldMatch for a row of data, whose values it records for the warnings.
func (s *selection) matches(cells []string) bool {
	for i := range s.conditions {
		c := &s.conditions[i]
		cell := c.cell(cells)
		if occurs, named := c.occurs[cell]; named && !occurs {
			c.occurs[cell] = true
		} else if !named && len(c.examples) < maxListed && !slices.Contains(c.examples, cell) {
			c.examples = append(c.examples, cell)
		}
	}
	ok := s.wouldMatch(cells)
	s.matched = s.matched || ok
	return ok
}

// mixedError says that a row has another measurement than the rows before it.
type mixedError struct{ guard }

func (e *mixedError) Error() string { return "different measurements in " + e.name }

// checkMeasurement records the measurement of a row, and returns a *mixedError if there is
// more than one.
func (s *selection) checkMeasurement(cells []string) (err error) {
	for _, g := range s.guards {
		cell, seen := strings.TrimSpace(cells[g.column]), s.measured[g.key]
		if len(seen) == 1 && cell == seen[0] || cell == "" && len(seen) == 0 || len(seen) == maxListed && !g.endsLoad(seen[0]) {
			continue
		}
		if !slices.Contains(seen, cell) && len(seen) < maxListed {
			if g.hasURLs && (strings.HasPrefix(cell, "/") || strings.Contains(cell, " /") || strings.Contains(cell, "://")) {
				continue
			}
			seen = append(seen, cell)
			s.measured[g.key] = seen
		}
		switch {
		case len(seen) < 2:
		case g.endsLoad(seen[0]):
			err = cmp.Or(err, error(&mixedError{g}))
		case !slices.ContainsFunc(s.mixed, func(m guard) bool { return m.key == g.key }):
			s.mixed = append(s.mixed, g)
		}
	}
	return err
}

// advice says how to load the measurements of a guarded column separately.
func (s *selection) advice(g guard) string {
	value := "VALUE"
	for _, seen := range s.measured[g.key][:2] {
		if seen != "" && len(seen) <= maxKeyPath {
			value = seen
		}
	}
	if slices.Contains(s.measured[g.key], "http_req_duration") { // the response time of k6
		value = "http_req_duration"
	}
	return fmt.Sprintf("choose one, as with --where %s, or keep them apart with --label-column %s", shell.Quote(g.name+"="+value), shell.Quote(g.name))
}

// explain returns the error that ends a load of mixed measurements.
func (s *selection) explain(e *mixedError) string {
	return fmt.Sprintf("the column %.80q has %s, which would be mixed in one metric: %s", e.name, list(s.measured[e.key]), s.advice(e.guard))
}

// mixedWarnings names the columns that may hold different measurements.
func (s *selection) mixedWarnings() (warnings []string) {
	for _, g := range s.mixed {
		warnings = append(warnings, fmt.Sprintf("the column %.80q has %s, all counted in one metric. If these are different measurements, %s",
			g.name, list(s.measured[g.key]), s.advice(g)))
	}
	return warnings
}

// unusedWarnings names the conditions that no row met.
func (s *selection) unusedWarnings() (warnings []string) {
	for _, c := range s.conditions {
		for _, value := range c.wanted {
			if !c.occurs[value] {
				warnings = append(warnings, fmt.Sprintf("--where %s matches no row; %s", shell.Quote(c.ref+"="+value), c.contents()))
			}
		}
		for _, value := range c.excluded {
			if !c.occurs[value] {
				warnings = append(warnings, fmt.Sprintf("--where %s excludes no row; %s", shell.Quote(c.ref+"!="+value), c.contents()))
			}
		}
	}
	if warnings == nil && len(s.conditions) > 0 && !s.matched {
		return []string{"no row meets all conditions of --where together"}
	}
	return warnings
}

// contents lists values that occur in the column.
func (c *condition) contents() string {
	values := slices.DeleteFunc(slices.Concat(c.wanted, c.excluded), func(v string) bool { return !c.occurs[v] })
	if values = append(values, c.examples...); len(values) == 0 {
		return "there are no valid rows"
	}
	if len(values) >= maxListed {
		return "the column has, among others, " + list(values[:maxListed])
	}
	return "the column has " + list(values)
}
