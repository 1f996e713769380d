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

// rowFilter applies --where, and detects files that would mix different quantities, such as latency
// and size, in one metric.
type rowFilter struct {
	conditions []whereCondition
	// columns of the current header, such as "metric", whose cells name the quantity that each row
	// measures
	quantityNameColumns []quantityNameColumn
	// distinct quantity names seen so far in each column such as "metric", keyed by the column's
	// canonical name
	quantityNamesSeenByColumn map[string][]string
	// columns such as "metric" that named several quantities, where that only causes a warning
	columnsWithMixedQuantities []quantityNameColumn
	hasMatchedRow              bool // at least one row met all conditions
}

// whereCondition combines all --where flags for one column.
type whereCondition struct {
	columnNameOrNumber         string // name or number by which a flag selects the column
	columnIndex                int    // column index, or -1 if the current header lacks the column
	wantedValues               []string
	excludedValues             []string
	wasValueSeen               map[string]bool // for each wanted or excluded value, whether any row had it
	exampleCellsNotInCondition []string        // some other values of the column, for use in warnings
}

// quantityNameColumn is a column that names the quantity measured in each row, such as "metric" or
// "_field".
type quantityNameColumn struct {
	columnIndex         int
	name, canonicalName string
	// the load fails if the column names more than one quantity; if false, that only causes a
	// warning
	failsIfMixed bool
	// cells that are URLs or paths are ignored, because they do not name a measured quantity
	mayHoldURLs bool
}

// rejectsMixedQuantities reports whether the load fails if the column names a second quantity.
// first is the column's first cell. The load never fails if first is a number, which may be a row
// counter, or a JSON object, which may hold labels.
func (c *quantityNameColumn) rejectsMixedQuantities(first string) bool {
	return c.failsIfMixed && !isDigits(first) && !strings.HasPrefix(first, "{")
}

// parseWhereCondition splits COLUMN=VALUE or COLUMN!=VALUE.
func parseWhereCondition(text string) (column, value string, negated bool) {
	column, value, _ = strings.Cut(text, "=")
	column, negated = strings.CutSuffix(column, "!")
	return column, value, negated
}

func newRowFilter(f *fileFormat, labels []labelColumn) (*rowFilter, error) {
	s := &rowFilter{quantityNamesSeenByColumn: map[string][]string{}}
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
	s.findQuantityNameColumns(f, labels)
	return s, nil
}

// resolveColumns looks up the filter's columns again after the header has changed.
func (s *rowFilter) resolveColumns(f *fileFormat, labels []labelColumn) {
	for i := range s.conditions {
		// a missing column gets index -1 and is treated as empty
		s.conditions[i].columnIndex, _ = findColumn(f.columnNames, s.conditions[i].columnNameOrNumber, "")
	}
	s.findQuantityNameColumns(f, labels)
}

// quantityColumnLikelihood rates, from a column's name, how likely its cells are to name the
// quantity that each row measures. A column named "metric" is a certain case.
type quantityColumnLikelihood int

const (
	notQuantityColumn quantityColumnLikelihood = iota
	// different cells in the column cause a warning, if the value column has a generic name such as
	// "value"
	possibleQuantityColumn
	// different cells in the column fail the load, if the value column has a generic name such as
	// "value"
	likelyQuantityColumn
	plainNameColumn // a column called "name" names the measured quantity in InfluxDB 1, but holds the URL in k6
	certainQuantityColumn
)

func likelihoodThatColumnNamesQuantity(name string) quantityColumnLikelihood {
	switch canonicalName(name) {
	case "metric", "metrics", "metricname", "field", "measurement":
		return certainQuantityColumn
	case "name":
		if strings.TrimSpace(name) == "__name__" {
			return certainQuantityColumn
		}
		return plainNameColumn
	case "variable", "parameter", "measure", "measurename", "measurementname", "fieldname", "counter", "countername", "indicator", "statistic":
		return likelyQuantityColumn
	case "type", "kind", "key", "item", "sensor", "metrictype", "metricid", "sensortype", "sensorname", "itemname", "tagname", "entityid":
		return possibleQuantityColumn
	}
	return notQuantityColumn
}

// genericValueNamePattern matches value column names, such as "value", that do not identify a
// measurement.
var genericValueNamePattern = regexp.MustCompile(`(?i)\b(value|val|state|reading|wert|messwert)\b`)

