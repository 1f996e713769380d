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
	// maxRowBytes limits the size of a row in memory. It also limits how far the search for a
	// closing quote goes.
	maxRowBytes = 1 << 20

	// maxMultilineCells limits the number of cells in one row that may span several lines.
	maxMultilineCells = 100

	// readChunkBytes is the size of each read from the file.
	readChunkBytes = 64 << 10
)

// dialect describes how a line is split into cells.
type dialect struct {
	delimiter        byte     // field separator, or 0 for JSON lines and with hasKeys
	hasKeys          bool     // the lines have fields of the form key=value
	quoteMode        string   // value of Options.Quotes: "csv", "none" or empty
	accessLogColumns []string // column names of an access log; nil for other formats
}

// rowSplitter splits text into rows and cells. A row ends at a line ending (LF, CRLF or CR), unless
// that is inside a quoted cell. If a quote is never closed, the row ends with its first line. A
// stray quote therefore loses one row, not the rest of the file.
type rowSplitter struct {
	in io.Reader
	dialect
	headerFieldCount int // number of fields in the header, or 0 if not yet known

	buf               []byte
	unreadOffset, end int // buf[unreadOffset:end] holds the bytes not yet consumed
	readErr           error
	consumedLineCount int  // number of line endings consumed so far
	isAfterCR         bool // the last consumed byte was a CR, so a following LF is part of the same line ending

	lineNumber int    // 1-based line on which the current row begins
	text       string // text of the current row
	cells      []string

	readsQuotesAsPlainText bool // quotes in the current row were read as literal text
	rowLacksLineEnding     bool // the current row has no line ending
	// number of the first line with an unmatched quote that would have swallowed the rows below; 0
	// if there is none
	firstStrayQuoteLine int
}

func newRowSplitter(in io.Reader, d dialect) *rowSplitter {
	return &rowSplitter{in: in, dialect: d, buf: make([]byte, 2*readChunkBytes)}
}

// fillBuffer reads more input into the buffer, and reports whether it read any.
func (r *rowSplitter) fillBuffer() bool {
	if r.readErr != nil {
		return false
	}
	if len(r.buf)-r.end < readChunkBytes {
		if r.end-r.unreadOffset > len(r.buf)/2 {
			r.buf = append(r.buf, make([]byte, len(r.buf))...)
		}
		r.end = copy(r.buf, r.buf[r.unreadOffset:r.end])
		r.unreadOffset = 0
	}
	for range 100 {
		n, err := r.in.Read(r.buf[r.end:min(len(r.buf), r.end+readChunkBytes)])
		r.end += n
		r.readErr = err
		if n > 0 || err != nil {
			return n > 0
		}
	}
	r.readErr = io.ErrNoProgress
	return false
}

// findLineEnd returns the offset at which the line that contains offset i ends, and the length of
// its line ending. That length is 0 at the end of the file. Offsets count from the first unconsumed
// byte. The returned offset is -1 if the line exceeds maxRowBytes.
func (r *rowSplitter) findLineEnd(i int) (end, width int) {
	for {
		rest := r.buf[r.unreadOffset+i : r.end]
		n := bytes.IndexByte(rest, '\n')
		if n >= 0 {
			rest = rest[:n]
		}
		cr := bytes.IndexByte(rest, '\r')
		switch {
		case cr >= 0 && cr == n-1:
			return i + cr, 2
		case cr >= 0:
			return i + cr, 1 // if an LF follows in unread input, the next call of readRow skips it
		case n >= 0:
			return i + n, 1
		case len(rest)+i > maxRowBytes:
			return -1, 0
		}
		i += len(rest)
		if !r.fillBuffer() {
			return i, 0
		}
	}
}

// consume advances past a line of n bytes and its line ending, which is width bytes long.
func (r *rowSplitter) consume(n, width int) {
	r.isAfterCR = width == 1 && r.buf[r.unreadOffset+n] == '\r'
	r.unreadOffset += n + width
	r.rowLacksLineEnding = width == 0
	if width > 0 {
		r.consumedLineCount++
	}
}

