package datafile

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// topSize is how much of the sample tells delimiter and columns, unless its lines are
// long. All of it tells what times and numbers mean, which only a rare row may show.
const topSize = 64 << 10

// headerWithin is how many rows may stand above the header.
const headerWithin = 100

// maxColumns bounds the memory and time that detection takes for each row.
const maxColumns = 100_000

// record is one row of a sample.
type record struct {
	line  int
	text  string
	cells []string
}

// detector holds the options and the findings of one attempt to detect the form of a file.
type detector struct {
	Options
	fileName string
	notes    *notes // of a file of rejected rows, or nil

	timeless      bool // the file has no times; all rows are at Options.At
	isLog         bool // the file is an access log
	foreignHeader bool // the header has no usual name for the time or the node

	nested      map[string]bool // for each key of JSON lines, whether it is nested
	tooManyKeys bool            // nested lacks some keys
}

// detect returns the form of a file that begins with the sample, or is it.
func detect(o Options, name string, sample []byte, whole bool) (form, error) {
	n, sample, err := cutNotes(sample)
	if err != nil {
		return form{}, err
	}
	timeless := o.TimeColumn == noColumn && !o.At.IsZero()
	if timeless {
		o.TimeColumn = ""
	}
	d := detector{Options: o, fileName: name, notes: n, timeless: timeless}
	if n != nil && n.flags != nil {
		d.timeless = n.timeless && o.TimeColumn == ""
		if d.Options, err = n.apply(o, true); err != nil {
			return form{}, err
		}
		if f, err := d.detectLikeSource(sample, whole); err == nil || n.delimiter == 0 || n.logColumns != nil {
			return f, err
		}
		if d.Options, err = n.apply(o, false); err != nil {
			return form{}, err
		}
	}
	f, err := d.detect(sample, whole)
	if errors.Is(err, errNoTimeColumn) && !d.At.IsZero() && d.TimeColumn == "" {
		d.timeless = true
		return d.detect(sample, whole)
	}
	return f, err
}

// detectLikeSource reads a file of rejected rows in the dialect of its source.
func (d detector) detectLikeSource(sample []byte, whole bool) (form, error) {
	if d.notes.delimiter == 0 {
		return d.detectJSON(sample, whole, 0)
	}
	dia := dialect{delimiter: d.notes.delimiter, quotes: d.Quotes, logColumns: d.notes.logColumns}
	if asked, _ := d.delimiter(); asked != 0 { // Check has validated it
		dia.delimiter = asked
	}
	rows := readSample(sample, whole, dia)
	f, _, err := d.detectTable(rows, dia)
	if err != nil {
		return f, err
	}
	return f, f.learn(rows)
}

func (d detector) detect(sample []byte, whole bool) (form, error) {
	start := bytes.TrimLeft(sample, " \t\r\n")
	if len(start) == 0 {
		return form{}, errors.New("empty: no header")
	}
	asked, err := d.delimiter()
	if err != nil {
		return form{}, err
	}
	if first := firstObject(sample); asked == 0 && (first > 0 || start[0] == '{') {
		return d.detectJSON(sample, whole, first)
	}
	if asked == 0 && start[0] == '[' && (bytes.HasPrefix(bytes.TrimLeft(start[1:], " \t\r\n"), []byte("{"))) {
		return form{}, errors.New(withFile("a JSON array: run jq -c '.[]' FILE | dmt load - with the same flags", d.fileName))
	}
	top := sample
	for size := topSize; size < len(sample); size *= 2 {
		if bytes.Count(sample[:size], []byte("\n")) > headerWithin {
			top = sample[:size]
			break
		}
	}
	f, err := d.detectDialect(top, whole && len(top) == len(sample), asked)
	if err != nil {
		return f, err
	}
	return f, f.learn(readSample(sample, whole, f.dialect))
}

// detectDialect tries the dialects of a table. One is right if the columns are found with it.
// If none is, the one that gives the most columns has the best error.
func (d detector) detectDialect(top []byte, whole bool, asked byte) (form, error) {
	if asked == 0 || asked == ' ' {
		if columns := detectLogColumns(top); columns != nil {
			dia := dialect{delimiter: ' ', logColumns: columns}
			f, _, err := d.detectTable(readSample(top, whole, dia), dia)
			return f, err
		}
	}
	candidates := []byte{',', ';', '\t', '|', ' '}
	if asked != 0 {
		candidates = []byte{asked}
	} else if hint, ok := hintedDelimiter(top); ok {
		candidates = []byte{hint}
	}
	var found []form
	var failed error
	most := -1
	for _, delimiter := range candidates {
		// Text in other tables has spaces too.
		fallback := delimiter == ' ' && len(candidates) > 1
		if fallback && most > 1 {
			break
		}
		dia := dialect{delimiter: delimiter, quotes: d.Quotes}
		rows := readSample(top, whole, dia)
		if fallback && !d.timeless && d.TimeColumn == "" && !slices.ContainsFunc(rows, func(r record) bool { return hasTime(r.cells) }) {
			if len(rows) > 0 && kindOf(rows[0].text) == aNumber {
				failed = fmt.Errorf("%w: state the time of all numbers with --at TIME, or count them as of now with dmt add METRIC - --node NODE", errNoTimeColumn)
			}
			break
		}
		f, fields, err := d.detectTable(rows, dia)
		if err == nil {
			found = append(found, f)
		} else if failed == nil || fields > most || fields == most && fields > 1 { // commas could be those of decimals
			failed = err
		}
		most = max(most, fields)
	}
	if len(found) > 0 && len(candidates) > 1 {
		// Any delimiter reads a file as a single column.
		single := found[:1]
		if found = slices.DeleteFunc(slices.Clone(found), func(f form) bool { return f.fields == 1 }); most <= 1 {
			found = single
		}
	}
	switch len(found) {
	case 0:
		return form{}, failed
	case 1:
		return found[0], nil
	}
	return form{}, ambiguousf("fields could be separated by %s or %s: say --delimiter", delimiterName(found[0].delimiter), delimiterName(found[1].delimiter))
}

