package datafile

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// cutFieldsLine returns the names in the "#Fields:" line of a W3C log or the "#fields" line
// of Zeek.
func cutFieldsLine(text string) (names []string, ok bool) {
	const prefix = "#fields"
	if len(text) <= len(prefix) || !strings.EqualFold(text[:len(prefix)], prefix) || !strings.Contains(":\t", text[len(prefix):][:1]) ||
		strings.ContainsAny(text, ",;|") {
		return nil, false
	}
	return strings.Fields(text[len(prefix)+1:]), true
}

// headerNames returns the cells of a row as names of columns.
func headerNames(r record) []string {
	if names, ok := cutFieldsLine(r.text); ok {
		return names
	}
	names := slices.Clone(r.cells)
	if strings.HasPrefix(r.text, "#") && len(names) > 0 {
		names[0] = strings.TrimLeft(names[0], "# ") // sadf writes its header as a comment
	}
	return names
}

// sheetError matches the cells that a spreadsheet saves for an error, or for a time that was
// wider than its column.
var sheetError = regexp.MustCompile(`^(#{3,}|#[\p{Lu}¡¿/0_ ]+[!?]|#N/?[AVDB])$`)

// isComment reports whether an invalid row is a comment.
func isComment(r record) bool {
	if !strings.HasPrefix(r.text, "#") {
		return false
	}
	if len(r.cells) == 0 || strings.HasPrefix(r.text, "# ") {
		return true
	}
	first := strings.TrimSpace(r.cells[0])
	return !sheetError.MatchString(first) || len(r.cells) < 2 && strings.Trim(first, "#") == ""
}

// isCommentRow reports whether a row of the sample is a comment and cannot be data.
func isCommentRow(r record) bool {
	return isComment(r) && (strings.HasPrefix(r.text, "# ") || !hasTime(r.cells))
}

func isQuantity(cell string) bool {
	k := kindOf(cell)
	return k.isNumber() || k == aQuantity
}

// findLayout sets the names, the number of fields, the first line of data and the columns
// that names identify. It returns the rows above the header and those below it.
func (d *detector) findLayout(f *form, rows []record) (above, data []record, err error) {
	switch {
	case f.logColumns != nil:
		d.isLog, f.names, f.fields = true, f.logColumns, len(f.logColumns)
		if d.TimeColumn == "" {
			d.TimeColumn = logTime
		}
		f.columns, err = d.named(f.names)
		if zone := slices.Index(f.names, logZone); err == nil && zone == f.time+1 && len(f.timeRest) == 0 {
			f.timeRest = []int{zone}
		}
		return nil, rows, err
	case d.notes != nil && d.notes.fields > 0:
		f.fields = d.notes.fields
		if !slices.ContainsFunc(rows, func(r record) bool { return len(r.cells) > 1 || f.fields == 1 }) {
			return nil, nil, errors.New("no row has the delimiter")
		}
		f.columns, err = d.named(make([]string, f.fields))
		return nil, rows, err
	}
	header, err := d.findHeader(f, rows[:min(len(rows), headerWithin)])
	first := d.firstDataRow(rows)
	// A short row that lacks the columns of the flags is a title.
	if header >= 0 && (err == nil || first < 0 || len(headerNames(rows[header])) >= len(rows[first].cells)) {
		f.setHeader(rows[header])
		return rows[:header], rows[header+1:], err
	}
	if first >= 0 {
		// Between spaces, a title may have as many words as the rows have cells.
		if header = headerAbove(rows, first); header >= 0 && (f.delimiter != ' ' || d.namesColumns() || strings.ContainsAny(rows[header].text, "([_")) {
			d.foreignHeader = true
			f.setHeader(rows[header])
			f.columns, err = d.named(f.names)
			return rows[:header], rows[header+1:], err
		}
		f.fields, f.first = len(rows[first].cells), rows[first].line
		f.columns, err = d.named(make([]string, f.fields))
		return rows[:first], rows[first:], err
	}
	if len(rows) == 0 {
		return nil, nil, noTimeColumn(nil)
	}
	if d.timeless {
		return nil, nil, fmt.Errorf("no numbers below %s", list(rows[0].cells))
	}
	if _, err := d.named(rows[0].cells); err != nil && d.namesColumns() {
		return nil, nil, err
	}
	return nil, nil, noTimeColumn(rows[0].cells)
}

