package upstream

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

const (
	address = "127.0.0.1:9090"
	success = `{"status":"success","data":[1]}`
)

// startUpstream serves h on a private in-memory network, and returns a Client that calls it.
func startUpstream(t *testing.T, cfg Config, h http.HandlerFunc) *Client {
	t.Helper()
	network := new(memnet.Network)
	l, err := network.Listen(address)
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: h}
	go srv.Serve(l)
	t.Cleanup(func() { srv.Close() })
	if cfg.URL == "" {
		cfg.URL = "http://" + address
	}
	cfg.Dial = network.DialContext
	return newClient(t, cfg)
}

func newClient(t *testing.T, cfg Config) *Client {
	t.Helper()
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func hang(_ http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
}

func wantError(t *testing.T, err error, status int, errorType, text string) {
	t.Helper()
	var e *Error
	if !errors.As(err, &e) || e.Status != status || e.Type != errorType || !strings.Contains(e.Message, text) || !strings.HasPrefix(e.Message, "upstream Prometheus at ") {
		t.Errorf("Call = %#v, want %d %s with %q", err, status, errorType, text)
	}
}

func TestCall_SendsOnlyItsOwnHeaders(t *testing.T) {
	var got *http.Request
	cfg := Config{URL: "http://me:s%2Fcret@" + address + "/prefix/", Headers: []string{"X-Scope-OrgID: a|b"}}
	c := startUpstream(t, cfg, func(w http.ResponseWriter, r *http.Request) {
		r.ParseForm()
		got = r
		w.Header().Set("Set-Cookie", "session=1")
		io.WriteString(w, `{"status":"success","data":[1],"warnings":["w"],"infos":["i"]}`)
	})
	for path, method := range map[string]string{
		"query": "POST", "query_range": "POST", "labels": "POST", "series": "POST", "query_exemplars": "POST",
		"label/job/values": "GET", "label/a%2Fb/values": "GET", "metadata": "GET", "rules": "GET", "alerts": "GET",
	} {
		res, err := c.Call(t.Context(), path, url.Values{"match[]": {"a+b", "c&d"}})
		if err != nil || fmt.Sprintf("%s", res) != "{[1] [w] [i]}" {
			t.Fatalf("Call(%s) = %s, %v", path, res, err)
		}
		if got.Method != method || got.URL.EscapedPath() != "/prefix/api/v1/"+path || !slices.Equal(got.Form["match[]"], []string{"a+b", "c&d"}) {
			t.Errorf("Call(%s) sent %s %s with %v, want %s", path, got.Method, got.URL, got.Form, method)
		}
		if user, password, _ := got.BasicAuth(); user != "me" || password != "s/cret" || got.Header.Get("X-Scope-OrgID") != "a|b" || !IsForwarded(got) {
			t.Errorf("Call(%s) sent %v", path, got.Header)
		}
		got.Header.Del("Content-Type")
		got.Header.Del("Content-Length")
		want := []string{"Accept", "Accept-Encoding", "Authorization", loopHeader, "User-Agent", tenantHeader}
		if names := slices.Sorted(maps.Keys(got.Header)); !slices.Equal(names, want) {
			t.Errorf("Call(%s) sent the headers %v, want %v", path, names, want)
		}
	}
}

func TestCall_StaysBelowTheAPIPath(t *testing.T) {
	c := startUpstream(t, Config{}, func(_ http.ResponseWriter, r *http.Request) { t.Errorf("upstream got %s", r.URL) })
	for _, path := range []string{"label/../values", "label/..%2F..%2Fx/values", "rules?x", "rules#", "%zz", "a\nb"} {
		_, err := c.Call(t.Context(), path, nil)
		wantError(t, err, 400, "bad_data", "invalid API path")
	}
}

func TestCall_ExplainsFailures(t *testing.T) {
	const secret = "hunter2"
	for _, tt := range []struct {
		status          int
		body            string
		wantStatus      int
		wantType, wants string
	}{
		{400, `{"status":"error","errorType":"bad_data","error":"parse error"}`, 400, "bad_data", "parse error"},
		{422, `{"status":"error","errorType":"422","error":"many-to-many"}`, 422, "execution", "many-to-many"},
		{503, `{"status":"error","errorType":"timeout","error":"query timed out"}`, 503, "timeout", "query timed out"},
		{500, `{"status":"error","errorType":"internal","error":"saw hunter2"}`, 503, "unavailable", "saw xxxxx"},
		{500, success, 503, "unavailable", "HTTP 500"},
		{200, `<html>Log in</html>`, 503, "unavailable", "login page"},
		{200, `{"status":"success","data":[`, 503, "unavailable", "not a response of the Prometheus API"},
		{200, ``, 503, "unavailable", "empty body"},
		{400, `Client sent an HTTP request to an HTTPS server.`, 503, "unavailable", "scheme"},
		{401, `bad password hunter2`, 503, "unavailable", "--prometheus-upstream-token-file"},
		{403, `{"status":"error"}`, 503, "unavailable", "credentials"},
		{404, `404 page not found`, 503, "unavailable", "path prefix"},
		{405, ``, 503, "unavailable", "POST"},
		{414, ``, 503, "unavailable", "shorten"},
		{502, `echo: Basic bWU6aHVudGVyMg== key-123`, 503, "unavailable", "echo: Basic xxxxx xxxxx"},
		{504, `<html>`, 503, "timeout", "proxy"},
		{302, ``, 503, "unavailable", "a redirect to /login; dmt follows no redirects"},
		{307, success, 503, "unavailable", "follows no redirects"},
	} {
		var calls atomic.Int64
		cfg := Config{URL: "http://me:" + secret + "@" + address, Headers: []string{"X-Key: key-123"}}
		c := startUpstream(t, cfg, func(w http.ResponseWriter, _ *http.Request) {
			calls.Add(1)
			w.Header().Set("Location", "/login?state="+secret)
			w.WriteHeader(tt.status)
			io.WriteString(w, tt.body)
		})
		_, err := c.Call(t.Context(), "query", nil)
		wantError(t, err, tt.wantStatus, tt.wantType, tt.wants)
		if strings.Contains(fmt.Sprint(err), secret) || calls.Load() != 1 {
			t.Errorf("%d %s: %v after %d requests, want no secret and one request", tt.status, tt.body, err, calls.Load())
		}
	}
}

func TestCall_NamesADeadUpstream(t *testing.T) {
	c := newClient(t, Config{URL: "http://me:pw@" + address, Dial: new(memnet.Network).DialContext})
	_, err := c.Call(t.Context(), "query", nil)
	wantError(t, err, 503, "unavailable", "at http://"+address+": dial")
}

func TestCall_BoundsTheDecompressedSize(t *testing.T) {
	var size int
	c := startUpstream(t, Config{}, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Encoding", "gzip")
		z, _ := gzip.NewWriterLevel(w, gzip.BestSpeed)
		io.WriteString(z, strings.Repeat(" ", size-len(success))+success)
		z.Close()
	})
	for _, size = range []int{smallResponseBytes - 1, smallResponseBytes, maxResponseBytes} {
		if res, err := c.Call(t.Context(), "query", nil); err != nil || string(res.Data) != "[1]" {
			t.Errorf("Call with %d bytes = %s, %v", size, res, err)
		}
	}
	size = maxResponseBytes + 1
	_, err := c.Call(t.Context(), "query", nil)
	wantError(t, err, 422, "execution", "fewer series")
}