var fieldsLine = regexp.MustCompile(`(?m)^(#[Ff]ields[:\t].*)\n(?:#.*\n)*([^#\s].*)`)

// hintedDelimiter returns the delimiter that a file states: "sep=;" for Excel, or a
// "#Fields:" line above rows with tabs or spaces.
func hintedDelimiter(top []byte) (byte, bool) {
	line, _, _ := bytes.Cut(bytes.TrimLeft(top, " \t\r\n"), []byte("\n"))
	line = bytes.Trim(line, "\"\r ")
	if len(line) == 5 && bytes.EqualFold(line[:4], []byte("sep=")) {
		return line[4], true
	}
	m := fieldsLine.FindSubmatch(top[:min(len(top), topSize)])
	if m == nil {
		return 0, false
	}
	names, ok := cutFieldsLine(strings.TrimSpace(string(m[1])))
	if ok && bytes.Count(m[2], []byte("\t")) == len(names)-1 {
		return '\t', true
	}
	return ' ', ok && len(bytes.Fields(m[2])) == len(names)
}

// readSample returns the rows of a sample that have any data.
func readSample(sample []byte, whole bool, d dialect) []record {
	var rows []record
	r := newRecords(bytes.NewReader(sample), d)
	for {
		err := r.next()
		if err != nil && !isRefused(err) && !isAmbiguous(err) {
			break
		}
		if err == nil && !isRuler(r.text) {
			rows = append(rows, record{r.line, r.text, slices.Clone(r.cells)})
		}
	}
	if !whole && len(rows) > 1 {
		rows = rows[:len(rows)-1] // cut by the end of the sample
	}
	return rows
}

// detectTable finds the header and the columns. It also returns how many fields the best
// candidate for a header has.
func (d detector) detectTable(rows []record, dia dialect) (f form, fields int, err error) {
	f = d.newForm(dia)
	if slices.ContainsFunc(rows[:min(len(rows), headerWithin)], func(r record) bool { return len(r.cells) > maxColumns }) {
		return f, maxColumns, fmt.Errorf("more than %d columns: split the file, or write a row for each value", maxColumns)
	}
	above, data, err := d.findLayout(&f, rows)
	if err != nil {
		return f, fieldsOf(rows), err
	}
	var full []record
	for _, r := range data {
		if f.fitRow(&r.cells) && !isCommentRow(r) {
			full = append(full, r)
		}
	}
	if f.names == nil && d.notes == nil && 2*len(full) < len(rows) {
		return f, fieldsOf(rows), fmt.Errorf("%w in a header, and most rows have not %d fields as line %d", errNoTimeColumn, f.fields, data[0].line)
	}
	if f.columns, err = d.byContent(f.columns, f.names, aboveLaterHeader(full, f.names)); err != nil {
		return f, f.fields, err
	}
	if d.timeless && d.notes == nil && f.value >= 0 && !slices.ContainsFunc(full, func(r record) bool { return isQuantity(r.cells[f.value]) }) {
		return f, f.fields, fmt.Errorf("%s has no numbers", f.describe(f.value))
	}
	if f.headerText != "" && len(full) > 0 && full[0].line == data[0].line && f.isUnitsRow(full[0].cells) {
		f.first = full[0].line + 1
		f.setUnitsRow(full[0].text, full[0].cells)
	}
	f.checkAbove(above)
	_, _, err = f.bindRows() // a flag may name a column that only another delimiter gives
	return f, f.fields, err
}

// checkAbove finds the rows above the data that are no titles.
func (f *form) checkAbove(above []record) {
	skipped := 0
	for _, r := range above {
		if fit(&r.cells, f.fields) && !isCommentRow(r) && f.looksLikeData(r.cells) {
			f.misplaced = append(f.misplaced, r.line)
		} else if isMeasurement(r) && skipped == 0 {
			skipped = r.line
		}
	}
	if skipped > 0 {
		f.warnf("line %d has a time and a number, but is skipped like all lines above line %d, because it has other columns", skipped, f.first)
	}
}

// isRuler tells whether a row is only there to be seen: empty, bare delimiters, or
// a line of dashes.
func isRuler(s string) bool {
	for i := range len(s) {
		if c := s[i]; isDigit(c) || c|0x20 >= 'a' && c|0x20 <= 'z' || c >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// fieldsOf returns how many fields most of the first rows have at least.
func fieldsOf(rows []record) int {
	var n []int
	for _, r := range rows[:min(len(rows), headerWithin)] {
		n = append(n, len(r.cells))
	}
	slices.Sort(n)
	if len(n) == 0 {
		return 0
	}
	return n[len(n)/2]
}

// fit makes a row as long as the header: empty cells behind it do not count.
func fit(cells *[]string, fields int) bool {
	for len(*cells) > fields && strings.TrimSpace((*cells)[len(*cells)-1]) == "" {
		*cells = (*cells)[:len(*cells)-1]
	}
	return len(*cells) == fields
}
