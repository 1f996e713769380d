package datafile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/tidwall/gjson"
	"golang.org/x/text/unicode/norm"

	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/window"
)

// Reader reads the rows of a file, from the first to the last.
type Reader struct {
	form      form // with the layout of the latest header
	first     firstHeader
	text      *text
	records   *records
	keys      *keyReader // of JSON lines
	selection *selection
	labeller  *labeller
	nodes     map[string]string // valid nodes, by the text of their cell
	rows      []Row             // of the current line, in files with a column per node

	headerErr     error  // why the rows below the latest header are rejected, or nil
	afterHeader   bool   // the previous line was a header
	refusedHeader string // the header of the last refused row
	unknownUnits  []string
}

// Rows returns the rows of the file from its start. Every byte read from the file
// is written to progress.
func (f *File) Rows(progress io.Writer) (_ *Reader, err error) {
	r := &Reader{form: f.form, first: newFirstHeader(f.form.layout), refusedHeader: f.form.headerText, nodes: map[string]string{}}
	r.form.times.seen = slices.Clone(f.form.times.seen)
	if r.selection, r.labeller, err = r.form.bindRows(); err != nil {
		return nil, err
	}
	if r.form.delimiter == 0 {
		r.keys = newKeyReader(r.form.names, r.usedColumns())
	}
	if r.text, err = f.open(progress); err != nil {
		return nil, err
	}
	r.records = newRecords(r.text, f.form.dialect)
	r.records.fields = f.form.fields
	return r, nil
}

func (r *Reader) usedColumns() []int {
	f := &r.form
	used := append([]int{f.time, f.node, f.value, f.unit}, f.timeRest...)
	for _, c := range r.selection.conditions {
		used = append(used, c.column)
	}
	for _, g := range r.selection.guards {
		used = append(used, g.column)
	}
	for _, c := range r.labeller.columns {
		used = append(used, c.column)
	}
	return slices.DeleteFunc(used, func(i int) bool { return i < 0 })
}

// Close ends the reading.
func (r *Reader) Close() error { return r.text.Close() }

// Unterminated reports whether the row that Read has just returned had no line end. A program
// may have been in the middle of writing it.
func (r *Reader) Unterminated() bool { return r.records.unterminated }

// Read returns the next row, and io.EOF after the last one. The error is a *RefusedRow for a
// row without a measurement, after which reading continues, and an *AmbiguousError for a
// row with two readings.
func (r *Reader) Read() (Row, error) {
	row, err := r.read()
	if err == nil {
		return row, nil
	}
	if refused, ok := errors.AsType[*RefusedRow](err); ok && r.refusedHeader != r.form.headerText && r.headerErr == nil {
		refused.Header, r.refusedHeader = r.form.headerText, r.form.headerText
	}
	if mixed, ok := errors.AsType[*mixedError](err); ok {
		line := r.records.line
		for range kindRows { // to list more than two of the measurements
			if _, err := r.read(); err != nil && !isRefused(err) && !errors.As(err, new(*mixedError)) {
				break
			}
		}
		return Row{}, &AmbiguousError{line, r.selection.explain(mixed)}
	}
	return Row{}, err
}

func (r *Reader) read() (Row, error) {
	for len(r.rows) == 0 {
		err := r.records.next()
		if err != nil && !isRefused(err) && !isAmbiguous(err) {
			if !errors.Is(err, io.EOF) {
				err = fmt.Errorf("line %d: %w", r.records.newlines+1, err)
			}
			return Row{}, err
		}
		if r.records.line < r.form.first && !isAmbiguous(err) {
			if slices.Contains(r.form.misplaced, r.records.line) {
				return Row{}, r.records.refuse(errors.New("looks like data, but stands above the header or the first valid row"))
			}
			continue
		}
		if err != nil {
			return Row{}, err
		}
		if isRuler(r.records.text) {
			continue
		}
		if r.afterHeader && !r.isComment() {
			if r.afterHeader = false; r.followUnitsRow() {
				continue
			}
			if r.form.awaitsUnits {
				if err := r.form.bindStated(&r.first); err != nil {
					r.headerErr = fmt.Errorf("below another header: %s", err.Error())
				}
			}
		}
		row, err := r.row()
		if err == nil && r.form.nodes == nil {
			return row, nil
		}
		if err != nil && !errors.Is(err, errFiltered) {
			if err = r.classify(err); err != nil {
				return Row{}, err
			}
		}
	}
	row := r.rows[0]
	r.rows = r.rows[1:]
	return row, nil
}

