package throttle

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLimiter_CountsPerKeyAndInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limiter[string]
		for i, step := range []struct {
			after      time.Duration
			key        string
			suppressed int
			ok         bool
		}{
			{0, "a", 0, true},
			{time.Second, "a", 0, true},
			{0, "a", 0, false},
			{0, "b", 0, true},
			{59*time.Second - 1, "a", 0, false},
			{1, "a", 2, true},
			{0, "a", 0, true},
			{time.Hour, "a", 0, true},
		} {
			time.Sleep(step.after)
			if suppressed, ok := l.AllowN(step.key, 2, time.Minute); suppressed != step.suppressed || ok != step.ok {
				t.Errorf("step %d: AllowN = %d, %v; want %d, %v", i, suppressed, ok, step.suppressed, step.ok)
			}
		}
		if first, second := l.Allow("c", time.Minute), l.Allow("c", time.Minute); !first || second {
			t.Errorf("Allow = %v, then %v; want true, then false", first, second)
		}
	})
}
