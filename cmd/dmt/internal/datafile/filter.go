package datafile

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// rowFilter applies --where, and detects files that would mix different quantities, such as latency
// and size, in one metric.
type rowFilter struct {
	conditions []whereCondition
	// columns that name each row's quantity, such as a column called "metric"
	quantityNameColumns []quantityNameColumn
	// keyed by the column's canonical name, so that they outlast a header
	quantityNamesByColumn  map[string]*quantityNames
	hasMatchedRow          bool // at least one row met all conditions
	ignoresDoubtfulColumns bool // only a column that certainly names the quantity fails the load

	// the first column of either sort in which a series has had two quantities, or nil
	certainMix, doubtfulMix *quantityNameColumn
}

// whereCondition combines all --where flags for one column.
type whereCondition struct {
	columnNameOrNumber string // name or number by which a flag selects the column
	columnIndex        int    // column index, or -1 if the current header lacks the column
	wantedValues       []string
	excludedValues     []string
	wasValueSeen       map[string]bool // for each wanted or excluded value, whether any row had it
	// examples of the column's values that no --where flag mentions, for warnings
	otherValuesSeen []string
}

// quantityNameColumn is a column that names the quantity measured in each row, such as "metric" or
// "_field".
type quantityNameColumn struct {
	columnIndex int
	name        string
	// the column's name leaves no doubt that different texts in it are different quantities
	isCertain bool
	// only the words of a cell are compared, because a message may quote numbers and IDs
	isMessage bool
	// cells that are URLs or paths are ignored, because they do not name a measured quantity
	mayHoldURLs bool

	seen *quantityNames
}

// quantityNames holds the cells that one column has had.
type quantityNames struct {
	firstByNode map[string]string // see recordQuantity
	sizeBytes   int               // of firstByNode
	examples    []string          // distinct; once a node is mixed, they begin with its two cells
	mixedLine   int               // first line that gave a node a second quantity, or 0
}

// maxQuantityNamesBytes bounds the memory of a quantityNames, and holds about 100,000 series. All further ones count as
// one series, so a smaller limit would raise more needless doubts, but miss no mix.
const maxQuantityNamesBytes = 16 << 20

// isDoubtful reports whether the column may as well describe a single quantity. So it may if its first cell is a
// number or a JSON object, as that of a row counter or of labels is.
func (c *quantityNameColumn) isDoubtful(firstCell string) bool {
	return !c.isCertain || isDigits(firstCell) || strings.HasPrefix(firstCell, "{")
}

// parseWhereCondition splits COLUMN=VALUE or COLUMN!=VALUE.
func parseWhereCondition(text string) (column, value string, negated bool) {
	column, value, _ = strings.Cut(text, "=")
	column, negated = strings.CutSuffix(column, "!")
	return column, value, negated
}

