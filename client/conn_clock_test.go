package client

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
)

func TestWaitClock_StopsOnlyForLongAttemptsThatProgress(t *testing.T) {
	f := func(attemptTime time.Duration, progresses bool, want time.Duration) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			began, clock := time.Now(), newWaitClock()
			ctx, cancel := clock.withLimit(t.Context(), 12*time.Second)
			defer cancel()

			for try := 0; try < 10 && ctx.Err() == nil; try++ {
				onProgress, end := clock.beginAttempt(5 * time.Second)
				if progresses {
					onProgress()
				}
				select {
				case <-time.After(attemptTime):
				case <-ctx.Done():
				}
				end()
			}

			if took := time.Since(began); took != want {
				t.Errorf("failing attempts of %v, progress %v: gave up after %v, want %v", attemptTime, progresses, took, want)
			}
		})
	}
	f(4500*time.Millisecond, true, 12*time.Second)
	f(time.Minute, false, 12*time.Second)
	f(time.Minute, true, 2*time.Minute+2*time.Second)
}

// The delivery of other values must not prolong the wait for those that an unwritable spool holds back.
func TestClose_GivesUpOnValuesThatCannotBeSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSpoolFixture(t).start(t, Options{})
		defer clienthook.Of(c).Kill()
		held, other := c.Recorder("held", RecorderOptions{FlushEvery: time.Hour}), c.Recorder("other", RecorderOptions{})
		held.AddInt("m", 1)
		if err := c.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		replaceDisk(c, false).set(c, true)

		closed := make(chan error, 1)
		time.AfterFunc(30*time.Second, func() { closed <- held.Close(t.Context()) })
		for range 70 {
			other.AddInt("m", 2)
			time.Sleep(time.Second)
		}
		if len(closed) == 0 || <-closed == nil {
			t.Error("Close has not failed after 40 s")
		}
	})
}
