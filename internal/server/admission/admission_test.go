package admission

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

func TestController_RejectsWhileFullAndRecovers(t *testing.T) {
	var answered int
	a := New()
	next := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { answered++ })
	f := func(what, contentType string, want int, wantBody string) {
		t.Helper()
		r := httptest.NewRequest(http.MethodPost, "/dmt.v1.Tracker/Query", strings.NewReader("{}"))
		r.Header.Set("Content-Type", contentType)
		w := httptest.NewRecorder()
		before, requests, bytes := answered, a.requests.Load(), a.bytes.Load()
		a.Wrap(next).ServeHTTP(w, r)
		if w.Code != want || !strings.Contains(w.Body.String(), wantBody) {
			t.Errorf("%s: %d %s, want %d %s", what, w.Code, w.Body, want, wantBody)
		}
		if want == http.StatusTooManyRequests && w.Header().Get("Retry-After") == "" && contentType == "application/json" {
			t.Errorf("%s: no Retry-After", what)
		}
		if (answered > before) != (want == http.StatusOK) {
			t.Errorf("%s: work was done: %v", what, answered > before)
		}
		if a.requests.Load() != requests || a.bytes.Load() != bytes {
			t.Errorf("%s: %d requests, %d bytes are counted afterwards, %d and %d before", what, a.requests.Load(), a.bytes.Load(), requests, bytes)
		}
	}
	f("idle", "application/json", 200, "")
	a.requests.Store(maxInFlight)
	f("full of requests", "application/json", 429, `"reason":"overload"`)
	f("full of requests, no Connect", "text/plain", 429, "overloaded")
	a.requests.Store(maxInFlight - 1)
	f("one place left", "application/json", 200, "")
	a.bytes.Store(maxInFlightBytes - 1)
	f("full of bytes", "application/json", 429, `"reason":"overload"`)
	a.bytes.Store(0)
	f("idle again", "application/json", 200, "")
}

// A body without Content-Length is charged by its actual size.
func TestController_ChargesBytesAsTheyArrive(t *testing.T) {
	const size = 4 * unknownLength
	var inside int64
	var got error
	a := New()
	next := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, got = io.Copy(io.Discard, r.Body)
		inside = a.bytes.Load()
	})
	f := func(others int64, refused bool) {
		t.Helper()
		a.bytes.Store(others)
		r := httptest.NewRequest(http.MethodPost, "/dmt.v1.Tracker/Query", strings.NewReader(strings.Repeat(" ", size)))
		r.ContentLength = -1
		a.Wrap(next).ServeHTTP(httptest.NewRecorder(), r)
		if (got != nil) != refused || !refused && inside != others+size {
			t.Errorf("beside %d bytes: %v, with %d counted, want refused: %v", others, got, inside, refused)
		}
		if left := a.bytes.Load(); left != others {
			t.Errorf("%d bytes are counted in the end, want %d", left, others)
		}
	}
	f(0, false)
	f(maxInFlightBytes-size, false)
	f(maxInFlightBytes-size+1, true)
}

func TestBodyWeight(t *testing.T) {
	f := func(length, want int64) {
		t.Helper()
		r := httptest.NewRequest(http.MethodPost, "/", http.NoBody)
		r.ContentLength = length
		if got := bodyWeight(r); got != want {
			t.Errorf("bodyWeight(%d) = %d, want %d", length, got, want)
		}
	}
	f(0, 0)
	f(1000, 1000)
	f(-1, unknownLength)
	f(api.MaxRequestBytes+1, api.MaxRequestBytes)
}

func TestController_ExemptsControlAndProbeRoutes(t *testing.T) {
	c := New()
	c.requests.Store(maxInFlight)
	for kind, want := range map[route.Kind]int{route.Control: 404, route.Probe: 404, route.Page: 429, route.Ingest: 429} {
		w := httptest.NewRecorder()
		ctx := route.NewContext(t.Context(), &route.Route{Kind: kind})
		c.Wrap(http.NotFoundHandler()).ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
		if w.Code != want {
			t.Errorf("kind %d on a full member = %d, want %d", kind, w.Code, want)
		}
	}
}