func (s *rowFilter) findQuantityNameColumns(f *fileFormat, labels []labelColumn) {
	s.quantityNameColumns = nil
	value := ""
	if f.valueColumn >= 0 && f.columnNames != nil {
		value = f.columnNames[f.valueColumn]
	}
	generic := genericValueNamePattern.MatchString(strings.Join(splitWords(value), " "))
	confidences := make([]quantityColumnLikelihood, len(f.columnNames))
	for i, name := range f.columnNames {
		if !f.isNestedKey[name] {
			confidences[i] = likelihoodThatColumnNamesQuantity(name)
		} else if leaf := lastKeyPathPart(name); strings.TrimSuffix(name, leaf) == strings.TrimSuffix(value, lastKeyPathPart(value)) || leaf == "__name__" {
			confidences[i] = likelihoodThatColumnNamesQuantity(leaf)
		} else if likelihoodThatColumnNamesQuantity(leaf) == certainQuantityColumn {
			confidences[i] = possibleQuantityColumn
		}
	}
	// Different cells in a column called "name" normally fail the load. They do not if the time,
	// node and value columns have exactly the default names or the names in the flags. The user
	// then probably knows the file's columns, and wants all rows.
	o := &f.options
	explicit := slices.Contains(f.columnNames, cmp.Or(o.TimeColumn, timeNames[0])) && slices.Contains(f.columnNames, cmp.Or(o.NodeColumn, nodeNames[0])) &&
		slices.Contains(f.columnNames, cmp.Or(o.ValueColumn, valueNames[0]))
	nameIsStrict := !explicit && !slices.Contains(confidences, certainQuantityColumn)
	for i, r := range confidences {
		if r == notQuantityColumn || r <= likelyQuantityColumn && !generic || i == f.nodeColumn || i == f.valueColumn || f.nodeByColumn != nil && f.nodeByColumn[i] != "" ||
			slices.ContainsFunc(s.conditions, func(c whereCondition) bool { return c.columnIndex == i && c.wantedValues != nil }) ||
			slices.ContainsFunc(labels, func(l labelColumn) bool { return l.columnIndex == i }) {
			continue
		}
		strict := r == certainQuantityColumn || r == likelyQuantityColumn || r == plainNameColumn && nameIsStrict
		s.quantityNameColumns = append(s.quantityNameColumns, quantityNameColumn{columnIndex: i, name: columnNameOrNumber(f.columnNames, i), canonicalName: canonicalName(f.columnNames[i]), failsIfMixed: strict,
			mayHoldURLs: r == plainNameColumn && (!generic || slices.Contains(confidences, certainQuantityColumn))})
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
		} else if !named && len(c.exampleCellsNotInCondition) < maxListedItems && !slices.Contains(c.exampleCellsNotInCondition, cell) {
			c.exampleCellsNotInCondition = append(c.exampleCellsNotInCondition, cell)
		}
	}
	ok := s.matches(cells)
	s.hasMatchedRow = s.hasMatchedRow || ok
	return ok
}

// mixedQuantitiesError reports that the rows of a file measure different quantities, according to a
// column such as "metric".
type mixedQuantitiesError struct{ quantityNameColumn }

func (e *mixedQuantitiesError) Error() string { return "different measurements in " + e.name }

// checkRowMeasuresSameQuantity records the quantity that a row names in a column such as "metric".
// It returns a *mixedQuantitiesError if earlier rows named a different quantity and that must fail
// the load.
func (s *rowFilter) checkRowMeasuresSameQuantity(cells []string) (err error) {
	for _, column := range s.quantityNameColumns {
		cell, seen := strings.TrimSpace(cells[column.columnIndex]), s.quantityNamesSeenByColumn[column.canonicalName]
		if len(seen) == 1 && cell == seen[0] || cell == "" && len(seen) == 0 || len(seen) == maxListedItems && !column.rejectsMixedQuantities(seen[0]) {
			continue
		}
		if !slices.Contains(seen, cell) && len(seen) < maxListedItems {
			if column.mayHoldURLs && (strings.HasPrefix(cell, "/") || strings.Contains(cell, " /") || strings.Contains(cell, "://")) {
				continue
			}
			seen = append(seen, cell)
			s.quantityNamesSeenByColumn[column.canonicalName] = seen
		}
		switch {
		case len(seen) < 2:
		case column.rejectsMixedQuantities(seen[0]):
			err = cmp.Or(err, error(&mixedQuantitiesError{column}))
		case !slices.ContainsFunc(s.columnsWithMixedQuantities, func(m quantityNameColumn) bool { return m.canonicalName == column.canonicalName }):
			s.columnsWithMixedQuantities = append(s.columnsWithMixedQuantities, column)
		}
	}
	return err
}

// adviceToSeparateQuantities returns advice on how to load the quantities that a column names
// separately.
func (s *rowFilter) adviceToSeparateQuantities(column quantityNameColumn) string {
	value := "VALUE"
	for _, seen := range s.quantityNamesSeenByColumn[column.canonicalName][:2] {
		if seen != "" && len(seen) <= maxKeyPathBytes {
			value = seen
		}
	}
	// in the output of the load tester k6, the response time is the most likely choice
	if slices.Contains(s.quantityNamesSeenByColumn[column.canonicalName], "http_req_duration") {
		value = "http_req_duration"
	}
	return fmt.Sprintf("choose one, as with --where %s, or keep them apart with --label-column %s", shell.Quote(column.name+"="+value), shell.Quote(column.name))
}

// mixedQuantitiesMessage returns the message of the error that ends a load because its rows measure
// different quantities.
func (s *rowFilter) mixedQuantitiesMessage(e *mixedQuantitiesError) string {
	return fmt.Sprintf("the column %.80q has %s, which would be mixed in one metric: %s", e.name, quoteList(s.quantityNamesSeenByColumn[e.canonicalName]), s.adviceToSeparateQuantities(e.quantityNameColumn))
}

// mixedQuantityWarnings returns a warning for each column that suggests that the rows measure
// different quantities.
func (s *rowFilter) mixedQuantityWarnings() (warnings []string) {
	for _, column := range s.columnsWithMixedQuantities {
		warnings = append(warnings, fmt.Sprintf("the column %.80q has %s, all ingested into one metric. If these are different measurements, %s",
			column.name, quoteList(s.quantityNamesSeenByColumn[column.canonicalName]), s.adviceToSeparateQuantities(column)))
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
	if values = append(values, c.exampleCellsNotInCondition...); len(values) == 0 {
		return "there are no valid rows"
	}
	if len(values) >= maxListedItems {
		return "the column has, among others, " + quoteList(values[:maxListedItems])
	}
	return "the column has " + quoteList(values)
}
