package intake

import (
	"fmt"
	"testing"
)

func TestMergeRules_MatchBothSpellings(t *testing.T) {
	rules, err := ParseMergeRules([]string{"http.*:url.path", " *_seconds:pod", "job:lat:zone"})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"http.server.duration": "[url_path]", "http_wait_seconds": "[url_path pod]", "job:lat": "[zone]", "https": "[]", "": "[]",
	} {
		if got := fmt.Sprint(rules.LabelsOf(name)); got != want {
			t.Errorf("LabelsOf(%q) = %s, want %s", name, got, want)
		}
	}
}

func TestParseMergeRules_RejectsOtherSyntax(t *testing.T) {
	for _, text := range []string{"", "pod", "x:", ":pod", "x:p*", "x:a+b", "(a|b):pod", "x:le", "x:instance", "\x01:pod"} {
		if rules, err := ParseMergeRules([]string{text}); err == nil {
			t.Errorf("ParseMergeRules(%q) = %v, want an error", text, rules)
		}
	}
}
