package datafile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
)

const (
	// maxRecord bounds a row in memory. A quote that is never closed is searched
	// for so far.
	maxRecord = 1 << 20

	// maxOpen bounds how many cells of a row may go over line ends.
	maxOpen = 100

	// readSize is how much is read at once.
	readSize = 64 << 10
)

// dialect says how a line is split into cells.
type dialect struct {
	delimiter  byte     // 0: JSON lines
	quotes     string   // as in Options
	logColumns []string // set for an access log
}

// records cuts text into rows. A row ends with its line (LF, CRLF or CR), or
// with the line in which its last quote is closed. If that never happens it
// ends with its line too: so a stray quote costs one row, not the rest.
type records struct {
	in io.Reader
	dialect
	fields int // of the header; 0 if that is not known yet

	buf        []byte
	start, end int // of what is not yet taken
	err        error
	newlines   int  // line ends taken so far
	afterCR    bool // an LF at the start belongs to the line end that was taken

	line  int    // the line in which the last row begins, from 1
	text  string // the last row
	cells []string

	literal      bool // quotes in the last row were read as text
	unterminated bool // the last row has no line end
	strayQuote   int  // the first line with a quote that would have swallowed rows, or 0
}

func newRecords(in io.Reader, d dialect) *records {
	return &records{in: in, dialect: d, buf: make([]byte, 2*readSize)}
}

// fill reads more, and tells whether there was more.
func (r *records) fill() bool {
	if r.err != nil {
		return false
	}
	if len(r.buf)-r.end < readSize {
		if r.end-r.start > len(r.buf)/2 {
			r.buf = append(r.buf, make([]byte, len(r.buf))...)
		}
		r.end = copy(r.buf, r.buf[r.start:r.end])
		r.start = 0
	}
	for range 100 {
		n, err := r.in.Read(r.buf[r.end:min(len(r.buf), r.end+readSize)])
		r.end += n
		r.err = err
		if n > 0 || err != nil {
			return n > 0
		}
	}
	r.err = io.ErrNoProgress
	return false
}

// lineEnd returns the length of the line that goes on at i, counted like i from
// the start, and that of its line end: 0 at the end of the file. It is -1 if the
// line is longer than a row may be.
func (r *records) lineEnd(i int) (end, width int) {
	for {
		rest := r.buf[r.start+i : r.end]
		n := bytes.IndexByte(rest, '\n')
		if n >= 0 {
			rest = rest[:n]
		}
		cr := bytes.IndexByte(rest, '\r')
		switch {
		case cr >= 0 && cr == n-1:
			return i + cr, 2
		case cr >= 0:
			return i + cr, 1 // next takes an LF that is not read yet
		case n >= 0:
			return i + n, 1
		case len(rest)+i > maxRecord:
			return -1, 0
		}
		i += len(rest)
		if !r.fill() {
			return i, 0
		}
	}
}

// take moves on behind n bytes and a line end.
func (r *records) take(n, width int) {
	r.afterCR = width == 1 && r.buf[r.start+n] == '\r'
	r.start += n + width
	r.unterminated = width == 0
	if width > 0 {
		r.newlines++
	}
}

