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

	outputStarted bool
	bufferedRows  Table // first rows, kept until the column widths are known
	columnWidths  columnWidths
}

// Header sets the column names to print if the list turns out to be empty. A later call of
// PartWriter.Rows replaces them with the header of its table.
func (w *PartWriter) Header(header []string) {
	w.bufferedRows = w.Output.adaptTable(Table{Header: header})
}

// Rows writes more rows of a table.
func (w *PartWriter) Rows(t Table) error {
	t = w.Output.adaptTable(t)
	switch {
	case w.Output.Format == "value":
		return w.Output.writeValues(w.To, t)
	case w.outputStarted && w.Output.Format == "csv":
		return t.WriteRows(w.To)
	case w.outputStarted:
		return w.columnWidths.write(w.To, t.textCells()[1:])
	}
	t.Rows = append(w.bufferedRows.Rows, t.Rows...)
	w.bufferedRows = t
	if w.Output.Format == "csv" || len(w.bufferedRows.Rows) >= alignmentRows {
		return w.writeBufferedRows()
	}
	return nil
}

// writeBufferedRows writes the header and the buffered rows.
func (w *PartWriter) writeBufferedRows() error {
	w.outputStarted = true
	t := w.bufferedRows
	w.bufferedRows = Table{}
	switch {
	case w.Output.Format == "csv":
		return t.WriteCSV(w.To)
	case len(t.Rows) == 0:
		return nil
	}
	return t.writeAligned(w.To, &w.columnWidths)
}

// Flush writes any buffered rows, or closes the JSON list.
func (w *PartWriter) Flush() error {
	switch {
	case w.Output.Format == "json":
		end := w.Output.endOfJSONList()
		if !w.outputStarted {
			end = w.separatorBeforeJSONElement() + end
		}
		_, err := io.WriteString(w.To, end)
		return err
	case w.outputStarted:
		return nil
	}
	return w.writeBufferedRows()
}

// JSON writes one more element of a list.
func (w *PartWriter) JSON(m proto.Message) error {
	b, err := api.MarshalJSON(m)
	if err != nil {
		return err
	}
	_, err = w.To.Write(append([]byte(w.separatorBeforeJSONElement()), b...))
	return err
}

// separatorBeforeJSONElement returns the JSON text that precedes the next list element: the list's
// opening, or a comma.
func (w *PartWriter) separatorBeforeJSONElement() string {
	switch {
	case w.outputStarted:
		return ","
	case w.Name == "":
		w.outputStarted = true
		return ""
	}
	w.outputStarted = true
	return `{"` + w.Name + `":[`
}
