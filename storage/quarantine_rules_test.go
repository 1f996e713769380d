package storage

import (
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// Each call applies a rule (release, from, to, nodes). It then checks whether the rule was already
// implied, and the indexes of the active rules.
func TestQuarantineRules_LastMatchWins(t *testing.T) {
	var l quarantineRuleList
	index := uint64(0)
	f := func(release bool, from, to int64, nodes string, wantKnown bool, want ...uint64) {
		t.Helper()
		index++
		q := &Quarantine{Deletion: Deletion{Metric: "m", Nodes: strings.Fields(nodes), Span: window.Span{From: from, To: to}}, Release: release}
		next, known, err := l.withRule(q, nil, index, 0)
		if err != nil || known != wantKnown {
			t.Fatalf("rule %d: known = %v, %v, want %v", index, known, err, wantKnown)
		}
		l = next
		var got []uint64
		for i := range l {
			if l[i].isActive() {
				got = append(got, l[i].Index)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("after rule %d, %v are active, want %v", index, got, want)
		}
	}
	f(true, 0, 100, "", true) // nothing to release
	f(false, 0, 100, "a", false, 2)
	f(false, 10, 20, "a", true, 2) // implied by rule 2
	f(false, 0, 100, "b*", false, 2, 4)
	f(true, 0, 100, "c", true, 2, 4)       // node c is not quarantined
	f(true, 10, 20, "bad", false, 2, 4, 6) // an exception to rule 4
	f(false, 0, 200, "b*", false, 2, 7)    // supersedes rules 4 and 6
	f(true, 0, 200, "a", false, 7)         // ends rule 2, and then itself
	f(false, 0, 200, "b1 b2", true, 7)
	f(true, 50, 60, "*1", false, 7, 10)
	f(true, 0, 300, "", false) // ends all rules
	f(false, 300, 400, "", false, 12)
	f(true, 0, 300, "a", true, 12) // does not overlap rule 12
	f(true, 300, 400, "a", false, 12, 14)
	f(false, 350, 360, "a", false, 12, 14, 15)
	w := l.compile().rulesFor("m", 0)
	for at, want := range map[int64]bool{299: false, 300: false, 350: true, 359: true, 360: false, 400: false} {
		if w.isQuarantined("a", at) != want || !w.isQuarantined("b", 300) || w.isQuarantined("b", 400) {
			t.Errorf("a at %d is quarantined: %v, want %v", at, !want, want)
		}
	}
}
