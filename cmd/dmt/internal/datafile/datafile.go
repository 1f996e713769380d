// Package datafile reads measurements from files the way monitoring systems,
// databases and spreadsheets write them: delimited text in any usual dialect,
// JSON lines, access logs, a column for each node, compressed, in any encoding.
//
// Open detects the form of a file from a sample: its dialect (detect.go), its header
// (header.go), its columns by name (columns.go) or by content (guess.go), and how times and
// numbers are written (learn.go). A Reader then applies that form to each row.
//
// The same content and options always give the same rows and the same refusals. Content
// with two readings gives an error that names both and the flag that decides.
package datafile

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/htmlindex"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Options say what is known about a file. The zero value leaves all of it to
// the content.
type Options struct {
	// TimeColumn, NodeColumn and ValueColumn are names in the header, or numbers
	// from 1. Empty means the usual names, see columns.go. TimeColumn may list several
	// columns with commas. "none" leaves the node to Node, and the time to At.
	TimeColumn, NodeColumn, ValueColumn string

	// LabelColumns have the form [LABEL=]COLUMN. Their cells become labels of Metric.
	LabelColumns []string

	// Metric is the measured quantity. Values are counted in the unit that its name states,
	// as in latency_ms, if they have one that can be converted to it.
	Metric string

	// Unit is the unit of bare numbers. It overrides the header; "none" ignores the header.
	Unit string

	// Node is the node of files without a column for it.
	Node string

	// At is the time of all rows of a file without times, or the time from which small
	// times count. The zero time means neither.
	At time.Time

	// Wide says that each column beside the time is a node.
	Wide bool

	// Where has conditions COLUMN=VALUE and COLUMN!=VALUE. A row is read if it has one of
	// the values for each column, and none of the excluded ones.
	Where []string

	// Delimiter separates fields: comma, semicolon, tab, pipe, space or one character.
	// Empty means that the content tells.
	Delimiter string

	// Quotes is "csv" if quotes always enclose a cell, "none" if they are text, or empty
	// where the content tells.
	Quotes string

	// Encoding is a name like windows-1252. Empty means UTF-8, or UTF-16 where
	// the content begins like it.
	Encoding string

	// Decimal is the decimal mark: point, comma, or empty where the content tells.
	Decimal string

	// TimeFormat is one of TimeFormats, or empty where the content tells.
	TimeFormat string

	// Location is the zone of times that name none. Nil and time.Local give way to a zone
	// in the header, as in "Time (UTC)". With nil, a zone that the file states and that
	// cannot be applied is an error.
	Location *time.Location
}

// The values of Options.Quotes.
const (
	quotesCSV  = "csv"
	quotesNone = "none"
)

// Row is one measurement.
type Row struct {
	Line  int // where it begins in the file, from 1
	Unix  int64
	Node  string
	Value sketch.Number

	// Metric is Options.Metric with the labels of this row. It is empty without LabelColumns.
	Metric string

	// Stored is set instead of Value in a row of "dmt export".
	Stored *Stored
}

// RefusedRow is an error about one row. Reading continues after it.
type RefusedRow struct {
	Line int
	Text string // of the row, in UTF-8; cut where it is longer than a row may be
	Err  error

	// Header is the header that applies to the row, if that is another one than for the
	// refused row before it, or than in File.Top.
	Header string
}

func (e *RefusedRow) Error() string { return fmt.Sprintf("line %d: %v", e.Line, e.Err) }

func (e *RefusedRow) Unwrap() error { return e.Err }

func isRefused(err error) bool {
	_, ok := errors.AsType[*RefusedRow](err)
	return ok
}

// AmbiguousError says that a file has two readings. No row should be counted
// before the flag that it names has decided.
type AmbiguousError struct {
	Line int // 0: the whole file
	Text string
}

func (e *AmbiguousError) Error() string {
	if e.Line == 0 {
		return e.Text
	}
	return fmt.Sprintf("line %d: %s", e.Line, e.Text)
}

func ambiguousf(format string, args ...any) error {
	return &AmbiguousError{Text: fmt.Sprintf(format, args...)}
}

func isAmbiguous(err error) bool {
	_, ok := errors.AsType[*AmbiguousError](err)
	return ok
}

// File is a file whose form is known. It can be read any number of times.
type File struct {
	source
	form form
}

// Open detects the form of a file from its first mebibyte. If the name is "-" or that of no
// regular file, the content comes from stream, and is kept in a temporary file until Close.
func Open(name string, stream io.Reader, o Options) (_ *File, err error) {
	if err := o.Check(); err != nil {
		return nil, err
	}
	f := &File{}
	if f.source, err = newSource(name, stream, o.Encoding); err != nil {
		return nil, err
	}
	sample, whole, err := f.sample()
	if err == nil {
		f.form, err = detect(o, name, sample, whole)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Check rejects invalid options, and names their flag.
func (o *Options) Check() error {
	if _, err := o.delimiter(); err != nil {
		return err
	}
	if _, err := charset(o.Encoding); err != nil {
		return err
	}
	if o.Decimal != "" && o.Decimal != "point" && o.Decimal != "comma" {
		return fmt.Errorf("--decimal: %q is neither point nor comma", o.Decimal)
	}
	if o.Quotes != "" && o.Quotes != quotesCSV && o.Quotes != quotesNone {
		return fmt.Errorf("--quotes: %q is neither csv nor none", o.Quotes)
	}
	if o.Unit != "" && o.Unit != noUnit && !isUnit(o.Unit) {
		return fmt.Errorf("--unit: %q is not known; use one like ns, us, ms, s, min, h, d or bytes, or none", o.Unit)
	}
	for _, where := range o.Where {
		if !strings.Contains(where, "=") {
			return fmt.Errorf("--where: %q is not COLUMN=VALUE", where)
		}
	}
	if _, ok := timeFormats[o.TimeFormat]; !ok {
		return fmt.Errorf("--time-format: %q is none of %s", o.TimeFormat, TimeFormats)
	}
	return nil
}

// metricName returns the metric without its labels.
func (o *Options) metricName() string {
	name, _, _ := strings.Cut(o.Metric, "{")
	return name
}

// namesColumns reports whether a flag names the column of the time, node or value.
func (o *Options) namesColumns() bool { return o.TimeColumn+o.NodeColumn+o.ValueColumn != "" }

// describesRows reports whether any flag says how to read the rows of a file.
func (o *Options) describesRows() bool {
	return o.namesColumns() || o.Wide || len(o.Where)+len(o.LabelColumns) > 0 || o.Node+o.Decimal+o.TimeFormat+o.Unit != "" || !o.At.IsZero()
}

// flaggedColumns returns the columns that any flag names.
func (o *Options) flaggedColumns() []string {
	names := append(strings.Split(o.TimeColumn, ","), o.ValueColumn)
	if o.NodeColumn != noColumn {
		names = append(names, o.NodeColumn)
	}
	for _, where := range o.Where {
		name, _, _ := cutCondition(where)
		names = append(names, name)
	}
	for _, label := range o.LabelColumns {
		_, name := cutLabel(label)
		names = append(names, name)
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

func charset(name string) (encoding.Encoding, error) {
	if name == "" {
		return nil, nil
	}
	e, err := htmlindex.Get(name)
	if err != nil {
		return nil, fmt.Errorf("--encoding: %q is not known; use a name like windows-1252, iso-8859-2 or shift_jis", name)
	}
	return e, nil
}

// HasSketches reports whether "dmt export" wrote the file: all rows have Stored.
func (f *File) HasSketches() bool { return f.form.sketches }
