package api

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
)

// fakeHost answers every request in one way, and lists the paths that it gets. A "+" marks a token.
type fakeHost struct {
	status   int // 0 means that the connection fails
	body     string
	requests []string
}

func (h *fakeHost) send(r *http.Request) (*http.Response, error) {
	path := r.URL.Path
	if r.Header.Get("Authorization") != "" {
		path += "+"
	}
	h.requests = append(h.requests, path)
	if h.status == 0 {
		return nil, errors.New("connection reset")
	}
	return &http.Response{StatusCode: h.status, Body: io.NopCloser(strings.NewReader(h.body))}, nil
}

// callTwice returns the requests that reach the host for two calls with a token.
func (h *fakeHost) callTwice(t *testing.T, g *TokenGuard, base string) string {
	h.requests = nil
	for range 2 {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, base+"/call", http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer secret")
		res, err := g.Do(r, h.send)
		if err == nil {
			err = res.Body.Close()
		}
		if (err != nil) != (h.status == 0) {
			t.Errorf("Do = %v with the status %d", err, h.status)
		}
	}
	return strings.Join(h.requests, " ")
}

func TestTokenGuard_AsksWithoutTheToken(t *testing.T) {
	const withheld = "/healthz /call /healthz /call"
	for _, c := range []struct {
		base string
		host fakeHost
		want string
	}{
		{"http://db:1", fakeHost{status: 200}, "/healthz /call+ /call+"},
		{"http://db:1", fakeHost{status: 401, body: "this port requires TLS: use https://db:1"}, withheld},
		{"http://db:1", fakeHost{status: 400, body: "The plain HTTP request was sent to HTTPS port"}, withheld},
		{"http://db:1", fakeHost{status: 401, body: "a proxy wants a token"}, "/healthz /call+ /healthz /call+"},
		{"http://db:1", fakeHost{}, "/healthz /healthz"},
		{"https://db:1", fakeHost{status: 200}, "/call+ /call+"},
		{"http://[::1]:1", fakeHost{status: 200}, "/call+ /call+"},
	} {
		if got := c.host.callTwice(t, new(TokenGuard), c.base); got != c.want {
			t.Errorf("%s with %d %q got %q, want %q", c.base, c.host.status, c.host.body, got, c.want)
		}
	}
}

func TestTokenGuard_AsksAgainAfterAFailure(t *testing.T) {
	var g TokenGuard
	(&fakeHost{status: 200}).callTwice(t, &g, "http://db:1")
	if got, want := new(fakeHost).callTwice(t, &g, "http://db:1"), "/call+ /healthz"; got != want {
		t.Errorf("a host that has stopped got %q, want %q", got, want)
	}
}
