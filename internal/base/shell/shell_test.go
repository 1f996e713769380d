package shell

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
	"unicode"

	"pgregory.net/rapid"
)

func TestQuote_Examples(t *testing.T) {
	for word, want := range map[string]string{
		"web-1":         "web-1",
		"_field=system": "_field=system",
		"":              "''",
		"=ls":           "'=ls'",
		"worker[1]":     "'worker[1]'",
		"it's $HOME":    `'it'\''s $HOME'`,
		"Zürich":        "'Zürich'",
		"a\x1b[0m'":     `$'a\033[0m\047'`,
	} {
		if got := Quote(word); got != want {
			t.Errorf("Quote(%q) = %s, want %s", word, got, want)
		}
	}
}

func TestJoin_ShellReadsTheSameWords(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip(err)
	}
	word := rapid.OneOf(rapid.StringMatching("[ -~\n\t]{0,8}"), rapid.String(), rapid.Just("\xff")).
		Filter(func(s string) bool { return !strings.Contains(s, "\x00") })
	rapid.Check(t, func(t *rapid.T) {
		words := rapid.SliceOfN(word, 1, 10).Draw(t, "words")
		line := Join(words...)
		if strings.ContainsFunc(line, unicode.IsControl) {
			t.Fatalf("Join(%q) = %q, which has a control character", words, line)
		}
		out, err := exec.Command("bash", "-c", `printf '%s\0' `+line).Output()
		if got := strings.Split(strings.TrimSuffix(string(out), "\x00"), "\x00"); err != nil || !slices.Equal(got, words) {
			t.Fatalf("bash reads %s as %q, %v; want %q", line, got, err, words)
		}
	})
}
