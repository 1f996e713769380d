package admission

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/snappy"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

var (
	writeRoute  = route.Route{Permission: route.Write, Kind: route.Ingest}
	readRoute   = route.Route{Permission: route.Read}
	memberRoute = route.Route{Permission: route.Member}

	plainGzip = []string{"Content-Encoding", "gzip"}
	grpcGzip  = []string{"Content-Type", "application/grpc", "Grpc-Encoding", "gzip"}
)

func gzipped(b []byte) []byte {
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	_, _ = z.Write(b) // writing to a bytes.Buffer cannot fail
	_ = z.Close()
	return out.Bytes()
}

func enveloped(flags byte, b []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{flags}, uint32(len(b))), b...)
}

func zeros(n int) io.Reader { return bytes.NewReader(make([]byte, n)) }

// post sends a body of unknown length through c to handle, and returns the status.
func post(t *testing.T, c *Controller, rt route.Route, body io.Reader, handle func(*http.Request), header ...string) int {
	t.Helper()
	rt.WriteError = route.WriteTextError
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(route.NewContext(t.Context(), &rt), http.MethodPost, "/", body)
	r.ContentLength = -1
	for pair := range slices.Chunk(header, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	c.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { handle(r) })).ServeHTTP(w, r)
	if w.Code == http.StatusTooManyRequests && w.Header().Get("Retry-After") == "" {
		t.Errorf("no Retry-After with %q", w.Body)
	}
	return w.Code
}

func ignore(*http.Request) {}

func wantIdle(t *testing.T, c *Controller) {
	t.Helper()
	if requests, size := c.InFlight(); requests != 0 || size != 0 || c.writeLimiter.loadUsedBytes() != 0 {
		t.Errorf("%d requests, %d bytes and %d bytes of writes are still charged", requests, size, c.writeLimiter.loadUsedBytes())
	}
}

func TestController_LimitsRequestsExceptControlAndProbes(t *testing.T) {
	c := New(0)
	c.requestCount.Add(maxInFlight)
	for kind, want := range map[route.Kind]int{route.Control: 200, route.Probe: 200, route.Page: 429, route.Ingest: 429} {
		if got := post(t, c, route.Route{Kind: kind}, zeros(1), ignore); got != want {
			t.Errorf("kind %d on a full member = %d, want %d", kind, got, want)
		}
	}
	c.requestCount.Add(-1)
	if got := post(t, c, readRoute, zeros(1), ignore); got != 200 {
		t.Errorf("the last request within the limit = %d, want 200", got)
	}
	c.requestCount.Add(1 - maxInFlight)
	wantIdle(t, c)
}

func TestController_AdmitsByDecompressedSize(t *testing.T) {
	large := make([]byte, 1<<20)
	f := func(name string, rt route.Route, want int64, body []byte, header ...string) {
		synctest.Test(t, func(t *testing.T) {
			c := New(0)
			var admitted atomic.Int64
			var all sync.WaitGroup
			for range 10 {
				all.Go(func() {
					post(t, c, rt, bytes.NewReader(body), func(*http.Request) { admitted.Add(1); time.Sleep(time.Minute) }, header...)
				})
			}
			synctest.Wait()
			if got := post(t, c, rt, zeros(100), ignore); got != 200 {
				t.Errorf("%s: a small request beside them = %d, want 200", name, got)
			}
			all.Wait()
			if got := admitted.Load(); got != want {
				t.Errorf("%s: %d of 10 were admitted at once, want %d", name, got, want)
			}
			wantIdle(t, c)
		})
	}
	f("unknown length", writeRoute, 1, large)
	f("gzip", writeRoute, 1, gzipped(large), plainGzip...)
	f("gzip that ends with an empty stream", writeRoute, 1, append(gzipped(large), gzipped(nil)...), plainGzip...)
	f("gRPC", writeRoute, 1, enveloped(compressedFlag, gzipped(large)), grpcGzip...)
	f("snappy", writeRoute, 1, snappy.Encode(nil, large), "Content-Encoding", "snappy")
	f("forwarded", memberRoute, 2, large)
	f("query", readRoute, 1, gzipped(large), plainGzip...)
}

func TestController_ShrinkingAdmitsWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(0)
		var all sync.WaitGroup
		for range 10 {
			all.Go(func() {
				handle := func(r *http.Request) {
					time.Sleep(time.Millisecond)
					ShrinkToDecoded(r.Context(), 1<<20, 100)
					time.Sleep(time.Minute)
				}
				if got := post(t, c, memberRoute, zeros(1<<20), handle); got != 200 {
					t.Errorf("status %d, want 200", got)
				}
			})
		}
		all.Wait()
		wantIdle(t, c)
	})
}

