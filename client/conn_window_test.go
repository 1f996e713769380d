package client

import (
	"context"
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

func TestUploadWindow_FollowsTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newUploadWindow(defaultTimeout)
		f := func(sizeBytes int64, took time.Duration, err error, wantBytes int64) {
			t.Helper()
			u, _ := w.acquire(t.Context(), sizeBytes)
			time.Sleep(took)
			u.end(err)
			if w.limitBytes != wantBytes {
				t.Errorf("after %d bytes in %v with error %v: window of %d bytes, want %d", sizeBytes, took, err, w.limitBytes, wantBytes)
			}
		}
		f(100, time.Second, io.EOF, minUploadWindowBytes)
		f(100_000, 0, nil, 800_000)
		f(100, time.Second, nil, 800_000)
		f(1_000_000, 0, connect.NewWireError(connect.CodeResourceExhausted, io.EOF), 800_000)
		f(1_000_000, 8*time.Second, nil, 500_000)
		f(100, time.Second, io.EOF, minUploadWindowBytes)
		f(100, time.Minute, nil, minUploadWindowBytes)
		f(100_000, 0, nil, 800_000)
		f(100, 0, connect.NewWireError(connect.CodeUnavailable, io.EOF), minUploadWindowBytes)
	})
}

func TestUploadWindow_OnlyEarlierUploadsMoveTheQueue(t *testing.T) {
	w := newUploadWindow(defaultTimeout)
	first, second, third := w.tryAdd(1), w.tryAdd(1), w.tryAdd(1)
	second.setRate(1)
	first.setRate(0)
	first.end(io.EOF)
	if !first.queueMovedAt.IsZero() || !second.queueMovedAt.IsZero() || third.queueMovedAt.IsZero() {
		t.Errorf("the queue moved at %v, %v and %v, want only the last", first.queueMovedAt, second.queueMovedAt, third.queueMovedAt)
	}
}

func TestUploadWindow_AddsLargeUploadsWhileAllArriveFast(t *testing.T) {
	w := newUploadWindow(defaultTimeout)
	w.tryAdd(1).end(io.EOF)
	first := w.tryAdd(maxBatchBytes)
	f := func(rate progress.Rate, want bool) {
		t.Helper()
		first.setRate(rate)
		if got := w.tryAdd(maxBatchBytes) != nil; got != want {
			t.Errorf("admitted beside an upload at %d bytes/s: %v, want %v", rate, got, want)
		}
	}
	f(0, false)
	f(progress.MinClientRate, false)
	f(spareRate, true)
	f(spareRate, false) // the speed of the second is not known yet
}

func TestUploadWindow_IsOpenUntilARequestIsSlow(t *testing.T) {
	w := newUploadWindow(defaultTimeout)
	f := func(took time.Duration, wantBytes int64) {
		t.Helper()
		w.observeResponse(took)
		if got := w.batchLimitBytes(); got != wantBytes {
			t.Errorf("after a response in %v: batches of %d bytes, want %d", took, got, wantBytes)
		}
	}
	f(1800*time.Millisecond, maxBatchBytes)
	f(5*time.Second, minBatchLimitBytes)
	f(100*time.Millisecond, minBatchLimitBytes)
}

func TestUploadWindow_FailureAfterACutShrinksBatches(t *testing.T) {
	type step func(*uploadWindow)
	f := func(name string, want bool, steps ...step) {
		synctest.Test(t, func(t *testing.T) {
			w := newUploadWindow(defaultTimeout)
			for _, run := range steps {
				run(w)
			}
			if got := w.batchLimitBytes() == flappingBatchLimitBytes; got != want || w.isFlapping() != want {
				t.Errorf("%s: batches of %d bytes, flapping %v, want flapping %v", name, w.batchLimitBytes(), w.isFlapping(), want)
			}
			time.Sleep(flappingPeriod)
			if w.isFlapping() {
				t.Errorf("%s: still flapping after %v", name, flappingPeriod)
			}
		})
	}
	// A negative rate stands for no sign of progress.
	send := func(rate progress.Rate, took time.Duration, err error) step {
		return func(w *uploadWindow) {
			u := w.tryAdd(1)
			if rate >= 0 {
				u.recordProgress()
				u.setRate(rate)
			}
			time.Sleep(took)
			u.end(err)
		}
	}
	cut, silence := send(1, time.Minute, io.EOF), send(-1, time.Minute, io.EOF)

	f("two cuts", true, cut, cut)
	f("cut by an outage", true, cut, silence)
	f("member gives up", true, send(1, time.Minute, connect.NewWireError(connect.CodeDeadlineExceeded, io.EOF)), silence)
	f("failover", false, cut, send(1, time.Minute, nil))
	f("no leader", false, cut, send(1, time.Minute, connect.NewWireError(connect.CodeUnavailable, io.EOF)))
	f("restart of a member", false, cut, send(-1, 0, syscall.ECONNREFUSED))
	f("withdrawal", false, cut, send(-1, 0, errWithdrawn))
	f("outage between uploads", false, silence, silence)
	f("member hangs after the upload", false, send(0, time.Minute, io.EOF), silence)
	f("quick error of a proxy", false, send(1, time.Second, io.EOF), silence)
	f("rare cuts", false, cut, send(1, flappingPeriod, io.EOF))
	f("concurrent cuts", false, func(w *uploadWindow) {
		other := w.tryAdd(1)
		cut(w)
		other.end(io.EOF)
	})
}

func TestRetry_AttemptsShareADelayMeter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTestClient(t, Options{})
		for _, p := range []retryPolicy{{clock: newWaitClock()}, {clock: newWaitClock(), batchBytes: 1}} {
			got, err := callWithRetries(t.Context(), c.conn, p, func(ctx context.Context, _ *member) (attemptInfo, error) {
				info, _ := attemptFor(ctx, nil)
				return info, nil
			})
			if want := &c.conn.transport.delays; err != nil || got.Delays != want {
				t.Errorf("call with a batch of %d bytes = meter %p, %v, want %p", p.batchBytes, got.Delays, err, want)
			}
		}
	})
}
