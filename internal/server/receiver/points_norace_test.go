//go:build !race

package receiver

import (
	"testing"
	"testing/synctest"
	"time"
)

// Fake time does not advance here, so no flush adds allocations. The test is excluded under the
// race detector, which adds its own allocations.
func TestPoints_AllocateLittle(t *testing.T) {
	for protocol, limit := range map[string]float64{"native": 10, "classic": 31, "otlp": 34} {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(2 * time.Minute) // keep all scrapes in one layout.Period
			f := newTestFleet(t, protocol, 4, 1)
			if got, _ := f.postAll([][]byte{f.scrape()}); got > limit {
				t.Errorf("%s: %.1f allocations a point, want at most %v", protocol, got, limit)
			}
		})
	}
}
