package client

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func (f *fakeCluster) Settled(context.Context, *dmtv1.SettledRequest) (*dmtv1.SettledResponse, error) {
	return &dmtv1.SettledResponse{}, nil
}

func overloaded(retryAfter time.Duration) error {
	return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: retryAfter.Milliseconds()}, "overloaded")
}

// admitEvery admits one batch per interval, and rejects the others with a retry delay.
func admitEvery(interval time.Duration) func(*dmtv1.Batch) error {
	var next time.Time
	return func(*dmtv1.Batch) error {
		if wait := time.Until(next); wait > 0 {
			return overloaded(wait + time.Millisecond)
		}
		next = time.Now().Add(interval)
		return nil
	}
}

// startLoad starts a load against a fake cluster that passes each attempt to admit.
func startLoad(t *testing.T, o LoadOptions, admit func(*dmtv1.Batch) error) (*Load, *fakeCluster) {
	t.Helper()
	c, f, _ := newTestClient(t, Options{})
	f.admit = admit
	l, err := c.Load(t.Context(), [16]byte{1}, o)
	if err != nil {
		t.Fatal(err)
	}
	return l, f
}

func addBatches(ctx context.Context, l *Load, batches int) error {
	now := time.Now()
	for range batches * clienthook.LoadChunkValues {
		if err := l.AddInt(ctx, "m", "n", now, 1); err != nil {
			return err
		}
	}
	return nil
}

func loadBatches(ctx context.Context, l *Load, batches int) error {
	if err := addBatches(ctx, l, batches); err != nil {
		return err
	}
	return l.Finish(ctx)
}

func TestLoad_WaitsWhileBatchesGetThrough(t *testing.T) {
	t.Parallel()
	const batches, timeout = seqWindow + 4, 2 * time.Second
	for _, interval := range []time.Duration{timeout / 2, 4 * timeout, 3 * backoffMax} {
		synctest.Test(t, func(t *testing.T) {
			var waits []LoadWait
			began := time.Now()
			l, f := startLoad(t, LoadOptions{Timeout: timeout, OnWait: func(w LoadWait) { waits = append(waits, w) }}, admitEvery(interval))
			if err := loadBatches(t.Context(), l, batches); err != nil {
				t.Fatalf("one batch every %v: %v", interval, err)
			}
			if got := f.valueCount("m"); got != batches*clienthook.LoadChunkValues || l.Stats().Counted != got {
				t.Errorf("one batch every %v: %d stored, stats %+v, want %d", interval, got, l.Stats(), batches*clienthook.LoadChunkValues)
			}
			seconds := int(time.Since(began) / time.Second)
			if len(waits) < seconds-1 || len(waits) > seconds+1 {
				t.Fatalf("one batch every %v: %d calls of OnWait in %d s, want one a second", interval, len(waits), seconds)
			}
			if last := waits[len(waits)-1]; !last.Busy || last.Err == nil || last.Acknowledged < (batches-2)*clienthook.LoadChunkValues {
				t.Errorf("one batch every %v: last wait = %+v, want busy and nearly done", interval, last)
			}
		})
	}
}

func TestLoad_FailsWithoutProgress(t *testing.T) {
	t.Parallel()
	const timeout = 45 * time.Second // longer than the default of other calls
	for _, tc := range []struct {
		err  error
		want time.Duration
	}{
		{connect.NewError(connect.CodeUnavailable, errors.New("gone")), timeout},
		{api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader, RetryAfterMs: 5000}, "electing"), timeout},
		{overloaded(5 * time.Second), timeout + 5*time.Second + backoffMaxForeground},
		{overloaded(time.Hour), timeout + loadMaxRetryDelay + backoffMaxForeground},
	} {
		synctest.Test(t, func(t *testing.T) {
			l, _ := startLoad(t, LoadOptions{Timeout: timeout}, func(b *dmtv1.Batch) error {
				if b.GetSeq() <= 2 {
					return nil
				}
				return tc.err
			})
			began := time.Now()
			err := loadBatches(t.Context(), l, seqWindow+4)
			if !errors.Is(err, ErrUnavailable) || !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), tc.err.Error()) {
				t.Errorf("load = %v, want ErrUnavailable with a deadline and %v", err, tc.err)
			}
			if took := time.Since(began); took != tc.want || l.Stats().Counted != 2*clienthook.LoadChunkValues {
				t.Errorf("%v: failed after %v with %+v, want %v and two batches counted", tc.err, took, l.Stats(), tc.want)
			}
		})
	}
}

func TestLoad_CallerPauseIsNotAStall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, _ := startLoad(t, LoadOptions{Timeout: time.Second, OnWait: func(w LoadWait) { t.Errorf("OnWait(%+v), want no call", w) }}, nil)
		if err := addBatches(t.Context(), l, 1); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if err := loadBatches(t.Context(), l, 2); err != nil {
			t.Errorf("load after a pause = %v, want nil", err)
		}
	})
}

func TestLoad_RejectionAbortsWaitingBatches(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, _ := startLoad(t, LoadOptions{Timeout: time.Hour}, func(b *dmtv1.Batch) error {
			if b.GetSeq() == 3 {
				return api.Error(connect.CodeInvalidArgument, api.ErrorDetail{Reason: api.ReasonRange}, "never")
			}
			return overloaded(backoffMax)
		})
		began := time.Now()
		err := loadBatches(t.Context(), l, 4)
		if refused := (*RefusedError)(nil); !errors.As(err, &refused) || refused.Reason != ReasonRange || time.Since(began) != loadAbortGracePeriod {
			t.Errorf("load = %v after %v, want the refusal after %v", err, time.Since(began), loadAbortGracePeriod)
		}
	})
}

func TestLoadWatchdog_EndsABatchThatBeginsAfterAFailure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, failure := newLoadWatchdog(time.Hour), errors.New("refused")
		_, done := w.startBatch(t.Context())
		w.abort(failure)
		done()
		began := time.Now()
		ctx, done := w.startBatch(t.Context())
		defer done()
		<-ctx.Done()
		if took, err := time.Since(began), context.Cause(w.ctx); took != loadAbortGracePeriod || !errors.Is(err, failure) {
			t.Errorf("the batch ends after %v with %v, want %v and %v", took, err, loadAbortGracePeriod, failure)
		}
	})
}

func TestLoad_CancelEndsTheWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, _ := startLoad(t, LoadOptions{Timeout: time.Hour}, admitEvery(time.Minute))
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(3*time.Second, cancel)
		began := time.Now()
		err := loadBatches(ctx, l, 4)
		if !errors.Is(err, context.Canceled) || errors.Is(err, ErrUnavailable) || time.Since(began) != 3*time.Second {
			t.Errorf("load = %v after %v, want context.Canceled after 3s", err, time.Since(began))
		}
	})
}

func TestLoad_CloseEndsTheWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, _ := startLoad(t, LoadOptions{Timeout: time.Hour}, admitEvery(time.Minute))
		if err := addBatches(t.Context(), l, 4); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		mustClose(t, l.client)
		if err := l.Finish(t.Context()); !errors.Is(err, ErrClosed) || time.Since(began) != loadAbortGracePeriod {
			t.Errorf("Finish = %v after %v, want ErrClosed after %v", err, time.Since(began), loadAbortGracePeriod)
		}
	})
}
