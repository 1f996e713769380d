package upstream

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func wantOptionalCall(ctx context.Context, t *testing.T, c *Client, wantErr error, wantWait time.Duration) {
	t.Helper()
	began := time.Now()
	_, err := c.CallOptional(ctx, "query", url.Values{"query": {"up"}})
	if took := time.Since(began); !errors.Is(err, wantErr) || took != wantWait {
		t.Errorf("CallOptional = %v after %v, want %v after %v", err, took, wantErr, wantWait)
	}
}

func TestCallOptional_WaitsOnceForAHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isBack atomic.Bool
		c := startUpstream(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
			if !isBack.Load() {
				hang(w, r)
			}
			io.WriteString(w, success)
		})

		for range 2 {
			isBack.Store(false)
			wantOptionalCall(t.Context(), t, c, ErrHanging, pingAfter+minPatience)
			wantOptionalCall(t.Context(), t, c, ErrHanging, 0)

			// A caller who needs the response waits for it.
			_, err := c.Call(t.Context(), "query", nil)
			wantError(t, err, http.StatusServiceUnavailable, errorTypeTimeout, "no complete response")
			wantOptionalCall(t.Context(), t, c, ErrHanging, 0)

			synctest.Wait()
			isBack.Store(true)
			synctest.Sleep(pingTimeout)
			wantOptionalCall(t.Context(), t, c, nil, 0)
		}
	})
}

func TestCallOptional_ImpatientCallerRevealsAHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startUpstream(t, Config{}, hang)
		ctx, cancel := context.WithTimeout(t.Context(), pingAfter/2)
		defer cancel()
		wantOptionalCall(ctx, t, c, context.DeadlineExceeded, pingAfter/2)

		time.Sleep(pingAfter + minPatience)
		wantOptionalCall(t.Context(), t, c, ErrHanging, 0)
	})
}

func TestCallOptional_HeavyQueriesAreNoHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const heavy = 15 * time.Second
		var pings atomic.Int64
		c := startUpstream(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
			switch r.FormValue("query") {
			case pingQuery:
				pings.Add(1)
				time.Sleep(pingAfter)
			case "up":
				time.Sleep(heavy)
			}
			io.WriteString(w, success)
		})

		if _, err := c.CallOptional(t.Context(), "query", nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * pingAfter)

		var calls sync.WaitGroup
		for range maxConcurrentCalls {
			calls.Go(func() {
				wantOptionalCall(t.Context(), t, c, nil, heavy)
			})
		}
		calls.Wait()
		if n := pings.Load(); n != 1 {
			t.Errorf("a fast call and %d slow ones caused %d pings, want 1", maxConcurrentCalls, n)
		}
	})
}

func TestCallOptional_SlowUpstreamStaysInUse(t *testing.T) {
	for _, delay := range []time.Duration{5500 * time.Millisecond, 8 * time.Second, 19 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			c := startUpstream(t, Config{}, func(w http.ResponseWriter, _ *http.Request) {
				time.Sleep(delay)
				io.WriteString(w, success)
			})

			if delay > pingAfter+minPatience {
				wantOptionalCall(t.Context(), t, c, ErrHanging, pingAfter+minPatience)
				time.Sleep(delay)
			}
			for range 4 {
				wantOptionalCall(t.Context(), t, c, nil, delay)
			}
			time.Sleep(time.Hour)
			wantOptionalCall(t.Context(), t, c, nil, delay)
			time.Sleep(delay)
		})
	}
}

func TestCallOptional_EndOfAHangIsNoUsualDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var frozen atomic.Pointer[time.Time]
		c := startUpstream(t, Config{}, func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(time.Until(*frozen.Load()))
			io.WriteString(w, success)
		})

		for range 2 {
			frozen.Store(new(time.Now().Add(15 * time.Second)))
			wantOptionalCall(t.Context(), t, c, ErrHanging, pingAfter+minPatience)
			time.Sleep(10 * time.Second)
			wantOptionalCall(t.Context(), t, c, nil, 0)
		}
	})
}

func TestCallOptional_OneEndpointHangs(t *testing.T) {
	for _, path := range []string{"query", "query_range"} {
		synctest.Test(t, func(t *testing.T) {
			c := startUpstream(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
				if strings.HasSuffix(r.URL.Path, path) {
					hang(w, r)
				}
				io.WriteString(w, success)
			})

			time.AfterFunc(2*pingAfter, func() {
				if _, err := c.CallOptional(t.Context(), "labels", nil); err != nil {
					t.Errorf("CallOptional of labels = %v, want no error", err)
				}
			})
			if _, err := c.CallOptional(t.Context(), path, nil); !errors.Is(err, ErrHanging) {
				t.Errorf("CallOptional of %s = %v, want %v", path, err, ErrHanging)
			}
			wantOptionalCall(t.Context(), t, c, ErrHanging, 0)
		})
	}
}

func TestCallOptional_SlowFailureIsAHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 4500 * time.Millisecond
		var isFast atomic.Bool
		c := startUpstream(t, Config{}, func(w http.ResponseWriter, _ *http.Request) {
			if !isFast.Load() {
				time.Sleep(delay)
			}
			w.WriteHeader(http.StatusGatewayTimeout)
		})

		_, err := c.CallOptional(t.Context(), "query", nil)
		wantError(t, err, http.StatusServiceUnavailable, errorTypeTimeout, "504")
		for range 3 {
			time.Sleep(delay)
			wantOptionalCall(t.Context(), t, c, ErrHanging, 0)
		}

		isFast.Store(true)
		time.Sleep(delay)
		_, err = c.CallOptional(t.Context(), "query", nil)
		wantError(t, err, http.StatusServiceUnavailable, errorTypeTimeout, "504")
	})
}
