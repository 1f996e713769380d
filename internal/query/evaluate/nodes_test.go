package evaluate

import (
	"math/big"
	"testing"
)

func TestScaleCount_RoundsUpAndSaturates(t *testing.T) {
	f := func(count uint64, a, b int64, want uint64) {
		t.Helper()
		if got := ScaleCount(count, big.NewRat(a, b)); got != want {
			t.Errorf("ScaleCount(%d, %d/%d) = %d, want %d", count, a, b, got, want)
		}
	}
	f(0, 1, 2, 0)
	f(10, 1, 1, 10)
	f(10, 1, 3, 4)
	f(1<<62, 1, 1, 1<<62)
	f(1<<62, 1<<40, 1, 1<<63-1)
}
