package datafile

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// A file of rejected rows begins with two comment lines that record the format of the original
// file:
//
//	#unit=ms
//	#read=decimal=comma&delimiter=59&node-column=Host&time-column=Time&time-format=dmy&value-column=3
//
// The format cannot be detected from the rejected rows alone. If they were rejected for a wrong
// unit or decimal mark, detection would take that unit or mark to be correct.
//
// The second line is a URL query, so it has no delimiter or quote that a spreadsheet could change.
// Most of its keys are flag names; originalFileFormat.decode lists the others. Older releases wrote
// only the first line. The key "source" identifies the original file, and the comment below each row has its line
// there.
const (
	unitNotePrefix = "#unit="
	readNotePrefix = "#read="
	noUnit         = "none"
)

// originalFileFormat holds the decoded comment lines at the top of a file of rejected rows. They
// record how the original file was parsed.
type originalFileFormat struct {
	cellUnit            string
	delimiter           byte
	fieldCount          int      // number of fields, if the original file had no header
	accessLogColumns    []string // column names, if the original file was an access log
	unitColumn          int      // 1-based number of the unit column, or 0 if there is none
	unitOfRelativeTimes string
	hasNoTimeColumn     bool
	hasColumnPerNode    bool
	hasKeys             bool
	nonNodeColumns      []int // if the original file had a column per node, the indexes of its other columns
	flagValues          url.Values
}

// rejectedFileHeader returns the first lines for a file of rows rejected from f: comment lines that
// record the format of f, and the header of f, if any.
func (f *File) rejectedFileHeader(source string) string {
	top := unitNotePrefix + cmp.Or(f.format.numberParser.cellUnit, noUnit) + "\n"
	if !f.format.hasSketches {
		top += readNotePrefix + f.format.encodeOriginalFormatComments(source) + "\n"
	}
	if f.format.headerText != "" {
		top += f.format.headerText + "\n"
	}
	return top
}

// RejectedWriter writes a file of rejected rows, which holds no formula. Each row is followed by a comment with the
// reason; loading skips comments.
type RejectedWriter struct {
	out     *bufio.Writer
	escaper formulaEscaper
}

// NewRejectedWriter begins the file for the rows rejected from f. RecordedSource of that file returns source.
func (f *File) NewRejectedWriter(out io.Writer, source string) *RejectedWriter {
	w := &RejectedWriter{bufio.NewWriter(out), newFormulaEscaper(f.format.delimiter)}

	// The byte order mark declares UTF-8, overriding any --encoding of the original file.
	w.write("\ufeff" + f.rejectedFileHeader(source))
	return w
}

// delimiterStripper replaces delimiters and quotes in the reason for rejecting a row, so that a
// spreadsheet shows the reason in one cell.
var delimiterStripper = strings.NewReplacer(`"`, "'", ",", " ", ";", " ", "\t", " ", "|", " ", "\n", " ", "\r", " ")

// Add writes a row. Flush reports the errors.
func (w *RejectedWriter) Add(row *RejectedRow) {
	if row.Header != "" {
		w.write(row.Header + "\n")
	}
	w.write(row.Text + "\n# " + delimiterStripper.Replace(row.Error()) + "\n")
}

func (w *RejectedWriter) write(text string) { _, _ = w.out.WriteString(w.escaper.escape(text)) }

// Flush writes the buffered rows, and returns the first error of any write.
func (w *RejectedWriter) Flush() error { return w.out.Flush() }

// RecordedSource returns the source with which a file of rejected rows was written, or "".
func (f *File) RecordedSource() string {
	if f.format.formatOfOriginalFile == nil {
		return ""
	}
	return f.format.formatOfOriginalFile.flagValues.Get("source")
}

// reasonPattern matches the comment below a rejected row, which a spreadsheet may have put in quotes.
var reasonPattern = lazy.Regexp(`^"?# line (\d{1,9}): `)

// OriginalLines maps the lines of a file of rejected rows to those of its original, as far as the comments remain.
// The map is empty for other files, and if it would have more than limit entries.
func (f *File) OriginalLines(limit int) (_ map[int]int, err error) {
	if f.format.formatOfOriginalFile == nil || f.format.hasSketches {
		return nil, nil
	}
	text, err := f.open(io.Discard)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, text.Close()) }()

	lines := make(map[int]int)
	in := bufio.NewReader(text)
	for number, rowLine := 1, 0; len(lines) <= limit; number++ {
		line, err := in.ReadString('\n')
		if m := reasonPattern().FindStringSubmatch(line); m != nil && rowLine > 0 {
			lines[rowLine], _ = strconv.Atoi(m[1]) // cannot fail: the pattern matched digits
			rowLine = 0
		} else if m == nil && strings.TrimSpace(line) != "" {
			rowLine = number
		}

		if errors.Is(err, io.EOF) && len(lines) <= limit {
			return lines, nil
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
	}
	return nil, nil
}

