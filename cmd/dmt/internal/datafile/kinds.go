package datafile

import (
	"regexp"
	"slices"
	"strings"
)

// kind is the type of a cell, or of most cells of a column.
type kind int

const (
	nothing kind = iota // empty, or a marker such as "null"
	aNumber
	aStamp // a number that is large enough for a Unix time
	aDate
	aQuantity // text that may be a measurement: an interval, or a number with an unusual unit
	aText
)

func (k kind) isNumber() bool { return k == aNumber || k == aStamp }
func (k kind) isTime() bool   { return k == aStamp || k == aDate }
func (k kind) isText() bool   { return k >= aQuantity }

// quantityText matches "12 parsecs", "1.5x", "21°", "<5" and "$12", but not the IDs "5xx" and "3f".
var quantityText = regexp.MustCompile(`^(?:[<>~$€£] ?-?\d[\d.,]*|-?\d[\d.,]* [^\d\s]{1,12}|-?\d+[.,]\d+[^\d\s.,]{1,12}|-?\d+[^\w\s.,:-]\pL{0,12}|\d+:\d\d(?:\.\d+)?)$`)

func kindOf(cell string) kind {
	cell = plainCell(cell)
	if isGap(cell) {
		return nothing
	}
	if n, ok := parseDecimal(cell); ok {
		if n.whole > minUnixGuess {
			return aStamp
		}
		return aNumber
	}
	if plainNumber(cell, '.', ',') != "" || plainNumber(cell, ',', '.') != "" {
		return aNumber
	}
	if _, err := parseDate(cell); err == nil {
		return aDate
	}
	if unit := unitOf(cell); unit != "" {
		if k := kindOf(strings.TrimSuffix(cell, unit)); k.isNumber() && isBasicUnit(unit) {
			return k
		} else if k.isNumber() {
			return aQuantity
		}
	}
	if _, ok := parseInterval(cell); ok || len(cell) < maxInterval && quantityText.MatchString(cell) {
		return aQuantity
	}
	return aText
}

// isGap reports whether a cell says that there is no value.
func isGap(cell string) bool {
	if cell == "" || isDigit(cell[0]) {
		return cell == ""
	}
	switch strings.ToLower(cell) {
	case "null", "nan", "undefined", "none", "na", "n/a", "#n/a", "-", `\n`:
		return true
	}
	return false
}

func hasTime(cells []string) bool {
	return slices.ContainsFunc(cells, func(c string) bool { return kindOf(c).isTime() })
}

// kindRows is the number of rows that decide the kinds of the columns.
const kindRows = 1000

// kindsOf returns the kind of each column. The majority decides, so that a single odd cell
// costs only its row.
func kindsOf(rows []record) []kind {
	var cells [][aText + 1]uint16 // for each column, the number of cells of each kind
	for _, r := range rows[:min(len(rows), kindRows)] {
		for i, cell := range r.cells {
			if i == len(cells) {
				cells = append(cells, [aText + 1]uint16{})
			}
			cells[i][kindOf(cell)]++
		}
	}
	kinds := make([]kind, len(cells))
	for i, n := range cells {
		numbers, texts := n[aNumber]+n[aStamp], n[aQuantity]+n[aText]
		switch {
		case numbers+n[aDate]+texts == 0:
		case texts > numbers+n[aDate] && n[aQuantity] > n[aText]:
			kinds[i] = aQuantity
		case texts > numbers+n[aDate]:
			kinds[i] = aText
		case n[aDate] >= numbers:
			kinds[i] = aDate
		case n[aNumber] > 0:
			kinds[i] = aNumber
		default:
			kinds[i] = aStamp
		}
	}
	return kinds
}
