package display

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
)

// EscapeUnprintable escapes the unprintable characters of a name in Go syntax. Control characters
// would be interpreted by terminals and are invalid in XML. Bidirectional marks could make one name
// look like another.
func EscapeUnprintable(s string) string {
	if !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) || r == unicode.ReplacementChar }) {
		return s
	}

	var b strings.Builder
	for i, r := range s {
		switch {
		case r == unicode.ReplacementChar && !strings.HasPrefix(s[i:], string(unicode.ReplacementChar)):
			fmt.Fprintf(&b, `\x%02x`, s[i]) // invalid UTF-8
		case unicode.IsPrint(r), r == unicode.ReplacementChar:
			b.WriteRune(r)
		default:
			quoted := strconv.QuoteRuneToASCII(r)
			b.WriteString(quoted[1 : len(quoted)-1])
		}
	}
	return b.String()
}