// readRow reads the next row into lineNumber, text and cells. It returns a *RejectedRow if the row
// cannot be split, an *AmbiguousError if its quoting is ambiguous, and io.EOF at the end. After any
// other error, the rest of the file is unreadable.
func (r *rowSplitter) readRow() error {
	if r.unreadOffset == r.end && !r.fillBuffer() {
		return r.readErr
	}
	if r.isAfterCR && r.buf[r.unreadOffset] == '\n' {
		r.unreadOffset++
		r.isAfterCR = false
		return r.readRow()
	}
	r.lineNumber = r.consumedLineCount + 1
	end, width := r.findLineEnd(0)
	if end < 0 {
		return r.skipLongLine()
	}
	if r.readErr != nil && !errors.Is(r.readErr, io.EOF) && width == 0 {
		return r.readErr // a read error truncated the row
	}
	line := string(r.buf[r.unreadOffset : r.unreadOffset+end])
	r.text, r.readsQuotesAsPlainText = line, false
	err := r.splitCells()
	if errors.Is(err, errOpenQuote) {
		if last, lastWidth := r.findMultilineRowEnd(end); last >= 0 {
			if r.quoteMode == quotesCSV || !r.quotedTextLooksLikeDataRows(line, r.text[end:]) {
				r.consumedLineCount += countLineEndings(r.text[end:])
				r.consume(last, lastWidth)
				return nil
			}
			r.firstStrayQuoteLine = cmp.Or(r.firstStrayQuoteLine, r.lineNumber)
			err = &AmbiguousError{r.lineNumber, `a quote (") opens a cell that would contain the rows below it: use --quotes none if quotes are text, or --quotes csv if it is one cell`}
		}
		r.text = line
	}
	r.consume(end, width)
	if err == nil || r.splitIgnoringQuotes() {
		return nil
	}
	if isAmbiguousFormatError(err) {
		return err
	}
	return r.rejectRow(err)
}

// findMultilineRowEnd finds the end of a row that has a line break inside a quoted cell. It takes
// the end offset of the row's first line, and returns the end offset of its last line, or -1 if the
// row is invalid. It may stop early if the quoted text looks like rows of data.
func (r *rowSplitter) findMultilineRowEnd(end int) (last, width int) {
	first := string(r.buf[r.unreadOffset : r.unreadOffset+end])
	for range maxMultilineCells {
		previous := end
		if end, width = r.endOfLineWithClosingQuote(end); end < 0 {
			break
		}
		// Split only the newly added lines, with a quote prepended to reopen the cell. Splitting
		// the whole row on each iteration would be slow for a row with many multi-line cells.
		added := string(r.buf[r.unreadOffset+previous : r.unreadOffset+end])
		r.text = string(r.delimiter) + `"` + added
		err := r.splitCells()
		if errors.Is(err, errOpenQuote) && !(r.mayHaveQuotesAsPlainText() && r.quotedTextLooksLikeDataRows(first, added)) {
			continue
		}
		if errors.Is(err, errTextAfterQuote) {
			break
		}
		r.text = string(r.buf[r.unreadOffset : r.unreadOffset+end])
		if splitErr := r.splitCells(); splitErr == nil || err != nil {
			return end, width
		}
		break
	}
	return -1, 0
}

// quotedTextLooksLikeDataRows reports whether a multi-line quoted cell is probably an unmatched
// quote followed by ordinary data rows. It compares the line with the opening quote to each of the
// following lines.
func (r *rowSplitter) quotedTextLooksLikeDataRows(first, rest string) bool {
	firstCells := r.splitLeniently(first)
	for line := range strings.FieldsFuncSeq(rest, func(c rune) bool { return c == '\n' || c == '\r' }) {
		cells := r.splitLeniently(line)
		fields := cmp.Or(r.headerFieldCount, len(firstCells))
		if len(cells) < max(fields, 2) {
			continue
		}
		sameNumber := false
		for i, cell := range cells[:min(len(cells), len(firstCells))] {
			sameNumber = sameNumber || classifyCell(cell) == kindNumber && classifyCell(firstCells[i]) == kindNumber
		}
		// There are two signs of a data row: the expected number of fields, and a number in the
		// same column as in the first line. One sign is enough if both lines have a time. Both are
		// needed if the first line has no time.
		if hasTime(firstCells) && hasTime(cells) && (len(cells) == fields || sameNumber) || !hasTime(firstCells) && len(cells) == fields && sameNumber {
			return true
		}
	}
	return false
}

// splitLeniently splits a line into cells, treating quotes that do not enclose a cell as literal
// text.
func (r *rowSplitter) splitLeniently(line string) (cells []string) {
	for {
		cell, after, err := r.cutCell(line)
		if err != nil {
			cell, _, _ = strings.Cut(line, string(r.delimiter))
			after = line[len(cell):]
		}
		cells = append(cells, cell)
		if after == "" {
			return cells
		}
		line = after[1:]
	}
}