// footer matches the lines that psql and other database clients print below a table.
var footer = regexp.MustCompile(`^\s*(\(\d+ \pL+( \pL+)?\)|\d+ rows? in set.*|Time: [\d.,]+ ms.*)[\s,;|]*$`)

// classify returns the error for a line without a measurement, or nil if none was expected in it.
func (r *Reader) classify(err error) error {
	if errors.As(err, new(*mixedError)) {
		return err
	}
	if errors.Is(err, errTooManyLabelSets) {
		return fmt.Errorf("line %d: %w", r.records.line, err)
	}
	if headerErr := r.followHeader(); headerErr == nil {
		return nil
	} else if !errors.Is(headerErr, errNotHeader) {
		return r.records.refuse(headerErr)
	}
	if errors.Is(err, errFilteredInvalid) || r.isComment() || footer.MatchString(r.records.text) || r.keys != nil && isDeclaration(r.records.text) {
		return nil
	}
	if two, ok := errors.AsType[*AmbiguousError](err); ok {
		return &AmbiguousError{r.records.line, two.Text}
	}
	return r.records.refuse(err)
}

func (r *Reader) isComment() bool {
	return isComment(record{text: r.records.text, cells: r.records.cells})
}

// cells returns as many cells of the current line as the header has.
func (r *Reader) cells() ([]string, error) {
	f, cells := &r.form, r.records.cells
	if r.keys != nil {
		return r.keys.read(r.records.text)
	}
	if !f.fitRow(&cells) {
		found := len(cells)
		if f.delimiter == ' ' && f.logColumns == nil && f.quotes == "" && strings.Contains(r.records.text, `"`) {
			return nil, fmt.Errorf("%d fields, the header has %d: say --quotes csv if text in quotes is one field", found, f.fields)
		}
		if found < f.fields && r.records.splitLiterally() {
			cells = r.records.cells
		}
		if !fit(&cells, f.fields) {
			return nil, fmt.Errorf("%d fields, the header has %d", found, f.fields)
		}
	}
	if n := len(r.records.cells); n > f.fields {
		if number := f.splitNumber(cells); number != "" {
			return nil, fmt.Errorf("%d fields, the header has %d: if %.40q is one number, put it in quotes; if it is two, say --delimiter comma", n, f.fields, number)
		}
	}
	return cells, nil
}

// errFilteredInvalid is errFiltered for a line that may also be a header.
var errFilteredInvalid = errors.New("invalid, and left out by --where")

// row reads the current line, into r.rows if each node has a column.
func (r *Reader) row() (row Row, err error) {
	f := &r.form
	switch {
	case f.sketches:
		return r.stored()
	case r.headerErr != nil:
		return row, r.headerErr
	case f.awaitsUnits, (f.time < 0 || f.logColumns != nil) && r.isComment():
		return row, errors.New("a comment")
	}
	cells, err := r.cells()
	if err != nil {
		return row, err
	}
	row.Line, row.Unix = r.records.line, f.options.At.Unix()
	if f.time >= 0 {
		row.Unix, err = f.times.read(f.timeText(cells))
	} else if f.value >= 0 && r.keys == nil && kindOf(cells[f.value]) == aText {
		err = fmt.Errorf("value %.40q is not a finite decimal number", cells[f.value])
	}
	if err != nil {
		if !r.selection.wouldMatch(cells) {
			err = errFilteredInvalid
		}
		return row, err
	}
	if !r.selection.matches(cells) {
		return row, errFiltered
	}
	if err := r.selection.checkMeasurement(cells); err != nil {
		return row, err
	}
	if row.Metric, err = r.labeller.metricOf(cells); err != nil {
		return row, err
	}
	if f.nodes != nil {
		return row, r.wide(row, cells)
	}
	if row.Node, err = r.node(cells); err != nil {
		return row, err
	}
	if f.unit >= 0 {
		if unit := plainCell(cells[f.unit]); !isGap(unit) && !isUnit(unit) {
			if err := r.noteUnknownUnit(unit); err != nil {
				return row, err
			}
		}
	}
	row.Value, err = f.numbers.read(f.numberText(cells, f.value), f.conversions[f.value])
	if cell := strings.TrimSpace(cells[f.value]); err != nil && isGap(cell) {
		err = fmt.Errorf("%w; --where %s leaves such rows out", err, shell.Quote(columnRef(f.names, f.value)+"!="+cell))
	}
	return row, err
}

