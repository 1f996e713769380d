package progress

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWatchdog_LimitsOnlyTheTimeWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stalls := make(chan error, 2)
		w := NewWatchdog(time.Minute, func(err error) { stalls <- err })
		for range 1000 {
			time.Sleep(59 * time.Second)
			w.Advance()
		}
		w.Pause()
		time.Sleep(time.Hour)
		w.Advance()

		lastProgressAt := time.Now()
		err := <-stalls
		waited := time.Since(lastProgressAt)
		if waited != time.Minute || err.Error() != "no progress for 1m" || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("stall = %v after %v, want an exceeded deadline after 1m", err, waited)
		}

		w.Advance()
		time.Sleep(time.Hour)
		if len(stalls) > 0 {
			t.Error("the stall was reported twice")
		}
	})
}

func TestWatchdog_StopIsFinal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWatchdog(time.Minute, func(err error) { t.Errorf("stall after Stop: %v", err) })
		w.Stop()
		w.Advance()
		time.Sleep(time.Hour)
		w.Stop()
	})
}

func TestLog_ReportsEachIntervalUntilStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		calls := 0
		stop := Log(slog.New(slog.NewTextHandler(&out, nil)), "copying", func() []any {
			calls++
			return []any{"bytes", calls}
		})
		time.Sleep(2*LogInterval + time.Second)
		stop()
		time.Sleep(time.Hour)

		got := out.String()
		if strings.Count(got, "\n") != 2 || !strings.HasSuffix(got, "msg=copying bytes=2 elapsed=20s\n") {
			t.Errorf("log = %q, want two lines, the last with bytes=2 elapsed=20s", got)
		}
	})
}
