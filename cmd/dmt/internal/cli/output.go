package cli

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
)

// Output holds the output flags and formats results accordingly.
type Output struct {
	Format string // table, json, csv or value
	UTC    bool   // show times in UTC in tables too; JSON and CSV always do
	Times         // tables use the zone of --tz

	// Spreadsheet asks for a CSV for people; see SpreadsheetFlag. Format is then csv.
	Spreadsheet     bool
	hasDecimalComma bool

	// OffersValue makes Flags accept the format "value". It prints the first cell of each row.
	OffersValue     bool
	hasUnknownValue bool
	HasOtherWindow  bool // the result is far from the requested window, so "value" writes NaN

	MissingClusters []string // sorted names of the clusters that the result lacks; see Connection.PartialFlag
	noteUpperBounds func()   // notes once that node counts are upper bounds
}

// Flags declares --output, --json and --utc.
func (o *Output) Flags(cmd *cobra.Command) {
	usage := "output format; csv prefixes names like =A1 with an apostrophe"
	formats := []string{"table", "json", "csv"}
	if o.OffersValue {
		usage += "; value prints only the estimates, one a line"
		formats = append(formats, "value")
	}

	addChoiceFlagWithShorthand(cmd, &o.Format, "output", "o", usage, formats...)
	cmd.Flags().Bool("json", false, "same as -o json") // ApplyDefaults translates this to --output
	cmd.Flags().BoolVar(&o.UTC, "utc", false, "show times in tables in UTC instead of local time")
	o.noteUpperBounds = sync.OnceFunc(func() {
		Notef(cmd.ErrOrStderr(), "node counts are upper bounds: a node is counted once in each cluster that has its values")
	})
}

// IsForPeople reports whether the output is a table on a terminal, or a spreadsheet.
func (o *Output) IsForPeople(s Streams) bool {
	return o.Spreadsheet || o.Format == "table" && s.OutTerminal
}

const tableTimeLayout = "2006-01-02 15:04:05 -0700"

// Time formats a Unix time: in the display zone in a table, and as RFC 3339 in UTC otherwise or
// with --utc.
func (o *Output) Time(unix int64) string {
	if o.Format == "table" && !o.UTC {
		return time.Unix(unix, 0).In(o.Location()).Format(tableTimeLayout)
	}
	return time.Unix(unix, 0).UTC().Format(time.RFC3339)
}

// Table is a result in rows and columns, for text or CSV output.
type Table struct {
	Header []string // column names in snake_case, as in JSON
	Rows   []Row

	Caption []string // lines above the header in text output

	hasDecimalComma bool // in CSV
}

// Add adds a row of text cells. That also suits numbers that never have a sign.
func (t *Table) Add(cells ...string) { t.AddRow(Text(cells...)) }

// AddRow adds a row.
func (t *Table) AddRow(r Row) { t.Rows = append(t.Rows, r) }

// Write writes a result in the selected format: the message m for JSON, and the table t for text
// and CSV.
func (o *Output) Write(w io.Writer, t Table, m proto.Message) error {
	switch o.Format {
	case "json":
		b, err := api.MarshalJSON(m)
		if err != nil {
			return err
		}
		_, err = w.Write(append(b, '\n'))
		return err
	case "csv":
		t = o.adaptTable(t)
		return t.WriteCSV(w)
	case "value":
		return o.writeValues(w, t)
	}
	return t.WriteText(w)
}

// adaptTable returns t with the columns and the decimal separator that the flags ask for.
func (o *Output) adaptTable(t Table) Table {
	t = o.markPartial(t)
	t.hasDecimalComma = o.hasDecimalComma
	return t
}

// WriteList writes a list of items in the selected format. Text and CSV output show the table t.
// JSON output is one object, which holds the messages in an array under jsonKey.
func (o *Output) WriteList(w io.Writer, t Table, jsonKey string, list []proto.Message) error {
	if o.Format != "json" {
		return o.Write(w, t, nil)
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, `{%q:[`, jsonKey)
	for i, m := range list {
		if i > 0 {
			b.WriteByte(',')
		}
		one, err := api.MarshalJSON(m)
		if err != nil {
			return err
		}
		b.Write(one)
	}
	b.WriteString(o.endOfJSONList())
	_, err := w.Write(b.Bytes())
	return err
}

