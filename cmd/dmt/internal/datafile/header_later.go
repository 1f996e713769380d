package datafile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Where files were concatenated, another header stands between rows. The rows below it are
// read by that header. If it lacks a column, or has another measurement, they are rejected:
// reading them by position would count the wrong column.

// errNotHeader says that a line is no header.
var errNotHeader = errors.New("no header")

// firstHeader is the layout at the top of a file, prepared for comparison with later lines.
type firstHeader struct {
	layout
	words   map[string]bool // a line without any of these words is no header
	isNode  map[string]bool // of a wide file, for each name
	example string          // the name of one of its nodes
}

func newFirstHeader(l layout) firstHeader {
	h := firstHeader{layout: l, words: map[string]bool{}, isNode: map[string]bool{}}
	words := slices.Concat(timeNames, valueNames)
	for _, i := range []int{l.time, l.node, l.value} {
		if i >= 0 && l.names != nil {
			words = append(append(words, splitWords(l.names[i])...), stemName(l.names[i]))
		}
	}
	for _, word := range words {
		h.words[strings.ToLower(word)] = true
	}
	for i, node := range l.nodes {
		if h.isNode[l.names[i]] = node != ""; node != "" {
			h.example = l.names[i]
		}
	}
	return h
}

// mayBeHeader is a quick test that most invalid rows fail.
func (h *firstHeader) mayBeHeader(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		words := splitWords(name)
		return len(words) == 0 && h.time >= 0 && h.names != nil && name == h.names[h.time] ||
			len(words) > 0 && (h.words[strings.ToLower(words[0])] && len(words) <= 6 || h.words[plainName(name)])
	})
}

// resembles reports whether names has two of the time, node and value, or one in its place.
func (h *firstHeader) resembles(names []string) bool {
	found := 0
	for _, i := range []int{h.time, h.node, h.value} {
		if at := h.findLike(i, names); at >= 0 && at == i {
			return true
		} else if at >= 0 {
			found++
		}
	}
	return found > 1
}

// followHeader reads the current line as a header. It returns errNotHeader for any other
// line, and the reason if the rows below cannot be read.
func (r *Reader) followHeader() error {
	line, f := record{r.records.line, r.records.text, r.records.cells}, &r.form
	_, declared := cutFieldsLine(line.text)
	// A comment is a header only where the first header is one, as that of sadf is.
	if f.delimiter == 0 || f.logColumns != nil || line.text[0] == '#' && !declared && !strings.HasPrefix(r.first.headerText, "#") {
		return errNotHeader
	}
	names := headerNames(line)
	if slices.Equal(names, f.names) {
		r.headerErr, r.afterHeader = nil, true
		return nil
	}
	if !declared && (len(names) < min(2, f.fields) || len(names) > maxColumns || !r.first.mayBeHeader(names) || hasTime(names) ||
		slices.ContainsFunc(names, isQuantity) && (f.nodes == nil || r.first.findLike(r.first.time, names) < 0)) {
		return errNotHeader
	}
	next := *f
	next.layout = layout{names: names, fields: len(names), headerText: line.text}
	err := next.bindLike(&r.first)
	if err == nil {
		r.adopt(next)
		r.afterHeader = true
		return nil
	}
	if !declared && (!r.first.resembles(names) || line.text[0] == '#' && r.first.findLike(r.first.time, names) < 0) {
		return errNotHeader
	}
	// Neither error wraps err, which may be ambiguous: it rejects rows, not the file.
	r.headerErr, r.refusedHeader = fmt.Errorf("below the header in line %d: %s", line.line, err.Error()), line.text
	return fmt.Errorf("another header: %s", err.Error())
}

// followUnitsRow reads the line after a header as a row of units, and reports whether it is one.
func (r *Reader) followUnitsRow() bool {
	next, cells := r.form, r.records.cells
	if !fit(&cells, next.fields) || !next.isUnitsRow(cells) || r.isComment() {
		return false
	}
	if r.first.unitsRow == nil && !slices.ContainsFunc(cells, func(cell string) bool { return unitBelow(cell).known != "" || isZone(plainCell(cell)) }) {
		return false
	}
	next.headerText, _, _ = strings.Cut(next.headerText, "\n")
	next.setUnitsRow(r.records.text, cells)
	if err := next.bindStated(&r.first); err != nil {
		r.headerErr = fmt.Errorf("below the units in line %d: %s", r.records.line, err.Error())
		return false
	}
	r.adopt(next)
	return true
}

