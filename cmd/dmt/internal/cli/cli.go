// Package cli holds the code shared by all dmt commands: standard streams, flags, exit codes,
// cluster connections and output formats. Results go to stdout, everything else to stderr.
package cli

import (
	"bufio"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
)

// Streams are a command's standard input and outputs. Tests replace them to run a command
// in-process.
type Streams struct {
	In  io.Reader
	Out io.Writer // receives results
	Err io.Writer // receives errors, warnings and progress

	// Whether stdout, stderr and stdin are terminals.
	OutTerminal, ErrTerminal, InTerminal bool

	// ProgressInterval is the minimum time between two progress lines of one task. With 0, none are printed.
	ProgressInterval time.Duration
}

// Printable escapes all non-printable characters in s except newlines, using Go syntax. Names are
// untrusted input and could otherwise inject terminal control sequences.
func Printable(s string) string {
	if !strings.Contains(s, "\n") {
		return display.EscapeUnprintable(s)
	}
	return strings.Join(lists.Map(strings.Split(s, "\n"), display.EscapeUnprintable), "\n")
}

// Cell is like Printable but also escapes newlines, for use in a table cell.
func Cell(s string) string {
	return strings.ReplaceAll(Printable(s), "\n", `\n`)
}

// maxReportedLines is the number of invalid lines reported per input: enough to show the problem
// without flooding the terminal.
const maxReportedLines = 20

// ReportInvalidLine prints a message about an invalid input line. n is the number of invalid lines
// so far. Only the first maxReportedLines messages are printed.
func ReportInvalidLine(w io.Writer, n int, format string, args ...any) {
	if n <= maxReportedLines {
		Notef(w, "dmt: "+format, args...)
	}
	if n == maxReportedLines {
		Notef(w, "dmt: further invalid lines are counted but not shown")
	}
}

// Notef prints a human-readable line to w, usually stderr, with control characters escaped. Write
// errors are ignored, because they cannot be reported anywhere.
func Notef(w io.Writer, format string, args ...any) {
	_, _ = fmt.Fprintln(w, Printable(fmt.Sprintf(format, args...)))
}

// Confirm shows a yes/no prompt and returns nil if the user agrees. Without a terminal it returns a
// usage error.
func Confirm(s Streams, prompt string) error {
	if !s.InTerminal || !s.ErrTerminal {
		return Usagef("no terminal for confirmation: pass --yes to proceed, or --dry-run to preview")
	}
	// If this write fails, the terminal is gone and the read below fails too.
	_, _ = fmt.Fprintf(s.Err, "%s [y/N] ", prompt)
	line, err := bufio.NewReader(s.In).ReadString('\n')
	if answer := strings.ToLower(strings.TrimSpace(line)); err == nil && (answer == "y" || answer == "yes") {
		return nil
	}
	return Failuref("nothing was changed")
}
