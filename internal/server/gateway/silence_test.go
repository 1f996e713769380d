package gateway

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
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

func TestTimeoutWithin_StallLimitSparesStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := func(ctx context.Context, kind route.Kind, want time.Duration) {
			t.Helper()
			ctx = route.NewContext(progress.WithStallLimit(ctx, 5*time.Second), &route.Route{Kind: kind})
			if got := timeoutWithin(ctx, time.Minute); got != want {
				t.Errorf("timeoutWithin(1m) = %v, want %v", got, want)
			}
		}
		f(t.Context(), route.Unary, 4*time.Second)
		f(t.Context(), route.ServerStream, time.Minute)

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		f(ctx, route.ServerStream, 8*time.Second)
	})
}