// mayHaveQuotesAsPlainText reports whether quotes may be literal text. Databases write tab- and
// pipe-separated output without quoting.
func (d *dialect) mayHaveQuotesAsPlainText() bool {
	return d.quoteMode != quotesCSV && (d.delimiter == '\t' || d.delimiter == '|')
}

// splitIgnoringQuotes splits the current row again with quotes as literal text, if the dialect
// allows that. It reports whether it succeeded.
func (r *rowSplitter) splitIgnoringQuotes() bool {
	if !r.mayHaveQuotesAsPlainText() || strings.ContainsAny(r.text, "\r\n") {
		return false
	}
	r.readsQuotesAsPlainText = true
	return r.splitCells() == nil
}

func (r *rowSplitter) rejectRow(err error) error {
	return &RejectedRow{Line: r.lineNumber, Text: r.text, Err: err}
}

// skipLongLine discards a line that exceeds maxRowBytes, and returns the error that rejects it.
func (r *rowSplitter) skipLongLine() error {
	r.text = string(r.buf[r.unreadOffset : r.unreadOffset+readChunkBytes])
	for {
		r.unreadOffset = r.end
		if !r.fillBuffer() {
			break
		}
		if end, width := r.findLineEnd(0); width > 0 {
			r.consume(end, width)
			break
		}
	}
	return r.rejectRow(fmt.Errorf("row is longer than %d bytes", maxRowBytes))
}

// endOfLineWithClosingQuote searches for the closing quote of a cell, starting at offset i. It
// returns the end of the line that contains this quote, or -1.
func (r *rowSplitter) endOfLineWithClosingQuote(i int) (end, width int) {
	for {
		n := bytes.IndexByte(r.buf[r.unreadOffset+i:r.end], '"')
		if n < 0 {
			i = r.end - r.unreadOffset
			if i > maxRowBytes || !r.fillBuffer() {
				return -1, 0
			}
			continue
		}
		i += n + 1
		if r.unreadOffset+i == r.end {
			r.fillBuffer()
		}
		if r.unreadOffset+i == r.end || r.buf[r.unreadOffset+i] != '"' {
			return r.findLineEnd(i)
		}
		i++
	}
}

// countLineEndings counts LF, CRLF and CR line endings.
func countLineEndings(s string) int {
	return strings.Count(s, "\n") + strings.Count(s, "\r") - strings.Count(s, "\r\n")
}

var (
	errOpenQuote      = errors.New(`a quote (") is not closed`)
	errTextAfterQuote = errors.New(`unexpected text after a closing quote (")`)
)

// splitCells splits the text of the current row into cells.
func (r *rowSplitter) splitCells() error {
	r.cells = r.cells[:0]
	if r.delimiter == 0 {
		return nil
	}
	rest := strings.TrimPrefix(r.text, "\ufeff") // concatenated files can have a byte order mark in the middle
	if r.accessLogColumns != nil || r.delimiter == ' ' && r.quoteMode == quotesCSV {
		r.cells = splitLogLine(r.cells, rest, r.accessLogColumns)
		return nil
	}
	if r.delimiter == ' ' {
		r.cells = append(r.cells, strings.Fields(rest)...)
		return nil
	}
	if r.readsQuotesAsPlainText || r.quoteMode == quotesNone || strings.IndexByte(rest, '"') < 0 {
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
		cell, remainder, err := r.cutCell(rest)
		if err != nil {
			return err
		}
		r.cells = append(r.cells, cell)
		if remainder == "" {
			return r.splitSingleCellRow()
		}
		rest = remainder[1:] // skip the delimiter
	}
}

// splitSingleCellRow repairs a row whose fields are all inside one quoted cell, by splitting that
// cell. A spreadsheet saves such rows if it opened the file with the wrong delimiter.
func (r *rowSplitter) splitSingleCellRow() error {
	if len(r.cells) > 1 || strings.IndexByte(r.cells[0], r.delimiter) < 0 {
		return nil
	}
	text := r.text
	defer func() { r.text = text }()
	r.text = r.cells[0]
	return r.splitCells()
}

// cutCell splits the first cell, quoted or not, off s. The remainder is empty or begins with the
// delimiter.
func (r *rowSplitter) cutCell(s string) (cell, remainder string, err error) {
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
		cell, remainder = inner[:i], strings.TrimLeft(inner[i+1:], " ")
		break
	}
	if remainder != "" && remainder[0] != r.delimiter {
		return "", "", errTextAfterQuote
	}
	if doubled {
		cell = strings.ReplaceAll(cell, `""`, `"`)
	}
	return cell, remainder, nil
}
