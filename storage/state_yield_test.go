package storage

import (
	"testing"
	"testing/synctest"
	"time"
)

// runYielding simulates a job whose every yield takes the given time.
func runYielding(work, wait time.Duration) (yields int, took time.Duration) {
	const step = 100 * time.Microsecond / deltasPerYield
	y := yielder{gosched: func() {
		yields++
		time.Sleep(wait)
	}}
	began := time.Now()
	for i := range int(work / step) {
		time.Sleep(step)
		y.maybeYield(i, deltasPerYield)
	}
	return yields, time.Since(began)
}

func TestYielder_BusyGoroutinesDoNotStarveTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work = 100 * time.Millisecond
		for _, wait := range []time.Duration{50 * time.Microsecond, time.Millisecond, 25 * time.Millisecond, time.Second} {
			if _, took := runYielding(work, wait); took > 2*work+wait {
				t.Errorf("%v of work with yields of %v took %v, want at most %v", work, wait, took, 2*work+wait)
			}
		}
	})
}

func TestYielder_ShortWaitsKeepTheYieldRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if yields, _ := runYielding(10*time.Millisecond, 50*time.Microsecond); yields != 100 {
			t.Errorf("10ms of work with yields of 50µs yielded %d times, want 100", yields)
		}
	})
}