func (r *Reader) adopt(next form) {
	r.form, r.headerErr, r.records.fields = next, nil, next.fields
	r.labeller.rebind(next.names)
	r.selection.rebind(&r.form, r.labeller.columns)
	for _, c := range r.selection.conditions {
		if c.column < 0 && c.wanted != nil {
			r.form.warnf("--where leaves out the rows below a later header, which has no column %q", c.ref)
		}
	}
}

// sameName reports whether name is that of column i, apart from spelling and unit.
func (l *layout) sameName(i int, name string) bool {
	return i >= 0 && l.names != nil && (name == l.names[i] || stemName(name) != "" && stemName(name) == stemName(l.names[i]))
}

// findLike returns the column of names that has the name of column i, or -1.
func (l *layout) findLike(i int, names []string) int {
	if i < 0 || l.names == nil {
		return -1
	}
	if exact := slices.Index(names, l.names[i]); exact >= 0 {
		return exact
	}
	stem := stemName(l.names[i])
	found, _ := onlyOne(names, "", func(name string) bool { return stem != "" && stemName(name) == stem }) // two are as bad as none
	return found
}

// bindLike finds the columns of a later header: by the names of the first header, or else
// by usual names.
func (f *form) bindLike(first *firstHeader) (err error) {
	f.columns = noColumns
	if first.time >= 0 {
		f.time = first.findLike(first.time, f.names)
		for _, i := range first.timeRest {
			f.timeRest = append(f.timeRest, first.findLike(i, f.names))
		}
		if f.time < 0 || slices.Contains(f.timeRest, -1) {
			if f.time, f.timeRest, _ = findTime(f.names, f.names, ""); f.time < 0 {
				return errors.New("no column for the time")
			}
		}
	}
	if first.nodes != nil {
		err = f.bindWideLike(first)
	} else {
		err = f.bindLongLike(first)
	}
	if err != nil {
		return err
	}
	f.unit = f.findUnitColumn(nil)
	if first.unitsRow != nil { // its own row of units should follow
		f.awaitsUnits = true
		return nil
	}
	return f.bindStated(first)
}

func (f *form) bindLongLike(first *firstHeader) error {
	if f.node = first.findLike(first.node, f.names); f.node < 0 && f.options.NodeColumn != noColumn {
		f.node, _ = findUsual(f.names, "", nodeNames) // two are as bad as none
	}
	if f.node < 0 && f.options.Node == "" {
		return errors.New("no column for the node")
	}
	if f.value = first.findLike(first.value, f.names); f.value >= 0 {
		return nil
	}
	// "value" may stand for any measurement, but latency and duration may be two.
	f.value, _ = findUsual(f.names, "", valueNames)
	if f.value < 0 || first.names != nil && stemName(f.names[f.value]) != valueNames[0] && stemName(first.names[first.value]) != valueNames[0] {
		return fmt.Errorf("no column like %s for the value; load these rows with another --metric or --value-column", first.describe(first.value))
	}
	return nil
}

func (f *form) bindWideLike(first *firstHeader) error {
	skip := make([]bool, f.fields)
	var nodes []string
	unknown := false
	for i, name := range f.names {
		node, known := first.isNode[name]
		if skip[i] = f.isTime(i) || name == "" || known && !node; !skip[i] {
			nodes, unknown = append(nodes, name), unknown || !known
		}
	}
	if unknown && !f.options.Wide {
		if example := first.example; !slices.ContainsFunc(nodes, func(name string) bool {
			return name == example || labelledNode(name) != "" && labelledNode(name) == labelledNode(example) && measurementOf(name) == measurementOf(example)
		}) {
			nodes = append(nodes, example)
		}
		if !looksLikeNodes(nodes) {
			return errors.New("its columns do not look like more nodes; say --wide if they are")
		}
	}
	return f.setWide(f.names, skip)
}

// bindStated applies the zone and the units that a later header states.
func (f *form) bindStated(first *firstHeader) error {
	f.awaitsUnits = false
	f.bindTimeHeader()
	if f.times.offsetUnit.dimension == duration && f.times.statedUnit.dimension == duration && f.options.TimeFormat == "" {
		f.times.offsetUnit = f.times.statedUnit
	}
	return f.bindUnits(first.hasUnit)
}
