package raftfsm

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestResolveSelector_ChoosesTheReadingForLaterLabelSets(t *testing.T) {
	rule := func(metric string, isRelease bool, ended uint64) storage.Ruling {
		return storage.Ruling{Quarantine: storage.Quarantine{Deletion: storage.Deletion{Metric: metric}, Release: isRelease}, Ended: ended}
	}
	open, single := rule("x{*}", false, 0), rule("x", false, 0)

	f := func(text string, kind removalKind, isWhole bool, want string, skipsCheck bool, rules ...storage.Ruling) {
		t.Helper()
		sel, _ := window.ParseSelector(text)
		if got := resolveSelector(sel, kind, isWhole, rules); got.stored != want || got.isOwn != skipsCheck {
			t.Errorf("%s is %s as %s, own text: %v; want %s, %v", text, kind, got.stored, got.isOwn, want, skipsCheck)
		}
	}
	f("x", removeValues, true, "x", false)
	f("x", removeValues, false, "x", false, open)
	f("x", removeValues, true, "x{*}", false, open)
	f("x{only}", removeValues, true, "x", false, open)
	f("x{*}", removeValues, false, "x{*}", false)

	f("x", hideValues, false, "x{*}", false, single)
	f("x{only}", hideValues, false, "x", false)

	f("x", releaseValues, false, "x{*}", false)
	f("x", releaseValues, false, "x{*}", true, single, open)
	f("x", releaseValues, false, "x", true, single)
	f("x", releaseValues, false, "x{*}", false, rule("x", false, 7), rule("x{*}", true, 0))
}