func (f *form) setHeader(r record) {
	f.names, f.headerText = headerNames(r), r.text
	f.fields, f.first = len(f.names), r.line+1
}

// isData reports whether a row has a time. If --time-column is a number, any number in that
// column is one. Such a row must have the usual number of fields, so that a title is not data.
func (d *detector) isData(cells []string, usualFields int) bool {
	if d.timeless {
		return len(cells) >= usualFields && slices.ContainsFunc(cells, isQuantity)
	}
	if d.TimeColumn != "" && len(cells) >= usualFields {
		if i, _, err := findTime(make([]string, len(cells)), nil, d.TimeColumn); err == nil && isQuantity(cells[i]) {
			return true
		}
	}
	return hasTime(cells)
}

func (d *detector) firstDataRow(rows []record) int {
	usual := fieldsOf(rows)
	return slices.IndexFunc(rows, func(r record) bool { return d.isData(r.cells, usual) && !isCommentRow(r) })
}

// findHeader returns the row that names the columns: a "#Fields:" line, the first row that
// names all of them, or else the first that names the time or the node and stands above data.
// It returns -1 if there is none. The error is that of the flags for the returned row.
func (d *detector) findHeader(f *form, rows []record) (best int, err error) {
	best, usual := -1, fieldsOf(rows)
	for i, r := range rows {
		names := headerNames(r)
		c, namedErr := d.named(names)
		complete := namedErr == nil && d.isComplete(c)
		if _, declared := cutFieldsLine(r.text); declared {
			if d.notes == nil && !startsWithData(rows[i+1:], len(names)) {
				continue // an ordinary comment
			}
			f.columns = c
			return i, namedErr
		}
		if d.isData(names, usual) && !d.namesTime(c, names) {
			if complete && best < 0 {
				return -1, nil // columns are named by number
			}
			if i > 0 && areMeasurements(rows[i-1], r) && d.canRead(best, err, rows, i) {
				return best, nil // any further header is a later one
			}
			continue
		}
		if complete && !d.hasNumberedValue(c, names) {
			f.columns = c
			return i, nil
		}
		if complete || hasTime(names) || len(names) < 2 {
			continue
		}
		c, ok := d.partialHeader(c, namedErr, names, rows[i+1:], usual)
		if ok && (best < 0 || err != nil && len(names) > len(rows[best].cells)) {
			best, f.columns, err = i, c, namedErr
		}
	}
	return best, err
}

// isComplete reports whether no column is left to be found by content.
func (d *detector) isComplete(c columns) bool {
	if c.time < 0 && !d.timeless {
		return false
	}
	return c.value >= 0 && (c.node >= 0 || d.Node != "") || d.notes != nil && d.Wide
}

// namesTime reports whether a row has a name in the column of the time, and not a time.
func (d *detector) namesTime(c columns, cells []string) bool {
	if c.time < 0 || !kindOf(cells[c.time]).isText() {
		return false
	}
	return !isDigits(d.TimeColumn) || !strings.ContainsAny(cells[c.time], "0123456789")
}

// hasNumberedValue reports whether a row is data with an invalid time: --value-column is a
// number, and the row has a value there.
func (d *detector) hasNumberedValue(c columns, cells []string) bool {
	return isDigits(d.ValueColumn) && c.value >= 0 && isQuantity(cells[c.value]) && !slices.Contains(timeNames, plainName(cells[max(c.time, 0)]))
}

// partialHeader reports whether a row that names only some columns may be the header of the
// rows below it. One that fails the flags may be, so that its error is reported.
func (d *detector) partialHeader(c columns, namedErr error, names []string, below []record, usualFields int) (columns, bool) {
	if len(below) > 0 && len(below[0].cells) < len(names) {
		return c, false
	}
	if namedErr != nil {
		return c, c.time >= 0 || !slices.ContainsFunc(names, isQuantity)
	}
	if c.time < 0 && len(below) > 0 && !d.timeless && (names[0] == "" || len(names) > 2) && isSeries(below[0].cells, len(names)) {
		c.time = 0 // whatever it is called; pandas has no name for its index
	}
	isData := func(r record) bool { return d.isData(r.cells, usualFields) }
	return c, c.time >= 0 || c.node >= 0 && slices.ContainsFunc(below[:min(len(below), 2)], isData)
}

func areMeasurements(a, b record) bool {
	return len(a.cells) == len(b.cells) && isMeasurement(a) && isMeasurement(b)
}

