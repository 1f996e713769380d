package storage

import "testing"

func TestArrivalHistory_NeverPredictsALatePoint(t *testing.T) {
	for _, interval := range []int64{5, 7, 10, 12, 13, 15, 20, 25, 30, 45, 60, 300} {
		for phase := range int64(10) {
			var h arrivalHistory
			for i := range int64(40) {
				at := phase + i*interval
				actual := (at+interval)/10 - at/10

				isCommon := interval%5 == 0
				mayBeLate := i == 0 || i < 4 && !isCommon
				if got := h.next(); got > actual && !mayBeLate || got < actual && isCommon && i >= 4 {
					t.Fatalf("every %d s: %v predicts %d, want %d", interval, h, got, actual)
				}
				h.add(actual)
			}
		}
	}
}