// writeValues writes the first cell of each row, one a line.
func (o *Output) writeValues(w io.Writer, t Table) error {
	var b bytes.Buffer
	for _, row := range t.Rows {
		if o.HasOtherWindow {
			row = Row{}.Numbers("NaN")
		}
		o.hasUnknownValue = o.hasUnknownValue || row[0].Kind == UnknownCell
		b.WriteString(row[0].Text + "\n")
	}
	_, err := b.WriteTo(w)
	return err
}

// UnknownValueError returns an error with ExitUndecided if the format "value" has written NaN.
func (o *Output) UnknownValueError() error {
	if o.HasOtherWindow {
		return ExitError{Code: ExitUndecided, Err: errors.New("the result covers other time than was requested; choose the window of the warning, or use -o csv")}
	}
	if !o.hasUnknownValue {
		return nil
	}
	return ExitError{Code: ExitUndecided, Err: errors.New("a quantile is unknown, because the senders' buckets give it no upper bound; -o csv has its lower bound")}
}

// WriteCSV writes the header and the rows. It writes nothing for a table without columns.
func (t *Table) WriteCSV(w io.Writer) error {
	if len(t.Header) == 0 {
		return nil
	}
	all := *t
	all.Rows = append([]Row{Text(t.Header...)}, t.Rows...)
	return all.WriteRows(w)
}

// WriteRows writes the rows as CSV, without the header. A text cell that starts like a spreadsheet formula
// is prefixed with an apostrophe. "dmt load" removes that apostrophe again.
func (t *Table) WriteRows(w io.Writer) error {
	if t.hasDecimalComma {
		return writeWithDecimalCommas(w, t.Rows)
	}

	escape := func(cell TableCell) string {
		if cell.Kind == TextCell {
			return datafile.EscapeFormula(cell.Text)
		}
		return cell.Text
	}

	c := csv.NewWriter(w)
	for _, row := range t.Rows {
		if err := c.Write(lists.Map(row, escape)); err != nil {
			return err
		}
	}
	c.Flush()
	return c.Error()
}

// WriteText writes the table with aligned columns. It writes nothing, not even the header, if there
// are no rows.
func (t *Table) WriteText(w io.Writer) error {
	if len(t.Rows) == 0 {
		return nil
	}
	return t.writeAligned(w, new(columnWidths))
}

// writeAligned writes the caption, the header and the rows, and leaves the widths of the columns in widths.
func (t *Table) writeAligned(w io.Writer, widths *columnWidths) error {
	for _, line := range t.Caption {
		if _, err := fmt.Fprintln(w, Cell(line)); err != nil {
			return err
		}
	}
	return widths.write(w, t.textCells())
}

// textCells returns the upper-case header and the escaped rows for text output.
func (t *Table) textCells() [][]string {
	lines := [][]string{lists.Map(t.Header, func(s string) string { return strings.ToUpper(strings.ReplaceAll(s, "_", " ")) })}
	for _, r := range t.Rows {
		lines = append(lines, lists.Map(r, func(c TableCell) string { return Cell(c.Text) }))
	}
	return lines
}

// columnWidths holds the width of each text column. A width grows to fit every line written so far.
type columnWidths []int

func (ws *columnWidths) write(w io.Writer, lines [][]string) error {
	const gap = 2
	for _, line := range lines {
		*ws = append(*ws, make([]int, max(0, len(line)-len(*ws)))...)
		for i, c := range line {
			(*ws)[i] = max((*ws)[i], utf8.RuneCountInString(c)+gap)
		}
	}
	var b bytes.Buffer
	for _, line := range lines {
		for i, c := range line {
			b.WriteString(c)
			if i < len(line)-1 {
				b.WriteString(strings.Repeat(" ", (*ws)[i]-utf8.RuneCountInString(c)))
			}
		}
		b.WriteByte('\n')
	}
	_, err := w.Write(b.Bytes())
	return err
}

// Must panics if err is not nil. Use it only for errors that indicate a bug in dmt.
func Must(err error) {
	if err != nil {
		panic("dmt: " + err.Error())
	}
}

// WriteFields writes rows of name and value, without a header.
func (t *Table) WriteFields(s Streams) error {
	w := tabwriter.NewWriter(s.Out, 0, 0, 2, ' ', 0)
	for _, r := range t.Rows {
		// Flush returns any write error.
		_, _ = fmt.Fprintf(w, "%s\t%s\n", Cell(r[0].Text), Cell(r[1].Text))
	}
	return w.Flush()
}

// End formats one end of a span. The zero time is an open end and yields "-".
func (o *Output) End(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return o.Time(t.Unix())
}
