package raftfsm

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestResolveSelector_ChoosesTheReadingForLaterLabelSets(t *testing.T) {
	f := func(text string, kind removalKind, want string, skipsCheck bool, quarantined ...string) {
		t.Helper()
		var rules []storage.Ruling
		for _, metric := range quarantined {
			rules = append(rules, storage.Ruling{Quarantine: storage.Quarantine{Deletion: storage.Deletion{Metric: metric}}})
		}

		sel, _ := window.ParseSelector(text)
		if got := resolveSelector(sel, kind, rules); got.stored != want || got.isOwn != skipsCheck {
			t.Errorf("%s is %s as %s, own text: %v; want %s, %v", text, kind, got.stored, got.isOwn, want, skipsCheck)
		}
	}
	f("x", removeValues, "x", false, "x{*}")
	f("x{*}", removeValues, "x{*}", false)

	f("x", hideValues, "x{*}", false, "x")
	f("x{only}", hideValues, "x", false)

	f("x", releaseValues, "x{*}", false)
	f("x", releaseValues, "x{*}", true, "x", "x{*}")
	f("x", releaseValues, "x", true, "x")
}
