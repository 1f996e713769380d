package storage

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// A bound that is too low lets a transaction of the builder grow unchecked. One that is too high reads rows twice.
func TestMaxFleetRows_CountsEachMetricInEachBucket(t *testing.T) {
	f := func(metrics, limit, want int, runs ...window.Run) {
		t.Helper()
		if got := maxFleetRows(metrics, runs, limit); got != want {
			t.Errorf("maxFleetRows(%d, %v, %d) = %d, want %d", metrics, runs, limit, got, want)
		}
	}
	twoHours := window.Span{From: 3600, To: 3 * 3600}
	minutes := window.Run{Width: 60, Span: twoHours}
	hours := window.Run{Width: 3600, Span: twoHours}

	f(3, 1000, 0)
	f(0, 1000, 0, minutes)
	f(3, 1000, 360, minutes)
	f(3, 1000, 366, minutes, hours)
	f(3, 365, 365, minutes, hours)

	// The run of an expired tier begins at its cutoff, after its end. It must not offset the other tiers.
	expired := window.Run{Width: 60, Span: window.Span{From: 24 * 3600, To: twoHours.To}}
	f(3, 1000, 6, expired, hours)

	// The plain product would overflow to 0.
	f(1<<30, 1000, 1000, window.Run{Width: 1, Span: window.Span{To: 1 << 34}})
}
