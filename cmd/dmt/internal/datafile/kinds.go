package datafile

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// cellKind is the data type of a cell, or of the majority of the cells in a column.
type cellKind int

const (
	kindMissing cellKind = iota // an empty cell, or a marker for a missing value such as "null"
	kindNumber
	kindUnixTime // a number large enough to be a Unix time
	kindDate
	kindNumberWithUnit // text that may be a measurement: a duration, or a number with an unusual unit
	kindText
)

func (k cellKind) isNumber() bool { return k == kindNumber || k == kindUnixTime }
func (k cellKind) isTime() bool   { return k == kindUnixTime || k == kindDate }
func (k cellKind) isText() bool   { return k >= kindNumberWithUnit }

// quantityPattern matches "12 parsecs", "1.5x", "21°", "<5" and "$12", but not the IDs "5xx" and "3f".
var quantityPattern = lazy.Regexp(`^(?:[<>~$€£] ?-?\d[\d.,]*|-?\d[\d.,]* [^\d\s]{1,12}|-?\d+[.,]\d+[^\d\s.,]{1,12}|-?\d+[^\w\s.,:-]\pL{0,12}|\d+:\d\d(?:\.\d+)?)$`)

func classifyCell(cell string) cellKind {
	cell = normaliseCell(cell)
	if isMissingValue(cell) {
		return kindMissing
	}
	if n, ok := parseDecimal(cell); ok {
		if n.integerPart > minPlausibleUnixTime {
			return kindUnixTime
		}
		return kindNumber
	}
	if normaliseNumber(cell, '.', ',') != "" || normaliseNumber(cell, ',', '.') != "" {
		return kindNumber
	}
	if _, err := parseDate(cell); err == nil {
		return kindDate
	}
	if unit := unitSuffix(cell); unit != "" {
		if k := classifyCell(strings.TrimSuffix(cell, unit)); k.isNumber() && units.IsTypical(unit) {
			return k
		} else if k.isNumber() {
			return kindNumberWithUnit
		}
	}
	if _, ok := parseInterval(cell); ok || len(cell) < maxIntervalBytes && quantityPattern().MatchString(cell) {
		return kindNumberWithUnit
	}
	return kindText
}

// isMissingValue reports whether a cell is empty or holds a marker such as "null" or "n/a".
func isMissingValue(cell string) bool {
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
	return slices.ContainsFunc(cells, func(c string) bool { return classifyCell(c).isTime() })
}

// kindSampleRows is the number of rows from which the data type of each column is inferred.
const kindSampleRows = 1000

// inferColumnKinds returns the data type of each column. The majority of the cells decides, so a
// single malformed cell causes only its own row to be rejected.
func inferColumnKinds(rows []sampleRow) []cellKind {
	var cells [][kindText + 1]uint16 // for each column, the number of cells of each kind
	for _, r := range rows[:min(len(rows), kindSampleRows)] {
		for i, cell := range r.cells {
			if i == len(cells) {
				cells = append(cells, [kindText + 1]uint16{})
			}
			cells[i][classifyCell(cell)]++
		}
	}
	kinds := make([]cellKind, len(cells))
	for i, n := range cells {
		numbers, texts := n[kindNumber]+n[kindUnixTime], n[kindNumberWithUnit]+n[kindText]
		switch {
		case numbers+n[kindDate]+texts == 0:
		case texts > numbers+n[kindDate] && n[kindNumberWithUnit] > n[kindText]:
			kinds[i] = kindNumberWithUnit
		case texts > numbers+n[kindDate]:
			kinds[i] = kindText
		case n[kindDate] >= numbers:
			kinds[i] = kindDate
		case n[kindNumber] > 0:
			kinds[i] = kindNumber
		default:
			kinds[i] = kindUnixTime
		}
	}
	return kinds
}