func newRowFilter(f *fileFormat, labels []labelColumn) (*rowFilter, error) {
	s := &rowFilter{
		quantityNamesByColumn:  map[string]*quantityNames{},
		ignoresDoubtfulColumns: f.options.confirmsOneQuantity || f.ignoresDoubts(),
	}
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
		c.wasValueSeen[value] = false
		if negated {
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

// quantityColumnLikelihood is how likely a column is to name each row's quantity, judging by the
// column's name. For example, a column called "metric" certainly does.
type quantityColumnLikelihood int

const (
	notQuantityColumn quantityColumnLikelihood = iota
	// a column such as "type" or "sensor", which matters only beside values without a name
	possibleQuantityColumn
	// a column such as "variable" or "counter"; likewise, but no flag confirms that it is harmless
	likelyQuantityColumn
	plainNameColumn // a column called "name", which holds the measurement in InfluxDB 1, but the URL in k6
	certainQuantityColumn
)

func quantityLikelihoodOf(name string) quantityColumnLikelihood {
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

func isMessageKey(name string) bool { return name == "msg" || name == "message" }

// genericValueNamePattern matches value column names, such as "value", that do not identify a
// measurement.
var genericValueNamePattern = lazy.Regexp(`(?i)\b(value|val|state|reading|wert|messwert)\b`)

func (s *rowFilter) findQuantityNameColumns(f *fileFormat, labels []labelColumn) {
	s.quantityNameColumns = nil
	value := ""
	if f.valueColumn >= 0 && f.columnNames != nil {
		value = f.columnNames[f.valueColumn]
	}
	// A doubtful column such as "type" matters only if the value column has a generic name such as
	// "value".
	generic := genericValueNamePattern().MatchString(strings.Join(units.SplitWords(value), " "))
	confidences := make([]quantityColumnLikelihood, len(f.columnNames))
	for i, name := range f.columnNames {
		if !f.isNestedKey[name] {
			confidences[i] = quantityLikelihoodOf(name)
		} else if leaf := lastKeyPathPart(name); strings.TrimSuffix(name, leaf) == strings.TrimSuffix(value, lastKeyPathPart(value)) || leaf == "__name__" {
			confidences[i] = quantityLikelihoodOf(leaf)
		} else if quantityLikelihoodOf(leaf) == certainQuantityColumn {
			confidences[i] = possibleQuantityColumn
		}
	}

	// Beside k6's "metric_name", the column "name" is that of the request.
	hasMetricName := slices.ContainsFunc(f.columnNames, func(name string) bool { return canonicalName(name) == "metricname" })
	for i, r := range confidences {
		// The messages of a log may use one key, such as "duration", for different things.
		isMessage := f.delimiter == 0 && isMessageKey(f.columnNames[i])
		isCandidate := isMessage || r > likelyQuantityColumn || r != notQuantityColumn && generic
		if !isCandidate || r == plainNameColumn && hasMetricName || f.hasRole(i, labels) || f.nodeByColumn != nil && f.nodeByColumn[i] != "" ||
			slices.ContainsFunc(s.conditions, func(c whereCondition) bool { return c.columnIndex == i && c.wantedValues != nil }) {
			continue
		}

		key := canonicalName(f.columnNames[i])
		if s.quantityNamesByColumn[key] == nil {
			s.quantityNamesByColumn[key] = &quantityNames{firstByNode: map[string]string{}}
		}
		s.quantityNameColumns = append(s.quantityNameColumns, quantityNameColumn{
			columnIndex: i,
			name:        columnNameOrNumber(f.columnNames, i),
			seen:        s.quantityNamesByColumn[key],
			isCertain:   r == certainQuantityColumn || r == likelyQuantityColumn,
			isMessage:   isMessage,
			mayHoldURLs: isMessage || r == plainNameColumn && (!generic || slices.Contains(confidences, certainQuantityColumn)),
		})
	}
}

// errFiltered reports that a row is left out, by --where or because its count is 0.
var errFiltered = errors.New("row is left out")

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
		} else if !named && len(c.otherValuesSeen) < maxListedItems && !slices.Contains(c.otherValuesSeen, cell) {
			c.otherValuesSeen = append(c.otherValuesSeen, cell)
		}
	}
	ok := s.matches(cells)
	s.hasMatchedRow = s.hasMatchedRow || ok
	return ok
}

