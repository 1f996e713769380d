package admission

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// delayedBody is a body that arrives after a time.
type delayedBody struct {
	io.Reader
	after time.Duration
}

func (s *delayedBody) Read(p []byte) (int, error) {
	time.Sleep(s.after)
	s.after = 0
	return s.Reader.Read(p)
}

func write(size int, after time.Duration) *http.Request {
	r := httptest.NewRequest(http.MethodPost, dmtv1connect.TrackerIngestProcedure, &delayedBody{strings.NewReader(strings.Repeat("x", size)), after})
	r.ContentLength = int64(size)
	return r
}

// runWrite performs a write that takes the duration work. It returns the retry delay
// if the write is rejected.
func runWrite(t *testing.T, l *writeLimiter, r *http.Request, work time.Duration) *time.Duration {
	v, after := l.acquire(r)
	if v == nil {
		return &after
	}
	defer v.release()
	if n, err := io.Copy(io.Discard, v); err != nil || n != max(r.ContentLength, n) {
		t.Errorf("%d bytes are read, %v", n, err)
	}
	time.Sleep(work)
	return nil
}

// A burst of clients that honor Retry-After gets the full throughput with few
// rejections.
func TestWriteLimiter_ServesABurstInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients, size, rate = 1000, 150_000, 100 // rate is in writes per second
		l := newWriteLimiter()
		log := make(chan struct{}, 1) // a mutex would hold up the clock of the bubble
		var mu sync.Mutex             // guards most and refused
		var most int64
		refused := 0
		began := time.Now()
		var all sync.WaitGroup
		for range clients {
			all.Go(func() {
				for {
					v, after := l.acquire(write(size, 0))
					if v == nil {
						mu.Lock()
						refused++
						mu.Unlock()
						time.Sleep(after)
						continue
					}
					if _, err := io.Copy(io.Discard, v); err != nil {
						t.Error(err)
					}
					l.mu.Lock()
					inside := l.inFlight
					l.mu.Unlock()
					mu.Lock()
					most = max(most, inside)
					mu.Unlock()
					log <- struct{}{}
					time.Sleep(time.Second / rate)
					<-log
					v.release()
					return
				}
			})
		}
		all.Wait()
		if took, want := time.Since(began), clients*time.Second/rate; took > want*5/4 {
			t.Errorf("%d writes take %v, want %v", clients, took, want)
		}
		if refused > 4*clients {
			t.Errorf("%d refusals for %d writes", refused, clients)
		}
		if most > maxWriteCapacity {
			t.Errorf("%d bytes are inside at once, want %d at most", most, maxWriteCapacity)
		}
		if l.inFlight != 0 || l.queue.Len() != 0 {
			t.Errorf("%d bytes are inside and %d writes wait in the end", l.inFlight, l.queue.Len())
		}
	})
}

func TestWriteLimiter_SlowClientsDoNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newWriteLimiter()
		var slow sync.WaitGroup
		for range 50 {
			slow.Go(func() {
				for runWrite(t, l, write(minWriteCapacity, 30*time.Second), 0) != nil {
				}
			})
		}
		time.Sleep(20 * time.Second)
		if after := runWrite(t, l, write(minWriteCapacity, 0), 0); after != nil {
			t.Errorf("refused for %v while others send slowly", *after)
		}
		slow.Wait()
		if l.inFlight != 0 {
			t.Errorf("%d bytes are inside in the end", l.inFlight)
		}
	})
}

func TestWriteLimiter_CapacityFollowsLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newWriteLimiter()
		for range 100 {
			runWrite(t, l, write(100_000, 0), 10*time.Millisecond)
		}
		if l.capacity != maxWriteCapacity {
			t.Errorf("room for %d bytes when writes take 10 ms, want %d", l.capacity, maxWriteCapacity)
		}
		for range 100 {
			runWrite(t, l, write(100_000, 0), 2*targetWriteLatency)
		}
		if l.capacity != minWriteCapacity {
			t.Errorf("room for %d bytes when writes take a second, want %d", l.capacity, minWriteCapacity)
		}
		if after := runWrite(t, l, write(8<<20, 0), 0); after != nil {
			t.Error("a write that is larger than the room does not get in alone")
		}
	})
}

func TestIsLargeWrite(t *testing.T) {
	f := func(kind route.Kind, length int64, forwarded string, want bool) {
		t.Helper()
		r := httptest.NewRequestWithContext(route.NewContext(t.Context(), &route.Route{Kind: kind}), http.MethodPost, "/", http.NoBody)
		r.ContentLength = length
		r.Header.Set(api.ForwardedHeader, forwarded)
		if got := isLargeWrite(r); got != want {
			t.Errorf("isGuarded(kind %d, %d bytes, from %q) = %v", kind, length, forwarded, got)
		}
	}
	f(route.Ingest, LargeWriteBytes, "", true)
	f(route.Ingest, LargeWriteBytes-1, "", false)
	f(route.Ingest, -1, "", true)
	f(route.Ingest, LargeWriteBytes, "m1", false)
	f(route.Unary, LargeWriteBytes, "", false)
}
