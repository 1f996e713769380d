package datafile

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// A file of rejected rows is corrected in a spreadsheet, and its text may come from strangers, as that of an access
// log does. So each place at which a spreadsheet could begin a formula gets an apostrophe, whichever of the usual
// separators it splits at, and however it reads quotes. The apostrophes are removed before the file is parsed.

// formulaEscaper applies the rule of EscapeFormula to all cells in a text.
type formulaEscaper struct {
	formulaStart *regexp.Regexp // its groups are the separator, and the start of the formula
}

// newFormulaEscaper takes the delimiter of the original file, or 0.
func newFormulaEscaper(delimiter byte) formulaEscaper {
	return formulaEscaper{regexp.MustCompile(fmt.Sprintf(`(^|[,;|\t\r\n\x%02x])[" \x{feff}]*('*[-+=@])`, cmp.Or(delimiter, ',')))}
}

// harmlessNumber matches a negative number or a lone hyphen, which stay as they are.
const harmlessNumber = `^-([\d.,]+([eE]-?\d+)?)?`

var (
	harmlessCellPattern   = lazy.Regexp(harmlessNumber + `"? *(\n|$)`)
	harmlessQuotedPattern = lazy.Regexp(harmlessNumber + `"`)
)

// isHarmless reports whether the cell at the start of text is a harmless number.
func isHarmless(text, separator string, isQuoted bool) bool {
	if !isQuoted {
		cell, _, _ := strings.Cut(text, separator)
		return harmlessCellPattern().MatchString(cell)
	}

	// The cell continues after a separator or newline, and also after a quote that neither of them follows.
	cell := harmlessQuotedPattern().FindString(text)
	rest := text[len(cell):]
	return cell != "" && (rest == "" || rest[0] == '\n' || strings.HasPrefix(rest, separator))
}

func (e formulaEscaper) escape(text string) string {
	var out strings.Builder
	done := 0
	for _, m := range e.formulaStart.FindAllStringSubmatchIndex(text, -1) {
		separator := cmp.Or(text[m[2]:m[3]], "\n")
		if isHarmless(text[m[4]:], separator, strings.Contains(text[m[3]:m[4]], `"`)) {
			continue
		}

		out.WriteString(text[done:m[4]] + "'")
		done = m[4]
	}
	return out.String() + text[done:]
}

func (e formulaEscaper) unescape(text string) string {
	var out strings.Builder
	done := 0
	for _, m := range e.formulaStart.FindAllStringSubmatchIndex(text, -1) {
		if text[m[4]] == '\'' {
			out.WriteString(text[done:m[4]])
			done = m[4] + 1
		}
	}
	return out.String() + text[done:]
}

// unescapeRejectedRows returns text without the apostrophes of a formulaEscaper, if it is a file of rejected rows.
func unescapeRejectedRows(text *bufio.Reader) io.Reader {
	start, _ := text.Peek(text.Size()) // a later read returns the same error
	if !strings.HasPrefix(string(start), unitNotePrefix) {
		return text
	}

	var delimiter byte
	if m := delimiterNotePattern().FindSubmatch(start); m != nil {
		_, _ = fmt.Sscan(string(m[1]), &delimiter) // cutOriginalFormatComments reports a corrupt number
	}
	return &unescapingReader{in: text, escaper: newFormulaEscaper(delimiter)}
}

var delimiterNotePattern = lazy.Regexp(`^.*\s+` + readNotePrefix + `(?:\S*&)?delimiter=(\d+)`)

type unescapingReader struct {
	in      *bufio.Reader
	escaper formulaEscaper

	line string // the unread part
	err  error
}

func (r *unescapingReader) Read(p []byte) (int, error) {
	if r.line == "" && r.err == nil {
		r.line, r.err = r.in.ReadString('\n')
		r.line = r.escaper.unescape(r.line)
	}
	if r.line == "" {
		return 0, r.err
	}

	n := copy(p, r.line)
	r.line = r.line[n:]
	return n, nil
}
