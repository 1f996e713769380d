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

func TestMonitor_FollowsThePaceOfEveryKindOfStream(t *testing.T) {
	for _, p := range []Point{{}, {Cumulative: true}, {Cumulative: true, Classic: true}} {
		var m Monitor
		var id Identity
		for i := range 5 {
			p.At += int64(5 * time.Minute)
			end, otherReplica := p, p
			end.End = true
			end.At++
			otherReplica.Replica = 2
			otherReplica.At++

			// Only the first of these ends an interval.
			for _, point := range []Point{p, p, end, otherReplica} {
				m.RecordArrival(&id, &point)
			}
			if got, want := m.PaceOf(id.Key, 0), (Pace{known: uint8(i)}); got != want {
				t.Errorf("cumulative %v, classic %v: PaceOf = %+v, want %+v", p.Cumulative, p.Classic, got, want)
			}
		}
	}
}