func TestController_FullBuffersAdmitSmallAndForwardedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(0.5)
		c.bufferedBytes.Add(bufferBudget / 2)
		got := []int{post(t, c, writeRoute, zeros(1<<20), ignore), post(t, c, writeRoute, zeros(100), ignore), post(t, c, memberRoute, zeros(1<<20), ignore)}
		if want := []int{429, 200, 200}; !slices.Equal(got, want) {
			t.Errorf("large, small, forwarded = %v, want %v", got, want)
		}
		c.bufferedBytes.Add(-bufferBudget / 2)
		wantIdle(t, c)
	})
}

func TestController_WritesDoNotBlockReadsOrHealthChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(0)
		f := func(want ...int) {
			t.Helper()
			var got []int
			for _, rt := range []route.Route{writeRoute, readRoute, memberRoute, {Permission: route.AnyRole, Diagnostic: true}} {
				got = append(got, post(t, c, rt, zeros(100), ignore))
			}
			if !slices.Equal(got, want) {
				t.Errorf("write, read, member, status = %v, want %v", got, want)
			}
		}
		c.smallWriteMemory.usedBytes = smallWriteBudget
		f(429, 200, 200, 200)
		c.smallReadMemory.usedBytes = smallReadBudget
		f(429, 429, 200, 200)
	})
}

func TestController_SlowClientsDoNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(0)
		stalled, resume := io.Pipe()
		var all sync.WaitGroup
		for range 50 {
			all.Go(func() { post(t, c, writeRoute, io.MultiReader(zeros(minWriteCapacity), stalled), ignore) })
		}
		synctest.Wait()
		if got := post(t, c, writeRoute, zeros(api.MaxRequestBytes), ignore); got != 200 {
			t.Errorf("a write beside stalled ones = %d, want 200", got)
		}
		resume.Close()
		all.Wait()
		wantIdle(t, c)
	})
}

func TestReservePoints_WaitsAndThenRejects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(0)
		post(t, c, memberRoute, zeros(1), func(r *http.Request) {
			first, err := ReservePoints(r.Context(), 2*pointBudget)
			if err != nil {
				t.Fatalf("more than the budget, alone: %v", err)
			}
			_, err = ReservePoints(r.Context(), 1)
			if d, _ := api.FromError(err); d.GetReason() != api.ReasonOverload {
				t.Errorf("while the budget is full: %v, want overload", err)
			}
			time.AfterFunc(memoryWaitTimeout/2, first.Release)
			second, err := ReservePoints(r.Context(), 1)
			if err != nil {
				t.Errorf("after the release: %v", err)
			}
			second.Release()
		})
		wantIdle(t, c)
	})
}

// FuzzGzip compares the body that a handler receives with the result of package gzip.
func FuzzGzip(f *testing.F) {
	text := gzipped(bytes.Repeat([]byte("0123456"), chunkBytes))
	for _, seed := range [][]byte{{1}, text, text[:len(text)-3], gzipped(nil), slices.Concat(text, gzipped([]byte("a"))), gzipped(make([]byte, api.MaxRequestBytes+1))} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		c := New(0)
		// an arbitrary gRPC envelope must not cause a panic
		post(t, c, writeRoute, bytes.NewReader(body), ignore, grpcGzip...)
		post(t, c, writeRoute, bytes.NewReader(body), ignore, "Content-Encoding", "snappy")
		if len(body) == 0 {
			return
		}
		var plain []byte
		z, err := gzip.NewReader(bytes.NewReader(body))
		if err == nil {
			plain, err = io.ReadAll(io.LimitReader(z, api.MaxRequestBytes+1))
		}
		valid := err == nil && len(plain) <= api.MaxRequestBytes
		expect := func(want []byte) func(*http.Request) {
			return func(r *http.Request) {
				if got, err := io.ReadAll(r.Body); (err == nil) != valid || valid && !bytes.Equal(got, want) {
					t.Errorf("read %d bytes, %v, want %d bytes, valid: %v", len(got), err, len(want), valid)
				}
			}
		}
		post(t, c, writeRoute, bytes.NewReader(body), expect(plain), plainGzip...)
		post(t, c, writeRoute, bytes.NewReader(enveloped(compressedFlag, body)), expect(enveloped(0, plain)), grpcGzip...)
		wantIdle(t, c)
	})
}
