package member

import "testing"

func TestGarbagePercent_ShrinksWithTheHeap(t *testing.T) {
	f := func(liveMiB uint64, want int) {
		t.Helper()
		if got := gcPercentForHeap(liveMiB << 20); got != want {
			t.Errorf("%d MiB in use: GOGC %d, want %d", liveMiB, got, want)
		}
	}
	f(0, 400)
	f(20, 200)
	f(48, 100)
	f(160, 100)
	f(200, 80)
	f(321, 45)
	f(640, 25)
	f(1<<20, 25)
}
