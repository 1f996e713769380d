package textmatch

import "testing"

// The texts in this file are those of 0.5.0.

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

func TestUnknownMetric_RemovesAdvice(t *testing.T) {
	f := func(text, want string, wantQuarantined bool) {
		t.Helper()
		if got, quarantined := UnknownMetric(text); got != want || quarantined != wantQuarantined {
			t.Errorf("UnknownMetric(%q) = %q, %t; want %q, %t", text, got, quarantined, want, wantQuarantined)
		}
	}
	f(`"x"`, `"x"`, false)
	f(`"x" exists only with labels; query "x{*}" to select all of them`, `"x"`, false)
	f(`"x": all of its values are quarantined`, `"x": all of its values are quarantined`, true)
}

func TestStaleCause_RemovesTheOpening(t *testing.T) {
	const want = "this member is behind its leader; m1 has all values up to 2026-11-23 10:00:00 +0000"
	if got := StaleCause("may be out of date: " + want); got != want {
		t.Errorf("StaleCause = %q, want %q", got, want)
	}
}