// recordQuantity sets certainMix or doubtfulMix if a row measures something else than the first row of its node,
// according to columns such as "metric". A column that certainly names the quantity is compared across all nodes.
func (s *rowFilter) recordQuantity(row *Row, cells []string, valueColumn int) {
	for i := range s.quantityNameColumns {
		column := &s.quantityNameColumns[i]
		seen := column.seen
		cell := strings.TrimSpace(cells[column.columnIndex])

		node := row.Node
		if column.isCertain {
			node = ""
		}

		first, isKnown := seen.firstByNode[node]
		if !isKnown && seen.sizeBytes > maxQuantityNamesBytes {
			node = ""
			first, isKnown = seen.firstByNode[""]
		}
		if cell == first {
			continue
		}

		firstOfFile := cell
		if len(seen.examples) > 0 {
			firstOfFile = seen.examples[0]
		}
		lacksValue := valueColumn >= 0 && isMissingValue(normaliseCell(cells[valueColumn]))
		isURL := strings.HasPrefix(cell, "/") || strings.Contains(cell, " /") || strings.Contains(cell, "://")
		switch {
		case column.isDoubtful(firstOfFile) && (s.ignoresDoubtfulColumns || cell == "" || lacksValue), column.mayHoldURLs && isURL:
			continue
		case column.isMessage && isKnown && haveSameWords(cell, first):
			continue
		case column.isCertain && len(seen.examples) == 1 && isNextNumber(firstOfFile, cell):
			// A column "measurement" may number the rows. Forget the number before.
			clear(seen.firstByNode)
			seen.sizeBytes = 0
			seen.examples[0] = cell
			isKnown = false
		}

		if !isKnown {
			seen.firstByNode[strings.Clone(node)] = strings.Clone(cell) // the cell would keep its whole line in memory
			seen.sizeBytes += 128 + len(node) + len(cell)
		} else if seen.mixedLine == 0 {
			seen.mixedLine = row.Line
			seen.examples = []string{first}
			if column.isDoubtful(first) {
				s.doubtfulMix = cmp.Or(s.doubtfulMix, column)
			} else {
				s.certainMix = cmp.Or(s.certainMix, column)
			}
		}
		if len(seen.examples) < maxListedItems && !slices.Contains(seen.examples, cell) {
			seen.examples = append(seen.examples, cell)
		}
	}
}

// haveSameWords reports whether two messages differ only in words with digits.
func haveSameWords(a, b string) bool {
	hasDigit := func(word string) bool { return strings.ContainsAny(word, "0123456789") }
	wordsA, wordsB := slices.DeleteFunc(strings.Fields(a), hasDigit), slices.DeleteFunc(strings.Fields(b), hasDigit)
	return len(wordsA) > 0 && slices.Equal(wordsA, wordsB)
}

func isNextNumber(previous, next string) bool {
	n, err := strconv.ParseInt(previous, 10, 64)
	return err == nil && next == strconv.FormatInt(n+1, 10)
}

// describeMix names the quantities of a mixed column, and the flags for loading its file.
func (c *quantityNameColumn) describeMix() string {
	value := "VALUE"
	for _, seen := range c.seen.examples[:2] {
		if seen != "" && len(seen) <= maxKeyPathBytes {
			value = seen
		}
	}
	// in the output of the load tester k6, the response time is the most likely choice
	if slices.Contains(c.seen.examples, "http_req_duration") {
		value = "http_req_duration"
	}

	const confirm = "if they are one measurement, add --label-column none"
	advice := fmt.Sprintf("choose one, as with --where %s, or keep them apart with --label-column %s", shell.Quote(c.name+"="+value), shell.Quote(c.name))
	switch {
	case c.isMessage: // mostly the outcomes of one measurement, of which --where would drop some
		advice = confirm + "; otherwise " + advice
	case c.isDoubtful(c.seen.examples[0]):
		advice += "; " + confirm
	}
	return fmt.Sprintf("the column %.80q has %s, which would be mixed in one metric: %s", c.name, quoteList(c.seen.examples), advice)
}

// doubtSpelling raises a doubt if a value of --where occurs only in another case.
func (s *rowFilter) doubtSpelling(f *fileFormat) {
	for _, c := range s.conditions {
		for _, value := range slices.Concat(c.wantedValues, c.excludedValues) {
			i := slices.IndexFunc(c.otherValuesSeen, func(seen string) bool { return strings.EqualFold(seen, value) })
			if i >= 0 && !c.wasValueSeen[value] {
				f.doubtf("the column %.80q has %.40q, but not %.40q: write the value of --where as the file does", c.columnNameOrNumber, c.otherValuesSeen[i], value)
			}
		}
	}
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
	if values = append(values, c.otherValuesSeen...); len(values) == 0 {
		return "there are no valid rows"
	}
	if len(values) >= maxListedItems {
		return "the column has, among others, " + quoteList(values[:maxListedItems])
	}
	return "the column has " + quoteList(values)
}
