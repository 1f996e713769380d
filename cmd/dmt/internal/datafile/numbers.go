package datafile

import (
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/text/width"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// numberReader reads the values of a file.
type numberReader struct {
	decimal string // point or comma; empty until a value has told
	commas  bool   // commas stand between fields, so that a bare point is one
	sawMark bool   // a number had a point or a comma

	unit   string // after most numbers, or empty
	target string // the unit in which values are counted, or empty
}

// number returns the value of a text without a unit.
func (r *numberReader) number(s string) (sketch.Number, error) {
	point := strings.IndexByte(s, '.')
	r.sawMark = r.sawMark || point >= 0 || strings.IndexByte(s, ',') >= 0
	if point >= 0 && (r.decimal == "point" || r.commas && r.decimal == "") && isDigits(strings.TrimPrefix(s[:point], "-")) && isDigits(s[point+1:]) {
		if v, err := strconv.ParseFloat(s, 64); err == nil {
			return sketch.Float(v) // what ParseNumber does after a try as an integer
		}
	}
	if strings.IndexByte(s, ',') < 0 && (r.decimal == "point" || r.commas && r.decimal == "" || point < 0) {
		if v, err := sketch.ParseNumber(s); err == nil {
			return v, nil
		}
	}
	if r.decimal == "comma" && strings.IndexByte(s, '.') < 0 {
		if v, err := sketch.ParseNumber(strings.Replace(s, ",", ".", 1)); err == nil {
			return v, nil
		}
	}
	if r.decimal == "" {
		r.decimal = decimalOf(s)
	}
	plain := ""
	switch r.decimal {
	case "comma":
		plain = plainNumber(s, ',', '.')
	case "point":
		plain = plainNumber(s, '.', ',')
	default:
		if plain = plainNumber(s, '.', ','); plain != "" && plain != plainNumber(s, ',', '.') {
			return sketch.Number{}, ambiguousf("value %.40s could be %.40s or %.40s: say --decimal point or comma", s, plain, plainNumber(s, ',', '.'))
		}
	}
	if plain == "" {
		other := map[string]string{"point": "comma", "comma": "point"}[r.decimal]
		if decimalOf(s) == other && other != "" {
			return sketch.Number{}, fmt.Errorf("value %.40q has a decimal %s, others have a decimal %s: see --decimal", s, other, r.decimal)
		}
		return sketch.Number{}, fmt.Errorf("value %.40q is not a finite decimal number", s)
	}
	v, err := sketch.ParseNumber(plain)
	if err != nil {
		return v, fmt.Errorf("value %.40q is not a finite decimal number", s)
	}
	return v, nil
}

func isDigits(s string) bool {
	for i := range len(s) {
		if !isDigit(s[i]) {
			return false
		}
	}
	return s != ""
}

// decimalOf tells what stands before the decimals of a number, if the number
// alone tells it: 12,5 but not 1,234.
func decimalOf(s string) string {
	i := strings.IndexAny(s, ".,")
	if i < 0 {
		return ""
	}
	if isDigits(strings.TrimPrefix(s[:i], "-")) && isDigits(s[i+1:]) && len(s)-i-1 != 3 {
		return map[byte]string{'.': "point", ',': "comma"}[s[i]]
	}
	point, comma := plainNumber(s, '.', ','), plainNumber(s, ',', '.')
	switch {
	case point != "" && comma == "":
		return "point"
	case comma != "" && point == "":
		return "comma"
	}
	return ""
}

// typed has what word processors and locales write for characters of numbers.
var typed = strings.NewReplacer("\u2212", "-", "\u00a0", " ", "\u202f", " ", "\u2009", " ", "\u2019", "'")

// plainCell returns the text of a time or number in ASCII where that means the same,
// without the spaces around it and the NULs that fill up columns of a fixed width.
func plainCell(s string) string {
	if isASCII(s) {
		if s == "" || s[0] > ' ' && s[len(s)-1] > ' ' { // Trim is slow to find that out
			return s
		}
		return strings.Trim(s, " \t\r\n\x00")
	}
	return strings.TrimSpace(width.Narrow.String(typed.Replace(s)))
}

// plainNumber writes a number as sketch.ParseNumber reads it, or returns "". It has
// decimals behind point, and thousands set apart by group, a space or an apostrophe.
func plainNumber(s string, point, group byte) string {
	digits := strings.TrimLeft(s, "+-")
	if len(s)-len(digits) > 1 {
		return ""
	}
	sign, exponent := s[:len(s)-len(digits)], ""
	if i := strings.IndexAny(digits, "eE"); i >= 0 {
		digits, exponent = digits[:i], digits[i:]
	}
	whole, fraction, _ := strings.Cut(digits, string(point))
	if strings.Trim(fraction, "0123456789") != "" || whole+fraction == "" {
		return ""
	}
	if i := strings.IndexAny(whole, string(group)+" '"); i >= 0 {
		groups := strings.Split(whole, whole[i:i+1])
		for n, g := range groups {
			if n == 0 && (len(g) == 0 || len(g) > 3 || g[0] == '0') || n > 0 && len(g) != 3 {
				return ""
			}
		}
		whole = strings.Join(groups, "")
	}
	if strings.Trim(whole, "0123456789") != "" {
		return ""
	}
	if fraction != "" {
		whole += "." + fraction
	}
	return sign + whole + exponent
}
