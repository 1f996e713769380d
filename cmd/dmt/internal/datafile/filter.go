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

// rowFilter applies --where, and detects files that would mix different measurements in one metric.
type rowFilter struct {
	conditions         []whereCondition
	measurementColumns []measurementColumn // columns of the current header that name each row's measurement
	// distinct values seen in each measurement column, keyed by its canonical name
	measurementsByColumn map[string][]string
	// measurement columns that had several values, but cause only a warning
	columnsWithMixedMeasurements []measurementColumn
	hasMatchedRow                bool // at least one row met all conditions
}

// whereCondition combines all --where flags for one column.
type whereCondition struct {
	columnNameOrNumber string // name or number by which a flag selects the column
	columnIndex        int    // column index, or -1 if the current header lacks the column
	wantedValues       []string
	excludedValues     []string
	wasValueSeen       map[string]bool // for each wanted or excluded value, whether any row had it
	otherSeenValues    []string        // some other values of the column, for use in warnings
}

// measurementColumn is a column that names the quantity measured in each row, such as "metric" or
// "_field".
type measurementColumn struct {
	columnIndex         int
	name, canonicalName string
	failsIfMixed        bool // a second distinct value fails the load; if false, it causes a warning
	mayHoldURLs         bool // the column may hold URLs and paths, which do not count as measurement names
}

// rejectsMixedMeasurements reports whether a second distinct value in the column is an error, given
// the column's first value. It returns false if the first value is a number, which may be a row
// counter, or a JSON object, which may hold labels.
func (c *measurementColumn) rejectsMixedMeasurements(first string) bool {
	return c.failsIfMixed && !isDigits(first) && !strings.HasPrefix(first, "{")
}

// parseWhereCondition splits COLUMN=VALUE or COLUMN!=VALUE.
func parseWhereCondition(text string) (column, value string, negated bool) {
	column, value, _ = strings.Cut(text, "=")
	column, negated = strings.CutSuffix(column, "!")
	return column, value, negated
}

func newRowFilter(f *fileFormat, labels []labelColumn) (*rowFilter, error) {
	s := &rowFilter{measurementsByColumn: map[string][]string{}}
	header := headerOrEmptyNames(f.columnNames, f.fieldCount)
	for _, text := range f.options.Where {
		name, value, negated := parseWhereCondition(text)
		if negated && slices.Contains(header, name+"!") {
			name, negated = name+"!", false
		}
		column, err := findColumn(header, name, "--where")
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(s.conditions, func(c whereCondition) bool { return c.columnIndex == column })
		if i < 0 {
			i = len(s.conditions)
			s.conditions = append(s.conditions, whereCondition{columnNameOrNumber: columnNameOrNumber(header, column), columnIndex: column, wasValueSeen: map[string]bool{}})
		}
		c := &s.conditions[i]
		if c.wasValueSeen[value] = false; negated {
			c.excludedValues = append(c.excludedValues, value)
		} else {
			c.wantedValues = append(c.wantedValues, value)
		}
	}
	s.findMeasurementColumns(f, labels)
	return s, nil
}

// resolveColumns looks up the filter's columns again after the header has changed.
func (s *rowFilter) resolveColumns(f *fileFormat, labels []labelColumn) {
	for i := range s.conditions {
		// a missing column gets index -1 and is treated as empty
		s.conditions[i].columnIndex, _ = findColumn(f.columnNames, s.conditions[i].columnNameOrNumber, "")
	}
	s.findMeasurementColumns(f, labels)
}

// measurementConfidence is how strongly a column name suggests that the column names each row's
// measurement.
type measurementConfidence int

const (
	notMeasurement      measurementConfidence = iota
	possibleMeasurement                       // mixed values cause a warning if the value column has a generic name such as "value"
	likelyMeasurement                         // mixed values fail the load if the value column has a generic name
	plainNameColumn                           // the column "name" holds the measurement in InfluxDB 1, but the URL in k6
	certainMeasurement
)

func measurementConfidenceOf(name string) measurementConfidence {
	switch canonicalName(name) {
	case "metric", "metrics", "metricname", "field", "measurement":
		return certainMeasurement
	case "name":
		if strings.TrimSpace(name) == "__name__" {
			return certainMeasurement
		}
		return plainNameColumn
	case "variable", "parameter", "measure", "measurename", "measurementname", "fieldname", "counter", "countername", "indicator", "statistic":
		return likelyMeasurement
	case "type", "kind", "key", "item", "sensor", "metrictype", "metricid", "sensortype", "sensorname", "itemname", "tagname", "entityid":
		return possibleMeasurement
	}
	return notMeasurement
}

