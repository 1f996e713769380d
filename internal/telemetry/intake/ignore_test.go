package intake

import "testing"

func TestIgnoreRules_MatchBothSpellings(t *testing.T) {
	rules, err := ParseIgnoreRules([]string{"http.client.*", "debug_[a-c]?", "rpc-x"})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{
		"http.client.duration": true, "http_client_duration": true, "debug.b1": true, "rpc_x": true,
		"http.server.duration": false, "debug_d1": false, "debug__1": false, "rpc_xy": false, "": false,
	} {
		if got := rules.Match(name); got != want || (IgnoreRules{}).Match(name) {
			t.Errorf("Match(%q) = %t, want %t, and false without rules", name, got, want)
		}
	}
}

func TestParseIgnoreRules_RejectsOtherSyntax(t *testing.T) {
	for _, pattern := range []string{"", "a[", `a{path="/"}`} {
		if _, err := ParseIgnoreRules([]string{pattern}); err == nil {
			t.Errorf("ParseIgnoreRules(%q) succeeded, want an error", pattern)
		}
	}
}
