package cli

import "slices"

// CellKind tells how the output formats treat a cell. Text output treats all kinds alike.
type CellKind uint8

const (
	// TextCell is the default. CSV escapes it if it starts like a formula, even if it looks like a number.
	TextCell CellKind = iota

	// NumberCell is a number or duration that dmt has formatted, or a word or dash in its place. CSV keeps its sign.
	NumberCell

	// UnknownCell is a result without a value; see Output.UnknownValueError.
	UnknownCell
)

// TableCell is a formatted cell with its kind.
type TableCell struct {
	Text string
	Kind CellKind
}

// Row is a row of a Table. Its methods return a longer copy, so several rows may share a beginning.
type Row []TableCell

// Text returns a row that begins with text cells.
func Text(cells ...string) Row { return Row{}.Text(cells...) }

// Text appends text cells.
func (r Row) Text(cells ...string) Row { return r.append(TextCell, cells) }

// Numbers appends number cells. They must not contain text that a user or sender has chosen.
func (r Row) Numbers(cells ...string) Row { return r.append(NumberCell, cells) }

func (r Row) append(kind CellKind, cells []string) Row {
	r = slices.Grow(slices.Clip(r), len(cells))
	for _, text := range cells {
		r = append(r, TableCell{text, kind})
	}
	return r
}