// genericValueNamePattern matches value column names, such as "value", that do not identify a
// measurement.
var genericValueNamePattern = regexp.MustCompile(`(?i)\b(value|val|state|reading|wert|messwert)\b`)

func (s *rowFilter) findMeasurementColumns(f *fileFormat, labels []labelColumn) {
	s.measurementColumns = nil
	value := ""
	if f.valueColumn >= 0 && f.columnNames != nil {
		value = f.columnNames[f.valueColumn]
	}
	generic := genericValueNamePattern.MatchString(strings.Join(splitWords(value), " "))
	confidences := make([]measurementConfidence, len(f.columnNames))
	for i, name := range f.columnNames {
		if !f.isNestedKey[name] {
			confidences[i] = measurementConfidenceOf(name)
		} else if leaf := lastKeyPathPart(name); strings.TrimSuffix(name, leaf) == strings.TrimSuffix(value, lastKeyPathPart(value)) || leaf == "__name__" {
			confidences[i] = measurementConfidenceOf(leaf)
		} else if measurementConfidenceOf(leaf) == certainMeasurement {
			confidences[i] = possibleMeasurement
		}
	}
	// If the time, node and value columns all have exactly the names that the flags or the defaults
	// give, assume that the user has seen the column "name" and wants all rows.
	o := &f.options
	explicit := slices.Contains(f.columnNames, cmp.Or(o.TimeColumn, timeNames[0])) && slices.Contains(f.columnNames, cmp.Or(o.NodeColumn, nodeNames[0])) &&
		slices.Contains(f.columnNames, cmp.Or(o.ValueColumn, valueNames[0]))
	nameIsStrict := !explicit && !slices.Contains(confidences, certainMeasurement)
	for i, r := range confidences {
		if r == notMeasurement || r <= likelyMeasurement && !generic || i == f.nodeColumn || i == f.valueColumn || f.nodeByColumn != nil && f.nodeByColumn[i] != "" ||
			slices.ContainsFunc(s.conditions, func(c whereCondition) bool { return c.columnIndex == i && c.wantedValues != nil }) ||
			slices.ContainsFunc(labels, func(l labelColumn) bool { return l.columnIndex == i }) {
			continue
		}
		strict := r == certainMeasurement || r == likelyMeasurement || r == plainNameColumn && nameIsStrict
		s.measurementColumns = append(s.measurementColumns, measurementColumn{columnIndex: i, name: columnNameOrNumber(f.columnNames, i), canonicalName: canonicalName(f.columnNames[i]), failsIfMixed: strict,
			mayHoldURLs: r == plainNameColumn && (!generic || slices.Contains(confidences, certainMeasurement))})
	}
}

// errFiltered reports that --where excludes a row.
var errFiltered = errors.New("row is excluded by --where")

func (c *whereCondition) cellInRow(cells []string) string {
	if c.columnIndex < 0 {
		return ""
	}
	return strings.TrimSpace(cells[c.columnIndex])
}

// matches reports whether a row meets all --where conditions, without recording the row's values.
func (s *rowFilter) matches(cells []string) bool {
	for i := range s.conditions {
		c := &s.conditions[i]
		if cell := c.cellInRow(cells); slices.Contains(c.excludedValues, cell) || c.wantedValues != nil && !slices.Contains(c.wantedValues, cell) {
			return false
		}
	}
	return true
}

// matchAndRecord reports whether a data row meets all --where conditions, and records the row's
// values for later warnings.
func (s *rowFilter) matchAndRecord(cells []string) bool {
	for i := range s.conditions {
		c := &s.conditions[i]
		cell := c.cellInRow(cells)
		if occurs, named := c.wasValueSeen[cell]; named && !occurs {
			c.wasValueSeen[cell] = true
		} else if !named && len(c.otherSeenValues) < maxListedItems && !slices.Contains(c.otherSeenValues, cell) {
			c.otherSeenValues = append(c.otherSeenValues, cell)
		}
	}
	ok := s.matches(cells)
	s.hasMatchedRow = s.hasMatchedRow || ok
	return ok
}

// mixedMeasurementsError reports that a row names a different measurement from the rows before it.
type mixedMeasurementsError struct{ measurementColumn }

func (e *mixedMeasurementsError) Error() string { return "different measurements in " + e.name }