// next reads the next row into line, text and cells. The error is a *RefusedRow
// for a row that cannot be split, an *AmbiguousError for quotes with two readings,
// io.EOF at the end, and any other where the rest of the file cannot be read.
func (r *records) next() error {
	if r.start == r.end && !r.fill() {
		return r.err
	}
	if r.afterCR && r.buf[r.start] == '\n' {
		r.start++
		r.afterCR = false
		return r.next()
	}
	r.line = r.newlines + 1
	end, width := r.lineEnd(0)
	if end < 0 {
		return r.skipLong()
	}
	if r.err != nil && !errors.Is(r.err, io.EOF) && width == 0 {
		return r.err // the rest of the row is missing
	}
	line := string(r.buf[r.start : r.start+end])
	r.text, r.literal = line, false
	err := r.split()
	if errors.Is(err, errOpenQuote) {
		if last, lastWidth := r.extend(end); last >= 0 {
			if r.quotes == quotesCSV || !r.swallowsRow(line, r.text[end:]) {
				r.newlines += countLines(r.text[end:])
				r.take(last, lastWidth)
				return nil
			}
			r.strayQuote = cmp.Or(r.strayQuote, r.line)
			err = &AmbiguousError{r.line, `a quote (") opens a cell that would hold the rows below it: say --quotes none if quotes are text, or --quotes csv if it is one cell`}
		}
		r.text = line
	}
	r.take(end, width)
	if err == nil || r.splitLiterally() {
		return nil
	}
	if isAmbiguous(err) {
		return err
	}
	return r.refuse(err)
}

// extend splits a row whose first line ends at end with an open quote. It returns the end
// of its last line, or -1 if there is no valid row. It may stop early at a swallowed row.
func (r *records) extend(end int) (last, width int) {
	first := string(r.buf[r.start : r.start+end])
	for range maxOpen {
		previous := end
		if end, width = r.closingLine(end); end < 0 {
			break
		}
		// Only the added lines are split, as the rest of a quoted cell. Splitting the whole row
		// each time would be slow where every line closes a quote and opens another.
		added := string(r.buf[r.start+previous : r.start+end])
		r.text = string(r.delimiter) + `"` + added
		err := r.split()
		if errors.Is(err, errOpenQuote) && !(r.mayLackQuoting() && r.swallowsRow(first, added)) {
			continue
		}
		if errors.Is(err, errQuote) {
			break
		}
		r.text = string(r.buf[r.start : r.start+end])
		if splitErr := r.split(); splitErr == nil || err != nil {
			return end, width
		}
		break
	}
	return -1, 0
}

// swallowsRow reports whether a line inside a quoted cell looks like a row. It must have a time
// if the first line has one. It must also have as many cells as the header, or more and a number
// where the first line has one; without a time it needs both.
func (r *records) swallowsRow(first, rest string) bool {
	shape := r.looseCells(first)
	for line := range strings.FieldsFuncSeq(rest, func(c rune) bool { return c == '\n' || c == '\r' }) {
		cells := r.looseCells(line)
		fields := cmp.Or(r.fields, len(shape))
		if len(cells) < max(fields, 2) {
			continue
		}
		sameNumber := false
		for i, cell := range cells[:min(len(cells), len(shape))] {
			sameNumber = sameNumber || kindOf(cell) == aNumber && kindOf(shape[i]) == aNumber
		}
		if hasTime(shape) && hasTime(cells) && (len(cells) == fields || sameNumber) || !hasTime(shape) && len(cells) == fields && sameNumber {
			return true
		}
	}
	return false
}

// looseCells splits a line, and reads quotes that do not enclose a cell as text.
func (r *records) looseCells(line string) (cells []string) {
	for {
		cell, after, err := r.quoted(line)
		if err != nil {
			cell, _, _ = strings.Cut(line, string(r.delimiter))
			after = line[len(cell):]
		}
		if cells = append(cells, cell); after == "" {
			return cells
		}
		line = after[1:]
	}
}

// mayLackQuoting reports whether quotes may be text. Databases write tab- and pipe-separated
// text without quoting.
func (d *dialect) mayLackQuoting() bool {
	return d.quotes != quotesCSV && (d.delimiter == '\t' || d.delimiter == '|')
}

// splitLiterally splits the row again with its quotes as text, if the dialect allows that.
func (r *records) splitLiterally() bool {
	if !r.mayLackQuoting() || strings.ContainsAny(r.text, "\r\n") {
		return false
	}
	r.literal = true
	return r.split() == nil
}

func (r *records) refuse(err error) error {
	return &RefusedRow{Line: r.line, Text: r.text, Err: err}
}

