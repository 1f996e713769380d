package cli

import "testing"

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
