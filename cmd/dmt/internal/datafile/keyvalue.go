package datafile

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// The lines of log/slog, logfmt and ping have fields such as duration=12ms, in any order and among
// other text. They are split like those of an access log, but a cell is found by its key.

// maxTimeFields is the most fields that a time can have, as in "Mon 23 Nov 2026 10:00:00 AM UTC".
const maxTimeFields = 7

var clockPattern = lazy.Regexp(`\d:\d\d`)

// errNoValueKey reports a line without a measurement, such as another message of a log.
var errNoValueKey = errors.New("line lacks the key of the value")

// logField is one field of a line. Its key is empty if it is plain text.
type logField struct{ key, value string }

// appendLogFields appends the fields of a line, and reports whether its quotes and brackets are closed.
func appendLogFields(fields []logField, line string) (_ []logField, isClosed bool) {
	line = strings.ReplaceAll(strings.TrimPrefix(line, "\ufeff"), "\t", " ")
	isClosed = true

	for rest := strings.TrimLeft(line, " "); rest != ""; {
		var text string
		text, rest, isClosed = nextLogField(rest, false)
		field := logField{value: strings.TrimRight(text, ",;")}

		// The ping of Windows writes time<1ms. The sign stays in the value, so that the line is rejected and not skipped.
		if i := strings.IndexAny(field.value, "=<"); i > 0 {
			if key := unquote(field.value[:i]); !strings.ContainsAny(key, `"[`) {
				field = logField{key, strings.TrimPrefix(field.value[i:], "=")}
			}
		}
		fields = append(fields, field)
	}
	return fields, isClosed
}

// unquote removes the quotes around a text, and resolves its escapes if they are those of Go.
func unquote(text string) string {
	inner, isQuoted := trimEnclosing(text, '"', '"')
	if isQuoted {
		if resolved, err := strconv.Unquote(text); err == nil {
			return resolved
		}
	}
	return inner
}

// keyValueCellReader extracts selected cells from lines with key=value.
type keyValueCellReader struct {
	names            []string // of the columns: a key, or the 1-based position of a field
	valueColumn      int
	columnByKey      map[string]int
	columnByPosition map[int]int // by index in fields
	messageColumns   []int       // only compared between rows, so they never make a line invalid

	cutKey   string // a key whose text in single quotes has ended at a space
	cutField int    // its 1-based position

	fields []logField
	cells  []string
}

// newKeyValueCellReader returns a reader that fills only the cells at the wanted indexes.
func newKeyValueCellReader(names []string, wanted []int, valueColumn int) *keyValueCellReader {
	r := &keyValueCellReader{
		names: names, valueColumn: valueColumn, cells: make([]string, len(names)),
		columnByKey: make(map[string]int), columnByPosition: make(map[int]int),
	}
	for _, column := range wanted {
		if position, err := strconv.Atoi(names[column]); err == nil {
			r.columnByPosition[position-1] = column
		} else {
			r.columnByKey[names[column]] = column
		}
	}
	return r
}

// readCells returns the cells of a line, which are valid until the next call. Unless the error is
// errNoValueKey, it returns the readable cells of an invalid line too.
func (r *keyValueCellReader) readCells(line string) (_ []string, err error) {
	var isClosed, hasValue bool
	r.fields, isClosed = appendLogFields(r.fields[:0], line)
	clear(r.cells)

	for i, field := range r.fields {
		column, hasPosition := r.columnByPosition[i]
		if hasPosition {
			r.cells[column] = r.cellAt(i)
			hasValue = hasValue || column == r.valueColumn
		}

		column, ok := r.columnByKey[field.key]
		if !ok {
			continue
		}
		hasValue = hasValue || column == r.valueColumn
		cell := r.cellAt(i)
		if r.cells[column] == "" {
			r.cells[column] = cell
		}

		switch {
		case hasPosition, slices.Contains(r.messageColumns, column):
		case cell != r.cells[column]:
			err = fmt.Errorf("line has the key %.80q twice: remove one, or select the field by its number", field.key)
		case strings.HasPrefix(field.value, "'") && strings.Count(cell, "'") == 1:
			r.cutKey, r.cutField = r.names[column], i+1
		}
	}

	switch {
	case !isClosed && (hasValue || strings.Contains(line, r.names[r.valueColumn]+"=")):
		return r.cells, errors.New(`a quote (") or bracket is not closed`)
	case !hasValue:
		return nil, errNoValueKey
	}
	return r.cells, err
}

// cellAt returns the value of field i, with the following fields that are its unit or the rest of its time.
func (r *keyValueCellReader) cellAt(i int) string {
	parts := append(make([]string, 0, maxTimeFields), unquote(r.fields[i].value))
	for next := i + 1; next < len(r.fields) && len(parts) < maxTimeFields; next++ {
		if _, isColumn := r.columnByPosition[next]; isColumn || r.fields[next].key != "" {
			break
		}
		parts = append(parts, r.fields[next].value)
	}

	if len(parts) > 1 && isUnit(parts[1]) && classifyCell(parts[0]).isNumber() {
		return parts[0] + " " + parts[1]
	}
	if r.fields[i].key != "" && len(parts) == 1 {
		return parts[0]
	}
	if text, ok := joinLeadingTime(parts); ok {
		return text
	}
	return parts[0]
}

// joinLeadingTime returns the longest time with which some fields begin.
func joinLeadingTime(parts []string) (string, bool) {
	if inner, _ := trimEnclosing(strings.TrimSuffix(parts[0], ":"), '[', ']'); inner != parts[0] && classifyCell(inner).isTime() {
		return inner, true
	}

	clock := slices.IndexFunc(parts, clockPattern().MatchString)
	if clock < 0 {
		return "", false
	}

	// parseDate would take a level such as INFO for a zone.
	end := clock + 1
	for end < len(parts) && mayFollowClock(strings.TrimSuffix(parts[end], ":")) {
		end++
	}
	for ; end > clock; end-- {
		text := strings.TrimSuffix(strings.Join(parts[:end], " "), ":")
		if _, err := parseDate(text); err == nil {
			return text, true
		}
	}
	return "", false
}

// mayFollowClock reports whether a word is a zone, a year, AM or PM.
func mayFollowClock(word string) bool {
	return isZone(word) || len(word) == 4 && isDigits(word) || strings.EqualFold(word, "am") || strings.EqualFold(word, "pm")
}