func (r *Reader) node(cells []string) (string, error) {
	f := &r.form
	if f.node < 0 {
		return r.cleanNode(f.options.Node)
	}
	cell := cells[f.node]
	if r.keys != nil && strings.HasPrefix(cell, "{") && json.Valid([]byte(cell)) {
		key := "KEY"
		if gjson.Get(cell, "name").Exists() {
			key = "name"
		}
		return "", fmt.Errorf("node %.40q is an object: name one of its keys, as with --node-column %s", cell, shell.Quote(columnRef(f.names, f.node)+"."+key))
	}
	if r.records.literal && strings.HasPrefix(strings.TrimSpace(cell), `"`) {
		return "", fmt.Errorf("node %.40q has a stray quote", cell)
	}
	return r.cleanNode(cell)
}

// maxCachedNodes bounds the memory of Reader.nodes.
const maxCachedNodes = 10_000

// cleanNode is the function of that name with a cache. Nodes repeat, and checking them for
// each row takes a tenth of a load.
func (r *Reader) cleanNode(cell string) (string, error) {
	if node, ok := r.nodes[cell]; ok {
		return node, nil
	}
	node, err := cleanNode(cell)
	if err == nil && len(r.nodes) < maxCachedNodes && len(cell) <= window.MaxNodeBytes {
		r.nodes[strings.Clone(cell)] = strings.Clone(node) // both may be parts of a long line
	}
	return node, err
}

// splitNumber returns two cells that may be one number with a comma, in a row that had too
// many. The empty cell at its end would then be the last column, and the value be misread.
func (f *form) splitNumber(cells []string) string {
	if f.delimiter != ',' || f.options.Delimiter != "" {
		return ""
	}
	for i := 0; i+1 < len(cells) && (f.nodes != nil || i <= max(f.value, f.node)); i++ {
		both := cells[i] + "," + cells[i+1]
		if i == f.time || i == f.node || !commaNumber.MatchString(both) {
			continue
		}
		if k := kindOf(cells[i+1]); k == aNumber || k == aStamp && i+1 != f.time { // many decimals look like a time
			return both
		}
	}
	return ""
}

// commaNumber is how a number begins that has a comma before its decimals or between thousands.
var commaNumber = regexp.MustCompile(`^\s*[-+−]?(\d+|\d{1,3}(\.\d{3})+),\d`)

// wide makes a row of each cell that has a value. A cell that cannot be read
// refuses the line, so that the corrected line can be loaded for itself.
func (r *Reader) wide(row Row, cells []string) (err error) {
	r.rows = r.rows[:0]
	for i, node := range r.form.nodes {
		cell := plainCell(cells[i])
		if node == "" || isGap(cell) {
			continue
		}
		if row.Node, err = r.cleanNode(node); err == nil {
			row.Value, err = r.form.numbers.read(cell, r.form.conversions[i])
		}
		if err != nil {
			r.rows = r.rows[:0]
			return fmt.Errorf("column %.80q: %w", node, err)
		}
		r.rows = append(r.rows, row)
	}
	return nil
}

// cleanText returns a name as the cluster should know it: without spaces around it, and
// with accents as most systems write them.
func cleanText(s string) (string, error) {
	s = PlainText(strings.TrimSpace(strings.TrimRight(s, "\x00 ")))
	if isASCII(s) {
		return s, nil
	}
	if strings.ContainsRune(s, utf8.RuneError) {
		return s, fmt.Errorf("%.40q is not UTF-8, or damaged: see --encoding", s)
	}
	return norm.NFC.String(s), nil
}

func cleanNode(s string) (string, error) {
	s, err := cleanText(s)
	if err != nil {
		return s, fmt.Errorf("node %w", err)
	}
	return s, window.CheckNode(s)
}
