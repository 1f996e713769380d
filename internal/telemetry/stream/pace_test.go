package stream

import (
	"testing"
	"time"
)

func TestPace_FollowsTheLastIntervals(t *testing.T) {
	// In intervals, s is short and L is long.
	f := func(intervals string, want bool) {
		t.Helper()
		var p Pace
		for _, c := range intervals {
			p = p.Add(map[rune]time.Duration{'s': 150 * time.Second, 'L': 151 * time.Second}[c])
		}
		if got := p.IsFast(); got != want {
			t.Errorf("after %q: IsFast = %v, want %v", intervals, got, want)
		}
	}
	f("", false)
	f("LsL", false)
	f("LLLLssLL", false)
	f("ssssssssLLLLLL", false)
	f("sssL", true)
	f("LLLLLLLLsLsLsL", true)
}

func TestMonitor_FollowsThePaceOfEveryKindOfStream(t *testing.T) {
	for _, p := range []Point{{}, {Cumulative: true}, {Cumulative: true, Classic: true}} {
		var m Monitor
		var id Identity
		for i := range 5 {
			p.At += int64(time.Minute)
			end, otherReplica := p, p
			end.End = true
			end.At++
			otherReplica.Replica = 2
			otherReplica.At++

			// Only the first of these ends an interval.
			for _, point := range []Point{p, p, end, otherReplica} {
				m.RecordArrival(&id, &point)
			}
			if got, want := m.PaceOf(&id, 0), (Pace{short: 1<<i - 1}); got != want {
				t.Errorf("cumulative %v, classic %v: PaceOf = %+v, want %+v", p.Cumulative, p.Classic, got, want)
			}
		}
	}
}
