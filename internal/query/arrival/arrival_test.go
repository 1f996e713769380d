package arrival

import (
	"reflect"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestHistory_NeverPredictsALatePoint(t *testing.T) {
	for _, interval := range []int64{5, 7, 10, 12, 13, 15, 20, 25, 30, 45, 60, 300} {
		for phase := range int64(10) {
			var h History
			for i := range int64(40) {
				at := phase + i*interval
				actual := (at+interval)/10 - at/10

				isCommon := interval%5 == 0
				mayBeLate := i == 0 || i < 4 && !isCommon
				if got := h.Next(); got > actual && !mayBeLate || got < actual && isCommon && i >= 4 {
					t.Fatalf("every %d s: %v predicts %d, want %d", interval, h, got, actual)
				}
				h.Add(actual, true)
			}
		}
	}
}

func TestHistory_Cycle(t *testing.T) {
	const inexact = -1 // the next distance is inexact
	for _, c := range []struct {
		distances []int64
		want      int64
	}{
		{[]int64{6, 6, 6, 6}, 6},
		{[]int64{9, 2, 1, 2, 1}, 3},
		{[]int64{0, 1, 0, 1}, 1},
		{[]int64{inexact, 6, 6}, 6},
		{[]int64{1, 2, 1}, 3},
		{[]int64{6}, 0},
		{[]int64{6, inexact, 6}, 0},
		{[]int64{3, 6, 6}, 0},
		{[]int64{12, 12, 12}, 0},
		{[]int64{6, 12, 6, 6}, 0},
		{[]int64{6, 12, 6, 12}, 0},
		{[]int64{300, 400, 500, 600}, 0},
		{[]int64{9, 5, inexact, 4, 5, 4, 5}, 0},
		{[]int64{inexact, 4, 5, 4, 5, 4}, 9},
		{[]int64{1, 2, 1, 2, inexact, 1, inexact, 4, inexact, 5}, 3},
		{[]int64{1, 2, 1, 2, inexact, 9, 1, 2, 3}, 3},
		{[]int64{6, 6, 6, 6, inexact, 9, 12}, 6},
		{[]int64{6, 6, 6, 6, inexact, 9, 3}, 0},
		{[]int64{6, 6, 6, 6, inexact, 9, 3, inexact, 9}, 0},
		{[]int64{6, 6, 6, 6, inexact, 9, 12, 6, 18, 12}, 0},
	} {
		var h History
		for i, d := range c.distances {
			if d != inexact {
				h.Add(d, i == 0 || c.distances[i-1] != inexact)
			}
		}
		if got := h.Cycle(); got != c.want {
			t.Errorf("cycle of %v = %d, want %d", c.distances, got, c.want)
		}
	}
}

func TestTally_NeedsAShareOfTheSeriesOnlyForAnUncommonCycle(t *testing.T) {
	every := func(distance int64) *History {
		h := new(History)
		for range 4 {
			h.Add(distance, true)
		}
		return h
	}

	tally := NewTally()
	for distance, count := range map[int64]int{0: 14, 6: 1, 9: 2, 12: 1} {
		for range count {
			tally.Add(federation.SenderImport, 1000+distance, every(distance))
		}
	}
	tally.Add(federation.SenderClient, window.MaxTime, every(2))
	tally.Add(federation.SenderUnknown, window.MaxTime, new(History))

	want := federation.Arrivals{Until: 1000, Origin: federation.SenderClient, CycleSeconds: []int64{60, 90}}
	if got := tally.Summary(window.TenSeconds); !reflect.DeepEqual(got, want) {
		t.Errorf("Summary = %v, want %v", got, want)
	}
}