// skipLong drops a line that is too long.
func (r *records) skipLong() error {
	r.text = string(r.buf[r.start : r.start+readSize])
	for {
		r.start = r.end
		if !r.fill() {
			break
		}
		if end, width := r.lineEnd(0); width > 0 {
			r.take(end, width)
			break
		}
	}
	return r.refuse(fmt.Errorf("longer than %d bytes", maxRecord))
}

// closingLine returns the end of the line in which a quote is closed that is
// open at i, or -1.
func (r *records) closingLine(i int) (end, width int) {
	for {
		n := bytes.IndexByte(r.buf[r.start+i:r.end], '"')
		if n < 0 {
			i = r.end - r.start
			if i > maxRecord || !r.fill() {
				return -1, 0
			}
			continue
		}
		i += n + 1
		if r.start+i == r.end {
			r.fill()
		}
		if r.start+i == r.end || r.buf[r.start+i] != '"' {
			return r.lineEnd(i)
		}
		i++
	}
}

// countLines counts line ends of all three kinds.
func countLines(s string) int {
	return strings.Count(s, "\n") + strings.Count(s, "\r") - strings.Count(s, "\r\n")
}

var (
	errOpenQuote = errors.New(`a quote (") is not closed`)
	errQuote     = errors.New(`text behind a closing quote (")`)
)

// split takes the row apart into cells.
func (r *records) split() error {
	r.cells = r.cells[:0]
	if r.delimiter == 0 {
		return nil
	}
	rest := strings.TrimPrefix(r.text, "\ufeff") // where marked files were put one behind the other
	if r.logColumns != nil || r.delimiter == ' ' && r.quotes == quotesCSV {
		r.cells = splitLogLine(r.cells, rest, r.logColumns)
		return nil
	}
	if r.delimiter == ' ' {
		r.cells = append(r.cells, strings.Fields(rest)...)
		return nil
	}
	if r.literal || r.quotes == quotesNone || strings.IndexByte(rest, '"') < 0 {
		for {
			i := strings.IndexByte(rest, r.delimiter)
			if i < 0 {
				r.cells = append(r.cells, rest)
				return nil
			}
			r.cells = append(r.cells, rest[:i])
			rest = rest[i+1:]
		}
	}
	for {
		cell, behind, err := r.quoted(rest)
		if err != nil {
			return err
		}
		r.cells = append(r.cells, cell)
		if behind == "" {
			return r.unpack()
		}
		rest = behind[1:] // behind the delimiter
	}
}

// unpack takes a row apart that a spreadsheet has saved as a single cell.
func (r *records) unpack() error {
	if len(r.cells) > 1 || strings.IndexByte(r.cells[0], r.delimiter) < 0 {
		return nil
	}
	text := r.text
	defer func() { r.text = text }()
	r.text = r.cells[0]
	return r.split()
}

// quoted reads one cell, with quotes around it or not. What is behind it begins
// with the delimiter, or is empty.
func (r *records) quoted(s string) (cell, behind string, err error) {
	inner := strings.TrimLeft(s, " ")
	if inner == "" || inner[0] != '"' {
		i := strings.IndexByte(s, r.delimiter)
		if i < 0 {
			return s, "", nil
		}
		return s[:i], s[i:], nil
	}
	inner = inner[1:]
	doubled := false
	for i := 0; ; i++ {
		n := strings.IndexByte(inner[i:], '"')
		if n < 0 {
			return "", "", errOpenQuote
		}
		i += n
		if i+1 < len(inner) && inner[i+1] == '"' {
			i++
			doubled = true
			continue
		}
		cell, behind = inner[:i], strings.TrimLeft(inner[i+1:], " ")
		break
	}
	if behind != "" && behind[0] != r.delimiter {
		return "", "", errQuote
	}
	if doubled {
		cell = strings.ReplaceAll(cell, `""`, `"`)
	}
	return cell, behind, nil
}
