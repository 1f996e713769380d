package raftfsm

import (
	"strings"
	"testing"
)

// Advice that gives up a directory must name the salvage, and must not say to delete the directory.
func TestErrors_AdviseSalvage(t *testing.T) {
	f := func(text, want string) {
		t.Helper()
		if !strings.Contains(text, "dmt salvage") || !strings.Contains(text, want) || strings.Contains(text, "delete") {
			t.Errorf("advice = %q, want a salvage and %q, and no deletion", text, want)
		}
	}
	const keep = "keep the old directory unless the salvage exits with 0"
	f((&RunningError{}).Error(), keep)
	f((&HoldsDataError{}).Error(), keep)
	f((&HistoryError{Ours: "later"}).Error(), keep)
	f(describeWaysOut("a:1", []string{"a"}, []string{"b:1"}), keep)
	f((&Node{}).addOperatorAdvice(ErrIncomplete).Error(), "move its directory aside")
}
