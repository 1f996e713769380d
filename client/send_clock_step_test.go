package client

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestClockReading_StepSince(t *testing.T) {
	f := func(wall, monotonic, uptime, want time.Duration) {
		t.Helper()
		earlier := clockReading{wall: time.Unix(1e9, 0), monotonic: time.Minute}
		later := clockReading{wall: earlier.wall.Add(wall), monotonic: time.Minute + monotonic}
		if uptime != 0 {
			earlier.uptime, later.uptime = time.Hour, time.Hour+uptime
		}
		if got := later.stepSince(earlier); got != want {
			t.Errorf("step after %v, with %v monotonic and %v of uptime = %v, want %v", wall, monotonic, uptime, got, want)
		}
	}
	const tick = 10 * time.Second
	f(tick, tick, tick, 0)
	f(tick+4*time.Second, tick, tick, 0)
	f(tick+time.Hour, tick, tick, time.Hour)
	f(tick-time.Hour, tick, tick, -time.Hour)
	f(tick+time.Hour, tick, tick+time.Hour, 0) // a suspend
	f(tick+time.Hour, tick, 0, time.Hour)
	f(0, tick, 0, -tick)
}

func TestReadClocks_ReusesOnlyARecentUptime(t *testing.T) {
	f := func(sleep, step time.Duration, wantReused bool) {
		synctest.Test(t, func(t *testing.T) {
			c, _, _ := newTestClient(t, Options{})
			clock := injectWallClock(c)
			const marker = time.Nanosecond // a real uptime has whole seconds
			c.sender.nodeClock.steps.withFreshUptime.Load().uptime = marker

			time.Sleep(sleep)
			clock.offset.Add(int64(step))
			if isReused := c.sender.readClocks().uptime == marker; isReused != wantReused {
				t.Errorf("after %v and a step of %v: uptime reused = %v, want %v", sleep, step, isReused, wantReused)
			}
		})
	}
	f(uptimeLifetime/2, 0, true)
	f(0, time.Hour, false) // a suspend looks like this
	f(0, -time.Hour, false)
	f(uptimeLifetime, -uptimeLifetime, false)
}

func TestClient_LogsAClockStepWhileValuesAreUnsent(t *testing.T) {
	f := func(injected fault, step time.Duration, steps, want int) {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			c, _, w := newTestClient(t, Options{Logger: slog.New(slog.NewTextHandler(&out, nil))})
			clock := injectWallClock(c)
			w.setFaults(func(string, string) fault { return injected })

			c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
			time.Sleep(25 * time.Second)
			for range steps {
				clock.offset.Add(int64(step))
				time.Sleep(15 * time.Second)
			}
			closeNow(t, c)

			if got := strings.Count(out.String(), "clock has jumped"); got != want {
				t.Errorf("%d steps of %v: %d warnings, want %d:\n%s", steps, step, got, want, &out)
			}
		})
	}
	f(lostRequest, 3*time.Hour, 1, 1)
	f(lostRequest, -3*time.Hour, 3, 1)
	f(lostRequest, 0, 3, 0)
	f(noFault, 3*time.Hour, 1, 0)
}

func TestClient_LogsAClockStepJustBeforeClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		c, _, _ := newTestClient(t, Options{Logger: slog.New(slog.NewTextHandler(&out, nil))})
		clock := injectWallClock(c)
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		synctest.Wait()
		clock.offset.Add(int64(time.Hour))
		mustClose(t, c)

		if !strings.Contains(out.String(), "step=1h0m0s") {
			t.Errorf("log = %q, want the step", &out)
		}
	})
}