func TestCall_BoundsAHangingUpstream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			mu      sync.Mutex
			results = map[Result]int{}
			arrived atomic.Int64
			healthy atomic.Bool
		)
		observe := func(r Result, _ time.Duration) {
			mu.Lock()
			defer mu.Unlock()
			results[r]++
		}
		c := startUpstream(t, Config{Observe: observe}, func(w http.ResponseWriter, r *http.Request) {
			arrived.Add(1)
			if healthy.Load() {
				io.WriteString(w, success)
				return
			}
			hang(w, r)
		})
		var calls sync.WaitGroup
		for range maxConcurrentCalls + maxQueuedCalls {
			calls.Go(func() {
				_, err := c.Call(t.Context(), "query", nil)
				wantError(t, err, 503, "timeout", "within 30s")
			})
		}
		synctest.Wait()
		if n := arrived.Load(); n != maxConcurrentCalls {
			t.Errorf("%d requests reached the upstream, want %d", n, maxConcurrentCalls)
		}
		_, err := c.Call(t.Context(), "query", nil)
		wantError(t, err, 503, "unavailable", "already waiting")
		calls.Wait()

		healthy.Store(true)
		if _, err := c.Call(t.Context(), "query", nil); err != nil {
			t.Errorf("Call after recovery: %v", err)
		}
		if want := (map[Result]int{ResultTimeout: maxConcurrentCalls + maxQueuedCalls, ResultOverload: 1, ResultOK: 1}); !maps.Equal(results, want) {
			t.Errorf("observed %v, want %v", results, want)
		}
	})
}

func TestCall_LargeResponsesDoNotBlockSmallOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startUpstream(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet {
				io.WriteString(w, success)
				return
			}
			w.Write(make([]byte, 2*smallResponseBytes))
			hang(w, r)
		})
		var calls sync.WaitGroup
		for range 3 {
			calls.Go(func() {
				_, err := c.Call(t.Context(), "query", nil)
				wantError(t, err, 503, "timeout", "no complete response")
			})
		}
		synctest.Wait()
		if _, err := c.Call(t.Context(), "rules", nil); err != nil {
			t.Errorf("Call = %v beside large reads, want success", err)
		}
		calls.Wait()
	})
}

func TestCall_BoundsTheDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClient(t, Config{URL: "http://" + address, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}})
		_, err := c.Call(t.Context(), "query", nil)
		wantError(t, err, 503, "unavailable", "check that it is running")
	})
}

func TestCall_EndsWithItsContextOrTheClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startUpstream(t, Config{}, hang)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Call(ctx, "query", nil); err != context.DeadlineExceeded {
			t.Errorf("Call = %v, want the error of its context", err)
		}
		time.AfterFunc(time.Second, c.Close)
		for range 2 {
			_, err := c.Call(t.Context(), "query", nil)
			wantError(t, err, 503, "unavailable", "stopping")
		}
	})
}
