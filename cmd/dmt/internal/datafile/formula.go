package datafile

import "strings"

// isFormula reports whether a spreadsheet would treat s as a formula, ignoring any leading
// apostrophes.
func isFormula(s string) bool {
	s = strings.TrimLeft(s, "'")
	return s != "" && strings.IndexByte("=+-@\t\r", s[0]) >= 0
}

// EscapeFormula escapes s so that a spreadsheet displays it instead of running it as a formula. It
// prefixes an apostrophe if s starts like a formula.
func EscapeFormula(s string) string {
	if isFormula(s) {
		return "'" + s
	}
	return s
}

// UnescapeFormula removes the apostrophe that EscapeFormula added, if any.
func UnescapeFormula(s string) string {
	if strings.HasPrefix(s, "'") && isFormula(s) {
		return s[1:]
	}
	return s
}
