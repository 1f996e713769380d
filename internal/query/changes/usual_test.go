package changes

import "testing"

func TestUsualSize_LeavesOutOnlyAnIncident(t *testing.T) {
	// Each of two periods has one peak.
	f := func(peak, minIncident, want float64) {
		t.Helper()
		heights := make([]float64, 120)
		heights[10], heights[100] = 0.25, peak
		if got := usualSize(heights, 60, 60, minIncident); got != want {
			t.Errorf("usualSize of the peaks 0.25 and %v, with incidents above %v = %v, want %v", peak, minIncident, got, want)
		}
	}
	f(2.75, 0, 0.25)
	f(2.75, 3, 1.5)
	f(0.5, 0, 0.375)
}
