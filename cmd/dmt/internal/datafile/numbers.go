package datafile

import (
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/text/width"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// numberParser parses the value cells of a file.
type numberParser struct {
	decimalMark string // decimal mark, "point" or "comma"; empty until a value reveals it
	// read the point in a number such as 1.234 as a decimal point; set for comma-separated files,
	// JSON and logs
	assumesDecimalPoint       bool
	sawNumberWithPointOrComma bool // at least one number contained a point or a comma

	cellUnit   string // unit written after most of the numbers, or empty
	targetUnit string // unit to which values are converted for ingestion, or empty
}

// parseNumber parses the text of a number that has no unit.
func (p *numberParser) parseNumber(s string) (sketch.Number, error) {
	point := strings.IndexByte(s, '.')
	p.sawNumberWithPointOrComma = p.sawNumberWithPointOrComma || point >= 0 || strings.IndexByte(s, ',') >= 0
	if point >= 0 && (p.decimalMark == "point" || p.assumesDecimalPoint && p.decimalMark == "") && isDigits(strings.TrimPrefix(s[:point], "-")) && isDigits(s[point+1:]) {
		if v, err := strconv.ParseFloat(s, 64); err == nil {
			return sketch.Float(v) // fast path: sketch.ParseNumber would first try to parse an integer
		}
	}
	if strings.IndexByte(s, ',') < 0 && (p.decimalMark == "point" || p.assumesDecimalPoint && p.decimalMark == "" || point < 0) {
		if v, err := sketch.ParseNumber(s); err == nil {
			return v, nil
		}
	}
	if p.decimalMark == "comma" && strings.IndexByte(s, '.') < 0 {
		if v, err := sketch.ParseNumber(strings.Replace(s, ",", ".", 1)); err == nil {
			return v, nil
		}
	}
	if p.decimalMark == "" {
		p.decimalMark = inferDecimalMarkOf(s)
	}
	plain := ""
	switch p.decimalMark {
	case "comma":
		plain = normaliseNumber(s, ',', '.')
	case "point":
		plain = normaliseNumber(s, '.', ',')
	default:
		if plain = normaliseNumber(s, '.', ','); plain != "" && plain != normaliseNumber(s, ',', '.') {
			return sketch.Number{}, ambiguousFormatErrorf("value %.40s could be %.40s or %.40s: use --decimal point or comma", s, plain, normaliseNumber(s, ',', '.'))
		}
	}
	if plain == "" {
		other := map[string]string{"point": "comma", "comma": "point"}[p.decimalMark]
		if inferDecimalMarkOf(s) == other && other != "" {
			return sketch.Number{}, fmt.Errorf("value %.40q has a decimal %s, others have a decimal %s: see --decimal", s, other, p.decimalMark)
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

// inferDecimalMarkOf returns "point" or "comma" if the number alone reveals its decimal mark, as
// 12,5 does. For an ambiguous number such as 1,234 it returns "".
func inferDecimalMarkOf(s string) string {
	i := strings.IndexAny(s, ".,")
	if i < 0 {
		return ""
	}
	if isDigits(strings.TrimPrefix(s[:i], "-")) && isDigits(s[i+1:]) && len(s)-i-1 != 3 {
		return map[byte]string{'.': "point", ',': "comma"}[s[i]]
	}
	point, comma := normaliseNumber(s, '.', ','), normaliseNumber(s, ',', '.')
	switch {
	case point != "" && comma == "":
		return "point"
	case comma != "" && point == "":
		return "comma"
	}
	return ""
}

// typographicReplacer replaces typographic minus signs, spaces and apostrophes in numbers with
// their ASCII equivalents.
var typographicReplacer = strings.NewReplacer("\u2212", "-", "\u00a0", " ", "\u202f", " ", "\u2009", " ", "\u2019", "'")

// normaliseCell converts the text of a time or number to ASCII where an equivalent exists. It trims
// surrounding spaces, and the NUL bytes that pad fixed-width columns.
func normaliseCell(s string) string {
	if isASCII(s) {
		// fast path: strings.Trim is slow even if there is nothing to trim
		if s == "" || s[0] > ' ' && s[len(s)-1] > ' ' {
			return s
		}
		return strings.Trim(s, " \t\r\n\x00")
	}
	return strings.TrimSpace(width.Narrow.String(typographicReplacer.Replace(s)))
}

// normaliseNumber rewrites a number in the syntax of sketch.ParseNumber, or returns "" if it is
// invalid. Thousands may be separated by thousandsSeparator, a space or an apostrophe.
func normaliseNumber(s string, decimalMark, thousandsSeparator byte) string {
	digits := strings.TrimLeft(s, "+-")
	if len(s)-len(digits) > 1 {
		return ""
	}
	sign, exponent := s[:len(s)-len(digits)], ""
	if i := strings.IndexAny(digits, "eE"); i >= 0 {
		digits, exponent = digits[:i], digits[i:]
	}
	whole, fraction, _ := strings.Cut(digits, string(decimalMark))
	if strings.Trim(fraction, "0123456789") != "" || whole+fraction == "" {
		return ""
	}
	if i := strings.IndexAny(whole, string(thousandsSeparator)+" '"); i >= 0 {
		groups := strings.Split(whole, whole[i:i+1])
		for n, group := range groups {
			if n == 0 && (len(group) == 0 || len(group) > 3 || group[0] == '0') || n > 0 && len(group) != 3 {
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
