package admission

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

func TestController_RemembersOnlyTemporaryFailures(t *testing.T) {
	c := New(0)
	reporter := rejection.NewReporter(slog.New(slog.DiscardHandler), func(rejection.Labels, uint64) {})
	f := func(err error, want int) {
		t.Helper()
		fail := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { rejection.RecordError(r.Context(), err) })
		r := httptest.NewRequestWithContext(route.NewContext(t.Context(), &writeRoute), http.MethodPost, "/", zeros(100))
		reporter.Wrap(c.Wrap(fail)).ServeHTTP(httptest.NewRecorder(), r)
		if got := len(c.retries.current); got != want {
			t.Errorf("after %v, %d writes are remembered, want %d", err, got, want)
		}
	}
	f(errOverloaded(time.Second, "flushing"), 1)
	f(nil, 0)
	f(connect.NewError(connect.CodeUnavailable, errTooLong), 1)
	f(connect.NewError(connect.CodeInvalidArgument, errTooLong), 0)
}

func TestRetryTable_ForgetsTheOldest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table retryTable
		for write := range writeFingerprint(2*maxRetriesPerGeneration + 1) {
			table.remember(write, time.Now())
		}
		for write, want := range map[writeFingerprint]bool{0: false, maxRetriesPerGeneration: true, 2 * maxRetriesPerGeneration: true} {
			if _, got := table.remove(write); got != want {
				t.Errorf("remove(%d) finds a retry: %v, want %v", write, got, want)
			}
		}
	})
}

func TestByteBudget_RetriesLeaveAShareToFirstAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, began := byteBudget{capacityBytes: 1}, time.Now()
		var all sync.WaitGroup
		for i := range 3 * fifoEvery {
			all.Go(func() {
				firstArrival := began.Add(-time.Duration(i) * time.Second)
				defer b.reserve(t.Context(), 1, firstArrival, time.Hour).Release()
				if waited := time.Since(began); i == 1 && waited != fifoEvery*time.Second {
					t.Errorf("the youngest write, first in the queue, waited %v, want %ds", waited, fifoEvery)
				}
				time.Sleep(time.Second)
			})
			synctest.Wait()
		}
		all.Wait()
	})
}
