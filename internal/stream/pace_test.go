package stream

import (
	"testing"
	"time"
)

func TestPace_FollowsTheLastIntervals(t *testing.T) {
	// In intervals, s is short and L is long.
	f := func(intervals string, wantFast, wantSlow bool) {
		t.Helper()
		var p Pace
		for _, c := range intervals {
			p = p.Add(map[rune]time.Duration{'s': 150 * time.Second, 'L': 151 * time.Second}[c])
		}
		if p.IsFast() != wantFast || p.IsSlow() != wantSlow {
			t.Errorf("after %q: IsFast = %v and IsSlow = %v, want %v and %v", intervals, p.IsFast(), p.IsSlow(), wantFast, wantSlow)
		}
	}
	f("", false, false)
	f("L", false, false)
	f("LsL", false, false)
	f("LL", false, true)
	f("LLLLssLL", false, true)
	f("ssssssssLLLLLL", false, true)
	f("sssL", true, false)
	f("LLLLLLLLsLsLsL", true, false)
}
