package textmatch

import "testing"

func TestCause_RemovesFieldAndSentinel(t *testing.T) {
	f := func(message, field, want string) {
		t.Helper()
		if got := Cause(message, field); got != want {
			t.Errorf("Cause(%q, %q) = %q, want %q", message, field, got, want)
		}
	}
	f(`"x": unknown metric`, "metric", `"x"`)
	f("nodes[0]: unclosed class", "nodes[0]", "unclosed class")
	f("overloaded: too many connections", "", "overloaded: too many connections")
}