func (f *fileFormat) encodeOriginalFormatComments(source string) string {
	o := &f.options
	v := url.Values{"where": o.Where, "label-column": o.LabelColumns, "log": f.accessLogColumns}
	set := func(key, value string) {
		if value != "" {
			v.Set(key, value)
		}
	}
	set("source", source)
	set("delimiter", strconv.Itoa(int(f.delimiter)))
	set("decimal", f.numberParser.decimalMark)
	set("time-format", f.timeParser.format)
	set("offset-unit", f.timeParser.unitOfRelativeTimes.Code)
	set("quotes", o.Quotes)
	set("unit", o.Unit)
	set("node", o.Node)
	if f.hasKeys {
		set("keys", "true")
	}
	if o.Location != nil {
		set("tz", o.Location.String())
	}
	if !o.At.IsZero() {
		set("at", strconv.FormatInt(o.At.Unix(), 10))
	}
	if f.columnNames == nil {
		set("fields", strconv.Itoa(f.fieldCount))
	}
	if f.unitColumn >= 0 && f.delimiter != 0 {
		set("unit-column", strconv.Itoa(f.unitColumn+1))
	}
	if f.timeColumn >= 0 {
		set("time-column", joinColumnNames(f.columnNames, append([]int{f.timeColumn}, f.extraTimeColumns...)...))
	}
	if f.nodeByColumn == nil {
		set("value-column", columnNameOrNumber(f.columnNames, f.valueColumn))
		set("node-column", noColumn)
	}
	if f.nodeColumn >= 0 {
		set("node-column", columnNameOrNumber(f.columnNames, f.nodeColumn))
	}
	if f.countColumn >= 0 {
		set("count-column", columnNameOrNumber(f.columnNames, f.countColumn))
	}
	for i, node := range f.nodeByColumn {
		if node == "" {
			v.Add("skip", strconv.Itoa(i))
		}
	}
	return v.Encode()
}

// cutOriginalFormatComments decodes the comment lines with which a file of rejected rows records
// its format. The format is nil if the sample has no such lines. In the returned sample these lines
// are empty, so that line numbers stay the same.
func cutOriginalFormatComments(sample []byte) (_ *originalFileFormat, rest []byte, err error) {
	unit, rest, ok := cutPrefixedLine(sample, unitNotePrefix)
	if !ok {
		return nil, sample, nil
	}
	n := &originalFileFormat{}
	if unit != noUnit {
		n.cellUnit = unit
	}
	second := bytes.TrimLeft(rest, "\r\n")
	query, after, ok := cutPrefixedLine(second, readNotePrefix)
	if !ok {
		return n, rest, nil
	}
	if err := n.decode(query); err != nil {
		return nil, nil, fmt.Errorf("line 2: the comment %s, which records the file's format, is corrupt: remove the line, and give the flags of the original load: %.200w", readNotePrefix, err)
	}
	return n, slices.Concat(rest[:len(rest)-len(second)], after), nil
}

// cutPrefixedLine splits off the first line of text if that line has the prefix. It trims any
// delimiters that a spreadsheet appended to the line.
func cutPrefixedLine(text []byte, prefix string) (note string, rest []byte, ok bool) {
	if !bytes.HasPrefix(text, []byte(prefix)) {
		return "", text, false
	}
	end := bytes.IndexAny(text, "\r\n")
	if end < 0 {
		end = len(text)
	}
	return strings.TrimRight(string(text[len(prefix):end]), ",;|\t "), text[end:], true
}

func (n *originalFileFormat) decode(query string) (err error) {
	if n.flagValues, err = url.ParseQuery(query); err != nil {
		return err
	}
	number := func(text string, limit int) int {
		i, parseErr := strconv.Atoi(cmp.Or(text, "0"))
		if parseErr != nil || i < 0 || i > limit {
			err = errors.Join(err, fmt.Errorf("%.20q is not a number from 0 to %d", text, limit))
		}
		return i
	}
	v := n.flagValues
	n.delimiter, n.fieldCount = byte(number(v.Get("delimiter"), 127)), number(v.Get("fields"), maxColumns)
	n.accessLogColumns, n.unitOfRelativeTimes, n.unitColumn = v["log"], v.Get("offset-unit"), number(v.Get("unit-column"), maxColumns)
	n.hasNoTimeColumn, n.hasColumnPerNode = !v.Has("time-column"), !v.Has("value-column")
	n.hasKeys = v.Has("keys")
	for _, text := range v["skip"] {
		n.nonNodeColumns = append(n.nonNodeColumns, number(text, maxColumns))
	}
	return err
}

// applyToOptions fills in unset options from the recorded format of the original file. The recorded
// time of --at even overrides the flag, because a relative time such as "now" has changed since.
//
// sameDelimiter is false if the file's delimiter has changed. A spreadsheet has then saved the
// file, and may have rewritten its numbers and dates. Their recorded formats are therefore ignored.
func (n *originalFileFormat) applyToOptions(o Options, sameDelimiter bool) (_ Options, err error) {
	v := n.flagValues
	for key, option := range map[string]*string{"time-column": &o.TimeColumn, "quotes": &o.Quotes, "unit": &o.Unit, "node": &o.Node} {
		*option = cmp.Or(*option, v.Get(key))
	}
	o.CountColumn = cmp.Or(o.CountColumn, v.Get("count-column"))
	if o.Wide = o.Wide || n.hasColumnPerNode && o.ValueColumn == ""; !o.Wide {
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
		o.Location = time.Local
		if zone != time.Local.String() {
			o.Location, err = api.LoadZone(zone)
		}
	}
	if v.Has("at") && err == nil {
		var at int64
		at, err = strconv.ParseInt(v.Get("at"), 10, 64)
		o.At = time.Unix(at, 0)
	}
	if err = cmp.Or(err, o.Check()); err != nil {
		return o, fmt.Errorf("line 2: the comment %s, which records the file's format, is corrupt: %.200w", readNotePrefix, err)
	}
	return o, nil
}
