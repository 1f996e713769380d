// Package shell quotes the commands that dmt prints for a user to run.
package shell

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
)

// Quote returns word in a form that a POSIX shell passes on as one unchanged argument.
// Characters that do not print are escaped as $'\033', so the result is also safe to write
// to a terminal.
func Quote(word string) string {
	switch {
	// zsh expands a word that begins with =
	case word != "" && word[0] != '=' && !strings.ContainsFunc(word, needsQuotes):
		return word
	case utf8.ValidString(word) && !strings.ContainsFunc(word, func(r rune) bool { return !unicode.IsPrint(r) }):
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	var b strings.Builder
	b.WriteString("$'")
	for _, c := range []byte(word) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' {
			fmt.Fprintf(&b, `\%03o`, c)
		} else {
			b.WriteByte(c)
		}
	}
	b.WriteByte('\'')
	return b.String()
}

// Join quotes each word and separates them with spaces.
func Join(words ...string) string {
	quoted := lists.Map(words, Quote)
	return strings.Join(quoted, " ")
}

func needsQuotes(r rune) bool {
	if r < utf8.RuneSelf && (unicode.IsLetter(r) || unicode.IsDigit(r)) {
		return false
	}
	return !strings.ContainsRune("_@%+=:,./-", r)
}