// checkMeasurement records the measurement that a row names. It returns a *mixedMeasurementsError
// if earlier rows named a different measurement.
func (s *rowFilter) checkMeasurement(cells []string) (err error) {
	for _, column := range s.measurementColumns {
		cell, seen := strings.TrimSpace(cells[column.columnIndex]), s.measurementsByColumn[column.canonicalName]
		if len(seen) == 1 && cell == seen[0] || cell == "" && len(seen) == 0 || len(seen) == maxListedItems && !column.rejectsMixedMeasurements(seen[0]) {
			continue
		}
		if !slices.Contains(seen, cell) && len(seen) < maxListedItems {
			if column.mayHoldURLs && (strings.HasPrefix(cell, "/") || strings.Contains(cell, " /") || strings.Contains(cell, "://")) {
				continue
			}
			seen = append(seen, cell)
			s.measurementsByColumn[column.canonicalName] = seen
		}
		switch {
		case len(seen) < 2:
		case column.rejectsMixedMeasurements(seen[0]):
			err = cmp.Or(err, error(&mixedMeasurementsError{column}))
		case !slices.ContainsFunc(s.columnsWithMixedMeasurements, func(m measurementColumn) bool { return m.canonicalName == column.canonicalName }):
			s.columnsWithMixedMeasurements = append(s.columnsWithMixedMeasurements, column)
		}
	}
	return err
}

// adviceToSeparateMeasurements returns advice on how to load the measurements in a column
// separately.
func (s *rowFilter) adviceToSeparateMeasurements(column measurementColumn) string {
	value := "VALUE"
	for _, seen := range s.measurementsByColumn[column.canonicalName][:2] {
		if seen != "" && len(seen) <= maxKeyPathBytes {
			value = seen
		}
	}
	if slices.Contains(s.measurementsByColumn[column.canonicalName], "http_req_duration") { // suggest k6's response time if the file has it
		value = "http_req_duration"
	}
	return fmt.Sprintf("choose one, as with --where %s, or keep them apart with --label-column %s", shell.Quote(column.name+"="+value), shell.Quote(column.name))
}

// mixedMeasurementsMessage returns the message of the error that ends a load of mixed measurements.
func (s *rowFilter) mixedMeasurementsMessage(e *mixedMeasurementsError) string {
	return fmt.Sprintf("the column %.80q has %s, which would be mixed in one metric: %s", e.name, quoteList(s.measurementsByColumn[e.canonicalName]), s.adviceToSeparateMeasurements(e.measurementColumn))
}

// mixedMeasurementWarnings returns a warning for each column that may name different measurements.
func (s *rowFilter) mixedMeasurementWarnings() (warnings []string) {
	for _, column := range s.columnsWithMixedMeasurements {
		warnings = append(warnings, fmt.Sprintf("the column %.80q has %s, all ingested into one metric. If these are different measurements, %s",
			column.name, quoteList(s.measurementsByColumn[column.canonicalName]), s.adviceToSeparateMeasurements(column)))
	}
	return warnings
}

// unmatchedConditionWarnings returns a warning for each --where value that no row had.
func (s *rowFilter) unmatchedConditionWarnings() (warnings []string) {
	for _, c := range s.conditions {
		for _, value := range c.wantedValues {
			if !c.wasValueSeen[value] {
				warnings = append(warnings, fmt.Sprintf("--where %s matches no row; %s", shell.Quote(c.columnNameOrNumber+"="+value), c.describeSeenValues()))
			}
		}
		for _, value := range c.excludedValues {
			if !c.wasValueSeen[value] {
				warnings = append(warnings, fmt.Sprintf("--where %s excludes no row; %s", shell.Quote(c.columnNameOrNumber+"!="+value), c.describeSeenValues()))
			}
		}
	}
	if warnings == nil && len(s.conditions) > 0 && !s.hasMatchedRow {
		return []string{"no row meets all conditions of --where together"}
	}
	return warnings
}

// describeSeenValues lists values that occur in the column, for use in a warning.
func (c *whereCondition) describeSeenValues() string {
	values := slices.DeleteFunc(slices.Concat(c.wantedValues, c.excludedValues), func(v string) bool { return !c.wasValueSeen[v] })
	if values = append(values, c.otherSeenValues...); len(values) == 0 {
		return "there are no valid rows"
	}
	if len(values) >= maxListedItems {
		return "the column has, among others, " + quoteList(values[:maxListedItems])
	}
	return "the column has " + quoteList(values)
}
