package throttle

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestTicks_EndWithTheContextOrTheLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 35*time.Second)
		defer cancel()

		for range Ticks(ctx, 10*time.Second) {
			break
		}
		if got := slices.Collect(Ticks(ctx, 10*time.Second)); len(got) != 2 {
			t.Errorf("Ticks in the remaining 25 s = %v, want two", got)
		}
	})
}
