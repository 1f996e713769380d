package gateway

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestSilenceTimer_OnlyASlowTransferEarnsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 4 * time.Second
		f := func(desc string, sizeBytes int, interval, want time.Duration) {
			t.Helper()
			ctx, cancel := context.WithCancelCause(t.Context())
			s := &silenceTimer{cancel: cancel}
			s.start(timeout)
			defer s.stop()
			for range 100 {
				time.Sleep(interval)
				s.advance(sizeBytes)
			}

			began := time.Now()
			<-ctx.Done()
			if got := time.Since(began).Round(time.Second); got != want {
				t.Errorf("%s: ended after a silence of %v, want %v", desc, got, want)
			}
		}
		f("keep-alives", 5, time.Second, timeout)
		f("a fast link", 1<<20, time.Millisecond, timeout)
		f("a narrow link", 8000, time.Second, timeout+maxRecoveryTime)
	})
}
