package datafile

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/internal/intake"
)

// layout describes the rows below one header.
type layout struct {
	columns
	unit       int      // the column with the unit of each value, or -1
	names      []string // nil without a header
	fields     int
	headerText string
	unitsRow   []string // the row of units below the header, or nil

	conversions []conversion // for each column, from its unit to the target unit
	hasUnit     bool         // the header or --unit states the unit of the values
	awaitsUnits bool         // conversions is unset until the row of units is read
}

// form says how a file is read.
type form struct {
	dialect
	layout
	options Options
	notes   *notes // of a file of rejected rows, or nil

	first     int             // the line where the data begins
	misplaced []int           // lines above first that look like data
	nested    map[string]bool // for each key of JSON lines, whether it is nested
	sketches  bool            // "dmt export" wrote it

	times       timeReader
	numbers     numberReader
	strictUnits bool // the column of units has known ones, so an unknown one rejects its row

	warnings []string
}

func (d *detector) newForm(dia dialect) form {
	return form{dialect: dia, layout: layout{columns: noColumns, unit: -1}, options: d.Options, notes: d.notes}
}

// bindRows returns the state that one reading keeps across rows.
func (f *form) bindRows() (*selection, *labeller, error) {
	l, err := newLabeller(f)
	if err != nil {
		return nil, nil, err
	}
	s, err := newSelection(f, l.columns)
	return s, l, err
}

func (f *form) warnf(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); len(f.warnings) < maxListed && !slices.Contains(f.warnings, text) {
		f.warnings = append(slices.Clip(f.warnings), text)
	}
}

var delimiters = map[string]byte{"comma": ',', "semicolon": ';', "tab": '\t', "pipe": '|', "space": ' '}

// delimiter returns the delimiter that is asked for, or 0.
func (o *Options) delimiter() (byte, error) {
	if d := delimiters[o.Delimiter]; d != 0 || o.Delimiter == "" {
		return d, nil
	}
	if o.Delimiter == `\t` {
		return '\t', nil
	}
	if c := o.Delimiter[0]; len(o.Delimiter) == 1 && c != '"' && c != '\r' && c != '\n' && c < utf8.RuneSelf && !isDigit(c) {
		return c, nil
	}
	return 0, fmt.Errorf("--delimiter: %q is none of comma, semicolon, tab, pipe, space or one character", o.Delimiter)
}

func delimiterName(d byte) string {
	for name, c := range delimiters {
		if c == d {
			return name
		}
	}
	return fmt.Sprintf("%q", d)
}

// fitRow is fit for a row of this form. Below a header with spaces, it first joins the date and
// the clock of the time, which the header counts as one field.
func (f *form) fitRow(cells *[]string) bool {
	if extra := len(*cells) - f.fields; extra > 0 && f.delimiter == ' ' && f.headerText != "" && f.time >= 0 && len(f.timeRest) == 0 {
		text := strings.Join((*cells)[f.time:f.time+extra+1], " ")
		if _, err := parseDate(text); err == nil {
			*cells = slices.Concat((*cells)[:f.time], []string{text}, (*cells)[f.time+extra+1:])
		}
	}
	return fit(cells, f.fields)
}

// numberText returns the number in a column, with the unit that the column of units has for it.
func (l *layout) numberText(cells []string, i int) string {
	text := plainCell(cells[i])
	if i == l.value && l.unit >= 0 && text != "" && isDigit(text[len(text)-1]) {
		if unit := plainCell(cells[l.unit]); isUnit(unit) {
			return text + " " + unit
		}
	}
	return text
}

// quoteName returns the name of column i in quotes, or its number.
func (l *layout) quoteName(i int) string {
	if l.names == nil || l.names[i] == strconv.Itoa(i+1) {
		return strconv.Itoa(i + 1)
	}
	return strconv.Quote(intake.Shorten(strings.TrimSpace(l.names[i]), 80))
}

// describe names column i in a message.
func (l *layout) describe(i int) string { return "the column " + l.quoteName(i) }

// Form says in one line how the file is read. It is complete once all rows were read.
func (r *Reader) Form() string {
	f := r.form
	f.layout = r.first.layout
	var b strings.Builder
	switch {
	case f.sketches:
		return "sketches, as dmt export writes them"
	case f.logColumns != nil:
		b.WriteString("access log; ")
	case f.delimiter == 0:
		b.WriteString("JSON lines; ")
	default:
		b.WriteString(delimiterName(f.delimiter) + "-separated; ")
	}
	b.WriteString(f.describeTime() + ", " + f.describeValues())
	for _, c := range r.selection.conditions {
		if c.wanted != nil {
			fmt.Fprintf(&b, " where %q is %s", c.ref, strings.Join(c.wanted, " or "))
		}
		if c.excluded != nil {
			fmt.Fprintf(&b, " where %q is not %s", c.ref, strings.Join(c.excluded, " or "))
		}
	}
	for _, g := range r.selection.guards {
		if seen := r.selection.measured[g.key]; g.strict && !g.hasURLs && len(seen) == 1 {
			fmt.Fprintf(&b, " where %q is %s", intake.Shorten(g.name, 80), intake.Shorten(seen[0], 80))
		}
	}
	if unit := cmp.Or(f.numbers.unit, strings.TrimSuffix(f.options.Unit, noUnit)); unit != "" {
		b.WriteString(" in " + unit)
	}
	if c, _ := convert(f.numbers.unit, f.numbers.target); c != (conversion{}) || slices.ContainsFunc(f.conversions, func(c conversion) bool { return c != conversion{} }) {
		b.WriteString(" counted in " + f.numbers.target)
	}
	if f.numbers.decimal == "comma" {
		b.WriteString(" with decimal commas")
	}
	for i, c := range r.labeller.columns {
		b.WriteString([]string{", labels ", " and "}[min(i, 1)] + c.label)
	}
	return b.String()
}

func (f *form) describeTime() string {
	if f.time < 0 {
		return "time of --at for all rows"
	}
	text := "time " + f.quoteName(f.time)
	for _, i := range f.timeRest {
		text += " and " + f.quoteName(i)
	}
	if unit := f.times.offsetUnit.symbol; unit != "" {
		return text + " (" + unit + " after --at)"
	}
	if f.times.seen == nil {
		return text
	}
	for i, format := range f.times.seen {
		text += []string{" (", " and "}[min(i, 1)] + timeFormats[format]
	}
	if f.times.unzoned {
		text += ", " + strings.Replace(f.times.loc.String(), "Local", "local", 1) + " time"
	}
	return text + ")"
}

func (f *form) describeValues() string {
	switch {
	case f.node >= 0:
		return fmt.Sprintf("node %s, value %s", f.quoteName(f.node), f.quoteName(f.value))
	case f.nodes == nil:
		return fmt.Sprintf("node %s for all rows, value %s", f.options.Node, f.quoteName(f.value))
	}
	var nodes, without []string
	for i, node := range f.nodes {
		if node != "" {
			nodes = append(nodes, intake.Shorten(node, 80))
		} else if !f.isTime(i) && f.names[i] != "" {
			without = append(without, f.names[i])
		}
	}
	text := fmt.Sprintf("%d nodes with a column each: %s", len(nodes), strings.Join(nodes[:min(len(nodes), 3)], ", "))
	if len(nodes) > 3 {
		text += ", ..."
	}
	if without != nil {
		text += ", without " + list(without)
	}
	return text
}