// startsWithData reports whether the first row that is no comment has a time and so many fields.
func startsWithData(rows []record, fields int) bool {
	i := slices.IndexFunc(rows, func(r record) bool { return !isComment(r) })
	return i >= 0 && len(rows[i].cells) == fields && hasTime(rows[i].cells)
}

// isMeasurement reports whether a row has a time and a number.
func isMeasurement(r record) bool {
	at := slices.IndexFunc(r.cells, func(cell string) bool { return kindOf(cell).isTime() })
	if at < 0 || isComment(r) {
		return false
	}
	after := r.cells[at+1:]
	if len(after) > 0 && kindOf(r.cells[at]+" "+after[0]) == aDate {
		after = after[1:] // the clock
	}
	return slices.ContainsFunc(r.cells[:at], isQuantity) || slices.ContainsFunc(after, isQuantity)
}

// canRead reports whether row i can be read by the best header so far, or without any.
func (d *detector) canRead(best int, bestErr error, rows []record, i int) bool {
	if best >= 0 {
		return bestErr == nil && len(headerNames(rows[best])) == len(rows[i].cells)
	}
	_, err := d.named(make([]string, len(rows[i].cells)))
	return err == nil && len(rows[i].cells) >= fieldsOf(rows)
}

// headerAbove returns the row of names directly above the first row of data, or above a row
// of units there. It returns -1 if there is none.
func headerAbove(rows []record, first int) int {
	fields := len(rows[first].cells)
	for i := first - 1; i >= max(first-2, 0); i-- {
		names := rows[i].cells
		if len(names) != fields || slices.ContainsFunc(names, isQuantity) || strings.HasPrefix(rows[i].text, "# ") {
			break
		}
		named := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
			return strings.TrimSpace(name) == "" || isUnit(strings.Trim(name, " ()[]")) && i == first-1 && first > 1
		})
		if len(named) == fields || len(named) > 1 && len(named) == fields-1 {
			return i
		}
	}
	return -1
}

// aboveLaterHeader cuts rows at the first header that differs from names, because the rows
// below it say nothing about these columns.
func aboveLaterHeader(rows []record, names []string) []record {
	for i, r := range rows[:min(len(rows), kindRows)] {
		if i > 0 && !hasTime(r.cells) && !slices.ContainsFunc(r.cells, isQuantity) && !slices.Equal(r.cells, names) &&
			slices.ContainsFunc(r.cells, func(name string) bool { return slices.Contains(timeNames, plainName(name)) }) {
			return rows[:i]
		}
	}
	return rows
}

// isSeries reports whether a row has a time and then only numbers or gaps.
func isSeries(cells []string, fields int) bool {
	return fit(&cells, fields) && hasTime(cells[:1]) && !slices.ContainsFunc(cells[1:], func(c string) bool { return kindOf(c) > aStamp })
}

// isUnitsRow reports whether the row below the header has neither a time nor a value.
func (l *layout) isUnitsRow(cells []string) bool {
	if l.time < 0 {
		return slices.ContainsFunc(l.valueColumns(), func(i int) bool { return isUnit(strings.Trim(cells[i], " ()[]")) })
	}
	if slices.ContainsFunc(cells, func(cell string) bool { return l.sameName(l.time, cell) }) &&
		slices.ContainsFunc(cells, func(cell string) bool { return !l.sameName(l.time, cell) && unitBelow(cell).unknown != "" }) {
		return false // another header
	}
	if l.node >= 0 && plainCell(cells[l.node]) != "" && len(plainCell(cells[l.value])) > 1 && isGap(plainCell(cells[l.value])) {
		return false // a row whose value is n/a
	}
	if strings.ContainsAny(cells[l.time], "0123456789") && !isZone(strings.Trim(cells[l.time], " ()[]")) {
		return false
	}
	return !slices.ContainsFunc(l.valueColumns(), func(i int) bool { return strings.ContainsAny(cells[i], "0123456789") })
}

func (l *layout) setUnitsRow(text string, cells []string) {
	l.headerText, l.unitsRow = l.headerText+"\n"+text, slices.Clone(cells)
}

// looksLikeData reports whether a row above the data has a value, and is therefore no title.
// Above a header it must have a time too.
func (l *layout) looksLikeData(cells []string) bool {
	return slices.ContainsFunc(l.valueColumns(), func(i int) bool { return isQuantity(cells[i]) }) &&
		(l.names == nil || l.time >= 0 && kindOf(cells[l.time]).isTime())
}
