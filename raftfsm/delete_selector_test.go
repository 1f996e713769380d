package raftfsm

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestChooseReading_IsRightForLaterLabelSets(t *testing.T) {
	f := func(text string, kind removalKind, want string, skipsCheck bool, quarantined ...string) {
		t.Helper()
		var rules []storage.Ruling
		for _, metric := range quarantined {
			rules = append(rules, storage.Ruling{Quarantine: storage.Quarantine{Deletion: storage.Deletion{Metric: metric}}})
		}

		sel, _ := window.ParseSelector(text)
		s := removalSelector{kind: kind, written: sel}
		if got, isOwn := s.chooseReading(rules); got != want || isOwn != skipsCheck {
			t.Errorf("chooseReading(%v) of %+v = %s, %v, want %s, %v", quarantined, s, got, isOwn, want, skipsCheck)
		}
	}
	f("x", removeValues, "x", false, "x{*}")
	f("x", releaseValues, "x{*}", false)
	f("x", releaseValues, "x{*}", true, "x", "x{*}")
	f("x", releaseValues, "x", true, "x")
}
