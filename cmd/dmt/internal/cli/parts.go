package cli

import (
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// alignmentRows is the number of rows buffered to determine the column widths before a text table
// is written. Later rows may widen the columns.
const alignmentRows = 1000

// PartWriter streams a list of any length in parts, in the same formats as Output.Write.
type PartWriter struct {
	Output *Output
	To     io.Writer
	Name   string // JSON key of the list; empty if the caller writes the enclosing JSON

	started  bool  // output has started
	buffered Table // buffered first rows; see alignmentRows
	columns  columnWidths
}

// Header sets the header to use if no rows follow. Rows replaces it with its table's header, which
// may have more columns.
func (w *PartWriter) Header(header []string) { w.buffered.Header = header }

// Rows writes more rows of a table.
func (w *PartWriter) Rows(t Table) error {
	switch {
	case w.started && w.Output.Format == "csv":
		return t.WriteRows(w.To)
	case w.started:
		return w.columns.write(w.To, t.textCells()[1:])
	}
	w.buffered.Header, w.buffered.Rows = t.Header, append(w.buffered.Rows, t.Rows...)
	if w.Output.Format == "csv" || len(w.buffered.Rows) >= alignmentRows {
		return w.writeBuffered()
	}
	return nil
}

// writeBuffered writes the header and the buffered rows.
func (w *PartWriter) writeBuffered() error {
	w.started = true
	t := w.buffered
	w.buffered = Table{}
	switch {
	case w.Output.Format == "csv":
		return t.WriteCSV(w.To)
	case len(t.Rows) == 0:
		return nil
	}
	return w.columns.write(w.To, t.textCells())
}

// Flush writes any buffered rows, or closes the JSON list.
func (w *PartWriter) Flush() error {
	switch {
	case w.Output.Format == "json":
		end := "]}\n"
		if !w.started {
			end = w.nextPrefix() + end
		}
		_, err := io.WriteString(w.To, end)
		return err
	case w.started:
		return nil
	}
	return w.writeBuffered()
}

// JSON writes one more element of a list.
func (w *PartWriter) JSON(m proto.Message) error {
	b, err := api.MarshalJSON(m)
	if err != nil {
		return err
	}
	_, err = w.To.Write(append([]byte(w.nextPrefix()), b...))
	return err
}

// nextPrefix returns the JSON text that precedes the next list element: the list's opening, or a
// comma.
func (w *PartWriter) nextPrefix() string {
	switch {
	case w.started:
		return ","
	case w.Name == "":
		w.started = true
		return ""
	}
	w.started = true
	return `{"` + w.Name + `":[`
}
