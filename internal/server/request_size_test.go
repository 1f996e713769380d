package server_test

import (
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// The cost of a request body or a query is bounded on every path. TestReject_JSON and
// TestReject_Ingest cover invalid data.
func TestRequestSize_BodiesAndQueries(t *testing.T) {
	testenv.Long(t)
	bomb := strings.Repeat(gzippedZeros(t, 16<<20), 16)
	onEachPort(t, func(t *testing.T, p *portFixture) {
		h, url := p.newHTTPClient(t)
		defer h.CloseIdleConnections()
		post := func(path string, body io.Reader, encoding, want string) {
			t.Helper()
			req, err := http.NewRequest(http.MethodPost, url+path, body)
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/json")
			req.Header.Set("Content-Encoding", encoding)
			res, err := h.Do(req)
			if err != nil {
				t.Errorf("%s as %s: %v", path, encoding, err)
				return
			}
			defer res.Body.Close()
			response, err := io.ReadAll(res.Body)
			if got := res.Status + " " + string(response); err != nil || !strings.Contains(got, want) {
				t.Errorf("%s as %s = %.500s, %v, want %s", path, encoding, got, err, want)
			}
		}
		const call, health = "/dmt.v1.Tracker/", "/grpc.health.v1.Health/Check"
		for path, tooLarge := range map[string]string{call + "AddValues": "too_large", health: "resource_exhausted"} {
			post(path, strings.NewReader(bomb), "gzip", tooLarge)
			post(path, io.LimitReader(endlessSpaces{}, 1<<30), "identity", tooLarge) // a body without Content-Length
			for _, other := range []string{"br", "zstd", "deflate", "gzip, gzip"} {
				post(path, strings.NewReader(bomb[:1000]), other, "unimplemented")
			}
		}

		f := func(method, body, want string) {
			t.Helper()
			post(call+method, strings.NewReader(body), "identity", want)
		}
		f("AddValues", `{"metric":"m{a=\"`+strings.Repeat("a", 256)+`\"}","node":"a","values":[1]}`, "200 OK")
		f("AddValues", `{"metric":"m","node":"`+strings.Repeat("a", 256)+`","values":[1]}`, "200 OK")
		f("AddValues", strings.Repeat("[", 1<<20), "bad_json")
		f("Ingest", fmt.Sprintf(`{"batches":[{"producer":"AAAAAAAAAAAAAAAAAAAAAA==","seq":"1","seen_ms":"%d"}]}`, time.Now().UnixMilli()), `"accepted":"0"`)
		f("Query", `{"metric":"m","nodes":["a"`+strings.Repeat(`,"a"`, 100)+`]}`, "too_many")
		f("Query", `{"metric":"m","nodes":["b"`+strings.Repeat(`,"`+strings.Repeat("*a", 255)+`b"`, 99)+`]}`, "200 OK")
		f("Metrics", `{"selector":"m{a=~\"((a{100}){100}){100}\"}"}`, "bad_pattern")
		f("Metrics", `{"selector":"m{a=~\"(`+strings.Repeat("a*", 200)+`)*b\"}"}`, "200 OK")
		f("Metrics", `{"selector":"m{a=~\"`+strings.Repeat("a{900}|", 70)+`b\"}"}`, "200 OK")
	})
}

// endlessSpaces is an endless stream of spaces.
type endlessSpaces struct{}

func (endlessSpaces) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = ' '
	}
	return len(p), nil
}

// Small bodies that decompress to the maximum request size are decompressed only a few at a time.
func TestRequestSize_ManySmallBombs(t *testing.T) {
	testenv.Long(t)
	const most = 300 << 20 // decompressing all 100 at once would take 800 MiB
	bomb := gzippedZeros(t, 8<<20-1<<10)
	c := dial(t, startCluster(t, 1).Addr(0))
	var before, now runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	var sending sync.WaitGroup
	done := make(chan struct{})
	for range 100 {
		sending.Go(func() {
			req, err := http.NewRequest(http.MethodPost, "http://"+c.address+"/dmt.v1.Tracker/AddValues", strings.NewReader(bomb))
			if err != nil {
				t.Error(err)
				return
			}
			req.Header.Set("Content-Type", "application/json")
			req.Header.Set("Content-Encoding", "gzip")
			res, err := httpClient(t).Do(req)
			if err != nil {
				t.Error(err)
				return
			}
			res.Body.Close()
			if res.StatusCode != http.StatusBadRequest && res.StatusCode != http.StatusTooManyRequests {
				t.Errorf("a bomb: %s", res.Status)
			}
		})
	}
	go func() { sending.Wait(); close(done) }()
	peak := uint64(0)
	for open := true; open; {
		select {
		case <-done:
			open = false
		default:
		}
		if status, response := c.post("AddValues", `{"metric":"m","node":"a","values":[1]}`); status != http.StatusOK {
			t.Errorf("a small request beside them: %d %s", status, response)
		}

		runtime.GC() // on a busy machine, the garbage of finished requests would count too
		runtime.ReadMemStats(&now)
		peak = max(peak, now.HeapInuse-min(now.HeapInuse, before.HeapInuse))
	}
	if peak > most {
		t.Errorf("peak heap growth is %d MiB, want at most %d", peak>>20, most>>20)
	}
	t.Logf("%d MiB", peak>>20)
}
