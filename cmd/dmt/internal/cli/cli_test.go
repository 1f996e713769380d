package cli

import (
	"strings"
	"testing"
)

func TestPrintable_EscapesControlCharacters(t *testing.T) {
	f := func(in, want string) {
		t.Helper()
		if got := Printable(in); got != want {
			t.Errorf("printable(%q) = %q, want %q", in, got, want)
		}
	}
	f("web-1", "web-1")
	f("Zürich 日本", "Zürich 日本")
	f("a\nb", "a\nb")
	f("red\x1b[31m", `red\x1b[31m`)
	f("left\u202eright", `left\u202eright`)
	f("bell\a", `bell\a`)
	f("bad\xff", `bad\xff`)
	f("real \ufffd", "real \ufffd")
	if got := Cell("a\nb"); got != `a\nb` {
		t.Errorf("cell of two lines = %q", got)
	}
}

// A comparison allocates for each byte of the text, which makes its cost visible without a clock.
func TestSimilarNames_SkipsMuchShorterNames(t *testing.T) {
	typed := strings.Repeat("x", 10_000)
	if got := testing.AllocsPerRun(1, func() { SimilarNames(typed, []string{"addr"}) }); got > 1000 {
		t.Errorf("SimilarNames of %d bytes allocates %v times, want no comparison", len(typed), got)
	}
	if got := SimilarNames("timeoutxx", []string{"timeout"}); len(got) != 1 {
		t.Errorf("SimilarNames(timeoutxx) = %q, want timeout", got)
	}
}
