package datafile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// A file of rejected rows begins with two notes that say how its source was read:
//
//	#unit=ms
//	#read=decimal=comma&delimiter=59&node-column=Host&time-column=Time&time-format=dmy&value-column=3
//
// A few invalid rows are poor evidence: on their own, rows that were rejected for another unit
// or decimal mark would agree on that one. The second note is a URL query, which has no
// delimiter or quote for a spreadsheet to change. Its keys are the names of flags, and those
// in notes.decode. Older files have only the first note.
const (
	unitNote = "#unit="
	readNote = "#read="
	noUnit   = "none"
)

// notes is the part of the notes that no flag expresses.
type notes struct {
	unit       string
	delimiter  byte
	fields     int      // of a source without a header
	logColumns []string // of an access log
	unitColumn int      // from 1; 0 if there is none
	offsetUnit string
	timeless   bool
	wide       bool
	skipped    []int // of a wide source, the columns that are not nodes
	flags      url.Values
}

// Top returns the lines that belong above rejected rows in a file of their own: the notes,
// and the header if there is one.
func (f *File) Top() string {
	top := unitNote + cmp.Or(f.form.numbers.unit, noUnit) + "\n"
	if !f.form.sketches {
		top += readNote + f.form.encodeNotes() + "\n"
	}
	if f.form.headerText != "" {
		top += f.form.headerText + "\n"
	}
	return top
}

// HasRejectedRows reports whether the file holds rows that an earlier load rejected.
func (f *File) HasRejectedRows() bool { return f.form.notes != nil }

func (f *form) encodeNotes() string {
	o := &f.options
	v := url.Values{"where": o.Where, "label-column": o.LabelColumns, "log": f.logColumns}
	set := func(key, value string) {
		if value != "" {
			v.Set(key, value)
		}
	}
	set("delimiter", strconv.Itoa(int(f.delimiter)))
	set("decimal", f.numbers.decimal)
	set("time-format", f.times.format)
	set("offset-unit", f.times.offsetUnit.symbol)
	set("quotes", o.Quotes)
	set("unit", o.Unit)
	set("node", o.Node)
	if o.Location != nil {
		set("tz", o.Location.String())
	}
	if !o.At.IsZero() {
		set("at", strconv.FormatInt(o.At.Unix(), 10))
	}
	if f.names == nil {
		set("fields", strconv.Itoa(f.fields))
	}
	if f.unit >= 0 && f.delimiter != 0 {
		set("unit-column", strconv.Itoa(f.unit+1))
	}
	if f.time >= 0 {
		set("time-column", columnRefs(f.names, append([]int{f.time}, f.timeRest...)...))
	}
	if f.nodes == nil {
		set("value-column", columnRef(f.names, f.value))
		set("node-column", noColumn)
	}
	if f.node >= 0 {
		set("node-column", columnRef(f.names, f.node))
	}
	for i, node := range f.nodes {
		if node == "" {
			v.Add("skip", strconv.Itoa(i))
		}
	}
	return v.Encode()
}

// cutNotes returns the notes at the top of a sample, or nil, and the sample with empty lines
// in their place.
func cutNotes(sample []byte) (_ *notes, rest []byte, err error) {
	unit, rest, ok := cutNote(sample, unitNote)
	if !ok {
		return nil, sample, nil
	}
	n := &notes{}
	if unit != noUnit {
		n.unit = unit
	}
	second := bytes.TrimLeft(rest, "\r\n")
	query, after, ok := cutNote(second, readNote)
	if !ok {
		return n, rest, nil
	}
	if err := n.decode(query); err != nil {
		return nil, nil, fmt.Errorf("line 2: the note %s is damaged: remove the line, and give the flags of the original load: %.200w", readNote, err)
	}
	return n, slices.Concat(rest[:len(rest)-len(second)], after), nil
}

// cutNote cuts the first line off a text if it has the prefix. A spreadsheet may have put
// delimiters after the note.
func cutNote(text []byte, prefix string) (note string, rest []byte, ok bool) {
	if !bytes.HasPrefix(text, []byte(prefix)) {
		return "", text, false
	}
	end := bytes.IndexAny(text, "\r\n")
	if end < 0 {
		end = len(text)
	}
	return strings.TrimRight(string(text[len(prefix):end]), ",;|\t "), text[end:], true
}

func (n *notes) decode(query string) (err error) {
	if n.flags, err = url.ParseQuery(query); err != nil {
		return err
	}
	number := func(text string, limit int) int {
		i, parseErr := strconv.Atoi(cmp.Or(text, "0"))
		if parseErr != nil || i < 0 || i > limit {
			err = errors.Join(err, fmt.Errorf("%.20q is no number up to %d", text, limit))
		}
		return i
	}
	v := n.flags
	n.delimiter, n.fields = byte(number(v.Get("delimiter"), 127)), number(v.Get("fields"), maxColumns)
	n.logColumns, n.offsetUnit, n.unitColumn = v["log"], v.Get("offset-unit"), number(v.Get("unit-column"), maxColumns)
	n.timeless, n.wide = !v.Has("time-column"), !v.Has("value-column")
	for _, text := range v["skip"] {
		n.skipped = append(n.skipped, number(text, maxColumns))
	}
	return err
}

// apply fills in the options that no flag has set. The time of --at is always that of the
// source, because "now" has moved on. If a spreadsheet has saved the file with another
// delimiter, it may have rewritten numbers and dates too.
func (n *notes) apply(o Options, sameDelimiter bool) (_ Options, err error) {
	v := n.flags
	for key, option := range map[string]*string{"time-column": &o.TimeColumn, "quotes": &o.Quotes, "unit": &o.Unit, "node": &o.Node} {
		*option = cmp.Or(*option, v.Get(key))
	}
	if o.Wide = o.Wide || n.wide && o.ValueColumn == ""; !o.Wide {
		o.NodeColumn, o.ValueColumn = cmp.Or(o.NodeColumn, v.Get("node-column")), cmp.Or(o.ValueColumn, v.Get("value-column"))
	}
	if sameDelimiter {
		o.Decimal, o.TimeFormat = cmp.Or(o.Decimal, v.Get("decimal")), cmp.Or(o.TimeFormat, v.Get("time-format"))
	}
	if o.Where == nil {
		o.Where = v["where"]
	}
	if o.LabelColumns == nil {
		o.LabelColumns = v["label-column"]
	}
	if zone := v.Get("tz"); zone != "" && o.Location == nil {
		if o.Location = time.Local; zone != time.Local.String() {
			o.Location, err = api.LoadZone(zone)
		}
	}
	if v.Has("at") && err == nil {
		var at int64
		at, err = strconv.ParseInt(v.Get("at"), 10, 64)
		o.At = time.Unix(at, 0)
	}
	if err = cmp.Or(err, o.Check()); err != nil {
		return o, fmt.Errorf("line 2: the note %s is damaged: %.200w", readNote, err)
	}
	return o, nil
}
